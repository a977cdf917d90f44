"""Runs the README's first commands as a new user would, and prints a table. `make check-readme` starts it, as root.

Each system is a fresh, minimal Debian with the packages that the README names, and with a clone of the last commit.
An ordinary user with umask 002 runs the commands. Then root installs the package, and the user starts its program.
"""

import argparse
import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections import Counter
from pathlib import Path
from time import monotonic
from typing import NamedTuple, TextIO
from xml.etree import ElementTree

CHECKOUT = Path(__file__).resolve().parents[1]
CLONE = "home/user/kubevip"
TEST_REPORT = "home/user/tests.xml"
STEP_SECONDS = 3600

#: With these, the new system reaches the same package servers as this machine.
NETWORK_FILES = ("etc/hosts", "etc/pip.conf", "etc/ssl/certs/ca-certificates.crt")
NETWORK_VARIABLES = ("http_proxy", "https_proxy", "no_proxy", "PIP_INDEX_URL", "PIP_DEFAULT_TIMEOUT")
APT_SETTINGS = ("Acquire::http", "Acquire::https", "Acquire::Check-Valid-Until", "Acquire::Check-Date")

#: All mounts and processes of a command end with it.
UNSHARE = ("unshare", "--mount", "--pid", "--fork", "--kill-child")

#: Makes the working directory the root, and runs the arguments. After a chroot, Linux would refuse user namespaces.
ENTER = f"""
mount --bind . .
cd "$PWD"
mount -t proc -o "$1" proc proc
mount --rbind /sys sys
mount --rbind /dev dev
mount -t tmpfs tmpfs dev/shm
pivot_root . mnt
umount --lazy /mnt
cd /{CLONE}
shift
"$@"
exit  # this shell stays PID 1, because that process ignores most signals
"""
AS_USER = ("setpriv", "--reuid=user", "--regid=user", "--init-groups", "env", "HOME=/home/user", "USER=user")


class System(NamedTuple):
    """A release of Debian.

    Ubuntu's AppArmor lets a user create a user namespace, but denies all capabilities in it (release notes of 24.04).
    `is_restricted` imitates that with a read-only /proc: the namespace exists, but its user cannot be mapped to root.
    """

    release: str
    is_restricted: bool = False


SYSTEMS = {
    "debian-12": System("bookworm"),
    "debian-13": System("trixie"),
    "like-ubuntu": System("trixie", is_restricted=True),  # Debian 13 has the patchelf of Ubuntu 24.04
}


class Step(NamedTuple):
    """A shell command, and the exit status that it has to have."""

    command: str
    status: int = 0
    is_for_root: bool = False


def read_readme() -> tuple[list[str], list[str]]:
    """Return the packages and the commands of the first block of the README's section "Get started"."""
    section = (CHECKOUT / "README.md").read_text().partition("## Get started")[2]
    introduction, block, _ = section.split("```", 2)
    return re.findall(r"`([\w.+-]+)`", introduction), re.findall(r"^\$ (.+?) *(?:#.*)?$", block, re.MULTILINE)


def list_steps(system: System, commands: list[str]) -> list[Step]:
    """Return the steps on a system, in their order."""
    steps: list[Step] = []
    for command in commands:
        if system.is_restricted and command == "make demo":
            steps += [Step(f"sudo {command}"), Step(command, status=2)]  # sudo first, so that root makes .venv
        else:
            steps.append(Step(command))
    return [
        *steps,
        Step("apt-get install -y ./dist/kubevip_*.deb", is_for_root=True),
        Step("kubevip check examples/config.yaml"),
        Step("make clean"),
    ]


def make_root(root: Path, system: System, packages: list[str], log: TextIO) -> None:
    """Install a system, with its user and that user's clone."""

    def run(*command: str | Path) -> None:
        subprocess.run(command, stdout=log, stderr=log, check=True)

    packages = [*packages, "ca-certificates"]  # whoever has cloned by HTTPS has these
    if system.is_restricted:
        packages.append("sudo")
    settings = subprocess.check_output(["apt-config", "dump", *APT_SETTINGS], text=True).splitlines()
    options = ["--variant=minbase", "--dpkgopt=force-unsafe-io", *(f"--aptopt={it}" for it in settings)]
    run(*UNSHARE, "--mount-proc", "mmdebstrap", *options, f"--include={','.join(packages)}", system.release, root)
    for name in NETWORK_FILES:
        if Path("/", name).exists():
            shutil.copyfile(Path("/", name), root / name)
    if system.is_restricted:
        kept = " ".join(NETWORK_VARIABLES)
        (root / "etc/sudoers.d/user").write_text(f'Defaults env_keep += "{kept}"\nuser ALL=(ALL) NOPASSWD: ALL\n')
    run("chroot", root, "useradd", "--create-home", "--user-group", "user")
    run("git", "clone", "--quiet", "--no-hardlinks", CHECKOUT, root / CLONE)
    run("chroot", root, "chown", "-R", "user:", CLONE)
    run("chmod", "-R", "g=u", root / CLONE)  # as umask 002 would


def run_step(root: Path, system: System, step: Step, log: TextIO) -> int:
    """Run a step in the system, and return its exit status."""
    variables = {name: os.environ[name] for name in NETWORK_VARIABLES if name in os.environ}
    variables["PATH"] = "/usr/sbin:/usr/bin"
    variables["LANG"] = "C.UTF-8"
    variables["PYTEST_ADDOPTS"] = f"--junitxml=/{TEST_REPORT}"
    command = ["timeout", str(STEP_SECONDS), "sh", "-c", step.command]
    if not step.is_for_root:
        command = [*AS_USER, "PATH=/usr/local/bin:/usr/bin:/bin", *command]
    command = [*UNSHARE, "sh", "-ec", ENTER, "sh", "ro" if system.is_restricted else "rw", *command]
    print(f"\n$ {step.command}", file=log, flush=True)
    return subprocess.call(
        command, cwd=root, env=variables, umask=0o002, stdin=subprocess.DEVNULL, stdout=log, stderr=log
    )


def describe_tests(report: str) -> list[str]:
    """Return the counts of a JUnit report, and then a line for each reason to skip."""
    tests = ElementTree.fromstring(report).findall(".//testcase")
    skips = Counter(skip.attrib["message"] for it in tests for skip in it.findall("skipped"))
    failed = sum(any(part.tag in ("failure", "error") for part in it) for it in tests)
    counts = f"{len(tests) - failed - skips.total()} passed, {failed} failed, {skips.total()} skipped"
    return [counts, *(f"- {count} skipped: {reason}" for reason, count in skips.most_common())]


def check_system(name: str, root: Path, log: TextIO) -> bool:
    """Print the table of one system, and return whether all its steps have passed."""
    system = SYSTEMS[name]
    packages, commands = read_readme()
    print(f"\n| {name:40} | result | minutes |\n|---|---|--:|", flush=True)
    make_root(root, system, packages, log)
    results: list[bool] = []
    for step in list_steps(system, commands):
        began = monotonic()
        results.append(run_step(root, system, step, log) == step.status)
        title = f"{step.command} (has to refuse)" if step.status else step.command
        print(
            f"| {title:40} | {'passed' if results[-1] else 'FAILED'} | {(monotonic() - began) / 60:7.1f} |", flush=True
        )
    if (root / TEST_REPORT).exists():
        print("", *describe_tests((root / TEST_REPORT).read_text()), sep="\n")
    return all(results)


def main() -> None:
    """Run the command line."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="*", help=f"only these systems, of {', '.join(SYSTEMS)}")
    parser.add_argument("--logs", type=Path, default=CHECKOUT / "build/readme", help="the directory for the logs")
    options = parser.parse_args()
    if unknown := set(options.names) - SYSTEMS.keys():
        sys.exit(f"there is no system {min(unknown)!r} (systems: {', '.join(SYSTEMS)})")
    if os.geteuid() != 0 or not shutil.which("mmdebstrap"):
        sys.exit("this check needs root, and Debian's package mmdebstrap")
    os.umask(0o022)
    options.logs.mkdir(parents=True, exist_ok=True)
    failed: list[str] = []
    for name in options.names or SYSTEMS:
        # /tmp may be in memory, or forbid devices and sudo.
        with tempfile.TemporaryDirectory(dir="/var/tmp") as work, (options.logs / f"{name}.log").open("w") as log:
            try:
                if not check_system(name, Path(work, "root"), log):
                    failed.append(log.name)
            except subprocess.CalledProcessError:
                sys.exit(f"{name} cannot be installed: see {log.name}")
    if failed:
        sys.exit(f"\nSome steps have failed: see {', '.join(failed)}")


if __name__ == "__main__":
    main()
