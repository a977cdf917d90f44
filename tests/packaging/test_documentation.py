"""The documentation says what is there: links lead somewhere, examples work, no key, hook or option is left out."""

from __future__ import annotations

import inspect
import re
import runpy
import shutil
import subprocess
import sys
from contextlib import nullcontext
from pathlib import Path
from typing import TYPE_CHECKING, Any

import attrs
import pytest
from tests.support.checkout import ROOT
from tests.support.manual import _FENCED, blocks, text_of

from kubevip import Desired, Provider, hookspecs
from kubevip._structuring.scalars import key_of
from kubevip.testing import FakeAnnouncer, FakeProxy, Recorder, running_app
from kubevip_keeper._exit_status import BAD_RESULT, NO_DAEMON, NOT_PERMITTED, REFUSED, USAGE
from kubevip_source_file._native import shape as native
from kubevip_source_file._original import environment
from kubevip_source_file._original import shape as original
from kubevip_source_file._reading import read_configuration

if TYPE_CHECKING:
    from collections.abc import Iterator


PAGES = sorted([*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md"), *ROOT.glob("examples/*.md")])

_LINK = re.compile(r"(?<!!)\[[^\]]*\]\(([^)\s]+)\)")


def anchors(page: Path) -> set[str]:
    headings = re.findall(r"^#+ (.*)$", _FENCED.sub("", page.read_text()), re.MULTILINE)
    return {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings}


def code_words(page: str) -> set[str]:
    """Everything that stands in backquotes, taken apart: `vip`, `loadBalancers[].port`."""
    quoted = re.findall(r"`([^`\n]+)`", _FENCED.sub("", text_of(page)))
    return {word for part in quoted for word in re.findall(r"[A-Za-z][\w-]*", part)}


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_links_lead_somewhere(page: Path) -> None:
    broken: list[str] = []
    for target in _LINK.findall(_FENCED.sub("", page.read_text())):
        if re.match(r"[a-z]+:", target):
            continue
        path, _, anchor = target.partition("#")
        file = (page.parent / path) if path else page
        if not file.exists() or (anchor and file.suffix == ".md" and anchor not in anchors(file)):
            broken.append(target)
    assert broken == []


def test_index_leads_to_every_page() -> None:
    linked = set(_LINK.findall(text_of("docs/index.md")))
    pages = {str(path.relative_to(ROOT / "docs")) for path in (ROOT / "docs").rglob("*.md")} - {"index.md"}
    assert pages <= linked


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_pages_contain_no_placeholder(page: Path) -> None:
    # a mark stands right above the block that it was filled with
    assert re.findall(r"<!--.*?-->(?!\n+```)", page.read_text()) == []


# Configuration


def whole_files(page: str) -> Iterator[str]:
    for block in blocks(page, "yaml"):
        if re.search(r"^(apiVersion: kubevip|localPeer:|singleNode:)", block, re.MULTILINE):
            yield block


PAGES_WITH_FILES = [str(page.relative_to(ROOT)) for page in PAGES if any(whole_files(page))]


@pytest.mark.parametrize("page", PAGES_WITH_FILES)
def test_check_accepts_the_files_in_the_documentation(page: str) -> None:
    files = list(whole_files(page))
    assert files
    for text in files:
        desired, warnings = read_configuration(text.encode(), "example.yaml", {})
        assert isinstance(desired, Desired)
        assert desired.vips or desired.load_balancers or "sources:" in text
        assert warnings == ()


def keys_of(cls: type) -> set[str]:
    return {key_of(field) for field in attrs.fields(attrs.resolve_types(cls)) if field.init}


@pytest.mark.parametrize(
    "cls",
    [
        original.OriginalPeer,
        native.NativeGroup,
        native.NativeBackend,
    ],
    ids=lambda cls: cls.__name__,
)
def test_every_key_without_a_table_is_documented(cls: type[Any]) -> None:
    assert (
        keys_of(cls)
        - code_words("docs/reference/configuration/file.md")
        - code_words("docs/reference/configuration/original-keys.md")
        == set()
    )


def test_every_variable_of_the_original_format_is_documented() -> None:
    names = {*environment.OVERRIDES, *environment.OBSOLETE}
    assert names - code_words("docs/how-to/migrate/from-kube-vip.md") == set()


# Commands


def test_every_variable_of_the_environment_is_documented() -> None:
    source = "".join(file.read_text() for file in ROOT.glob("*/src/**/*.py"))
    internal = set(re.findall(r'"(KUBEVIP_[A-Z_]+)"', (ROOT / "daemon/src/kubevip_keeper/_protocol.py").read_text()))
    names = {name for name in re.findall(r'"(KUBEVIP_[A-Z_]+)"', source)} - internal
    assert names
    assert names - code_words("docs/reference/commands.md") == set()


def test_exit_statuses_are_documented_as_they_are() -> None:
    table = dict(re.findall(r"^\| (\d+) \| (.*?) \|$", text_of("docs/reference/commands.md"), re.MULTILINE))
    assert set(table) == {"0", *map(str, (BAD_RESULT, USAGE, NO_DAEMON, NOT_PERMITTED, REFUSED))}


# Plugins


def test_every_hook_is_documented() -> None:
    hooks = {name for name, _ in inspect.getmembers(hookspecs, inspect.isfunction) if name.startswith("kubevip_")}
    assert hooks
    assert hooks - code_words("docs/how-to/extend/plugins.md") == set()


WITH_REDIS = [pytest.mark.slow, pytest.mark.skipif(not shutil.which("redis-server"), reason="there is no redis-server")]


@pytest.mark.process
@pytest.mark.timeout(300)
@pytest.mark.parametrize("name", ["inventory", "floating", "heartbeat", pytest.param("redis", marks=WITH_REDIS)])
def test_example_plugin_passes_its_test(name: str, tmp_path: Path) -> None:
    module = f"kubevip_{name}"
    plugin = text_of(f"examples/plugins/{module}.py")
    test = text_of(f"examples/plugins/test_{name}.py")
    assert "kubevip._" not in plugin + test
    (tmp_path / f"{module}.py").write_text(plugin)
    checked = (
        f"\n\ndef test_plugin():\n    import kubevip.testing, {module}\n    kubevip.testing.check_plugin({module})\n"
    )
    (tmp_path / "test_it.py").write_text(test + checked)
    command = [sys.executable, "-m", "pytest", "-q", "-k", "not trio", "-p", "no:cacheprovider"]
    result = subprocess.run(command, capture_output=True, text=True, timeout=280, check=False, cwd=tmp_path)
    assert "2 passed" in result.stdout, result.stdout


@pytest.mark.anyio
async def test_example_source_feeds_a_running_core(tmp_path: Path) -> None:
    plugin = ROOT / "examples/plugins/kubevip_inventory.py"
    config = text_of("examples/plugins/inventory.yaml").replace("/etc", str(plugin.parent))
    desired, _ = read_configuration(config.encode(), "c.yaml", {})
    record = Recorder()

    def fake(name: str, service: object) -> Provider[Any, Any]:
        empty = attrs.make_class("Empty", [], frozen=True)
        return Provider(name=name, summary="", config=empty, open=lambda *_: nullcontext(service), protocols=("tcp",))

    async with running_app(
        desired,
        state_dir=tmp_path,
        sources=[runpy.run_path(str(plugin))["INVENTORY"]],
        announcers=[fake(name, FakeAnnouncer(record, name=name)) for name in ("address", "arp")],
        proxies=[fake("tcp", FakeProxy(record))],
    ) as app:
        status = await app.wait_until(lambda status: any(vip.is_held for vip in status.vips))
    assert ([str(vip.address) for vip in status.vips], status.problems) == (["192.168.0.80"], ())
    assert "listen shop" in record.words
