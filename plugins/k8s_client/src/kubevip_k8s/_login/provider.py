"""Gives the token of a kubeconfig's `auth-provider`, and renews it before it runs out.

The kubeconfig is never written to: renewed tokens of oidc are kept in memory, for all who read the same file.
"""

from __future__ import annotations

import base64
import json
import re
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING

from anyio import Lock
from attrs import evolve, field, frozen

from kubevip_k8s._json import as_mapping, as_text
from kubevip_k8s._login.command import output_of
from kubevip_k8s._login.issuer import ask_issuer

if TYPE_CHECKING:
    from pathlib import Path

    from kubevip_k8s._login.kubeconfig import Provider

#: The remedy when an `auth-provider` gives no token: Kubernetes has replaced all of them by commands.
_INSTEAD = {
    "gcp": "let a command give the token (exec), such as gke-gcloud-auth-plugin",
    "azure": "let a command give the token (exec), such as Azure's kubelogin",
    "oidc": "let a command give the token (exec), such as kubelogin",
}
#: A token in a file is renewed so long before its end.
_MARGIN = timedelta(minutes=1)
#: A new token is used for this part of its life, and so long at least, even if this machine's clock is wrong.
_USED_PART, _SHORTEST_USE = 0.8, timedelta(seconds=30)
#: RFC 7515, 3.1: header, payload and signature in base64url. Some issuers pad them.
_JWT = re.compile(r"[\w-]+=*\.([\w-]+)=*\.[\w-]*=*", re.ASCII)


@frozen(kw_only=True)
class Token:
    """A token, when it ends, and when to ask for the next one; None: never.

    Until `keep_until` a server's refusal is no reason to ask: it would refuse the next one, too.
    """

    text: str = field(repr=False)
    expires: datetime | None = None
    renew_at: datetime | None = None
    keep_until: datetime | None = None

    def is_due(self, refused: str) -> bool:
        """Say whether it is time for another one; `refused` is the token that a server refused."""
        is_kept = self.keep_until is not None and not _is_past(self.keep_until)
        return _is_past(self.renew_at) or (self.text == refused and not is_kept)


@frozen(kw_only=True)
class _Renewed:
    """The tokens that an issuer gave in place of those in `provider`."""

    provider: Provider
    token: Token
    refresh_token: str = field(repr=False)


_renewed: dict[tuple[Path, str], _Renewed] = {}
_renewing = Lock()  # an issuer may take a refresh token once, and distrust a client that shows it twice


async def read_token(provider: Provider, authority: str, refused: str = "") -> Token:
    """Return a valid token: the one in the kubeconfig, or a new one.

    :param authority: the CA of the issuer, PEM; "": this system's.
    :param refused: the token that a server refused just now, "" for none.
    :raises ValueError: it has run out and cannot be renewed; says where, why, and what to do.
    """
    if (token := _at_hand(provider)) is not None and not token.is_due(refused):
        return token
    async with _renewing:
        token = _at_hand(provider)  # somebody else may have renewed it meanwhile
        if token is not None and not token.is_due(refused):
            return token
        try:
            return await _renew(provider, authority)
        except ValueError as error:
            if token is not None and not _is_past(token.expires):
                return evolve(token, renew_at=token.expires)
            state = f"the token ran out at {token.expires:%Y-%m-%d %H:%M:%S} UTC" if token else "there is no token"
            raise ValueError(f"{provider.place}: {state}, and {error}; {_INSTEAD[provider.name]}") from None


def _is_past(time: datetime | None) -> bool:
    return time is not None and time <= datetime.now(UTC)


def _at_hand(provider: Provider) -> Token | None:
    """Return the newest token that is known, which may have run out."""
    renewed = _renewed.get((provider.file, provider.place))
    if renewed is not None and renewed.provider == provider:
        return renewed.token
    if not provider.token:
        return None
    try:
        text = _header_safe(provider.token)
        expires = _end_of_jwt(text) if provider.name == "oidc" else _time(provider.expiry)
    except ValueError as error:
        raise ValueError(f"{provider.place}: {error}; {_INSTEAD[provider.name]}") from None
    return Token(text=text, expires=expires, renew_at=expires - _MARGIN if expires is not None else None)


async def _renew(provider: Provider, authority: str) -> Token:
    if provider.name == "oidc":
        before = _renewed.get((provider.file, provider.place))
        is_same = before is not None and before.provider == provider
        refresh_token = before.refresh_token if before is not None and is_same else provider.refresh_token
        text, refresh_token = await ask_issuer(provider, authority, refresh_token)
        token = _new(text, _end_of_jwt(text))
        _renewed[provider.file, provider.place] = _Renewed(provider=provider, token=token, refresh_token=refresh_token)
        return token
    if not provider.command:
        raise ValueError("kubevip cannot renew it")
    what = f"cmd-path: {provider.command[0]}"
    printed = await output_of(what, provider.command)
    try:
        credential = as_mapping(as_mapping(json.loads(printed)).get("credential"))
    except (ValueError, RecursionError):
        raise ValueError(f"{what} printed no JSON") from None
    if not (text := as_text(credential.get("access_token"))):
        raise ValueError(f"{what} printed no credential.access_token")
    return _new(_header_safe(text), _time(credential.get("token_expiry")))


def _new(text: str, expires: datetime | None) -> Token:
    now = datetime.now(UTC)
    renew_at = now + max((expires - now) * _USED_PART, _SHORTEST_USE) if expires is not None else None
    return Token(text=text, expires=expires, renew_at=renew_at, keep_until=now + _SHORTEST_USE)


def _header_safe(token: str) -> str:
    if not token.isascii() or not token.isprintable():
        raise ValueError("the token is not one line of ASCII text")
    return token


def _end_of_jwt(token: str) -> datetime | None:
    """Return when an id-token ends (`exp`: RFC 7519, 4.1.4). The API server checks its signature, not its client."""
    if (found := _JWT.fullmatch(token)) is None:
        raise ValueError("the id-token is no JWT, which has three parts with a dot between them")
    payload = found[1]
    try:
        claims: object = json.loads(base64.urlsafe_b64decode(payload + "=" * (-len(payload) % 4)))
    except (ValueError, RecursionError):
        raise ValueError("the id-token is no JWT: its second part is not JSON in base64url") from None
    return _time(as_mapping(claims).get("exp"))


def _time(written: object) -> datetime | None:
    """Read seconds since 1970, as a number or text, or a date with a time (RFC 3339), which YAML may have read."""
    if written is None or written == "":
        return None
    try:
        if isinstance(written, datetime):
            time = written
        elif isinstance(written, int | float) or str(written).isdecimal():
            time = datetime.fromtimestamp(float(str(written)), UTC)
        else:
            time = datetime.fromisoformat(str(written).strip().upper())
    except (ValueError, OverflowError, OSError):
        raise ValueError(f"the token's end is no time: {str(written)[:40]!r}") from None
    return time.replace(tzinfo=UTC) if time.tzinfo is None else time.astimezone(UTC)
