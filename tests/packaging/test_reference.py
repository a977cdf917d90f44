"""The reference says what the code says: no generated page is stale, and every key is explained."""

import re
import runpy

import pytest
from tests.support.checkout import CORE, LIBRARIES, PLUGINS, ROOT

DOCS = ROOT / "docs"


@pytest.mark.computing
def test_generated_pages_are_up_to_date(monkeypatch):
    monkeypatch.syspath_prepend(DOCS.parent / "tools")
    pages = runpy.run_path(str(DOCS.parent / "tools" / "reference.py"))["write_pages"]()
    stale = [path for path, text in pages.items() if (DOCS / "reference" / path).read_text() != text]
    assert stale == [], "run make reference"


def test_every_key_has_a_description():
    text = "".join(page.read_text() for page in DOCS.glob("reference/configuration/*.md"))
    entries = re.findall(r"^- \*\*`(.+?)`\*\* \(.*?\)\.(.*)$", text, re.MULTILINE)
    assert len(entries) > 300
    assert [key for key, description in entries if not description.strip()] == []


def test_keys_show_default_extra_and_interruption():
    page = (DOCS / "reference/configuration/elections.md").read_text()
    raft = page.partition("## raft\n")[2].partition("\n## ")[0]
    assert "[extra](../extras.md) `raft`" in raft
    assert "**`maxVoters`** (whole number; default `5`; an edit interrupts traffic; also spelled `mostVoters`)" in raft
    assert "**`members[].witness`** (`true` or `false`; default `false`)" in raft


def test_map_of_the_source_names_every_folder() -> None:
    listed = set(re.findall(r"^  (\w+)/ ", (DOCS.parent / "CONTRIBUTING.md").read_text(), re.MULTILINE))
    rooms = {
        it.parent.name
        for it in (
            *CORE.glob("src/kubevip/*/__init__.py"),
            *CORE.parent.glob("daemon/src/kubevip_daemon/*/__init__.py"),
        )
    }
    assert {*rooms, *(it.name for it in (*LIBRARIES, *PLUGINS))} <= listed
