"""`kubevip sample schema`, judged by the validator jsonschema."""

import copy
import json
import re
from contextlib import nullcontext

import pytest
from attrs import frozen
from jsonschema import Draft7Validator
from tests.support.checkout import ROOT

from kubevip import Duration, Kind, Provider
from kubevip.cli import installed_providers
from kubevip.errors import ConfigError
from kubevip_daemon._cli.main import main
from kubevip_source_file._native.shape import KINDS
from kubevip_source_file._reading import read_configuration
from kubevip_source_file._sample import NATIVE, ORIGINAL, schema
from kubevip_source_file._schema.file import describe_file
from kubevip_source_file._text.yaml import read_yaml

SECTIONS = "|".join((*KINDS, "groups", "virtualIPs", "loadBalancers"))


def find_examples():
    """Yield the files of examples/, and the files and whole sections that the manual shows."""
    yield from (("sample-native", NATIVE), ("sample-original", ORIGINAL))
    for file in sorted(ROOT.glob("examples/*.yaml")):
        if file.name not in ("prometheus-rules.yaml", "compose.yaml"):
            yield file.name, file.read_text()
    for page in sorted([ROOT / "README.md", *ROOT.glob("docs/**/*.md"), *ROOT.glob("plugins/*/README.md")]):
        if page.parent.name == "extend":  # their providers are not installed
            continue
        for index, block in enumerate(re.findall(r"^```yaml\n(.*?)^```$", page.read_text(), re.M | re.S)):
            if re.search(r"^(apiVersion: kubevip/v1|localPeer:|singleNode:)", block, re.M):
                yield f"{page.relative_to(ROOT)}-{index}", block
            elif re.match(rf"({SECTIONS}):", block):
                yield f"{page.relative_to(ROOT)}-{index}", f"apiVersion: kubevip/v1\n{block}"


EXAMPLES = dict(find_examples())


def load(text):
    return read_yaml(text.encode(), "example.yaml").value


@pytest.fixture(scope="module")
def validator():
    return Draft7Validator(json.loads(schema()))


@pytest.mark.computing
def test_sample_prints_a_valid_schema(capsys):
    assert main(["sample", "schema"]) == 0
    printed = json.loads(capsys.readouterr().out)
    Draft7Validator.check_schema(printed)
    assert printed["definitions"]["election.section.raft"]["properties"]["members"]["description"]


def test_native_sample_names_the_schema_for_editors():
    file = re.match(r"# yaml-language-server: \$schema=(\S+)\n", NATIVE)[1]
    assert f"kubevip sample schema > {file}\n" in NATIVE


@pytest.mark.parametrize("name", EXAMPLES)
def test_schema_accepts_every_example(validator, name):
    assert [f"{it.json_path}: {it.message}" for it in validator.iter_errors(load(EXAMPLES[name]))] == []


def paths_of_keys(value, path=()):
    for key, inner in value.items() if isinstance(value, dict) else enumerate(value) if isinstance(value, list) else ():
        if isinstance(key, str):
            yield (*path, key)
        yield from paths_of_keys(inner, (*path, key))


@pytest.mark.parametrize("name", [it for it in EXAMPLES if not it.startswith(("docs/", "plugins/"))])
def test_schema_refuses_each_misspelt_key_of_an_example(validator, name):
    data, accepted = load(EXAMPLES[name]), []
    for *outer, key in paths_of_keys(data):
        inner = changed = copy.deepcopy(data)
        for step in outer:
            inner = inner[step]
        is_instance = len(outer) == 1 and outer[0] in KINDS and "type" in (inner[key] or {})
        is_free_name = is_instance or outer[-1:] in (["groups"], ["set"])
        inner[f"{key}x"] = inner.pop(key)
        if not is_free_name and validator.is_valid(changed):
            accepted.append((*outer, key))
    assert accepted == []


def test_schema_knows_the_keys_of_every_provider(validator):
    providers = installed_providers()
    for section, kind in KINDS.items():
        for name in providers[kind].keys() - {"static"}:
            for instances in ({name: {"misspelt": 1}}, {"mine": {"type": name, "misspelt": 1}}):
                errors = validator.iter_errors({"apiVersion": "kubevip/v1", section: instances})
                assert any("'misspelt' was unexpected" in it.message for it in errors), (section, name)


@pytest.mark.parametrize(
    ("balancer", "is_good"),
    [
        ("type: tcp, port: 80", True),
        ("type: tcp, port: '80'", True),
        ("type: tcp, port: 65536", False),
        ("type: tcp, port: 80, drain: 1m30s", True),
        ("type: tcp, port: 80, drain: 10", False),
        ("type: http, port: 80, proxy: second, second: {requestTimeout: 5s}", True),
        ("type: http, port: 80, second: {requestTimeout: 5s}", False),
        ("type: tcp, port: 80, proxy: nft, nft: {}", True),
        ("type: tcp, port: 80, proxy: nft, ntf: {}", False),
        ("type: tcp, port: 80, proxy: nft, helthCheck: {}", False),
    ],
)
def test_schema_and_reader_agree_on_values(validator, balancer, is_good):
    rest = "name: a, bindTo: all, backends: [{address: 192.0.2.1, port: 80}]"
    text = f"apiVersion: kubevip/v1\ngroups:\nloadBalancers:\n- {{{rest}, {balancer}}}\n"
    assert validator.is_valid(load(text)) == is_good
    with nullcontext() if is_good else pytest.raises(ConfigError):
        read_configuration(text.encode(), "example.yaml", {})


@pytest.mark.parametrize(
    ("balancer", "is_good"),
    [
        ("backendPort: 0, backends: [{address: 192.0.2.1, port: 80}]", True),
        ("backends: [{address: 192.0.2.1, port: 80, backendPort: 0}]", True),
        ("backends: [{address: '', port: 0, rawURL: 'http://192.0.2.1:80'}]", True),
        ("backends: [{address: 192.0.2.1, port: 80, backendPort: 80}]", False),
        ("backends: [{address: 192.0.2.1, port: -1}]", False),
    ],
)
def test_schema_and_reader_agree_on_original_zeros(validator, balancer, is_good):
    text = f"vip: 192.0.2.9\nsingleNode: true\nloadBalancers:\n- {{name: a, type: http, port: 80, {balancer}}}\n"
    with nullcontext() if is_good else pytest.raises(ConfigError):
        read_configuration(text.encode(), "example.yaml", {})
    assert validator.is_valid(load(text)) == is_good


def test_schema_takes_the_original_keys_in_any_case(validator):
    assert validator.is_valid({"VIP": "192.0.2.1", "gratuitousarp": True, "singlenode": True, "remotePeers": None})


@frozen(kw_only=True)
class PagerConfig:
    quiet_time: Duration
    """How long nobody is called again."""
    fallback: "PagerConfig | None" = None


def test_schema_includes_a_plugin_of_somebody_else():
    pager = Provider(name="pager", summary="Calls", config=PagerConfig, open=lambda *_: nullcontext())
    validator = Draft7Validator(describe_file({kind: {} for kind in Kind} | {Kind.OBSERVER: {"pager": pager}}))
    validator.check_schema(validator.schema)
    assert "How long nobody is called again." in json.dumps(validator.schema)
    assert validator.is_valid({"apiVersion": "kubevip/v1", "observers": {"pager": {"quietTime": "5m"}}})
    assert not validator.is_valid({"apiVersion": "kubevip/v1", "observers": {"pager": {"quiet_time": "5m"}}})
