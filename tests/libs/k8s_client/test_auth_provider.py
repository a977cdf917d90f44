"""Users with an `auth-provider` get its token, and a new one from their issuer when it has run out."""

from __future__ import annotations

import json
import logging
import sys
from base64 import b64encode, urlsafe_b64encode
from contextlib import asynccontextmanager
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Any

import pytest
from aiohttp import web
from anyio import create_task_group
from tests.support.waiting import until

from kubevip_k8s import Access, NoAccess
from kubevip_k8s._http.session import Sessions
from kubevip_k8s._login import kubeconfig
from kubevip_k8s._login.credentials import read_credentials
from kubevip_k8s.testing.http import write_kubeconfig
from kubevip_k8s_testing._serving.certificates import Authority

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator
    from pathlib import Path

pytestmark = [pytest.mark.anyio, pytest.mark.on_asyncio]  # aiohttp runs on nothing else

HOUR = timedelta(hours=1)


def jwt(lasts: timedelta, name: str = "file") -> str:
    claims = {"sub": name, "exp": int((datetime.now(UTC) + lasts).timestamp())}
    return ".".join(urlsafe_b64encode(it).decode().rstrip("=") for it in (b"{}", json.dumps(claims).encode(), b"sign"))


def with_provider(tmp_path: Path, name: str, config: dict[str, Any]) -> Path:
    write_kubeconfig(file := tmp_path / "kc.conf", "https://192.0.2.1:6443", "t")
    written = json.loads(file.read_text())
    written["users"] = [{"name": "test", "user": {"auth-provider": {"name": name, "config": config}}}]
    file.write_text(json.dumps(written))
    return file


async def token(file: Path) -> str:
    credentials, _ = await read_credentials(Access(kubeconfig=file))
    assert credentials.authorization is not None
    return credentials.authorization.removeprefix("Bearer ")


async def refusal(file: Path) -> str:
    with pytest.raises(NoAccess) as refused:
        await read_credentials(Access(kubeconfig=file))
    assert "secret" not in str(refused.value)
    return str(refused.value).replace(str(file), "FILE")


class Issuer:
    """Takes each refresh token once, and gives the next one with an id-token."""

    def __init__(self, lasts: timedelta = HOUR, *, is_basic: bool = True) -> None:
        self.lasts, self.is_basic = lasts, is_basic
        self.url, self.given = "", list[str]()
        self.certificate = b""

    def config(self, **changes: str) -> dict[str, str]:
        return {
            "idp-issuer-url": self.url,
            "idp-certificate-authority-data": b64encode(self.certificate).decode(),
            "client-id": "kubevip",
            "client-secret": "secret",
            "refresh-token": "secret-0",
            "id-token": jwt(-HOUR),
        } | changes

    async def describe(self, _: web.Request) -> web.Response:
        return web.json_response({"token_endpoint": f"{self.url}/token"})

    async def renew(self, request: web.Request) -> web.Response:
        form = await request.post()
        if self.is_basic:
            is_known = request.headers.get("Authorization") == f"Basic {b64encode(b'kubevip:secret').decode()}"
        else:
            is_known = (form.get("client_id"), form.get("client_secret")) == ("kubevip", "secret")
        if not is_known:
            return web.json_response({"error": "invalid_client"}, status=401)
        if (form["grant_type"], form["refresh_token"]) != ("refresh_token", f"secret-{len(self.given)}"):
            return web.json_response({"error": "invalid_grant", "error_description": "secret"}, status=400)
        self.given.append(jwt(self.lasts, f"issuer {len(self.given)}"))
        return web.json_response(
            {"access_token": "a", "id_token": self.given[-1], "refresh_token": f"secret-{len(self.given)}"}
        )


@asynccontextmanager
async def running(issuer: Issuer, tmp_path: Path) -> AsyncGenerator[Issuer]:
    """Serve `issuer` on loopback."""
    authority = Authority()
    app = web.Application()
    app.add_routes([web.get("/.well-known/openid-configuration", issuer.describe), web.post("/token", issuer.renew)])
    runner = web.AppRunner(app, shutdown_timeout=0.1)
    await runner.setup()
    try:
        await web.TCPSite(runner, "127.0.0.1", 0, ssl_context=authority.server_context(tmp_path)).start()
        issuer.url, issuer.certificate = f"https://127.0.0.1:{runner.addresses[0][1]}", authority.certificate
        yield issuer
    finally:
        await runner.cleanup()


@pytest.mark.process
@pytest.mark.parametrize(
    ("name", "config"),
    [
        ("gcp", {"access-token": "a"}),
        ("gcp", {"access-token": "a", "expiry": "2999-01-01T00:00:00.123456789Z"}),
        ("azure", {"access-token": "a", "expires-on": "32472144000"}),
        ("azure", {"access-token": "a", "expires-on": 32472144000}),
    ],
)
async def test_valid_token_of_a_cloud_is_used(name: str, config: dict[str, Any], tmp_path: Path) -> None:
    assert await token(with_provider(tmp_path, name, config)) == "a"


@pytest.mark.process
async def test_gcp_token_is_used_when_yaml_reads_its_expiry(tmp_path: Path) -> None:
    file = with_provider(tmp_path, "gcp", {"access-token": "a", "expiry": "2999-01-01T00:00:00Z"})
    file.write_text(file.read_text().replace('"2999-01-01T00:00:00Z"', "2999-01-01T00:00:00Z"))
    assert await token(file) == "a"


@pytest.mark.process
async def test_command_renews_an_expired_gcp_token(tmp_path: Path) -> None:
    printed = json.dumps({"credential": {"access_token": "new", "token_expiry": "2999-01-01T00:00:00Z"}})
    (tmp_path / "gcloud.py").write_text(f"print({printed!r})")
    config = {"access-token": "a", "expiry": "2020-01-01T00:00:00Z", "cmd-path": sys.executable}
    file = with_provider(tmp_path, "gcp", {**config, "cmd-args": f"'{tmp_path}/gcloud.py'"})
    assert await token(file) == "new"


@pytest.mark.process
async def test_valid_id_token_is_used_without_an_issuer(tmp_path: Path) -> None:
    valid = jwt(HOUR)
    assert await token(with_provider(tmp_path, "oidc", {"id-token": valid})) == valid


@pytest.mark.process
@pytest.mark.parametrize("is_basic", [True, False])
@pytest.mark.usefixtures("children")
async def test_issuer_renews_an_expired_id_token_once(is_basic: bool, tmp_path: Path) -> None:
    async with running(Issuer(is_basic=is_basic), tmp_path) as issuer:
        file = with_provider(tmp_path, "oidc", issuer.config())
        assert [await token(file), await token(file)] == [issuer.given[0]] * 2
        assert len(issuer.given) == 1


@pytest.mark.process
async def test_issuer_renews_a_valid_token_that_is_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(kubeconfig, "MIN_USE", timedelta(0))
    async with running(Issuer(), tmp_path) as issuer:
        access = Access(kubeconfig=with_provider(tmp_path, "oidc", issuer.config(**{"id-token": jwt(HOUR)})))
        refused, _ = await read_credentials(access)
        monkeypatch.setattr(kubeconfig, "MIN_USE", HOUR / 2)
        for _ in range(2):  # the second refusal comes too soon
            refused, _ = await read_credentials(access, refused.authorization)
            assert refused.authorization == f"Bearer {issuer.given[0]}"


@pytest.mark.process
@pytest.mark.usefixtures("children")
async def test_client_renews_by_itself_with_the_newest_token(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("RETRY_SECONDS", "POLL_SECONDS"):
        monkeypatch.setattr(f"kubevip_k8s._http.session.{name}", 0.01)
    monkeypatch.setattr(kubeconfig, "MIN_USE", timedelta(0))
    async with running(Issuer(lasts=timedelta(0)), tmp_path) as issuer, create_task_group() as tg:
        sessions = Sessions(Access(kubeconfig=with_provider(tmp_path, "oidc", issuer.config())))
        tg.start_soon(sessions.follow)
        await until(lambda: len(issuer.given) >= 2)
        tg.cancel_scope.cancel()


@pytest.mark.process
async def test_id_token_is_used_to_its_end_when_no_issuer_answers(tmp_path: Path) -> None:
    valid = jwt(timedelta(seconds=50))
    assert await token(with_provider(tmp_path, "oidc", {"id-token": valid, "idp-issuer-url": "http://x"})) == valid


@pytest.mark.parametrize(
    ("name", "config", "message"),
    [
        (
            "gcp",
            {"access-token": "secret", "expiry": "2020-01-01T00:00:00Z"},
            "the token expired at 2020-01-01 00:00:00 UTC, and kubevip cannot renew it; let a command give the token "
            "(exec), such as gke-gcloud-auth-plugin",
        ),
        (
            "azure",
            {"access-token": "secret", "expires-on": "1577836800"},
            "the token expired at 2020-01-01 00:00:00 UTC, and kubevip cannot renew it; let a command give the token "
            "(exec), such as Azure's kubelogin",
        ),
        (
            "oidc",
            {"client-id": "a"},
            "there is no token, and idp-issuer-url and refresh-token must be set to renew it; let a command give the "
            "token (exec), such as kubelogin",
        ),
        (
            "oidc",
            {"client-id": "a", "refresh-token": "secret", "idp-issuer-url": "http://127.0.0.1"},
            "there is no token, and idp-issuer-url must begin with https://; let a command give the token (exec), such "
            "as kubelogin",
        ),
        (
            "oidc",
            {"id-token": "secret"},
            "the id-token is not a JWT, which has three parts with a dot between them; let a command give the token "
            "(exec), such as kubelogin",
        ),
    ],
)
async def test_token_that_cannot_be_renewed_names_the_remedy(
    name: str, config: dict[str, Any], message: str, tmp_path: Path
) -> None:
    assert await refusal(with_provider(tmp_path, name, config)) == f"FILE: user test: auth-provider {name}: {message}"


@pytest.mark.process
@pytest.mark.usefixtures("children")  # a child discards the package's log, which shows secrets
async def test_issuer_that_gives_no_token_is_named(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.DEBUG)
    async with running(Issuer(), tmp_path) as issuer:
        other = b64encode(Authority().certificate).decode()
        for changes, message in (
            ({"refresh-token": "secret-9"}, "the issuer refuses to renew it (invalid_grant)"),
            ({"client-secret": "secrets"}, "the issuer refuses to renew it (invalid_client)"),
            ({"idp-certificate-authority-data": other}, "is not trusted"),
            ({"idp-certificate-authority-data": ""}, "is not trusted"),
            (
                {"idp-issuer-url": f"{issuer.url}/x"},
                "idp-issuer-url or client-id seems wrong",
            ),
        ):
            assert message in await refusal(with_provider(tmp_path, "oidc", issuer.config(**changes)))
    assert "secret" not in caplog.text
