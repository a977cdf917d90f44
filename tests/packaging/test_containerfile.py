"""The image: its steps are carried out as they are written, in directories of the test's own and without a builder."""

from __future__ import annotations

import json
import os
import re
import shlex
import shutil
import subprocess
import sys
import time
import tomllib
from pathlib import Path

import pytest
from tests.support.checkout import ROOT

from kubevip import __version__
from kubevip_control_plane._manifest.pod import CAPABILITIES
from kubevip_control_plane._manifest.wanted import DEFAULT_IMAGE

pytestmark = [pytest.mark.packaging, pytest.mark.slow, pytest.mark.timeout(400)]


def steps() -> list[tuple[str, str]]:
    """Return each instruction and its arguments."""
    lines = [line for line in (ROOT / "Containerfile").read_text().splitlines() if line and not line.startswith("#")]
    assert not any(line.endswith("\\") for line in lines)
    return [(word, rest) for word, _, rest in (line.partition(" ") for line in lines)]


def stages() -> list[list[tuple[str, str]]]:
    found: list[list[tuple[str, str]]] = []
    for step in steps():
        if step[0] == "FROM":
            found.append([])
        if found:
            found[-1].append(step)
    return found


def test_image_contains_only_the_installed_environment() -> None:
    _, build, final = stages()
    assert [word for word, _ in final] == [
        "FROM",
        "COPY",
        "RUN",
        "ENV",
        "LABEL",
        "USER",
        "STOPSIGNAL",
        "ENTRYPOINT",
        "CMD",
    ]
    told = dict(final)
    assert told["FROM"] == build[0][1].removesuffix(" AS build")
    assert told["COPY"] == "--from=build /opt/kubevip /opt/kubevip"
    assert told["RUN"] == "ln -s /opt/kubevip/bin/kubevip /kube-vip"
    assert json.loads(told["ENTRYPOINT"]) + json.loads(told["CMD"]) == ["kubevip", "run"]
    assert "/opt/kubevip/bin:" in told["ENV"]


def test_image_has_every_extra_but_the_lab() -> None:
    (everything,) = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["optional-dependencies"]["all"]
    assert f"'{everything.replace(',lab', '')}'" in (ROOT / "Containerfile").read_text()


def make_image(directory: Path, *options: str) -> None:
    """Run a copy of tools/image with the builders in `directory`."""
    for file in ("Containerfile", "tools/image", "tools/project.py", "core/src/kubevip/_version.py"):
        (directory / file).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / file, directory / file)
    variables = {"PATH": f"{directory}:{Path(sys.executable).parent}:/usr/bin:/bin", "KUBEVIP_COMMIT": "0123abcd"}
    subprocess.run([directory / "tools/image", "", *options], env=variables, check=True, timeout=60)


@pytest.mark.parametrize(
    ("builder", "export"),
    [
        ("docker", "save --output dist/kubevip-image.tar {name}"),
        ("podman", "save --output dist/kubevip-image.tar {name}"),
        ("buildah", "push --quiet {name} docker-archive:dist/kubevip-image.tar:{name}"),
    ],
)
def test_make_image_uses_the_builder_that_answers(builder: str, export: str, tmp_path: Path) -> None:
    for name in ("docker", "podman", "buildah"):
        (tmp_path / name).write_text(f'#!/bin/sh\n[ {name} = {builder} ] && echo "$*" >>{tmp_path}/asked\n')
        (tmp_path / name).chmod(0o755)
    make_image(tmp_path)
    name = DEFAULT_IMAGE
    asked = (tmp_path / "asked").read_text().splitlines()
    labels = (
        f"--label org.opencontainers.image.version={__version__} --label org.opencontainers.image.revision=0123abcd"
    )
    build = f"build --file Containerfile --tag {name} --build-arg KUBEVIP_COMMIT=0123abcd {labels} ."
    assert asked[-2:] == [build, export.format(name=name)]


def test_docker_without_buildx_gets_no_variable_of_buildkit(tmp_path: Path) -> None:
    (tmp_path / "docker").write_text('#!/bin/sh\ncase $1 in buildx) exit 1 ;; build) cp "$3" given ;; esac\n')
    (tmp_path / "docker").chmod(0o755)
    make_image(tmp_path)
    given = (tmp_path / "given").read_text()
    assert "\nFROM ${BASE} AS wheels\n" in given
    assert not re.search(r"(BUILD|TARGET)(PLATFORM|OS|ARCH|VARIANT)", given)


def test_legacy_builder_never_builds_for_another_platform(tmp_path: Path) -> None:
    script = "#!/bin/sh\ncase $1 in buildx) exit 1 ;; build) echo $DOCKER_BUILDKIT $3 >given ;; esac\n"
    (tmp_path / "docker").write_text(script)
    (tmp_path / "docker").chmod(0o755)
    make_image(tmp_path, "--platform", "linux/arm64")
    assert (tmp_path / "given").read_text() == "1 Containerfile\n"


def test_ignore_file_lets_through_all_that_is_copied() -> None:
    allowed = {line[1:] for line in (ROOT / ".containerignore").read_text().splitlines() if line.startswith("!")}
    copied = {name for word, rest in stages()[0] if word == "COPY" for name in rest.split()[:-1]}
    assert copied == allowed


def builder() -> str:
    """Return what builds and runs images on this machine; the test is skipped where nothing does."""
    reasons: list[str] = []
    for name in ("podman", "docker"):
        if shutil.which(name) is None:
            reasons.append(f"no {name}")
            continue
        answer = run(name, "ps")  # unlike `version`, it needs the daemon of those that have one
        if answer.returncode == 0:
            return name
        reasons.append(f"{name} does not answer: {answer.stderr.strip()[-200:]}")
    pytest.skip("; ".join(reasons))


def run(*command: str, seconds: float = 60) -> subprocess.CompletedProcess[str]:
    return subprocess.run(command, capture_output=True, text=True, timeout=seconds, check=False)


@pytest.mark.long
def test_image_holds_an_address_on_a_read_only_root(tmp_path: Path) -> None:
    """As a Pod runs it: root without other capabilities than ours, and one directory to write to."""
    tool = builder()
    base = (ROOT / "Containerfile").read_text().partition("ARG BASE=")[2].split()[0]
    if run(tool, "image", "inspect", base).returncode:
        pulled = run(tool, "pull", "--quiet", base, seconds=120)
        if pulled.returncode:
            pytest.skip(f"{base} cannot be had: {pulled.stderr.strip()[-200:]}")
    (tmp_path / "config.yaml").write_text(
        "apiVersion: kubevip/v1\nelections: {single: {}}\n"
        "virtualIPs:\n- {name: web, address: 192.0.2.1, interface: lo, announce: [address]}\n"
    )
    name = f"kubevip-test-{os.getpid()}"
    capabilities = [f"--cap-add={it}" for it in CAPABILITIES]
    confined = ["--read-only", "--cap-drop=ALL", *capabilities, "--security-opt=no-new-privileges", "--network=none"]
    directories = ["--tmpfs=/var/lib/kubevip:mode=0700", f"--volume={tmp_path}:/etc/kubevip:ro"]
    try:
        built = run(tool, "build", "--tag", name, "--file", str(ROOT / "Containerfile"), str(ROOT), seconds=300)
        assert built.returncode == 0, built.stderr
        started = run(tool, "run", "--detach", "--name", name, *confined, *directories, name)
        assert started.returncode == 0, started.stderr
        deadline = time.monotonic() + 30
        while (status := run(tool, "exec", name, "kubevip", "status", "--check")).returncode:
            assert time.monotonic() < deadline, status.stdout + status.stderr + run(tool, "logs", name).stderr
            time.sleep(0.5)  # noqa: TID251 -- another process's time
        assert "192.0.2.1" in status.stdout
        assert run(tool, "exec", name, "touch", "/opt/kubevip/x").returncode != 0
        assert run(tool, "stop", name).returncode == 0
        assert run(tool, "inspect", "--format", "{{.State.ExitCode}}", name).stdout.strip() == "0"
    finally:
        run(tool, "rm", "--force", name)
        run(tool, "rmi", "--force", name)


@pytest.mark.long
def test_steps_of_the_containerfile_build_a_working_kubevip(tmp_path: Path) -> None:
    source = tmp_path / "src"
    source.mkdir()
    (tmp_path / "bin").mkdir()
    (tmp_path / "bin" / "python").symlink_to(Path(sys.base_prefix) / "bin" / "python3")
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("PYTHON", "VIRTUAL_ENV"))}
    environment["PATH"] = f"{tmp_path / 'bin'}:/usr/bin:/bin"
    ignored = shutil.ignore_patterns("__pycache__", "*.egg-info", "build", "dist", ".venv")
    wheels, build, _ = stages()
    for word, rest in (*wheels, *build):
        if word == "COPY" and not rest.startswith("--from"):  # here the stages share their directories
            *names, target = rest.split()
            for name in names:
                if (ROOT / name).is_dir():
                    shutil.copytree(ROOT / name, source / target, ignore=ignored)
                else:
                    shutil.copy(ROOT / name, source / name)
        elif word == "RUN":
            command = re.sub(r"(?<= )/(?=opt/)|^/(?=opt/)", f"{shlex.quote(str(tmp_path))}/", rest)
            made = subprocess.run(
                ["/bin/sh", "-ec", command],
                cwd=source,
                env=environment,
                capture_output=True,
                text=True,
                timeout=300,
                check=False,
            )
            assert made.returncode == 0, f"{command}\n{made.stdout}\n{made.stderr}"
    shutil.rmtree(source)  # nothing of it may be needed
    tool = tmp_path / "opt" / "kubevip" / "bin" / "kubevip"
    assert not list((tmp_path / "opt" / "kubevip").glob("**/site-packages/pip"))
    for arguments in (["version"], ["plugins", "--check"], ["manifest", "pod"]):
        ran = subprocess.run(
            [tool, *arguments],
            cwd=tmp_path,
            env={"PATH": f"{tool.parent}:/usr/bin:/bin"},
            capture_output=True,
            text=True,
            timeout=60,
            check=False,
        )
        assert ran.returncode == 0, ran.stderr
    assert f"image: {DEFAULT_IMAGE}\n" in ran.stdout
