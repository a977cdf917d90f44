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


#: A text that no message repeats, even if it has the wrong type. Give its field `repr=False`, too.
Secret = Annotated[str, Role.SECRET]

#: A program and its arguments. If a string is given instead, the error proposes the equivalent list.
CommandLine = Annotated[tuple[str, ...], Role.COMMAND]

#: The name of a node in an election's list of all its members.
MemberName = Annotated[str, Role.MEMBER]

#: A reference to a node; `kubevip check` warns if no election lists it.
NodeName = Annotated[str, Role.NODE]

#: A reference to a group; `kubevip check` warns if there is no such group.
GroupName = Annotated[str, Role.GROUP]

#: A reference to a virtual IP by its address; `kubevip check` warns if there is no such virtual IP.
VirtualAddress = Annotated[IPAddress, Role.VIRTUAL_ADDRESS]

#: A host name that clients ask for. If the same section has server certificates, one of them has to be valid for it.
ServedName = Annotated[str, Role.SERVED_NAME]

#: A file that the daemon writes; `kubevip check` warns if the systemd unit does not allow that.
OutputFile = Annotated[Path, Role.OUTPUT_FILE]

#: A PEM file with trusted CAs; the core reports it if all of them expire.
CaFile = Annotated[Path, Role.CA_FILE]

#: A PEM file with a server's certificate chain, or a directory of files `*.pem` and `*.crt`; the core reports problems.
ServerCertificateFile = Annotated[Path, Role.SERVER_CERTIFICATE]

#: A PEM file with a client's certificate chain; the core reports problems.
ClientCertificateFile = Annotated[Path, Role.CLIENT_CERTIFICATE]


@frozen(kw_only=True)
class CertificateSource:
    """Certificates that no key names directly. A configuration class yields them from a method `find_certificates()`.

    That method may block. A file that cannot be read is skipped. `pem` has certificates that are embedded in `file`.
    """

    file: Path
    use: Literal["ca", "server", "client"]
    pem: str | None = field(default=None, repr=False)
