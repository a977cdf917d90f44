"""The configuration of the agent `acme`. The docstrings of the classes and keys appear in the reference manual."""

from __future__ import annotations

import re
from collections.abc import Mapping
from functools import cached_property
from hashlib import sha256
from pathlib import Path

from attrs import field, frozen

from kubevip import CaFile, CertifiedName, CommandLine, Duration, GroupName, Secret
lazy from kubevip_keeper.host_names import normalize_host_name

LETS_ENCRYPT = "https://acme-v02.api.letsencrypt.org/directory"

MAX_NAMES = 1000
#: DNS allows 253, but the name is also part of a file's name.
MAX_NAME_LENGTH = 230

_LABEL = r"[a-z0-9](?:[a-z0-9-]{0,61}[a-z0-9])?"
_NAME = re.compile(rf"(?:\*\.)?(?:{_LABEL}\.)*(?!\d+$){_LABEL}")


def is_valid_name(name: str) -> bool:
    """Return whether `name` is a host name or a wildcard in lower case, and not an address."""
    return len(name) <= MAX_NAME_LENGTH and _NAME.fullmatch(name) is not None


@frozen(kw_only=True)
class DnsCommand:
    """This command publishes the TXT records of DNS-01 challenges.

    It gets the variables `KUBEVIP_ACTION` (`add` or `remove`), `KUBEVIP_RECORD` (such as `_acme-challenge.example.org`)
    and `KUBEVIP_VALUE`. After `add`, it must not exit before all name servers of the zone have the record.
    """

    command: CommandLine
    """The program and its arguments, as a list. No shell reads the command. If it fails, the status shows the last line
    of its output.
    """
    environment: Mapping[str, Secret] = field(factory=dict[str, str], repr=False)
    """Further variables for the command, such as the token of your DNS provider. No message repeats their values."""
    timeout: Duration = field(default=Duration(600.0))
    """How long the command may run before kubevip kills it, at most 1h. Other orders wait meanwhile."""
    privileged: bool = False
    """If true, the command runs outside the sandbox of kubevip's systemd unit, like a privileged check `exec`."""

    def __attrs_post_init__(self) -> None:
        # Imported late, because the entry module of a plugin may load no other distribution.
        from kubevip_observing.commands.options import check_command, check_environment, check_timeout

        if not self.command:
            raise ValueError("command: expected a program and its arguments")
        check_command(self.command)
        check_environment(self.environment)
        check_timeout(self.timeout)

    @property
    def commands(self) -> Mapping[str, CommandLine]:
        """The command, by its key."""
        return {"command": self.command}


@frozen(kw_only=True)
class ExternalAccount:
    """Some CAs admit only their customers, and give them these credentials (external account binding)."""

    key_id: str
    """The key ID that the CA has given you."""
    hmac_key_file: Path
    """A file with the HMAC key, in the Base64 in which the CA shows it."""


@frozen(kw_only=True, slots=False)
class AcmeConfig:
    """The agent `acme` gets certificates from an ACME CA, renews them, and copies them to all members of the cluster.

    A load balancer serves them with `tls: {automaticCertificates: true}`. A configuration can have one such agent.
    """

    names: tuple[CertifiedName, ...]
    """The host names, at most 1000. Each gets a certificate of its own. A wildcard such as `"*.example.org"` needs
    the key `dns`.
    """
    accept_terms: bool = False
    """Set this key to true to agree to the CA's terms of service. The agent does not work without it."""
    group: GroupName | None = None
    """The group whose holder orders the certificates. For HTTP-01, the names have to lead to its virtual IPs. You can
    leave this key out only if the configuration has no virtual IP.
    """
    directory: str = LETS_ENCRYPT
    """The URL of the CA's ACME directory. After a change, the agent orders all certificates from the new CA, and each
    old certificate is served until its replacement exists.
    """
    ca_file: CaFile | None = None
    """A PEM file with the CAs that may sign the HTTPS certificate of `directory`. The default is the CAs that this
    machine trusts.
    """
    profile: str | None = None
    """The CA's profile for further orders, such as `tlsserver` or `shortlived`. By default the CA chooses."""
    email: str | None = None
    """The contact address of a new account. Some CAs require one."""
    external_account: ExternalAccount | None = None
    """The credentials that the CA may require for a new account."""
    dns: DnsCommand | None = None
    """Makes the agent prove all names by DNS-01, with this command. By default it uses HTTP-01, for which the load
    balancer on port 80 needs `acmeChallenges: true`.
    """

    @cached_property
    def hosts(self) -> frozenset[str]:
        """The normalized names."""
        return frozenset(map(normalize_host_name, self.names))

    @cached_property
    def hosts_digest(self) -> str:
        """A hash of `hosts`, which the members compare. A later version of kubevip has to compute the same."""
        return sha256(" ".join(sorted(self.hosts)).encode()).hexdigest()[:16]

    def __attrs_post_init__(self) -> None:
        if not 1 <= len(self.names) <= MAX_NAMES:
            raise ValueError(f"names: expected 1-{MAX_NAMES} host names, got {len(self.names)}")
        for name in self.names:
            if not name.isascii():
                raise ValueError(f"names: write {name[:80]!r} in its ASCII form, which has xn--")
            if not is_valid_name(normalize_host_name(name)):
                raise ValueError(f"names: expected a host name such as shop.example.org, got {name[:80]!r}")
            if name.startswith("*") and self.dns is None:
                raise ValueError(f"names: only DNS-01 can prove the wildcard {name[:80]}; add the key `dns`")
        if not re.fullmatch(r"https://[!-~]{1,500}", self.directory):
            raise ValueError(f"directory: expected an https:// URL, such as {LETS_ENCRYPT}")
        if not self.accept_terms:
            terms = "https://letsencrypt.org/repository/" if self.directory == LETS_ENCRYPT else "on its web site"
            raise ValueError(f"read the CA's terms of service ({terms}), and add `acceptTerms: true`")
