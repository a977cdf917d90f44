"""How a file gets the cluster's own sections, in any style of YAML."""

from ipaddress import ip_address

import pytest
import yaml

from kubevip_cluster._setup.template import write_configuration
from kubevip_cluster._versions.document import Document
from kubevip_cluster._versions.sections import keep_sections

INITIAL = write_configuration(ip_address("2001:db8::75"), is_pair=False, timing="quick")
WITH_ALIASES = """
x: &keys {pki: /keys}
elections:
    raft:
        <<: *keys
        cluster: "010"
observers: {web: {}, cluster: {<<: *keys, acceptApply: true}}
virtualIPs: [192.0.2.1]
groups:
  web:
    text: |
      a
       b
"""


@pytest.mark.parametrize("current", [INITIAL, WITH_ALIASES], ids=["initial", "aliases"])
@pytest.mark.parametrize(
    "text",
    [
        "apiVersion: v",
        "---\n  apiVersion: v # caf\u00e9\n  a: |\n    text\n...\n",
        '{"apiVersion": "v", "observers": {"metrics": {}}}',
        "apiVersion: v\r\nobservers:\r\n    metrics:\r\n# comment\r\na:\r\n- 1\r\n",
        "apiVersion: v\nobservers: {}\nelections:\n# raft:\nvirtualIPs: ~\n",
        "observers:\napiVersion: v\na:",
    ],
)
def test_file_gets_the_sections_that_it_lacks(text, current):
    own = yaml.safe_load(text)
    cluster = yaml.safe_load(current)
    observers = {**(own.get("observers") or {}), "cluster": cluster["observers"]["cluster"]}
    kept = {key: cluster[key] for key in ("elections", "virtualIPs", "groups") if key in cluster}
    completed, _ = keep_sections(Document(text), Document(current))
    assert yaml.safe_load(completed.text) == {**own, **kept, "observers": observers}


def test_own_virtual_ips_get_no_groups_of_the_cluster():
    _, kept = keep_sections(Document("apiVersion: v\nvirtualIPs: []"), Document(WITH_ALIASES))
    assert kept == ["elections", "observers.cluster"]


def test_file_with_both_sections_is_taken_as_it_is():
    text = INITIAL.partition("virtualIPs")[0]
    assert keep_sections(Document(text), Document(INITIAL))[0].text == text


@pytest.mark.parametrize(("text", "is_kept"), [("", True), ("virtualIPs: []", False), ("sources: {}", False)])
def test_addresses_from_dhcp_stay_with_the_virtual_ips(text, is_kept):
    current = Document(INITIAL + "sources: {dhcp: {addresses: [{name: wiki, hostName: wiki}]}}\n")
    completed, _ = keep_sections(Document(f"apiVersion: v\n{text}"), current)
    assert ("dhcp" in yaml.safe_load(completed.text).get("sources", {})) == is_kept
