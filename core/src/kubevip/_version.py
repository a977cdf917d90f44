"""The one place for the version and for the project's addresses. Builds read this file, so it imports nothing."""

__version__ = "0.2.0"  #: The release, which distributions, image, chart and Debian package bear.

PROJECT_URL = ""  #: The project's home page, for package metadata; empty while it has none.

IMAGE_REGISTRY = ""  #: Where releases put the image, such as "registry.example/team"; empty while there is no place.

#: The version of the distributions that plugins depend on: kubevip-core and the libraries. It is that of the plugin
#: interface, followed by the release. A plugin that asks for "kubevip-core>=0.1,<0.2" so installs with every release.
LIBRARY_VERSION = f"0.1.{__version__}"

COMMIT = ""  #: A build writes its commit here.
