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
# kubevip is installed in a home directory, so the unit mounts the directories below. Anybody who can write to them can
# run code as root, so it is safer to install kubevip in /opt.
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
    recommended = re.search(r"^ExecStart=(\S+)", text, re.MULTILINE)
    assert recommended is not None  # every unit has that line
    if not program.exists() or (Path(recommended[1]).exists() and program.samefile(recommended[1])):
        return text  # keep the recommended path, which is a link that stays valid after an upgrade
    installation = program.parent.parent
    linked = installation.parent / "current/bin/kubevip"
    if linked.exists() and program.samefile(linked):
        program = linked
        installation = installation.parent  # the next version will be in this directory, too
    _, unit_begins, rest = text.partition("[Unit]")
    rest = rest.replace(recommended[1], _quote(program))
    hidden = _find_directories_in_homes(installation)
    if hidden:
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
# This is the format of kube-vip 0.1. For the native format, which has all features, run: kubevip sample config --native
# Three machines share one virtual IP. On each machine, localPeer is that machine and remotePeers are the other two.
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
# The virtual IP, which one machine holds at a time. gratuitousARP tells the neighbours when the address moves.
vip: 192.168.0.75
gratuitousARP: true
# The interface that gets the virtual IP. The default is the interface whose subnet contains the address.
# interface: eth0
# If true, this machine always holds the virtual IP, and needs no peers.
singleNode: false
# If true, this machine runs for leader first when the cluster forms. Set it on at most one machine.
startAsLeader: false
# If true, the three machines also become backends, on each load balancer's backendPort.
addPeersAsBackends: false
loadBalancers:
- name: Kubernetes control plane
  type: tcp
  port: 6443
  # If true, listen on the virtual IP, on the machine that holds it. If false, listen on every address of every machine.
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
# To let your editor complete and check the keys, run: kubevip sample schema > kubevip.schema.json
# Three machines share one virtual IP. Use this file on all three: each finds itself in members by host name or address.
apiVersion: kubevip/v1
elections:
  raft:
    members:
    - {name: n1, address: 192.168.0.70}
    - {name: n2, address: 192.168.0.71}
    - {name: n3, address: 192.168.0.72}
# The virtual IPs of a group fail over together. The election chooses the machine that holds them.
groups:
  api: {election: raft}
virtualIPs:
- {name: api, address: 192.168.0.75, group: api}
loadBalancers:
- name: Kubernetes control plane
  type: tcp
  port: 6443
  # The names of the virtual IPs to listen on, or `all` for every address of every machine.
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
