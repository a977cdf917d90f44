"""Each install line of the documentation brings the plugins that the file beside it needs."""

from __future__ import annotations

import re
import tomllib

import pytest
import yaml
from packaging.requirements import Requirement
from tests.support.checkout import PARTS, ROOT

from kubevip._plugins.registry import PluginRegistry
from kubevip_daemon._cli.main import main
from kubevip_daemon._config.resolve import resolve
from kubevip_source_file._reading import read_configuration

FILES = tuple(folder / "pyproject.toml" for folder in (ROOT, *PARTS))
PROJECTS = {it["name"]: it for it in (tomllib.loads(file.read_text())["project"] for file in FILES)}

_INSTALL = re.compile(r"install (?:'kubevip\[([\w,-]+)\]|/opt/kubevip/\S+ ([\w,-]+))")
_FILE = re.compile(r"^```\w*\n((?:#[^\n]*\n)*apiVersion: kubevip/v1\n.*?)^```$", re.MULTILINE | re.DOTALL)


def plugins_of(text: str) -> set[str]:
    """Return the entry points that a requirement installs."""
    wanted = Requirement(text)
    if (project := PROJECTS.get(wanted.name)) is None:
        return set()
    needed = [
        *project["dependencies"],
        *(it for extra in wanted.extras for it in project["optional-dependencies"][extra]),
    ]
    return set(project.get("entry-points", {}).get("kubevip", ())).union(*map(plugins_of, needed))


def lines_with_files():
    """Yield the extras of each install line, and the file that stands nearest to it."""
    for page in sorted((ROOT / "README.md", *ROOT.glob("docs/**/*.md"), *ROOT.glob("examples/*.yaml"))):
        text = page.read_text()
        files = {0: text} if page.suffix == ".yaml" else {it.start(): it[1] for it in _FILE.finditer(text)}
        for line in _INSTALL.finditer(text):
            extras = line[1] or line[2]
            if files and extras != "keys":  # for the machine that makes keys
                nearest = min(files, key=lambda at, line=line: abs(at - line.start()))
                yield pytest.param(extras, files[nearest], id=f"{page.name}:{extras}")


def missing_with(extras: str, text: str) -> list[str]:
    """Return the problems of a file that come from having these extras alone."""
    desired, _ = read_configuration(text.encode(), "config.yaml", {})
    registries = PluginRegistry.load(tuple(plugins_of(f"kubevip[{extras}]"))), PluginRegistry.load()
    with_extras, with_all = ({str(it) for it in resolve((desired,), each).problems} for each in registries)
    return sorted(with_extras - with_all)


@pytest.mark.parametrize(("extras", "text"), list(lines_with_files()))
def test_install_line_brings_what_its_file_needs(extras: str, text: str) -> None:
    assert missing_with(extras, text) == []
    assert missing_with("etcd", text) != []


@pytest.mark.parametrize(
    "arguments",
    [
        "pod --vip 192.0.2.75 --first",
        "daemonset --services",
        "daemonset --services --pool global=192.0.2.96/27",
        "daemonset --services --pool global=192.0.2.96/27 --election k8s",
    ],
)
def test_extras_k8s_and_arp_run_the_default_manifests(arguments: str, capsys) -> None:
    assert main(["manifest", *arguments.split()]) == 0
    objects = list(yaml.safe_load_all(capsys.readouterr().out))
    texts = [
        it
        for each in objects
        for it in (*each.get("data", {}).values(), *each["metadata"].get("annotations", {}).values())
    ]
    (text,) = (it for it in texts if "apiVersion: kubevip/v1" in it)
    assert missing_with("k8s,arp", text) == []
