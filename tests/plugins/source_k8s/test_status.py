from __future__ import annotations

from ipaddress import ip_address
from typing import Any

import pytest
from attrs import evolve
from tests.support.k8s.objects import service

from kubevip_k8s._events import EVENT_BURST, EventLimit, Notice, event_of
from kubevip_source_k8s._objects.status import WRITTEN, clearing_patch, knows_ip_mode, status_patch

ADDRESSES = (ip_address("192.168.0.80"), ip_address("2001:db8::80"))


SOURCE = "kube-system/plndr-svcs-lock"
MARK = f"192.168.0.80 {SOURCE}"


def with_ingress(*ingress: dict[str, Any], mark: str = "") -> dict[str, Any]:
    value = service()
    if mark:
        value["metadata"]["annotations"][WRITTEN] = mark
    value["metadata"]["resourceVersion"] = "7"
    value["status"] = {"loadBalancer": {"ingress": list(ingress)}}
    return value


def test_status_patch_names_the_version_it_is_made_from() -> None:
    assert status_patch(with_ingress(), ADDRESSES[:1], "VIP", SOURCE) == {
        "metadata": {"resourceVersion": "7", "annotations": {WRITTEN: MARK}},
        "status": {"loadBalancer": {"ingress": [{"ip": "192.168.0.80", "ipMode": "VIP"}]}},
    }


@pytest.mark.parametrize("mode", ["VIP", "Proxy"])
def test_status_is_not_written_twice(mode: str) -> None:
    there = [{"ip": str(address), "ipMode": mode, "ports": [{"port": 80}]} for address in ADDRESSES[::-1]]
    mark = f"192.168.0.80,2001:db8::80 {SOURCE}"
    assert status_patch(with_ingress(*there, mark=mark), ADDRESSES, mode, SOURCE) is None


def test_equal_status_of_another_writer_is_marked_as_ours() -> None:
    patch: Any = status_patch(with_ingress({"ip": "192.168.0.80"}), ADDRESSES[:1], "", SOURCE)
    assert patch["metadata"]["annotations"] == {WRITTEN: MARK}


def test_status_is_written_once_when_the_server_drops_ip_mode() -> None:
    there = with_ingress({"ip": "192.168.0.80"}, mark=MARK)
    assert status_patch(there, ADDRESSES[:1], "VIP", SOURCE) is not None
    assert not knows_ip_mode(there)
    assert status_patch(there, ADDRESSES[:1], "", SOURCE) is None
    assert knows_ip_mode(with_ingress({"ip": "192.168.0.80", "ipMode": "VIP"}))


def test_status_of_another_writer_is_replaced() -> None:
    patch: Any = status_patch(with_ingress({"ip": "192.168.0.11"}, {"hostname": "n1"}), ADDRESSES[:1], "", SOURCE)
    assert patch["status"] == {"loadBalancer": {"ingress": [{"ip": "192.168.0.80"}]}}


def test_status_is_cleared_with_its_mark() -> None:
    assert clearing_patch(with_ingress({"ip": "192.168.0.80", "ipMode": "VIP"}, mark=MARK), SOURCE) == {
        "metadata": {"resourceVersion": "7", "annotations": {WRITTEN: None}},
        "status": {"loadBalancer": {"ingress": None}},
    }


@pytest.mark.parametrize("mark", ["", "192.168.0.80 kube-system/other", "192.168.0.80"])
def test_status_without_our_mark_is_left_alone(mark: str) -> None:
    assert clearing_patch(with_ingress({"ip": "192.168.0.80"}, mark=mark), SOURCE) is None


@pytest.mark.parametrize(
    "ingress",
    [[{"ip": "192.168.0.99"}], [{"ip": "192.168.0.80"}, {"ip": "192.168.0.99"}], [{"hostname": "lb.example"}]],
    ids=str,
)
def test_later_status_of_another_writer_stays(ingress: list[dict[str, str]]) -> None:
    patch: Any = clearing_patch(with_ingress(*ingress, mark=MARK), SOURCE)
    assert patch["metadata"]["annotations"] == {WRITTEN: None}
    assert patch["status"] == {"loadBalancer": {"ingress": ingress}}


def said(note: str = "192.168.0.80 is held by n1", name: str = "web") -> Notice:
    return Notice(about=service(name), kind="Service", reason="AddressHeld", note=note, is_warning=False)


def test_event_is_about_its_object() -> None:
    event: Any = event_of(said(), controller="c", node="n1", now="2026-11-22T10:15:02.123456Z")
    assert event["regarding"] == {
        "apiVersion": "v1", "kind": "Service", "namespace": "shop", "name": "web", "uid": "uid-shop-web",
    }  # fmt: skip
    assert (event["type"], event["reason"], event["note"]) == ("Normal", "AddressHeld", "192.168.0.80 is held by n1")


def test_nodes_give_an_event_the_same_name() -> None:
    one: Any = event_of(said(), controller="c", node="n1", now="2026-11-22T10:15:02.123456Z")
    two: Any = event_of(said(), controller="c", node="n2", now="2026-11-22T10:15:03.123456Z")
    other: Any = event_of(said("something else"), controller="c", node="n1", now="2026-11-22T10:15:02.123456Z")
    assert one["metadata"]["name"] == two["metadata"]["name"] != other["metadata"]["name"]


def test_names_of_events_sort_by_time_and_stay_valid() -> None:
    times = ("", *(f"{1_800_000_000 + it / 8:.3f}" for it in range(20)))
    notices = [evolve(said(f"held by n{at}", "x" * 253), when=when) for at, when in enumerate(times)]
    names = [event_of(it, controller="c", node="n1", now="")["metadata"]["name"] for it in notices]
    assert names == sorted(names)
    assert max(map(len, names)) <= 253


def test_event_cuts_a_long_note() -> None:
    event: Any = event_of(said("x" * 5000), controller="c", node="n1", now="")
    assert len(event["note"]) == 1000


def test_event_is_sent_once() -> None:
    register = EventLimit()
    assert register.permits(said(), 0.0)
    assert not register.permits(said(), 1000.0)
    assert register.permits(said("something else"), 1000.0)


def test_event_is_sent_again_when_it_happens_again() -> None:
    register = EventLimit()
    first, second = evolve(said(), when="100.0"), evolve(said(), when="200.0")
    assert [register.permits(it, 0.0) for it in (first, second, first)] == [True, True, False]
    one: Any = event_of(first, controller="c", node="n1", now="")
    two: Any = event_of(second, controller="c", node="n1", now="")
    assert one["metadata"]["name"] != two["metadata"]["name"]  # or the server would refuse it


def test_event_is_sent_again_after_an_hour() -> None:
    register = EventLimit()
    assert [register.permits(said(), now) for now in (0.0, 3660.0, 3670.0, 3671.0)] == [True, False, True, False]


def test_register_bounds_how_many_events_are_sent() -> None:
    register = EventLimit()
    reported = [register.permits(said(name=f"web{n}"), 100.0) for n in range(1000)]
    assert sum(reported) == EVENT_BURST
    assert register.dropped == 1000 - EVENT_BURST
    assert register.permits(said(name="later"), 101.0)
