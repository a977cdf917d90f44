"""A directory of certificates: its limits, its bad files, and its way to the workers."""

import json
import os
import signal
import socket
import ssl
from contextlib import AsyncExitStack
from ipaddress import ip_address

import pytest
from anyio import create_task_group, fail_after, sleep, to_thread
from hypothesis import given
from hypothesis import strategies as st
from tests.support.certificates import Authority, make_certificate
from tests.support.check_command import check
from tests.support.waiting import until

from kubevip import Handover, Listener
from kubevip.testing import free_port, make_host
from kubevip_dataplane import _file_transfer, pem
from kubevip_dataplane._control import files as polling
from kubevip_dataplane._control.workers import pool
from kubevip_dataplane._control.workers.predecessors import Predecessors
from kubevip_dataplane._file_transfer import FileReceiver, FileSender
from kubevip_dataplane.options import Certificate, WorkerTls
from kubevip_dataplane.server_names import read_identity
from kubevip_proxy_http._config import HttpOptions
from kubevip_proxy_http.plugin import HTTP

LEVEL_3 = "DEFAULT:@SECLEVEL=3"


@pytest.fixture
def sites(tmp_path):
    (tmp_path / "sites").mkdir()
    return tmp_path / "sites"


@pytest.fixture
def issue(tmp_path, sites):
    authority = Authority(tmp_path)
    return lambda name, **keys: authority.issue(name, **keys).rename(sites / f"{name}.pem")


def list_names(texts):
    return [read_identity(it).names[0] for it in texts[::2]]


def run_check(directory, **tls):
    http = {"tls": tls, "redirectToHttps": True}
    balancer = {"name": "sites", "type": "http", "port": 443, "bindTo": "all", "http": http}
    return check({"apiVersion": "kubevip/v1", "loadBalancers": [balancer]}, directory)


@given(st.lists(st.lists(st.sampled_from(["a", "b", "c" * 50, "d"]), max_size=8), max_size=4))
def test_worker_gets_each_version_of_the_texts(versions):
    sender, receiver = FileSender(), FileReceiver()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(_file_transfer, "PART_BYTES", 70)
        for texts in versions:
            sender.offer({"key": texts, "other": texts[::-1]})
            for message in iter(sender.take_part, None):
                receiver.add_part(json.loads(json.dumps(message)))
            assert receiver.complete({"pem": ["key"]}) == {"pem": {"key": texts}}


def test_each_text_travels_once():
    sender = FileSender()
    first, renewed = ["a", "a", "b", "b"], ["new", "new", "a", "a", "b", "b"]

    def list_sent(texts):
        sender.offer({"key": texts})
        return [it for message in iter(sender.take_part, None) for it in message["items"] if isinstance(it, str)]

    assert [list_sent(it) for it in (first, first, renewed)] == [["a", "b"], [], ["new"]]
    assert sender.keep_only([]) == {"do": "forget_files", "keys": ["key"]}
    assert list_sent(first) == ["a", "b"]


def test_bad_file_keeps_its_content_and_holds_up_no_other(sites, issue):
    damaged = issue("a.org")
    issue("b.org")
    directory = pem.CertificateDirectory(str(sites))
    before, _ = directory.read()
    damaged.write_text("damaged")
    renewed = issue("b.org").read_text()
    texts, error = directory.read()
    assert (texts, error.filename) == ([*before[:2], renewed, renewed], str(damaged))


@pytest.mark.parametrize(("limit", "value"), [("MAX_CERTIFICATES", 2), ("MAX_NAMES", 2), ("MAX_DIRECTORY_BYTES", 2000)])
def test_directory_past_a_limit_is_refused_but_keeps_its_sites(tmp_path, sites, issue, monkeypatch, limit, value):
    monkeypatch.setattr(pem, limit, value)
    named = (pem.DIRECTORY, str(sites))
    files = polling.Files()
    issue("b.org")
    issue("c.org")
    files._snapshots = files._read_all([named])
    assert (run_check(tmp_path, certificateDirectory=str(sites))[0], files.find_problem([named])) == (0, "")

    issue("a.org")
    os.utime(sites, (1, 1))  # both changes may fall into one tick of the clock
    files._snapshots = files._read_all([named])
    status, output = run_check(tmp_path, certificateDirectory=str(sites))
    assert (status, "more than" in output, "more than" in files.find_problem([named])) == (78, True, True)
    assert list_names(files.contents()[pem.key_of(named)]) == ["b.org", "c.org"]


def test_start_serves_first_and_validates_next(sites, issue, monkeypatch):
    monkeypatch.setattr(pem, "MAX_VALIDATED_PER_READ", 1)
    named = pem.with_ciphers((pem.DIRECTORY, str(sites)), LEVEL_3)
    issue("a.org")
    weak = issue("b.org", is_rsa=True)
    files = polling.Files()
    files._snapshots = files._read_all([named])
    assert list_names(files.contents()[pem.key_of(named)]) == ["a.org", "b.org"]
    files._snapshots = files._read_all([named])
    assert list_names(files.contents()[pem.key_of(named)]) == ["a.org"]
    assert str(weak) in files.find_problem([named])


def read_names(files, named):
    files._snapshots = files._read_all([named])
    return list_names(files.contents()[pem.key_of(named)])


def test_validation_of_a_large_directory_holds_up_no_renewal(sites, issue, monkeypatch):
    monkeypatch.setattr(pem, "MAX_VALIDATED_PER_READ", 1)
    validated = []
    monkeypatch.setattr(pem, "_validate", lambda files, *_: validated.append(os.path.basename(files[0])))
    for name in "abcde":
        issue(name)
    directory = pem.CertificateDirectory(str(sites))
    directory.read()
    renewed = issue("e").read_text()
    assert directory.read()[0][-1] == renewed
    assert validated == ["a.pem", "b.pem", "e.pem"]
    for _ in range(2):
        assert not directory.is_validated
        directory.read()
    assert (directory.is_validated, len(validated)) == (True, 5)


@pytest.mark.parametrize("fault", ["no key", "empty"])
def test_bad_replacement_under_a_new_name_keeps_the_site(sites, issue, fault):
    directory = pem.CertificateDirectory(str(sites))
    issue("a.org")
    old = issue("shop.org").rename(sites / "shop-2026.pem")
    before, _ = directory.read()
    new = issue("shop.org").rename(sites / "shop-2027.pem")
    text = new.read_text()
    new.write_text(text.partition("-----BEGIN PRIVATE")[0] if fault == "no key" else "")
    old.unlink()
    for _ in range(2):
        texts, error = directory.read()
        assert (texts, error.filename) == (before, str(new))
    new.write_text(text)
    assert directory.read() == ([*before[:2], text, text], None)


@pytest.mark.parametrize("is_upgraded", [False, True])
def test_bad_file_keeps_no_other_sites_deleted_certificate(sites, issue, is_upgraded):
    named = (pem.DIRECTORY, str(sites))
    issue("a.org")
    deleted = issue("b.org")
    files = polling.Files({pem.key_of(named): pem.read_pem(named)} if is_upgraded else {})
    bad = issue("c.org")
    bad.write_text(bad.read_text().partition("-----BEGIN PRIVATE")[0])
    assert read_names(files, named) == ["a.org", "b.org"]
    deleted.unlink()
    os.utime(sites, (1, 1))
    assert read_names(files, named) == ["a.org"]


@pytest.mark.parametrize("is_rsa", [True, False])
def test_key_of_an_earlier_file_fits_no_other(sites, issue, is_rsa):
    marker = "-----BEGIN PRIVATE"
    key = marker + issue("a.org").read_text().partition(marker)[2]
    wrong = issue("b.org", is_rsa=is_rsa)
    wrong.write_text(wrong.read_text().partition(marker)[0] + key)
    issue("c.org")
    texts, error = pem.CertificateDirectory(str(sites)).read()
    assert (list_names(texts), error.filename) == (["a.org", "c.org"], str(wrong))


def test_upgrade_passes_on_no_more_than_it_can_read(sites, issue, monkeypatch):
    monkeypatch.setattr(polling, "MAX_HANDED_OVER_BYTES", 2000)
    listed = (str(issue("a.org")),) * 2
    issue("b.org")
    files = polling.Files()
    files._snapshots = files._read_all([(pem.DIRECTORY, str(sites)), listed])
    assert list(files.hand_over()) == [pem.key_of(listed)]


def test_upgrade_keeps_the_content_of_a_damaged_file(sites, issue, monkeypatch):
    monkeypatch.setattr(pem, "MAX_VALIDATED_PER_READ", 1)
    named = (pem.DIRECTORY, str(sites))
    damaged = issue("b.org")
    issue("a.org")
    files = polling.Files({pem.key_of(named): pem.read_pem(named)})
    damaged.write_text("damaged")
    assert [read_names(files, named) for _ in range(3)] == [["a.org", "b.org"]] * 3


@pytest.mark.parametrize("is_listed", [True, False])
def test_check_names_a_key_that_the_ciphers_refuse(tmp_path, sites, issue, is_listed):
    weak = issue("a.org", is_rsa=True)
    keys = {"certificates": [{"certFile": str(weak)}]} if is_listed else {"certificateDirectory": str(sites)}
    assert run_check(tmp_path, **keys)[0] == 0
    status, output = run_check(tmp_path, ciphers=LEVEL_3, **keys)
    assert (status, str(weak) in output) == (78, True)


def make_listener(tls, address="127.0.0.1"):
    options = HttpOptions(tls=tls, redirect_to_https=True)
    place = {"address": ip_address(address), "port": free_port(address)}
    return Listener(name="sites", protocol="http", backends=(), options=options, **place)


async def fetch_names(listener, name):
    """Return the DNS names of the certificate that a client gets."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE

    def fetch():
        plain = socket.create_connection((str(listener.address), listener.port), 120)
        with plain, context.wrap_socket(plain, server_hostname=name) as connection:
            return ssl.DER_cert_to_PEM_cert(connection.getpeercert(binary_form=True))

    return [*read_identity(await to_thread.run_sync(fetch)).names]


@pytest.mark.anyio
@pytest.mark.process
@pytest.mark.on_asyncio
@pytest.mark.parametrize("is_listed", [True, False])
async def test_refused_first_certificate_spares_the_others(tmp_path, sites, issue, is_listed):
    files = issue("a.org", is_rsa=True), issue("b.org")
    listed = {"certificates": tuple(Certificate(cert_file=it) for it in files)}
    listener = make_listener(WorkerTls(ciphers=LEVEL_3, **(listed if is_listed else {"certificate_folder": sites})))
    reports = []
    async with HTTP.open(HTTP.config(), make_host(tmp_path)) as proxy, proxy.serve(listener, reports.append):
        assert await fetch_names(listener, "b.org") == ["b.org"]
        assert str(files[0]) in reports[-1].problem + reports[-1].warning


@pytest.mark.anyio
@pytest.mark.process
@pytest.mark.on_asyncio
async def test_self_signed_certificate_serves_until_there_is_another(tmp_path, issue):
    host = make_host(tmp_path)
    pair = make_certificate("kubevip")
    host.shared(pem.SHARED_SELF_SIGNED).set({"pem": (pair.pem + pair.key_pem()).decode()})
    listener = make_listener(WorkerTls(automatic_certificates=True))
    async with HTTP.open(HTTP.config(), host) as proxy, proxy.serve(listener, lambda health: None):
        assert await fetch_names(listener, "a.org") == []
        issue("a.org").parent.rename(tmp_path / "automatic-certificates")
        await until(lambda: fetch_names(listener, "other.org"), ["a.org"])


@pytest.mark.anyio
@pytest.mark.process
@pytest.mark.on_asyncio
async def test_one_worker_serves_20_megabytes_on_eight_addresses(tmp_path, sites, issue, caplog):
    names = [f"site{number:02}.org" for number in range(20)]
    for name in names:
        file = issue(name)
        file.write_text("# padding\n" * 100_000 + file.read_text())
    listeners = [make_listener(WorkerTls(certificate_folder=sites), f"127.0.0.{it}") for it in range(1, 9)]

    async def keep_asking():
        while True:
            assert await fetch_names(listeners[0], names[-1]) == names[-1:]
            await sleep(0.01)

    async with HTTP.open(HTTP.config(), make_host(tmp_path)) as proxy, AsyncExitStack() as stack:
        for listener in listeners:
            await stack.enter_async_context(proxy.serve(listener, lambda health: None))
        async with create_task_group() as tasks:
            tasks.start_soon(keep_asking)
            assert [await fetch_names(it, names[7]) for it in listeners] == [[names[7]]] * 8
            issue("new.org")
            for listener in listeners:
                await until(lambda: fetch_names(listener, "new.org"), ["new.org"])  # noqa: B023
            tasks.cancel_scope.cancel()
    assert "worker ended" not in caplog.text


@pytest.mark.anyio
@pytest.mark.process
@pytest.mark.on_asyncio
async def test_listener_that_opens_between_two_workers_is_served(tmp_path, sites, issue, monkeypatch):
    monkeypatch.setattr(pool, "FIRST_PAUSE_SECONDS", 3.0)
    issue("shop.org")
    first, second = (make_listener(WorkerTls(certificate_folder=sites), f"127.0.0.{it}") for it in (1, 2))
    async with HTTP.open(HTTP.config(), make_host(tmp_path)) as proxy, proxy.serve(first, lambda health: None):
        for _ in range(2):  # the pause follows the second end
            assert await fetch_names(first, "shop.org") == ["shop.org"]
            (pid,) = proxy.status()["workers"]
            os.kill(pid, signal.SIGKILL)
            await until(lambda: proxy.status()["workers"] != [pid])  # noqa: B023
        async with proxy.serve(second, lambda health: None):
            with fail_after(30):
                assert await fetch_names(second, "shop.org") == ["shop.org"]


@pytest.mark.anyio
@pytest.mark.process
@pytest.mark.on_asyncio
async def test_transfer_holds_up_only_the_listener_that_needs_it(tmp_path, sites, issue, caplog, monkeypatch):
    split = _file_transfer._split
    is_slow = True

    def split_slowly(key, before, texts):
        while is_slow and str(sites) in key:
            yield {"do": "file", "key": key, "items": [], "isLast": False}
        yield from split(key, before, texts)

    monkeypatch.setattr(_file_transfer, "_split", split_slowly)
    issue("a.org")
    own = issue("own.org").rename(tmp_path / "own.pem")
    large = make_listener(WorkerTls(certificate_folder=sites))
    small = make_listener(WorkerTls(certificates=(Certificate(cert_file=own),)), "127.0.0.2")
    host = make_host(tmp_path)
    async with HTTP.open(HTTP.config(), host) as proxy:
        async with proxy.serve(large, lambda health: None) as first:
            first.set_drain(0)
            await until(lambda: first._setup.is_ready)
            async with proxy.serve(small, lambda health: None) as second:
                second.set_drain(0)
                await until(lambda: second._reports)
                assert await fetch_names(small, "own.org") == ["own.org"]
            await until(first._pool.hand_over, ignoring=BlockingIOError)
        async with proxy.serve(large, lambda health: None):
            is_slow = False
            assert await fetch_names(large, "a.org") == ["a.org"]
    assert "worker ended" not in caplog.text


@pytest.mark.anyio
async def test_upgrade_keeps_the_socket_of_a_listener_without_its_files():
    listener = make_listener(WorkerTls(automatic_certificates=True))
    listening = socket.create_server(("127.0.0.1", listener.port)).detach()
    channel, worker_end = socket.socketpair()
    described = {"id": "1", "address": "127.0.0.1", "port": listener.port, "drain": 1, "sockets": [listening]}
    workers = [{"pid": os.getpid(), "channel": channel.detach(), "rest": ""}]  # no child, so it counts as ended
    predecessors = Predecessors(Handover(state={"workers": workers, "listeners": [described | {"workers": []}]}))
    async with create_task_group() as tasks:
        tasks.start_soon(predecessors.run)
        await until(lambda: predecessors.describe(0)[0], [])  # the worker has no listener, and ends at once
        tasks.cancel_scope.cancel()
    worker_end.close()
    assert [it["sockets"] for it in predecessors.describe(0)[1]] == [[listening]]
    (adopted,) = predecessors.adopt_sockets(listener, 1)
    with adopted:
        assert adopted.fileno() == listening
