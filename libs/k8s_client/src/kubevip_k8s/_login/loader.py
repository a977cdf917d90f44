"""Parses kubeconfigs with the package `kubernetes`. The module `kubeconfig` runs this as a short-lived process.

Standard input is one JSON object, the arguments of `read_login`. Standard output is also a JSON object: the fields of
`kubeconfig.Login`, or {"error": MESSAGE}. An error has "is_lasting" if a retry is useless until the kubeconfig changes.
No file is written, since a Pod's root may be read-only.

The package merges the files, runs the command of `exec`, and renews the token of an `auth-provider`. Each place where
it differs from kubectl is fixed here, and has a comment that begins with "The package".
"""

# The package has no type annotations.
# mypy: allow-untyped-calls
# pyright: basic

from __future__ import annotations

import json
import os
import re
import resource
import shlex
import ssl
import sys
from base64 import b64decode, b64encode, urlsafe_b64decode
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import TYPE_CHECKING, Any
from urllib.parse import quote

import yaml
from kubernetes.client import Configuration
from kubernetes.config import ConfigException
from kubernetes.config.exec_provider import ExecProvider
from kubernetes.config.kube_config import CommandTokenSource, ConfigNode, KubeConfigLoader, KubeConfigMerger

from kubevip_keeper.memory import open_memory
from kubevip_keeper.tls import make_tls_context

if TYPE_CHECKING:
    from collections.abc import Iterator

#: A mapping of a kubeconfig. Any: its values are checked where they are used.
Values = dict[str, Any]

#: The commands that have replaced each `auth-provider`.
_REPLACEMENTS = {"gcp": "gke-gcloud-auth-plugin", "azure": "Azure's kubelogin", "oidc": "kubelogin"}
#: Each of these keys takes precedence over an `auth-provider`, unless that is gcp or oidc.
_OTHER_CREDENTIALS = ("exec", "token", "tokenFile", "username", "client-certificate", "client-certificate-data")
#: The token of an `auth-provider` is renewed this long before it expires.
_MARGIN = timedelta(minutes=1)
#: RFC 7515, 3.1: header, payload and signature in base64url. Some issuers pad them.
_JWT = re.compile(r"[\w-]+=*\.([\w-]+)=*\.[\w-]*=*", re.ASCII)
_EXPIRED_JWT = "e30.eyJleHAiOjB9."  # {"exp":0}
_MAX_MEMORY_BYTES = 512 << 20


class NoToken(ValueError):
    """A command or an issuer gave no token; a later attempt may succeed."""


class Entry:
    """A cluster, user or context of a kubeconfig, or a mapping in one. Errors name it as in "user admin: token"."""

    def __init__(self, place: str, values: object, file: str) -> None:
        if not isinstance(values, dict | None):
            raise ValueError(f"{place}: expected a mapping")
        self.place = place
        self.values = Values(values or {})
        self.file = file

    def get(self, key: str, kind: type = str) -> Any:
        """Return the value of a key; the empty value of `kind` where the key is missing."""
        value = self.values.get(key)
        if not isinstance(value, kind | None):
            expected = {str: "text; put it in quotes", bool: "true or false", list: "a list"}[kind]
            raise ValueError(f"{self.place}: {key}: expected {expected}")
        return value or kind()

    def entry(self, key: str) -> Entry:
        """Return the mapping at a key."""
        return Entry(f"{self.place}: {key}", self.values.get(key), self.file)

    def path(self, key: str) -> str:
        """Return the file that a key names, or "". The package looks for a user's files beside the cluster's file."""
        name = self.get(key)
        return os.path.join(os.path.dirname(self.file), name) if name else ""

    def pem(self, key: str) -> dict[str, str]:
        """Return a certificate or key as {"text": PEM} or {"file": path}, else {}; `key`-data takes precedence."""
        encoded = self.get(f"{key}-data")
        if not encoded:
            path = self.path(key)
            return {"file": path} if path else {}
        try:
            return {"text": b64decode(encoded).decode("ascii", errors="ignore")}
        except ValueError as error:
            raise ValueError(f"{self.place}: {key}-data: expected base64: {error}") from None

    def pem_text(self, key: str) -> str:
        """Return the text of a certificate, also where the key names a file."""
        found = self.pem(key)
        if "file" not in found:
            return found.get("text", "")
        return Path(found["file"]).read_text(encoding="ascii", errors="ignore")


def read_login(files: list[str], context: str | None, renewed: Values, is_due: bool) -> Values:
    """Return the server and the credentials of a context, or of the current one.

    :param renewed: the tokens that an earlier run has renewed, which the kubeconfig does not have.
    :param is_due: renew the token of an `auth-provider` although it has not run out.
    :raises ValueError: naming the key that is missing, wrong or not supported; it shows no secret.
    """
    cluster, user = _read_context(files, context)
    if not cluster.get("server"):
        raise ValueError(f"{cluster.place}: server is missing")
    proxy = cluster.get("proxy-url")
    if proxy and not proxy.lower().startswith(("http://", "https://")):
        raise ValueError(f"{cluster.place}: proxy-url: only http:// and https:// are supported")
    login = {
        "file": cluster.file,
        "server": cluster.get("server"),
        "tls_server_name": cluster.get("tls-server-name"),
        "is_verified": not cluster.get("insecure-skip-tls-verify", bool),
        "proxy": proxy,
        "authority": cluster.pem("certificate-authority"),
        "certificate": user.pem("client-certificate"),
        "key": user.pem("client-key"),
        "headers": list(_impersonation(user)),
    }
    broken = [name for name, value in login["headers"] if not value.isprintable()]
    if broken:
        raise ValueError(f"{user.place}: {broken[0]}: expected one line of text")
    if bool(login["certificate"]) != bool(login["key"]):
        raise ValueError(f"{user.place}: client-certificate and client-key belong together; give both or none")

    provider = user.entry("auth-provider")
    has_other_credentials = any(map(user.values.get, _OTHER_CREDENTIALS))
    if provider.get("name") in ("gcp", "oidc") or (provider.values and not has_other_credentials):
        return login | _provider_token(user, renewed, is_due)
    token_file = user.path("tokenFile")
    if token_file:  # The package prefers a stale `token`, and keeps the file's last newline.
        return login | {"token_file": token_file}
    if user.get("token") or user.get("username"):
        return login | {"authorization": _authorize({key: user.get(key) for key in ("token", "username", "password")})}
    if user.values.get("exec"):
        return login | _run_command(user.entry("exec"), cluster)
    return login


def _read_context(files: list[str], name: str | None) -> tuple[Entry, Entry]:
    """Merge the files, and return the cluster and the user of a context."""
    merger = KubeConfigMerger("")
    try:
        for file in files:
            try:
                merger.load_config(file)
            except ConfigException:  # The package refuses an empty file, kubectl skips it.
                if yaml.safe_load(Path(file).read_bytes()) is not None:
                    raise
    except yaml.MarkedYAMLError as error:
        line = f"line {error.problem_mark.line + 1}: " if error.problem_mark is not None else ""
        raise ValueError(f"it is not YAML: {line}{error.problem}") from None
    except (yaml.YAMLError, RecursionError) as error:
        raise ValueError(f"it is not YAML: {error}") from None
    except ConfigException, AttributeError, LookupError, TypeError:  # The package quotes whole users, with tokens.
        raise ValueError(
            "expected a mapping with the lists clusters, contexts and users, each item with a name"
        ) from None

    def find(kind: str, name: str) -> Entry:
        for node in merger.config.value[f"{kind}s"] if merger.config is not None else ():
            if Entry(f"{kind}s", node.value, "").get("name") == name:
                return Entry(f"{kind} {name}", node.value.get(kind), node.path)
        raise ValueError(f"it has no {kind} {name!r}; `kubectl config get-{kind}s` lists those that it has")

    # The package takes the last file's current-context, kubectl the first file's.
    name = name or next(filter(None, (it.get("current-context") for it in merger.config_files.values())), None)
    if not name:
        raise ValueError("it has no current-context; set it with `kubectl config use-context`, or name one")
    context = find("context", name)
    cluster = find("cluster", context.get("cluster"))
    user = context.get("user")
    if not user:
        return cluster, Entry("user", None, context.file)
    return cluster, find("user", user)


def _impersonation(user: Entry) -> Iterator[tuple[str, str]]:
    """Yield the headers of "User impersonation" (Kubernetes docs). The package ignores `as`."""
    groups = user.get("as-groups", list)
    extra = user.entry("as-user-extra")
    if not user.get("as") and (groups or extra.values or user.get("as-uid")):
        raise ValueError(f"{user.place}: as-uid, as-groups and as-user-extra need `as`, the name of a user")
    for header, key in (("User", "as"), ("Uid", "as-uid")):
        value = user.get(key)
        if value:
            yield f"Impersonate-{header}", value
    yield from (("Impersonate-Group", str(group)) for group in groups)
    for key in extra.values:
        yield from ((f"Impersonate-Extra-{quote(key, safe='')}", str(value)) for value in extra.get(key, list))


def _authorize(user: Values) -> str:
    """Return the header Authorization that the package makes for a user; it writes renewed tokens into `user`.

    The package writes certificates to temporary files, so it gets a cluster without any.
    """
    config = {
        "contexts": [{"name": "-", "context": {"cluster": "-", "user": "-"}}],
        "clusters": [{"name": "-", "cluster": {}}],
        "users": [{"name": "-", "user": user}],
    }
    loader = KubeConfigLoader(config, "-")
    found = Configuration()
    loader.load_and_set(found)
    return str(found.api_key.get("BearerToken", ""))


def _run_command(command: Entry, cluster: Entry) -> Values:
    """Run the command of `exec`. The package's loader would go on without credentials after a failure."""
    name = command.get("command")
    version = command.get("apiVersion")
    if not name or not version:
        raise ValueError(f"{command.place}: command and apiVersion are needed")
    if command.get("interactiveMode") == "Always":
        raise ValueError(f"{command.place}: interactiveMode Always is not supported: the daemon has no terminal")
    variables = (Entry(f"{command.place}: env", item, command.file) for item in command.get("env", list))
    if "/" in name:
        name = command.path("command")
    settings = command.values | {
        "command": name,
        "args": [str(argument) for argument in command.get("args", list)],
        "env": [{"name": it.get("name"), "value": it.get("value")} for it in variables],
    }
    described = dict(cluster.values)
    if command.get("provideClusterInfo", bool) and (authority := cluster.pem_text("certificate-authority")):
        described["certificate-authority-data"] = b64encode(authority.encode()).decode()  # The package reads no file.
    try:
        status = Entry(name, ExecProvider(ConfigNode("exec", settings), None, ConfigNode("", described)).run(), "")
    except OSError as error:
        install_hint = command.get("installHint")
        hint = f"; {install_hint}" if install_hint else ""
        raise NoToken(f"exec: {name} cannot be run: {error.strerror}{hint}") from None
    except ConfigException as error:
        raise NoToken(f"exec: {name}: {str(error).removeprefix('exec: ')[:300]}") from None
    token, certificate, key = map(status.get, ("token", "clientCertificateData", "clientKeyData"))
    if bool(certificate) != bool(key) or not (token or certificate):
        raise NoToken(f"exec: {name} gave neither a token nor a client certificate with its key")
    pair = {"certificate": {"text": certificate}, "key": {"text": key}} if certificate else {}
    return pair | _temporary(token, _read_time(status.get("expirationTimestamp")))


def _provider_token(user: Entry, renewed: Values, is_due: bool) -> Values:
    """Return the token of an `auth-provider`; a token that cannot be renewed is used to its end."""
    provider = user.entry("auth-provider")
    name = provider.get("name")
    config = provider.entry("config")
    place = f"{provider.place} {name}"
    if name not in _REPLACEMENTS:
        raise ValueError(f"{place} is not supported, only oidc, gcp and azure are; let a command give the token (exec)")
    written = json.dumps(config.values, sort_keys=True, default=str)
    if renewed.get("written") == written:  # an issuer may accept each refresh token once
        config.values |= renewed["values"]
    try:
        token, end = _current_token(name, config)
        if not token or is_due or (end is not None and end - _MARGIN <= datetime.now(UTC)):
            try:
                renewed = {"written": written, "values": _renew(name, config)}
                config.values |= renewed["values"]
                token, end = _current_token(name, config)
            except ValueError as error:
                if not token or (end is not None and end <= datetime.now(UTC)):
                    state = f"the token expired at {end:%Y-%m-%d %H:%M:%S} UTC" if token else "there is no token"
                    raise ValueError(f"{state}, and {error}") from None
        return _temporary(token, end) | {"renewed": renewed}
    except ValueError as error:
        remedy = f"let a command give the token (exec), such as {_REPLACEMENTS[name]}"
        raise NoToken(f"{place}: {error}; {remedy}") from None


def _current_token(name: str, config: Entry) -> tuple[str, datetime | None]:
    """Return the token in the settings of an `auth-provider`, or "", and its end. The package knows no azure."""
    if name != "oidc":
        return config.get("access-token"), _read_time(config.values.get("expiry" if name == "gcp" else "expires-on"))
    token = config.get("id-token")
    if not token:
        return "", None
    found = _JWT.fullmatch(token)
    if found is None:
        raise ValueError("the id-token is not a JWT, which has three parts with a dot between them")
    try:
        end = json.loads(urlsafe_b64decode(found[1] + "==")).get("exp")  # RFC 7519, 4.1.4
    except ValueError, AttributeError, RecursionError:
        raise ValueError("the id-token is not a JWT: its second part is not JSON in base64url") from None
    return token, _read_time(end)


def _renew(name: str, config: Entry) -> Values:
    """Return the new tokens that the package gets for an `auth-provider`, under their keys in the kubeconfig."""
    if name == "oidc":
        return _renew_oidc(config)
    path = config.get("cmd-path")
    arguments = config.get("cmd-args")
    if name != "gcp" or not path:
        raise ValueError("kubevip cannot renew it")
    program, *rest = (path, *shlex.split(arguments)) if arguments else shlex.split(path)  # The package knows no quotes.
    try:
        given = CommandTokenSource(program, rest, None, None).token()
    except (ConfigException, OSError) as error:
        raise ValueError(f"{program} failed: {str(error)[:300]}") from None
    except LookupError, TypeError, AttributeError:
        raise ValueError(f"{program} printed no credential.access_token and credential.token_expiry") from None
    return {"access-token": given.token, "expiry": given.expiry.isoformat()}


def _renew_oidc(config: Entry) -> Values:
    settings = {key: config.get(key) for key in ("idp-issuer-url", "client-id", "refresh-token")}
    missing = [key for key, value in settings.items() if not value]
    if missing:
        raise ValueError(f"{' and '.join(missing)} must be set to renew it")
    issuer = settings["idp-issuer-url"].rstrip("/")
    if not issuer.startswith("https://"):
        raise ValueError("idp-issuer-url must begin with https://")
    # The package verifies no issuer without a CA, and writes a CA to a temporary file.
    system = "".join(map(ssl.DER_cert_to_PEM_cert, make_tls_context().get_ca_certs(binary_form=True)))
    try:
        trusted = config.pem_text("idp-certificate-authority") or system
    except OSError as error:
        raise ValueError(f"{error.filename}: {error.strerror}") from None
    authority = open_memory()
    os.write(authority, trusted.encode())
    settings |= {
        "idp-issuer-url": issuer,
        "idp-certificate-authority": f"/proc/self/fd/{authority}",
        "client-secret": config.get("client-secret"),
        "id-token": _EXPIRED_JWT,  # an expired token makes the package fetch a new one
    }
    # The package reads answers of any size.
    resource.setrlimit(resource.RLIMIT_DATA, (_MAX_MEMORY_BYTES, _MAX_MEMORY_BYTES))
    try:
        _authorize({"auth-provider": {"name": "oidc", "config": settings}})
    except Exception as error:  # four libraries may raise here, and their messages may contain secrets
        raise ValueError(f"the issuer {_describe_failure(error)}") from None
    if settings["id-token"] == _EXPIRED_JWT:
        raise ValueError("the issuer gives none: idp-issuer-url or client-id seems wrong")
    return {key: settings[key] for key in ("id-token", "refresh-token")}


def _describe_failure(error: BaseException) -> str:
    """Describe, without secrets, why an issuer gave no token."""
    code = str(getattr(error, "error", ""))
    if re.fullmatch(r"[a-z_]{1,40}", code):  # RFC 6749, 5.2
        return f"refuses to renew it ({code})"
    if isinstance(error, KeyError):
        return f"gives no {error.args[0]}"
    cause = error
    while earlier := cause.__cause__ or cause.__context__:
        cause = earlier
    if isinstance(cause, ssl.SSLCertVerificationError):
        return f"is not trusted: {cause.verify_message} (name its CA with idp-certificate-authority)"
    return f"cannot be asked: {getattr(cause, 'strerror', None) or type(error).__name__}"


def _temporary(token: str, end: datetime | None) -> Values:
    """Return the fields of a login whose credentials come from a command or an `auth-provider`."""
    if not token.isascii() or not token.isprintable():
        raise ValueError("the token is not one line of ASCII text")
    return {"authorization": token and f"Bearer {token}", "is_temporary": True, "end": end and end.timestamp()}


def _read_time(written: object) -> datetime | None:
    """Read seconds since 1970, as a number or text, or a date with a time (RFC 3339), which YAML may have read."""
    if written is None or written == "":
        return None
    try:
        if isinstance(written, int | float) or str(written).isdecimal():
            return datetime.fromtimestamp(float(str(written)), UTC)
        time = datetime.fromisoformat(str(written).strip().upper())
    except ValueError, OverflowError, OSError:
        raise ValueError(f"the token's expiry is not a time: {str(written)[:40]!r}") from None
    return time.replace(tzinfo=UTC) if time.tzinfo is None else time.astimezone(UTC)


def answer(request: Values) -> Values:
    """Return the result of `read_login` for some arguments, or its error."""
    try:
        return read_login(**request)
    except ValueError as error:
        return {"error": " ".join(str(error).split()), "is_lasting": not isinstance(error, NoToken)}
    except OSError as error:
        return {"error": f"{error.filename}: {error.strerror}"}


if __name__ == "__main__":
    json.dump(answer(json.load(sys.stdin)), sys.stdout)
