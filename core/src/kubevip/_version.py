"""The one place for the version and for the project's addresses. Builds read this file, so it imports nothing."""

__version__ = "0.8.0"  #: The version of this release, which its plugins, libraries, image, chart and packages share.

PROJECT_URL = ""  #: The project's home page, for package metadata; empty while it has none.

IMAGE_REGISTRY = ""  #: The registry for release images, such as "registry.example/team"; empty while there is none.

#: The version of kubevip-core, which is that of the plugin API: plugins ask for "kubevip-core>=0.1,<0.2". Each release
#: raises the last number, because pip replaces a distribution only when its version changes.
CORE_VERSION = "0.1.7"

COMMIT = ""  #: A build writes its commit here.
