"""`kubevip manager` lets kubevip run in a manifest that was written for kube-vip, the program that it replaces.

The command translates kube-vip's flags and environment variables into a kubevip configuration, writes it to a file, and
replaces this process with `kubevip run`. The daemon gets an instance name, which separates it from other kubevip
daemons on the same node. With `--print` or `--manifest` the command only prints.
"""

from __future__ import annotations

import argparse
import json
import os
import re
import signal
import sys
from contextlib import suppress
from pathlib import Path
from typing import NoReturn

import yaml

from kubevip import Machine, __version__, save_file
from kubevip.cli import needs_quotes, options_from, read_machine
from kubevip.errors import ConfigError, NotPermittedError
from kubevip_manager._command.memory import check_memory_limit, find_memory_limit
from kubevip_manager._translation import manifests
from kubevip_manager._translation.configuration import ADMIN_CONF, Pod, Section, configuration, instance_of
from kubevip_manager._translation.differences import find_differences
from kubevip_manager._translation.names import OLD_VARIABLES, SETTINGS
from kubevip_manager._translation.settings import BOOLEANS, Settings, add_flags, unknown_variables

NAMESPACE_FILE = Path("/var/run/secrets/kubernetes.io/serviceaccount/namespace")
#: This directory is writable in every container, even with a read-only root file system.
MEMORY_DIRECTORY = Path("/dev/shm")
#: Some installers ask for a manifest with `_ADDRESS_`, `${VIP}`, `{{ vip }}` or `<vip>` in it, and replace that later.
_PLACEHOLDER = re.compile(r"^_\w+_$|\$[{(\w]|\{\{|<[\w -]+>")


def configure(parser: argparse.ArgumentParser) -> None:
    """Add the options of the command."""
    parser.add_argument("--print", action="store_true", help="print the native configuration, and run nothing")
    purpose = "print such a manifest in kube-vip's shape, and run nothing"
    parser.add_argument("--manifest", choices=("pod", "daemonset", "rbac"), help=purpose)
    parser.epilog = "It also takes the flags and variables of kube-vip 0.4 to 1.2. A variable overrides its flag."
    parser.add_argument("--image", default="kubevip", help=argparse.SUPPRESS)
    for flag in ("--inCluster", "--taint"):
        parser.add_argument(flag, nargs="?", const="true", default="false", choices=BOOLEANS, help=argparse.SUPPRESS)
    add_flags(parser)


def run(args: argparse.Namespace) -> int:
    """Print a manifest or the configuration, or replace this process with the daemon.

    :raises ConfigError: a setting is invalid, or enables a feature that kubevip lacks.
    :raises NotPermittedError: the Pod's role lacks a permission, or no directory is writable.
    """
    for warning in unknown_variables(os.environ):
        _warn(warning)
    settings = Settings(vars(args), os.environ)
    if args.manifest is not None:
        print(_render(*_manifest(args, settings)), end="")
        return 0
    pod = _find_pod(settings)
    config = configuration(settings, pod)
    if args.print:
        print(_render(config, hides_passwords=True), end="")
        for warning in find_differences(settings):
            _warn(warning)
    else:
        _check_pod(settings, config)
        _exec_daemon(args, settings, instance_of(settings, pod), _render(config))
    return 0


def _check_pod(settings: Settings, config: Section) -> None:
    """Warn of a low memory limit, and refuse to start if the Pod's role lacks a permission."""
    from kubevip_manager._command.rights import check_rights  # printing needs no client

    does_more = settings.is_on("svc_enable") or not settings.is_on("vip_arp")
    warning = check_memory_limit(find_memory_limit(), does_more=does_more)
    if warning:
        _warn(warning)
    # PID 1 of a container ignores signals for which it has no handler.
    signal.signal(signal.SIGTERM, lambda number, frame: os._exit(0))
    check_rights(config)


def _warn(warning: str) -> None:
    print(f"kubevip: warning: {warning}", file=sys.stderr)


def _manifest(args: argparse.Namespace, settings: Settings) -> list[manifests.Json]:
    if args.manifest == "rbac":
        return manifests.rbac(settings)
    try:
        configuration(settings, Pod(machine=Machine()))  # refuse wrong settings now, as the Pod would
    except ConfigError:
        unfilled = [name for name, text in settings.given.items() if _PLACEHOLDER.search(text)]
        if not unfilled:
            raise
        _warn(f"the settings are not checked; fill in the placeholders of {', '.join(unfilled)} in the manifest")
    image = args.image if re.search(r"[:@][^/]+$", args.image) else f"{args.image}:{__version__}"
    is_in_cluster = BOOLEANS[args.inCluster]
    if args.manifest == "pod":
        return [manifests.pod(settings, image, is_in_cluster=is_in_cluster)]
    return [manifests.daemonset(settings, image, is_in_cluster=is_in_cluster, is_tainted=BOOLEANS[args.taint])]


def _find_pod(settings: Settings) -> Pod:
    kubeconfigs = (settings.text("k8s_config_file"), ADMIN_CONF, os.path.expanduser("~/.kube/config"))
    hosts = (line.partition("#")[0].split() for line in _read(Path("/etc/hosts")).splitlines())
    return Pod(
        machine=read_machine(),
        namespace=_read(NAMESPACE_FILE).strip() or None,
        kubeconfig=next(filter(os.path.isfile, kubeconfigs), None),
        own_server=next((words[0] for words in hosts if "kubernetes" in words[1:]), "127.0.0.1"),
        has_ipv6=os.path.exists("/proc/net/if_inet6"),
    )


def _read(path: Path) -> str:
    try:
        return path.read_text(errors="replace")
    except OSError:
        return ""


def _exec_daemon(args: argparse.Namespace, settings: Settings, instance: str, text: str) -> NoReturn:
    """Write the configuration `text` to a file, and replace this process with the daemon."""
    options = options_from(vars(args), os.environ)
    if args.instance or os.environ.get("KUBEVIP_INSTANCE"):
        instance = options.instance
    # Prefer the default directory, so that `kubevip status` in the container needs no option.
    directories = (options.state_dir, MEMORY_DIRECTORY / f"kubevip-{instance}")
    is_named = bool(args.state_dir or os.environ.get("KUBEVIP_STATE_DIR"))
    file = _write_configuration(directories[:1] if is_named else directories, f"manager-{instance}.yaml", text)
    if file.parent != options.state_dir:
        print(f"kubevip: {options.state_dir} is read-only; commands need --state-dir {file.parent}", file=sys.stderr)
    arguments = ["run", "--config", str(file), "--state-dir", str(file.parent), "--instance", instance]
    node = settings.text("vip_nodename")
    if node:
        arguments += ["--node", node.lower()]
    # kube-vip before 0.9 uses logrus's levels, where 5 is debug. Later versions use slog's, where debug is negative.
    level = settings.number("vip_loglevel")
    if level < 0 or level in (5, 6):
        arguments += ["--log-level", "debug"]
    rest = {name: it for name, it in os.environ.items() if name not in SETTINGS and name not in OLD_VARIABLES}
    sys.stderr.flush()
    os.execve(sys.executable, [sys.executable, "-P", "-m", "kubevip_keeper", *arguments], rest)


def _write_configuration(directories: tuple[Path, ...], name: str, text: str) -> Path:
    """Write the file into the first writable directory, readable only by this user.

    :raises NotPermittedError: no directory is writable.
    """
    for directory in directories:
        with suppress(OSError):
            directory.mkdir(0o700, parents=True, exist_ok=True)
            save_file(directory / name, text.encode(), sync=False)
            return directory / name
    raise NotPermittedError(f"cannot write to {' or '.join(map(str, directories))}; name a directory with --state-dir")


def _hide_password(section: dict[str, object]) -> dict[str, object]:
    return section | {"password": "(hidden)"} if "password" in section else section


class _Dumper(yaml.SafeDumper):
    """Quotes the strings that Kubernetes would otherwise parse as another type."""

    def represent_text(self, text: str) -> yaml.ScalarNode:
        return yaml.ScalarNode("tag:yaml.org,2002:str", text, style="'" if needs_quotes(text) else None)


_Dumper.add_representer(str, _Dumper.represent_text)


def _render(*documents: object, hides_passwords: bool = False) -> str:
    """Return documents as YAML. They pass through JSON, so that equal parts get no anchors."""
    copies = json.loads(json.dumps(documents), object_hook=_hide_password if hides_passwords else None)
    return yaml.dump_all(copies, Dumper=_Dumper, sort_keys=False, width=100)
