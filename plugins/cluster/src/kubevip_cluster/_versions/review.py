"""Warns of a file that would take this machine out of its cluster if it were installed by hand."""

from __future__ import annotations

from typing import TYPE_CHECKING

from kubevip_cluster._versions.document import Document, decode_text
from kubevip_cluster._versions.sections import list_channel_losses, list_election_losses, read_ca_key
from kubevip_cluster._versions.store import load_record

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path


def review_file(content: bytes, state_dir: Path) -> Iterator[str]:
    """Yield a warning if the file lacks sections that `init` or `join` has installed here. Blocks."""
    try:
        installed = load_record(state_dir, "current")
    except OSError:  # this user may not know
        return
    text = decode_text(content)
    if installed is None or installed.text == text:
        return
    current = Document(installed.text)
    new = Document(text)
    losses = [*list_election_losses(new, current), *list_channel_losses(new, current)]
    if losses and read_ca_key(current):
        yield (
            f"if this file is saved in place, it takes this machine out of its cluster, because it lacks or replaces "
            f"{', '.join(loss.key for loss in losses)}: copy that from another member's file, or leave it out and use "
            "`kubevip apply FILE`, which keeps the cluster's sections"
        )
