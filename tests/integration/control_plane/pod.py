"""A program: the container of a Pod as the kubelet would run it, without an image. It becomes what the Pod runs.

Arguments: the Pod's file, the directory that stands for the node's disk, the node's name. Only what the Pod mounts of
that disk is there, the root is read-only, and of all capabilities there are those that the Pod asks for.
"""

from __future__ import annotations

import ctypes
import os
import re
import subprocess
import sys
from pathlib import Path
from typing import Any

import yaml

PR_CAPBSET_DROP, LAST_CAPABILITY = 24, 40
NUMBERS = {"NET_BIND_SERVICE": 10, "NET_ADMIN": 12, "NET_RAW": 13}


def mount(*arguments: str) -> None:
    subprocess.run(["mount", *arguments], check=True)


def make_disk(pod: Any, container: Any, disk: Path) -> None:
    """Mount what the Pod mounts, at the places that only this process sees."""
    sources = {volume["name"]: volume for volume in pod["spec"]["volumes"]}
    for parent in ("/etc", "/var/lib"):
        mount("-t", "tmpfs", "tmpfs", parent)
    for each in container["volumeMounts"]:
        source, target = sources[each["name"]], Path(each["mountPath"])
        if "downwardAPI" in source:
            write_fields(source["downwardAPI"]["items"], pod["metadata"], target)
            continue
        if "emptyDir" in source:
            mount("-t", "tmpfs", "tmpfs", str(target))
            continue
        given = source["hostPath"]
        source = disk / given["path"].lstrip("/")
        if given["type"] == "DirectoryOrCreate":
            source.mkdir(parents=True, exist_ok=True)
        if given["type"] == "File":
            assert source.is_file(), f"the kubelet waits for {given['path']}"
            target.parent.mkdir(parents=True, exist_ok=True)
            target.touch()
        else:
            assert source.is_dir(), f"the kubelet waits for {given['path']}"
            target.mkdir(parents=True, exist_ok=True)
        mount("--bind", str(source), str(target))
        if each.get("readOnly"):
            mount("-o", "remount,bind,ro", str(target))
    for place in ("/tmp", "/var/tmp", "/dev/shm"):  # as far as the Pod asks for none, there is no place for more
        mount("--bind", place, place)
        mount("-o", "remount,bind,ro", place)


def write_fields(items: Any, metadata: Any, target: Path) -> None:
    """Write what a Pod says of itself, as files."""
    target.mkdir(parents=True, exist_ok=True)
    for item in items:
        found = re.fullmatch(r"metadata\.annotations\['(.+)'\]", item["fieldRef"]["fieldPath"])
        assert found is not None, item
        (target / item["path"]).write_text(metadata["annotations"][found.group(1)])


def environment_of(container: Any, node: str) -> dict[str, str]:
    fields = {"spec.nodeName": node}
    found: dict[str, str] = {}
    for each in container["env"]:
        found[each["name"]] = each["value"] if "value" in each else fields[each["valueFrom"]["fieldRef"]["fieldPath"]]
    return found


def run_before(containers: Any) -> None:
    """Run each of the Pod's init containers to its end, with mounts of its own."""
    for each in containers:
        subprocess.run(["unshare", "--mount", sys.executable, *sys.argv, each["name"]], check=True)


def main() -> None:
    file, disk, node, *init = sys.argv[1:]
    pod = yaml.safe_load(Path(file).read_text())
    (container,) = pod["spec"]["containers"]
    if init:
        (container,) = (it for it in pod["spec"]["initContainers"] if it["name"] == init[0])
    else:
        run_before(pod["spec"].get("initContainers", ()))
    environment = environment_of(container, node)
    make_disk(pod, container, Path(disk))
    libc = ctypes.CDLL(None, use_errno=True)
    kept = {NUMBERS[name] for name in container["securityContext"]["capabilities"].get("add", ())}
    for number in range(LAST_CAPABILITY + 1):
        if number not in kept:
            libc.prctl(PR_CAPBSET_DROP, number, 0, 0, 0)
    given_arguments = [it.replace("$(NODE_NAME)", node) for it in container["args"]]
    arguments = [sys.executable, "-P", "-m", "kubevip_keeper", *given_arguments]
    given = {"PATH": os.environ["PATH"], "HOME": "/root", "PYTHONUNBUFFERED": "1"}  # by runtimes and the image
    os.execve(sys.executable, arguments, {**given, **environment})


main()
