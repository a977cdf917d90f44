from kubevip_k8s import CONFIG_MAPS, LEASES, NODES, SERVICES


def test_core_object_is_below_api() -> None:
    assert CONFIG_MAPS.path("shop", "plndr") == "/api/v1/namespaces/shop/configmaps/plndr"


def test_object_of_a_group_is_below_apis() -> None:
    expected = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/plndr-svcs-lock"
    assert LEASES.path("kube-system", "plndr-svcs-lock") == expected
    assert LEASES.api_version == "coordination.k8s.io/v1"


def test_collection_spans_all_namespaces_when_none_is_given() -> None:
    assert SERVICES.path() == "/api/v1/services"


def test_cluster_resource_has_no_namespace() -> None:
    assert NODES.path("ignored", "n1") == "/api/v1/nodes/n1"


def test_subresource_comes_last_in_the_path() -> None:
    assert SERVICES.path("shop", "web", "status") == "/api/v1/namespaces/shop/services/web/status"


def test_name_with_a_slash_is_quoted_in_the_path() -> None:
    assert SERVICES.path("shop", "../../secrets") == "/api/v1/namespaces/shop/services/..%2F..%2Fsecrets"
