"""The short-lived process that talks to the CA, with certbot's library `acme`. The daemon never loads that library.

It reads one request from its standard input, and writes one result to its standard output, each as a line of JSON:

| `do` | result |
|---|---|
| `make_key` | `pem`: a new key for the account |
| `make_self_signed` | `pem`: a certificate without a DNS name, and its key |
| `replace_account` | `pem`: the key of a registered account; `was_known`: whether the old account is deactivated |
| `order` | `pem`: the chain and the private key of a new certificate |
| `ask_windows` | `windows`: the start and end of the CA's window for each renewal, or null; `retry_after` |

A failure gives `error`, `reason` and `retry_after` instead. During an order, the process also writes the `challenge`,
and waits for a line that says that the daemon has published it.
"""

from __future__ import annotations

import json
import os
import resource
import ssl
import sys
import time
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from functools import partial
from http import HTTPStatus
from typing import TYPE_CHECKING, Any

import requests
from acme import challenges, crypto_util, errors, messages
from acme.client import ClientNetwork, ClientV2
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from josepy.errors import Error as JoseError
from josepy.jwa import ES256
from josepy.jwk import JWK, JWKEC
from requests.adapters import HTTPAdapter

from kubevip_keeper.secret_files import read_secret
from kubevip_keeper.tls import make_tls_context

if TYPE_CHECKING:
    from collections.abc import Callable

Message = dict[str, Any]  # Any: JSON values, as in the table above

#: step-ca validates a challenge within the request, for up to 30 s.
REQUEST_SECONDS = 45
VALIDATION_SECONDS = 120
SIGNING_SECONDS = 600
#: How often a request is sent while the CA rejects its nonce (RFC 8555 6.5). The library alone tries only twice.
NONCE_TRIES = 10
#: How long a request is repeated while the CA is busy or the connection breaks. An accepted order deserves more
#: patience, because the CA counts it, and its key exists only in this process.
REPEAT_SECONDS = 10
REPEAT_SECONDS_OF_ORDER = 300
MAX_PAUSE_SECONDS = 15
#: The library reads a response of any size.
MAX_MEMORY_BYTES = 512 << 20


_BROKEN_CONNECTION = (requests.ConnectionError, requests.Timeout, requests.exceptions.ChunkedEncodingError)


class Failure(Exception):
    """A failure with one of the kinds that `_problems.py` has a remedy for."""

    def __init__(self, kind: str, reason: str) -> None:
        super().__init__(reason)
        self.kind = kind


class _Adapter(HTTPAdapter):
    """Makes `requests` use kubevip's TLS policy and CAs, instead of those of the package certifi."""

    def __init__(self, context: ssl.SSLContext) -> None:
        super().__init__()
        self._context = context

    def build_connection_pool_key_attributes(self, request: Any, verify: Any, cert: Any = None) -> Any:
        host, _ = super().build_connection_pool_key_attributes(request, verify=True)
        return host, {"ssl_context": self._context}

    def cert_verify(self, conn: Any, url: Any, verify: Any, cert: Any) -> None:
        """Add no CAs. The context verifies the server."""


class _Network(ClientNetwork):
    """The connection to the CA. It keeps the last response, because the library's results lack parts of it."""

    def __init__(self) -> None:
        super().__init__(alg=ES256, user_agent="kubevip", timeout=REQUEST_SECONDS)
        self.last_response = requests.Response()
        self.has_order = False  # whether the CA has accepted the order
        self.repeats = 0  # how often a request was sent again that the CA may have carried out
        self._new_order_url = ""
        self.session.hooks["response"].append(self._keep)

    def _keep(self, response: requests.Response, **_: object) -> None:
        self.last_response = response
        self.has_order |= response.ok and response.url == self._new_order_url

    def connect(self, directory: str, ca_file: str | None) -> ClientV2:
        """Fetch the CA's directory."""
        self.session.adapters.clear()  # no plain HTTP, wherever the CA refers to
        self.session.mount("https://", _Adapter(make_tls_context(ca_file=ca_file)))
        try:
            resources = ClientV2.get_directory(directory, self)
            self._new_order_url = getattr(resources, "newOrder", "")
            return ClientV2(resources, self)
        except errors.Error, JoseError, TypeError, AttributeError:  # the last two for JSON that is no object
            if self.is_refusing:
                raise
            status = self.last_response.status_code
            raise Failure("directory", f"{directory} answers with the status {status}, and no directory") from None

    @property
    def is_refusing(self) -> bool:
        """Whether the last response says that the CA is overloaded or down, or that a rate limit applies."""
        status = self.last_response.status_code or 0
        return status == HTTPStatus.TOO_MANY_REQUESTS or status >= HTTPStatus.INTERNAL_SERVER_ERROR

    def get(self, *args: Any, **kwargs: Any) -> requests.Response:
        return self._repeat(partial(super().get, *args, **kwargs))

    def post(self, *args: Any, **kwargs: Any) -> requests.Response:
        return self._repeat(partial(self._post_with_valid_nonce, *args, **kwargs))

    def _repeat(self, send: Callable[[], requests.Response]) -> requests.Response:
        """Send a request until the CA answers it, or until the next pause would take too long."""
        deadline = time.monotonic() + (REPEAT_SECONDS_OF_ORDER if self.has_order else REPEAT_SECONDS)
        backoff = 1.0
        while True:
            previous = self.last_response
            try:
                return send()
            except (errors.Error, *_BROKEN_CONNECTION) as error:
                is_busy = self.last_response is not previous and self.is_refusing
                pause = max(backoff, self.read_retry_after()) if is_busy else backoff
                if not (is_busy or _is_connection_broken(error)) or time.monotonic() + pause > deadline:
                    raise
            time.sleep(pause)  # noqa: TID251 -- this process has no event loop
            backoff = min(2 * backoff, MAX_PAUSE_SECONDS)
            self.repeats += 1

    def _post_with_valid_nonce(self, *args: Any, **kwargs: Any) -> requests.Response:
        for _ in range(NONCE_TRIES - 1):
            try:
                return super().post(*args, **kwargs)
            except messages.Error as error:
                if error.code != "badNonce":
                    raise
        return super().post(*args, **kwargs)

    def read_retry_after(self) -> float:
        """Return the seconds of the last response's `Retry-After`; 0 if it has none."""
        with suppress(OverflowError):
            return (ClientV2.retry_after(self.last_response, 0) - datetime.now()).total_seconds()
        return 0.0


def _is_connection_broken(error: Exception) -> bool:
    is_untrusted = isinstance(_find_innermost(error), ssl.SSLCertVerificationError)
    return isinstance(error, _BROKEN_CONNECTION) and not is_untrusted


def make_key() -> str:
    """Return a new private key in PEM."""
    key = ec.generate_private_key(ec.SECP256R1())
    encoded = key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    return encoded.decode()


def make_self_signed() -> str:
    """Return a certificate and its key. It has no DNS name, so a listener serves it only if it has no other."""
    pem = make_key()
    key = serialization.load_pem_private_key(pem.encode(), None)
    assert isinstance(key, ec.EllipticCurvePrivateKey)
    name = x509.Name.from_rfc4514_string("CN=kubevip has no certificate yet")
    now = datetime.now(UTC)
    builder = x509.CertificateBuilder(name, name, key.public_key(), x509.random_serial_number())
    builder = builder.not_valid_before(now - timedelta(days=1)).not_valid_after(now + timedelta(days=365))
    return builder.sign(key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM).decode() + pem


def replace_account(request: Message, network: _Network) -> Message:
    """Register a new account, and then deactivate the old one."""
    client = network.connect(request["directory"], request["ca_file"])
    pem = make_key()
    network.key = JWKEC.load(pem.encode())
    _register(client, network, network.key, request)
    return {"pem": pem, "was_known": _deactivate(client, network, request)}


def _deactivate(client: ClientV2, network: _Network, request: Message) -> bool:
    """Deactivate the account for good (RFC 8555 7.3.6). Return False if the CA does not accept its key."""
    network.key = JWKEC.load(request["account_key"].encode())
    try:
        _log_in(client, network, network.key, request, registers_unknown_key=False)
    except Failure as failure:
        if network.is_refusing:
            raise
        return failure.kind == "deactivated"
    if network.account is None:
        return False
    repeats = network.repeats
    try:
        change = messages.UpdateRegistration(status="deactivated")
        network.post(network.account.uri, change, new_nonce_url=client.directory["newNonce"])
    except messages.Error as error:
        if error.code != "unauthorized" or network.repeats == repeats:  # otherwise only the first answer was lost
            raise
    return True


def order(request: Message, network: _Network) -> str:
    """Order a certificate for one name, with a new key. Return the chain and the key."""
    account_key = JWKEC.load(request["account_key"].encode())
    network.key = account_key
    client = network.connect(request["directory"], request["ca_file"])
    _log_in(client, network, account_key, request)

    key = make_key()
    pending = client.new_order(crypto_util.make_csr(key.encode(), [request["name"]]), request["profile"])
    network.has_order = True
    for authorization in pending.authorizations:
        if authorization.body.status == messages.STATUS_PENDING:  # the CA may remember an earlier proof
            _answer_challenge(client, network, account_key, authorization.body, request["challenge_type"])
            _wait_for_validation(client, authorization)
    deadline = datetime.now() + timedelta(seconds=SIGNING_SECONDS)
    chain = x509.load_pem_x509_certificates(client.finalize_order(pending, deadline).fullchain_pem.encode())

    if chain[0].public_key() != serialization.load_pem_private_key(key.encode(), None).public_key():
        raise Failure("ca", "the CA has sent a certificate for another key")
    return b"".join(it.public_bytes(serialization.Encoding.PEM) for it in chain).decode() + key


def _log_in(
    client: ClientV2, network: _Network, key: JWK, request: Message, *, registers_unknown_key: bool = True
) -> None:
    """Find the account of `key`, or else register it. The credentials for a registration may be valid only once."""
    contact = messages.Registration.from_data(email=request["email"])
    try:
        account = client.query_registration(messages.RegistrationResource(body=contact, uri=""))
    except messages.Error as error:
        if network.is_refusing:
            raise
        if error.code == "accountDoesNotExist" and not registers_unknown_key:
            return
        if error.code == "unauthorized" and _looks_up_any_key(client, network):  # RFC 8555 7.3.6
            raise Failure("deactivated", _explain(error)[1]) from None
        _register(client, network, key, request)
    else:
        if network.last_response.json().get("status") in ("deactivated", "revoked"):
            raise Failure("deactivated", f"the CA has closed the account {account.uri}")


def _looks_up_any_key(client: ClientV2, network: _Network) -> bool:
    """Return whether the CA answers a lookup of an unknown key. Some refuse any request without their credentials."""
    key = network.key
    network.key = JWKEC.load(make_key().encode())
    try:
        client.query_registration(messages.RegistrationResource(body=messages.Registration(), uri=""))
    except messages.Error as error:
        if network.is_refusing:
            raise
        return error.code == "accountDoesNotExist"
    finally:
        network.key = key
    return True


def _register(client: ClientV2, network: _Network, key: JWK, request: Message) -> None:
    binding = None
    if request["key_id"] is not None:
        file = request["hmac_key_file"]
        try:
            hmac_key = read_secret(file).decode()
            binding = messages.ExternalAccountBinding.from_data(
                key.public_key(), request["key_id"], hmac_key, client.directory
            )
        except ValueError:
            raise Failure("account", f"{file} has no key in Base64") from None
    registration = messages.NewRegistration.from_data(
        email=request["email"], external_account_binding=binding, terms_of_service_agreed=True
    )
    try:
        client.new_account(registration)
    except errors.ConflictError as existing:
        network.account = messages.RegistrationResource(body=registration, uri=existing.location)
    except messages.Error as error:
        raise Failure("account", _explain(error)[1]) from None


def _answer_challenge(
    client: ClientV2, network: _Network, key: JWK, authorization: messages.Authorization, kind: str
) -> None:
    for offer in authorization.challenges:
        challenge = offer.chall
        if isinstance(challenge, challenges.KeyAuthorizationChallenge) and challenge.typ == kind:
            response, validation = challenge.response_and_validation(key)
            _write({"challenge": validation})
            if not sys.stdin.readline():  # the daemon has ended
                sys.exit(1)
            if offer.status == messages.STATUS_PENDING:  # the previous holder may have answered it
                repeats = network.repeats
                try:
                    client.answer_challenge(offer, response)
                except messages.Error:  # a CA may refuse a second answer, although only its first reply was lost
                    if network.repeats == repeats or network.is_refusing:
                        raise
            return
    raise Failure("challenge", f"the CA does not offer the challenge {kind} for this name")


def _wait_for_validation(client: ClientV2, authorization: messages.AuthorizationResource) -> None:
    """Wait until the CA has accepted the proof. Some CAs report a failure, and yet leave the authorization pending."""
    deadline = time.monotonic() + VALIDATION_SECONDS
    while time.monotonic() < deadline:
        time.sleep(1)  # noqa: TID251 -- this process has no event loop
        authorization, _ = client.poll(authorization)
        if authorization.body.status == messages.STATUS_VALID:
            return
        for offer in authorization.body.challenges:
            if offer.error is not None and offer.error.detail:
                kind, reason = _explain(offer.error)
                raise Failure(kind if kind == "caa" else "validation", reason)
        if authorization.body.status != messages.STATUS_PENDING:
            raise Failure("validation", "the CA could not validate the name, and gives no reason")
    raise Failure("validation", f"the CA has not validated the name within {VALIDATION_SECONDS} s")


def ask_windows(request: Message, network: _Network) -> Message:
    """Ask the CA when it wants each certificate to be renewed (ARI, RFC 9773)."""
    client = network.connect(request["directory"], request["ca_file"])
    windows = [_ask_window(client, network, pem) for pem in request["certificates"]]
    return {"windows": windows, "retry_after": network.read_retry_after()}


def _ask_window(client: ClientV2, network: _Network, pem: str) -> tuple[float, float] | None:
    if network.is_refusing:
        return None
    previous = network.last_response
    try:
        client.renewal_time(pem.encode())  # it returns only a random time within the window
    except errors.ARIError as error:
        if isinstance(error.__cause__, requests.RequestException):
            raise error.__cause__ from None
        return None
    if network.last_response is previous:  # the CA has no ARI, or the certificate has expired
        return None
    window = messages.RenewalInfo.from_json(network.last_response.json()).suggested_window
    return window.start.timestamp(), window.end.timestamp()


def _describe_failure(error: Exception, network: _Network) -> Message:
    kind, reason = _explain(error)
    retry_after = 0.0  # that of a successful response only says when to poll
    if network.is_refusing:
        is_limited = network.last_response.status_code == HTTPStatus.TOO_MANY_REQUESTS
        kind = "rateLimited" if is_limited else "unavailable"
        retry_after = network.read_retry_after()
    if network.has_order and kind in ("unavailable", "unreachable"):  # it may concern only this name
        kind = "ca"
    return {"error": kind, "reason": reason, "retry_after": retry_after}


def _explain(error: BaseException) -> tuple[str, str]:
    """Return the kind of an error, and its reason. The kind of the CA's own error is its type (RFC 8555 6.7)."""
    match error:
        case Failure():
            return error.kind, str(error)
        case messages.Error():
            details = [it.detail or it.title or it.typ for it in (error, *(error.subproblems or ()))]
            return error.typ.rpartition(":")[2], f"the CA says: {'; '.join(details)}"
        case errors.IssuanceError():
            return _explain(error.error)
        case errors.TimeoutError():
            return "ca", f"the CA has not signed within {SIGNING_SECONDS} s"
        case errors.ClientError(args=(requests.Response() as response,)):
            return "ca", f"{response.url} answers with the status {response.status_code}"
        case requests.exceptions.SSLError():
            return "untrusted", f"no TLS connection to the CA: {_find_root_cause(error)}"
        case _ if isinstance(error, _BROKEN_CONNECTION):
            return "unreachable", f"no connection to the CA: {_find_root_cause(error)}"
        case OSError(filename=str()):
            return "file", f"{error.filename}: {error.strerror}"
        case _:
            return "ca", f"{type(error).__name__}: {error}"


def _find_innermost(error: BaseException) -> BaseException:
    """Return the system's own error, which `requests` wraps several times."""
    while (inner := error.__cause__ or error.__context__) is not None:
        error = inner
    return error


def _find_root_cause(error: BaseException) -> str:
    error = _find_innermost(error)
    return str(getattr(error, "verify_message", None) or getattr(error, "strerror", None) or error)


def _write(message: Message) -> None:
    print(json.dumps(message), flush=True)


def main() -> None:
    """Carry out one request."""
    os.environ["TZ"] = "UTC"  # the library mixes local times with those of the CA
    time.tzset()
    with suppress(ValueError):  # the limit is lower already
        resource.setrlimit(resource.RLIMIT_DATA, (MAX_MEMORY_BYTES, MAX_MEMORY_BYTES))
    request = json.loads(sys.stdin.readline())
    network = _Network()
    try:
        match request["do"]:
            case "make_key":
                _write({"pem": make_key()})
            case "make_self_signed":
                _write({"pem": make_self_signed()})
            case "replace_account":
                _write(replace_account(request, network))
            case "order":
                _write({"pem": order(request, network)})
            case _:
                _write(ask_windows(request, network))
    except Exception as error:  # the library has no common base class for a CA's malformed answers
        _write(_describe_failure(error, network))


if __name__ == "__main__":
    main()
