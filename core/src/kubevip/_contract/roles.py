"""Annotated types that say what a configuration key is for, such as a secret, a node's name or a certificate file.

A plugin uses them for the fields of its configuration class. The core then checks every such key, whichever plugin it
belongs to: it hides secrets in messages, warns of unknown names, and reports expiring certificates.

Each is a plain `str`, `Path` or address for the plugin and for type checkers. A key of the type `Path` needs no
annotation: it names a file or a directory that the daemon reads.
"""

from __future__ import annotations

import enum
from pathlib import Path
from typing import Annotated, Literal

from attrs import field, frozen

from kubevip._contract.scalars import IPAddress


class Role(enum.Enum):
    """The purpose of a key. Each type below carries one role as its annotation."""

    SECRET = enum.auto()
    COMMAND = enum.auto()
    MEMBER = enum.auto()
    NODE = enum.auto()
    GROUP = enum.auto()
    VIRTUAL_ADDRESS = enum.auto()
    SERVED_NAME = enum.auto()
    INPUT_FILE = enum.auto()
    OUTPUT_FILE = enum.auto()
    CA_FILE = enum.auto()
    SERVER_CERTIFICATE = enum.auto()
    CLIENT_CERTIFICATE = enum.auto()
    AUTOMATIC_CERTIFICATES = enum.auto()
    CERTIFIED_NAME = enum.auto()


Secret = Annotated[str, Role.SECRET]
"""The type for a configuration key that holds a secret, such as a password.

No message of kubevip repeats the value, even if the user gave a value of the wrong type. Also declare the field with
`repr=False`.
"""

CommandLine = Annotated[tuple[str, ...], Role.COMMAND]
"""The type for a configuration key that holds a program and its arguments, as a list.

If the user writes one string instead, the error message proposes the equivalent list.
"""

MemberName = Annotated[str, Role.MEMBER]
"""The type for a node's name in the configuration key that lists all members of an election."""

NodeName = Annotated[str, Role.NODE]
"""The type for a configuration key that names a node. `kubevip check` warns if no election lists that node."""

GroupName = Annotated[str, Role.GROUP]
"""The type for a configuration key that names a group. `kubevip check` warns if there is no such group.

An agent's key `group` is the core's. To learn its value, give the agent's settings a field `group` of this type.
"""

VirtualAddress = Annotated[IPAddress, Role.VIRTUAL_ADDRESS]
"""The type for a configuration key that refers to a virtual IP by its address.

`kubevip check` warns if no virtual IP has that address.
"""

ServedName = Annotated[str, Role.SERVED_NAME]
"""The type for a configuration key that holds a host name that clients ask for.

If the same section also names server certificates, and none of them is valid for the host name, the core warns.
"""

OutputFile = Annotated[Path, Role.OUTPUT_FILE]
"""The type for a configuration key that names a file that the daemon writes.

`kubevip check` warns if the systemd unit does not let the daemon write that file.
"""

CaFile = Annotated[Path, Role.CA_FILE]
"""The type for a configuration key that names a PEM file with trusted CAs.

The core warns if all certificates in the file have expired or expire soon.
"""

ServerCertificateFile = Annotated[Path, Role.SERVER_CERTIFICATE]
"""The type for a configuration key that names a PEM file with a server's certificate chain.

Instead of one file, the user may name a directory of `*.pem` and `*.crt` files. The core warns about problems with the
certificates, such as a certificate that expires soon.
"""

ClientCertificateFile = Annotated[Path, Role.CLIENT_CERTIFICATE]
"""The type for a configuration key that names a PEM file with a client's certificate chain.

The core warns about problems with the certificates, such as a certificate that expires soon.
"""

CertifiedName = Annotated[str, Role.CERTIFIED_NAME]
"""The type for a configuration key that holds a host name for which the plugin gets an automatic certificate.

Store each certificate, with its chain and its private key, in a file `automatic-certificates/*.pem` of
`Host.state_dir`. Write it with `save_file`, because listeners notice only that a file is added, replaced or deleted.
"""

UsesAutomaticCertificates = Annotated[bool, Role.AUTOMATIC_CERTIFICATES]
"""The type for a configuration key that makes a listener serve the automatic certificates (see `CertifiedName`).

The core warns if no plugin gets any, and reviews them like those of a `ServerCertificateFile`.
"""


@frozen(kw_only=True)
class CertificateSource:
    """Tells the core about certificates that a plugin uses, but that no configuration key names directly.

    To make the core check such certificates, give the plugin's configuration class a method `find_certificates()` that
    yields one `CertificateSource` for each file. The method may block. The core skips a file that it cannot read.
    """

    file: Path
    use: Literal["ca", "server", "client"]
    pem: str | None = field(default=None, repr=False)
    """The certificates as PEM text, if they are embedded in `file`. The core then reads this text instead of `file`."""
