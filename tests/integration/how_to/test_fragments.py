"""The lines that the guides add to the configuration fit together, and test_how_to.py leaves none out by accident."""

import re
from ipaddress import ip_address

import pytest
import yaml
from tests.integration.how_to.guide import FRAGMENT, merge, read_block, read_sections
from tests.integration.how_to.steps import ENVOY_IN_FRONT, HTTP2, NOT_RUN, PAIR_STEPS, STEPS, TUTORIAL, TWO_SERVERS, VIP
from tests.support.certificates import Authority, make_keys
from tests.support.checkout import ROOT

from kubevip_cluster._setup.template import write_configuration
from kubevip_daemon._cli.main import main

PAGES = dict.fromkeys([*STEPS, *sorted(str(page.relative_to(ROOT)) for page in ROOT.glob("docs/**/*.md"))])
FRAGMENTS = [
    (page, heading, block)
    for page in PAGES
    for heading, blocks in read_sections(page).items()
    for _, block in blocks
    if block.startswith(FRAGMENT)
]
ALL_STEPS = {**STEPS, TWO_SERVERS: PAIR_STEPS, HTTP2: [ENVOY_IN_FRONT, *STEPS[HTTP2]]}
RUN = {(page, step) for page, steps in ALL_STEPS.items() for step in steps if isinstance(step, str)}


def test_each_fragment_is_run_or_has_a_reason():
    assert len(FRAGMENTS) == sum((ROOT / page).read_text().count(f"\n{FRAGMENT}") for page in PAGES)
    assert {(page, heading) for page, heading, _ in FRAGMENTS} - RUN == NOT_RUN.keys()


def test_each_step_is_a_section():
    assert [(page, heading) for page, heading in RUN if heading not in read_sections(page)] == []


def write_files_of_n1(directory):
    """Write the files that the configuration names in /etc/kubevip."""
    for name, text in {"role": "first", "web-token": "0123456789abcdef" * 2}.items():
        (directory / name).touch(0o600)
        (directory / name).write_text(text)
    keys = make_keys(directory / "keys")
    (keys / "n1").rename(directory / "pki")
    (keys / "_ca/ca.key").rename(directory / "cluster.key")


def test_complete_file_has_all_that_init_writes():
    shown = yaml.safe_load(read_block(TUTORIAL, "A complete configuration", "yaml"))
    written = yaml.safe_load(write_configuration(ip_address(VIP), is_pair=False, timing=None))
    assert merge(shown, written) == shown


@pytest.mark.computing
@pytest.mark.quick
def test_check_accepts_the_complete_file(tmp_path):
    write_files_of_n1(tmp_path)
    file = tmp_path / "config.yaml"
    file.write_text(read_block(TUTORIAL, "A complete configuration", "yaml").replace("/etc/kubevip", str(tmp_path)))
    assert main(["check", "--node", "n1", str(file)]) == 0


@pytest.mark.computing
@pytest.mark.quick
def test_fragments_are_valid_one_after_another(tmp_path, monkeypatch):
    # In an ordinary user's namespace, root does not own /bin/sh. That is no fault of a fragment.
    monkeypatch.setattr("kubevip_observing.commands.programs._refuse_writable", lambda *_: None)
    certificate = Authority(tmp_path).issue("*.example.org")
    write_files_of_n1(tmp_path)
    file = tmp_path / "cluster.yaml"
    merged = yaml.safe_load(write_configuration(ip_address(VIP), is_pair=False, timing="quick"))
    merged = merge(merged, yaml.safe_load(read_block("README.md", "Add a load balancer", "yaml")))

    for page, heading, fragment in FRAGMENTS:
        if "/extend/" in page:  # its provider is not installed
            continue
        if page == TWO_SERVERS or heading == ENVOY_IN_FRONT:  # it has a cluster of its own
            continue
        merged = merge(merged, yaml.safe_load(fragment))
        text = re.sub(r"/etc/\S+\.pem", str(certificate), yaml.safe_dump(merged))
        file.write_text(text.replace("/etc/kubevip", str(tmp_path)).replace("systemctl", "echo"))
        assert main(["check", "--node", "n1", str(file)]) == 0, f"{page}: {heading}"
