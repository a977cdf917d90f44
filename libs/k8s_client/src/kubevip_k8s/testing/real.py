"""The real API server and etcd as child processes."""

from kubevip_k8s_testing.real import *  # noqa: F403  # pyright: ignore[reportWildcardImportFromLibrary]
