"""A Kubernetes API for tests. The code is in the distribution kubevip-k8s-testing, which nodes do not install."""

try:
    from kubevip_k8s_testing import *  # noqa: F403  # pyright: ignore[reportWildcardImportFromLibrary]
    from kubevip_k8s_testing import __all__ as __all__
except ModuleNotFoundError as error:
    raise ModuleNotFoundError(f"{error}: install kubevip-k8s[testing]", name=error.name) from None
