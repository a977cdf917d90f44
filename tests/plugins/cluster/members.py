"""Certificates for the members of a test."""

from kubevip_election_raft._tls.key_store import KeyStore


def make_keys(directory, *names):
    """Make a CA in `directory/_ca` and a directory for each member, and return `directory`."""
    KeyStore(directory).create(names)
    return directory
