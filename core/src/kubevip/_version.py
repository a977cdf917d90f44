"""The one place for the version and for the project's addresses. Builds read this file, so it imports nothing."""

__version__ = "0.3.0"  #: The release: the version of plugins, libraries, image, chart and packages.

PROJECT_URL = ""  #: The project's home page, for package metadata; empty while it has none.

IMAGE_REGISTRY = ""  #: Where releases put the image, such as "registry.example/team"; empty while there is no place.

#: The version of kubevip-core, which is that of the plugin API: plugins ask for "kubevip-core>=0.1,<0.2". Each release
#: raises the last number, because pip replaces a distribution only when its version changes.
CORE_VERSION = "0.1.2"

COMMIT = ""  #: A build writes its commit here.
