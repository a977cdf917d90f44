"""The fake cluster on a socket."""

from kubevip_k8s_testing.http import *  # noqa: F403  # pyright: ignore[reportWildcardImportFromLibrary]
