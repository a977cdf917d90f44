"""`make site`: the documentation as a site, in which every page is found and no link leads nowhere."""

from __future__ import annotations

import re
import shutil
import subprocess
from pathlib import Path
from urllib.parse import unquote, urlsplit

import pytest
from tests.support.checkout import ROOT

pytestmark = pytest.mark.packaging


pytest.importorskip("zensical", reason="zensical is not installed, as it has no wheel for this machine")


@pytest.fixture
def checkout(tmp_path: Path) -> Path:
    """Return a copy of what the site is made of."""
    for name in ("docs", "examples"):
        shutil.copytree(ROOT / name, tmp_path / name)
    (tmp_path / "tools").mkdir()
    for name in ("README.md", "CONTRIBUTING.md", "CHANGELOG.md", "SECURITY.md", "LICENSE", "tools/site"):
        shutil.copy(ROOT / name, tmp_path / name)
    (tmp_path / ".venv").symlink_to(ROOT / ".venv")
    return tmp_path


def build(checkout: Path) -> subprocess.CompletedProcess[str]:
    return subprocess.run([checkout / "tools" / "site"], capture_output=True, text=True, timeout=60, check=False)


def test_site_holds_every_page_and_what_pages_link_to(checkout: Path) -> None:
    result = build(checkout)
    assert result.returncode == 0, result.stderr
    site = checkout / "build" / "site"
    home = (site / "index.html").read_text()
    navigation = home[home.index("<nav") : home.index("<article")]
    pages = [it.relative_to(ROOT).with_suffix(".html") for it in ROOT.glob("docs/*/**/*.md")]
    assert [str(it) for it in pages if f'/{it}"' not in navigation] == []
    broken = [
        f"{page.relative_to(site)}: {target}"
        for page in site.rglob("*.html")
        if page.name != "404.html"  # served at any address, so its links are absolute
        for target in re.findall(r'(?:href|src)="([^"]+)"', page.read_text())
        if not urlsplit(target).scheme and not (page.parent / unquote(urlsplit(target).path)).exists()
    ]
    assert broken == []
    assert "backends[].weight" in (site / "docs/reference/configuration/file.html").read_text()
    assert "--state-dir DIR" in (site / "docs/reference/cli.html").read_text()


@pytest.mark.long
def test_site_is_refused_for_a_broken_anchor(checkout: Path) -> None:
    with (checkout / "docs" / "reference/licence.md").open("a") as page:
        page.write("\n[keys](commands.md#no-such-heading)\n")
    result = build(checkout)
    assert result.returncode == 1
    assert "anchor does not exist" in result.stderr
    assert "Traceback" not in result.stderr
    assert not (checkout / "build" / "site").exists()
