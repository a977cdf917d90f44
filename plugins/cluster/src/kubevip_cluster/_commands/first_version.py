"""Makes the configuration of a new cluster from a user's file, as if `kubevip apply` had followed `kubevip init`."""

from __future__ import annotations

from ipaddress import ip_address
from typing import TYPE_CHECKING

from kubevip.cli import survey
from kubevip.errors import ConfigError
from kubevip_cluster._commands.proposal import list_credentials, list_losses, locate_errors, survey_text
from kubevip_cluster._setup.installation import CA_KEY_NAME, PKI_NAME, SetupError
from kubevip_cluster._setup.network import GUIDE
from kubevip_cluster._setup.template import write_configuration
from kubevip_cluster._versions.collection import collect
from kubevip_cluster._versions.document import Document, decode_text
from kubevip_cluster._versions.sections import keep_sections
from kubevip_cluster._versions.version import Version

if TYPE_CHECKING:
    import argparse
    from collections.abc import Collection, Mapping
    from pathlib import Path

    from kubevip import IPAddress, VirtualIP
    from kubevip.cli import Survey
    from kubevip_cluster._setup.installation import Installation

#: The election names the first virtual IP, but a file may be valid only with the election. This address fills the gap.
_PLACEHOLDER = ip_address("192.0.2.1")


def make_default_version(address: IPAddress, parsed: argparse.Namespace, used_ids: Collection[int] = ()) -> Version:
    """Return the configuration of `kubevip init ADDRESS`, without a number."""
    text = write_configuration(
        address,
        is_pair=parsed.pair,
        timing=parsed.timing,
        port=parsed.port,
        raft_port=parsed.raft_port,
        used_ids=used_ids,
    )
    return Version(text=text)


class FirstFile:
    """The file of `kubevip init FILE`. `vip` is its first virtual IP, on whose network the members reach each other.

    :raises ConfigError: when the file is invalid.
    :raises SetupError: when no cluster can start from it.
    """

    def __init__(self, file: Path, installation: Installation, parsed: argparse.Namespace) -> None:
        self._file = file
        self._directory = installation.directory
        self._options = installation.options._replace(config=file, node=installation.node)
        self._parsed = parsed
        survey(self._options, is_about_file=True)  # reports a syntax error with its line
        self._original = Document(decode_text(file.read_bytes()))
        if "apiVersion" not in self._original.root.children:
            raise SetupError(f"{file} has to begin with `apiVersion: kubevip/v1`")
        document, added = keep_sections(self._original, self._make_default(_PLACEHOLDER))
        self._found = self._validate(document)
        if "virtualIPs" in added or not self._found.resolved.vips:
            raise SetupError(f"{file} has no virtual IP with a fixed address: add one to `virtualIPs`")
        self.vip: VirtualIP = self._found.resolved.vips[0]

    def make_version(self, used_ids: Mapping[int, str]) -> Version:
        """Return the file with the cluster's sections and the files that it names, without a number.

        :param used_ids: the VRRP router IDs that were heard on the network, each with its sender.
        """
        default = self._make_default(self.vip.address, used_ids)
        document, added = keep_sections(self._original, default)
        keys = [loss.key for loss in list_losses(document, default, self._found)]
        if "elections" not in added and (self._parsed.raft_port or self._parsed.timing not in (None, "quick")):
            keys = ["elections"]
        if "observers.cluster" not in added and self._parsed.port:
            keys.append("observers.cluster")
        if keys:
            raise SetupError(
                f"{self._file} conflicts with what `kubevip init` writes ({', '.join(keys)}): leave `elections` and "
                "`observers.cluster` out of it"
            )
        self._check_pair()
        self._warn_of_used_ids(used_ids)
        private = [self._directory / PKI_NAME, self._directory / CA_KEY_NAME]
        try:
            return collect(document, self._found.list_files(), self._directory, private, list_credentials(self._found))
        except ConfigError as error:
            raise locate_errors(error.problems, self._file, self._original) from None

    def _make_default(self, address: IPAddress, used_ids: Collection[int] = ()) -> Document:
        version = make_default_version(address, self._parsed, used_ids)
        return Document(decode_text(version.write_text(self._directory)))

    def _validate(self, document: Document) -> Survey:
        found = survey_text(document.text, self._options)
        if found.is_refused:
            # The cluster's keys do not exist yet. The staged installation has them, and is checked again.
            errors = [it for it in found.errors if it.place.path[-1:] not in (("pki",), ("caKey",))]
            raise locate_errors(errors or found.errors, self._file, self._original)
        return found

    def _warn_of_used_ids(self, used_ids: Mapping[int, str]) -> None:
        """Only warn of an ID that the user has chosen, because it may belong to another interface or IP version."""
        chosen = {node.get("id").value for node in self._original.root.get("elections").walk()}
        for router_id, sender in used_ids.items():
            if str(router_id) in chosen:
                print(
                    f"Warning: {sender} already advertises the router ID {router_id}, and this pair may make it fail "
                    f"over. Choose another `id`, or leave `elections` out of {self._file}."
                )

    def _check_pair(self) -> None:
        keys = {key for node in self._original.root.get("elections").walk() for key in node.children}
        if self._parsed.pair and self.vip.is_routed and keys.isdisjoint({"peers", "unicast"}):
            raise SetupError(
                "a cloud passes no multicast, so both machines of a pair would take the address. Leave out --pair, or "
                f"list both machines in `elections.vrrp.peers`: {GUIDE}"
            )
