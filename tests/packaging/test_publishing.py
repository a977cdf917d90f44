"""`tools/release --publish`, to a real package index and a real registry on loopback. Both demand a password."""

import io
import os
import re
import shutil
import ssl
import subprocess
import sys
import tarfile
from contextlib import contextmanager
from pathlib import Path
from types import SimpleNamespace

import httpx
import pytest
from tests.support.builds import copy_as_release, run
from tests.support.certificates import make_certificate
from tests.support.checkout import PARTS, ROOT
from tests.support.k8s.helm import HELM
from tests.support.waiting import wait_until

from kubevip import __version__
from kubevip.testing import free_port

pytestmark = [pytest.mark.packaging, pytest.mark.slow, pytest.mark.timeout(900)]

USER, PASSWORD = "owner", "only-for-tests"
PASSWORD_BCRYPT = "$2b$04$t/Y/0/QNryW206qOExHGZuAix51ohVtvDe0HV7Pp5duSxPfuJk/DG"
SETTINGS = "core/src/kubevip/_version.py"
CHART = f"kubevip-{__version__}.tgz"
#: This image needs no base image and no emulator. test_containerfile.py tests the real one.
CONTAINERFILE = "FROM scratch\nARG TARGETARCH\nCOPY LICENSE /$TARGETARCH\n"


def set_registry(copy, registry):
    text = (copy / SETTINGS).read_text()
    (copy / SETTINGS).write_text(re.sub(r'IMAGE_REGISTRY = ".*?"', f'IMAGE_REGISTRY = "{registry}"', text))


def make_environment(home):
    """Return variables without the developer's own destinations and credentials."""
    programs = [str(Path(it).parent) for it in (sys.executable, HELM) if it]
    return {"PATH": ":".join([*programs, os.environ["PATH"]]), "HOME": str(home)}


def publish(copy, variables):
    command = [copy / "tools/release", "--publish", "release"]
    variables = make_environment(copy) | variables
    done = subprocess.run(command, env=variables, capture_output=True, text=True, timeout=300, check=False)
    assert PASSWORD not in done.stdout + done.stderr
    return done


@pytest.fixture
def outline(tmp_path):
    """A checkout and a release that have just enough files for the checks before an upload."""
    for file in ("tools/release", "tools/project.py", SETTINGS):
        (tmp_path / file).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / file, tmp_path / file)
    set_registry(tmp_path, "")
    release = tmp_path / "release"
    release.mkdir()
    (release / CHART).touch()
    (release / "kubevip-services.yaml").write_text(f"image: kubevip.invalid/kubevip:{__version__}\n")
    (release / "SHA256SUMS").write_text(run("sha256sum", CHART, "kubevip-services.yaml", cwd=release).stdout)
    return tmp_path


def test_nothing_is_published_without_a_destination(outline):
    done = publish(outline, {"CHART_REGISTRY": "", "INDEX_UPLOAD_URL": "", "INDEX_PASSWORD": PASSWORD})
    assert (done.returncode, done.stderr, done.stdout.count("not published")) == (0, "", 3)


@pytest.mark.parametrize(
    ("name", "value", "named"),
    [
        ("TAG", "v0.0.1", SETTINGS),
        ("CHART_REGISTRY", "https://127.0.0.1:{port}", "CHART_REGISTRY"),
        ("INDEX_UPLOAD_URL", "http://127.0.0.1:{port}", "INDEX_PASSWORD"),
        ("IMAGE_PASSWORD", PASSWORD, "IMAGE_USER"),
        ("CHART_PASSWORD", PASSWORD, "CHART_USER"),
    ],
)
def test_bad_setting_stops_before_the_first_part(outline, name, value, named):
    done = publish(outline, {name: value.format(port=free_port())})
    assert (done.returncode, done.stdout, named in done.stderr) == (1, "", True)


SPOILERS = {
    "missing": lambda copy: shutil.rmtree(copy / "release"),
    "changed file": lambda copy: (copy / "release" / CHART).write_text("changed"),
    "added file": lambda copy: (copy / "release/kubevip_other.whl").touch(),
    "other registry": lambda copy: set_registry(copy, f"127.0.0.1:{free_port()}"),
}


@pytest.mark.parametrize("spoiler", SPOILERS)
def test_wrong_release_stops_before_the_first_part(outline, spoiler):
    SPOILERS[spoiler](outline)
    done = publish(outline, {})
    assert (done.returncode, done.stdout, "make release" in done.stderr) == (1, "", True)


@contextmanager
def serve(command, client, directory, variables):
    log = directory / "server.log"
    with client, log.open("w") as file, subprocess.Popen(command, env=variables, stdout=file, stderr=file) as server:
        try:
            wait_until(lambda: client.get("/").is_success, ignoring=httpx.TransportError, explain=log.read_text)
            yield
        finally:
            server.kill()


@pytest.fixture(scope="module")
def registry(tmp_path_factory):
    for program in ("docker-registry", "buildah", "dpkg", HELM or "helm"):
        if not shutil.which(program):
            pytest.skip(f"{program} is not installed")
    directory = tmp_path_factory.mktemp("registry")
    host = f"127.0.0.1:{free_port()}"
    make_certificate("registry", "127.0.0.1", is_ca=True).write(directory / "crt", directory / "key")
    (directory / "users").write_text(f"{USER}:{PASSWORD_BCRYPT}\n")
    (directory / "config.yml").write_text(f"""\
version: 0.1
storage: {{filesystem: {{rootdirectory: {directory}/data}}}}
auth: {{htpasswd: {{realm: test, path: {directory}/users}}}}
http: {{addr: "{host}", tls: {{certificate: {directory}/crt, key: {directory}/key}}}}
""")
    trust = ssl.create_default_context(cafile=directory / "crt")
    client = httpx.Client(base_url=f"https://{host}/v2", auth=(USER, PASSWORD), verify=trust, trust_env=False)
    variables = {"SSL_CERT_FILE": str(directory / "crt"), "IMAGE_USER": USER, "IMAGE_PASSWORD": PASSWORD}
    with serve(["docker-registry", "serve", directory / "config.yml"], client, directory, make_environment(directory)):
        yield SimpleNamespace(host=host, client=client, variables=variables)


@pytest.fixture(scope="module")
def pypiserver(tmp_path_factory):
    directory = tmp_path_factory.mktemp("pypiserver")
    run(sys.executable, "-m", "pip", "install", "--no-compile", "--target", directory, "pypiserver[passlib]==2.4.3")
    return directory


@pytest.fixture
def index(pypiserver, tmp_path):
    files = tmp_path / "index"
    files.mkdir()
    (tmp_path / "users").write_text(f"__token__:{run('openssl', 'passwd', '-apr1', PASSWORD).stdout}")
    port = free_port()
    url = f"http://127.0.0.1:{port}/"
    options = ["--host=127.0.0.1", f"--port={port}", "--disable-fallback", f"--passwords={tmp_path}/users"]
    command = [sys.executable, "-m", "pypiserver", "run", *options, files]
    with serve(command, httpx.Client(base_url=url, trust_env=False), tmp_path, {"PYTHONPATH": pypiserver}):
        variables = {"INDEX_UPLOAD_URL": url, "INDEX_PASSWORD": PASSWORD}
        yield SimpleNamespace(url=f"{url}simple/", files=files, variables=variables)


@pytest.fixture(scope="module")
def released(registry, tmp_path_factory):
    """A checkout that names the registry, after `tools/release`. test_release.py tests the parts that it leaves out."""
    copy = copy_as_release(tmp_path_factory.mktemp("released"), __version__)
    set_registry(copy, f"{registry.host}/team")
    (copy / "CHANGELOG.md").write_text(f"## {__version__}\n\n- A change.\n")
    (copy / "Containerfile").write_text(CONTAINERFILE)
    (copy / "tools/components.py").write_text("")
    # The name of this package resembles that of an sdist.
    (copy / "tools/packages.py").write_text(f"open('release.partial/kubevip-{__version__}-linux-amd64.tar.gz', 'w')")
    storage = copy / "storage.conf"
    storage.write_text(f'[storage]\ndriver = "vfs"\ngraphroot = "{copy}/images"\nrunroot = "{copy}/run"\n')
    variables = {"BUILDER": "buildah", "CONTAINERS_STORAGE_CONF": storage, "PYTHONPATH": copy / "core/src"}
    run(copy / "tools/release", "release", env=make_environment(copy) | variables)
    return copy


@pytest.mark.long
def test_one_tag_has_an_image_for_each_architecture(released, registry):
    def get(path):
        kinds = (f"application/vnd.docker.distribution.{it}.v2+json" for it in ("manifest", "manifest.list"))
        return registry.client.get(f"team/kubevip/{path}", headers={"Accept": ",".join(kinds)}).raise_for_status()

    def publish_image():
        done = publish(released, registry.variables)
        assert done.returncode == 0, done.stderr
        return get(f"manifests/{__version__}").json()["manifests"]

    images = publish_image()
    found = []
    for image in images:
        (layer,) = get(f"manifests/{image['digest']}").json()["layers"]
        with tarfile.open(fileobj=io.BytesIO(get(f"blobs/{layer['digest']}").content)) as files:
            found.append((image["platform"]["os"], image["platform"]["architecture"], *files.getnames()))
    assert sorted(found) == [("linux", it, it) for it in ("amd64", "arm", "arm64")]
    assert publish_image() == images


@pytest.mark.long
@pytest.mark.apiserver
def test_helm_installs_the_published_chart(released, registry, api_server, tmp_path):
    charts = f"{registry.host}/team/charts"
    variables = registry.variables | {"CHART_REGISTRY": charts, "CHART_USER": USER, "CHART_PASSWORD": PASSWORD}
    done = publish(released, variables)
    assert done.returncode == 0, done.stderr

    user = make_environment(tmp_path) | registry.variables | {"KUBECONFIG": api_server.kubeconfig}
    run(HELM, "registry", "login", registry.host, "--username", USER, "--password-stdin", input=PASSWORD, env=user)
    options = ("--namespace=published", "--create-namespace", "--set=pools.global=192.0.2.8/29")
    run(HELM, "install", "kubevip", f"oci://{charts}/kubevip", *options, env=user)
    daemon_set = api_server.ask("GET", "/apis/apps/v1/namespaces/published/daemonsets/kubevip-services")
    run(HELM, "uninstall", "kubevip", "--namespace=published", env=user)

    (container,) = daemon_set["spec"]["template"]["spec"]["containers"]
    assert container["image"] == f"{registry.host}/team/kubevip:{__version__}"


@pytest.mark.long
def test_chart_may_not_overwrite_the_image(released, registry):
    done = publish(released, registry.variables | {"CHART_REGISTRY": f"oci://{registry.host}/team/"})
    assert (done.returncode, done.stdout, "CHART_REGISTRY" in done.stderr) == (1, "", True)


@pytest.mark.long
def test_pip_installs_the_published_wheels(released, registry, index, wheelhouse, tmp_path):
    done = publish(released, registry.variables | index.variables)
    assert done.returncode == 0, done.stderr
    assert len([*index.files.iterdir()]) == 2 * (len(PARTS) + 1)

    user = make_environment(tmp_path) | {"PIP_CONFIG_FILE": os.devnull}
    run(sys.executable, "-m", "venv", "--without-pip", tmp_path / "venv")
    pip = (sys.executable, "-m", "pip", "--python", tmp_path / "venv", "install", "--no-compile")
    run(*pip, "--index-url", index.url, "--find-links", wheelhouse, "kubevip[k8s,arp]", env=user)
    run(tmp_path / "venv/bin/kubevip", "plugins", "--check", env=user)
    listed = run(tmp_path / "venv/bin/kubevip", "plugins", env=user).stdout
    assert {"kubevip-election-k8s", "kubevip-announce-arp"} <= set(re.findall(r"[\w-]+", listed))


@pytest.mark.long
def test_kubevip_waits_until_the_index_has_every_part(released, registry, index):
    foreign = index.files / max(released.glob("release/kubevip_*.whl")).name
    foreign.write_text("somebody else's")
    variables = registry.variables | index.variables
    resuming = variables | {"INDEX_CHECK_URL": index.url}

    assert publish(released, variables).returncode == 1
    assert publish(released, resuming).returncode == 1
    assert [*index.files.glob("kubevip_core-*")]
    assert not [*index.files.glob("kubevip-*")]

    foreign.unlink()
    done = publish(released, resuming)
    assert done.returncode == 0, done.stderr
    assert len([*index.files.glob("kubevip-*")]) == 2


@pytest.mark.long
def test_no_wheel_is_published_if_the_image_is_refused(released, registry, index):
    done = publish(released, registry.variables | index.variables | {"IMAGE_PASSWORD": "wrong"})
    assert (done.returncode != 0, [*index.files.iterdir()]) == (True, [])
