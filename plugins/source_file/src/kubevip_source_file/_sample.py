"""Generates the output of `kubevip sample`: an example configuration in either format, the schema, or a unit."""

from __future__ import annotations

import json
import os
import re
import sys
from pathlib import Path

#: The template of the systemd unit. It runs kubevip from the path that the manual recommends.
UNIT = Path(__file__).with_name("kubevip.service")

#: The directories that `ProtectHome` hides (systemd.exec(5)).
_HOMES = ("/home", "/root", "/run/user")
_BELOW_HOME = """\
# This installation is in a home directory, so the unit sees these parts of it. Whoever can write them can run code as
# root: prefer an installation in /opt.
"""


def schema() -> str:
    """Return the JSON Schema of the configuration file, including the keys of the installed plugins."""
    from kubevip.cli import installed_providers
    from kubevip_source_file._schema.file import describe_file

    return json.dumps(describe_file(installed_providers()), indent=1) + "\n"


def unit() -> str:
    """Return a systemd unit that runs the same kubevip installation as this process."""
    program = Path(sys.executable).with_name("kubevip")
    text = UNIT.read_text()
    advised = re.search(r"^ExecStart=(\S+)", text, re.MULTILINE)
    assert advised is not None  # every unit has that line
    if not program.exists() or (Path(advised[1]).exists() and program.samefile(advised[1])):
        return text  # keep the recommended path, which is a link that stays valid after an upgrade
    installation = program.parent.parent
    linked = installation.parent / "current/bin/kubevip"
    if linked.exists() and program.samefile(linked):
        program = linked
        installation = installation.parent  # the next version will be in this directory, too
    _, unit_begins, rest = text.partition("[Unit]")
    rest = rest.replace(advised[1], _quote(program))
    if hidden := _find_directories_in_homes(installation):
        mounts = "".join(f"BindReadOnlyPaths={_quote(it)}\n" for it in hidden)
        rest = rest.replace("ProtectHome=yes\n", f"{_BELOW_HOME}ProtectHome=tmpfs\n{mounts}")
    return f"# A systemd unit for the kubevip in {program.parent.parent}.\n\n{unit_begins}{rest}"


def _find_directories_in_homes(installation: Path) -> list[Path]:
    """Return the directories of this installation and of its Python that `ProtectHome=yes` would hide."""
    needed = {installation, Path(sys.base_prefix), *(Path(it) for it in sys.path[1:] if os.path.isdir(it))}
    interpreter = Path(sys.executable)
    while interpreter.is_symlink():  # uv reaches its Python through a link for the minor version
        interpreter = Path(os.path.normpath(interpreter.parent / interpreter.readlink()))
        needed.add(interpreter.parent.parent)
    needed |= {it.resolve() for it in needed}
    hidden = {it for it in needed if any(it.is_relative_to(home) for home in _HOMES)}
    return sorted(it for it in hidden if hidden.isdisjoint(it.parents))


def _quote(path: Path) -> str:
    """Quote a path for use as one word in a unit file (systemd.syntax(7))."""
    text = str(path).replace("%", "%%")
    return json.dumps(text, ensure_ascii=False) if re.search(r"""[\s"'\\]""", text) else text


ORIGINAL = """\
# The format of kube-vip 0.1. For kubevip's own, which has all features, run: kubevip sample config --native
# Three machines, one address. Each machine has this file with its own localPeer; the other two are the remotePeers.
localPeer:
  id: server1
  address: 192.168.0.70
  port: 10000
remotePeers:
- id: server2
  address: 192.168.0.71
  port: 10000
- id: server3
  address: 192.168.0.72
  port: 10000
# The address that one of them always holds, and whether the neighbours are told when it moves.
vip: 192.168.0.75
gratuitousARP: true
# The device it goes on; without this key the one whose subnet holds it.
# interface: eth0
# true: this machine is alone and needs no peers.
singleNode: false
# true on one machine: it stands first when the group is formed.
startAsLeader: false
# true: the three machines become backends too, at each load balancer's backendPort.
addPeersAsBackends: false
loadBalancers:
- name: Kubernetes control plane
  type: tcp
  port: 6443
  # true: it listens on the address above, where that is; false: on every address of every machine.
  bindToVip: true
  backends:
  - address: 192.168.0.70
    port: 6444
  - address: 192.168.0.71
    port: 6444
  - address: 192.168.0.72
    port: 6444
- name: Shop
  type: tcp
  port: 80
  bindToVip: true
  backends:
  - address: 192.168.0.81
    port: 8080
  - address: 192.168.0.82
    port: 8080
"""

NATIVE = """\
# yaml-language-server: $schema=kubevip.schema.json
# Editors complete and check the keys after: kubevip sample schema > kubevip.schema.json
# Three machines, one address. The file is the same on all of them: each knows itself by its host name or address.
apiVersion: kubevip/v1
elections:
  raft:
    members:
    - {name: n1, address: 192.168.0.70}
    - {name: n2, address: 192.168.0.71}
    - {name: n3, address: 192.168.0.72}
# One leadership each; the virtual IPs of a group are held together.
groups:
  api: {election: raft}
virtualIPs:
- {name: api, address: 192.168.0.75, group: api}
loadBalancers:
- name: Kubernetes control plane
  type: tcp
  port: 6443
  # Names of virtual IPs, or `all`: every address of every machine.
  bindTo: [api]
  backends: [{members: raft, port: 6444}]
- name: Shop
  type: tcp
  port: 80
  bindTo: [api]
  backends:
  - {address: 192.168.0.81, port: 8080}
  - {address: 192.168.0.82, port: 8080}
"""
