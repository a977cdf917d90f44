from __future__ import annotations

from pathlib import Path

import pytest

from kubevip_daemon._config.options import Options, options_from, split_names
from kubevip_keeper._state.place import PlaceError


def test_options_have_defaults_when_nothing_is_given() -> None:
    assert options_from({}, {}) == Options(config=Path("/etc/kubevip/config.yaml"), is_config_named=False)


def test_variable_counts_when_its_option_is_not_given() -> None:
    environment = {
        "KUBEVIP_CONFIG": "/c.yaml",
        "KUBEVIP_PLUGINS": "raft, arp,,raft",
        "KUBEVIP_NODE": "n1",
        "NODE_NAME": "n2",
        "KUBEVIP_INSTANCE": "web",
        "KUBEVIP_LOG_LEVEL": "DEBUG",
        "KUBEVIP_LOG_FORMAT": "json",
    }
    assert options_from({"config": None, "insecure": True}, environment) == Options(
        config=Path("/c.yaml"),
        plugins=("raft", "arp"),
        node="n1",
        instance="web",
        state_dir=Path("/var/lib/kubevip-web"),
        log_level="debug",
        log_format="json",
        insecure=True,
    )


def test_option_outranks_its_variable() -> None:
    given = {"config": "a", "node": "n3", "instance": "x", "state_dir": "/s", "plugins": "", "log_level": "error"}
    environment = {"KUBEVIP_CONFIG": "b", "KUBEVIP_NODE": "n1", "KUBEVIP_INSTANCE": "y", "KUBEVIP_STATE_DIR": "/t"}
    found = options_from(given, environment)
    assert (found.config, found.node) == (Path("a"), "n3")
    assert (found.instance, found.state_dir, found.plugins, found.log_level) == ("x", Path("/s"), (), "error")


def test_kubevip_node_outranks_node_name() -> None:
    assert options_from({}, {"NODE_NAME": "n2"}).node == "n2"
    assert options_from({}, {"NODE_NAME": "n2", "KUBEVIP_NODE": "n1"}).node == "n1"


def test_instance_is_cut_and_hashed_when_it_is_long() -> None:
    found = options_from({"instance": "a-very-long-instance"}, {}).instance
    assert len(found) == 12
    assert found.startswith("a-very-")


@pytest.mark.parametrize("instance", ["A", "a b", "a/b", "../x"])
def test_options_refuse_an_instance_with_other_characters(instance: str) -> None:
    with pytest.raises(PlaceError, match="lower-case letters"):
        options_from({"instance": instance}, {})


def test_options_name_the_place_of_a_wrong_choice() -> None:
    with pytest.raises(ValueError, match=r"--log-level: expected one of debug, info, warning, error, got 'x'"):
        options_from({"log_level": "x"}, {"KUBEVIP_LOG_LEVEL": "info"})
    with pytest.raises(ValueError, match=r"KUBEVIP_LOG_FORMAT: expected one of text, json, got 'x'"):
        options_from({}, {"KUBEVIP_LOG_FORMAT": "x"})


def test_split_names_separates_at_commas() -> None:
    assert split_names(" b, a ,,b") == ("b", "a")
