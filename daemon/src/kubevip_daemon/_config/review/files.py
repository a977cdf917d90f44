"""Lists the files that a configuration names, so that `kubevip check` can tell whether the daemon may use them.

A file is any value whose field in a plugin's configuration class has the type `Path`.
"""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

from attrs import frozen

from kubevip._contract.desired import Kind
from kubevip._contract.places import Place
from kubevip._contract.roles import Role
from kubevip._structuring.roles import find_marked
from kubevip_daemon._config.review.sections import list_sections

if TYPE_CHECKING:
    from collections.abc import Iterator

    from kubevip._runtime.resolved import Resolved


@frozen(kw_only=True)
class ConfiguredFile:
    """A file or a directory that the configuration names. `place` is the location of the key that names it.

    If `is_output` is true, the daemon writes to `path`. Otherwise the daemon reads from `path`.
    """

    path: Path
    place: Place
    is_output: bool = False


def list_files(resolved: Resolved) -> Iterator[ConfiguredFile]:
    """Yield the value of every key whose type is a path, in the sections of all plugins.

    The configuration file itself is left out, because people check a copy before they install it.
    """
    own_source = [it.config for it in resolved.of_kind(Kind.SOURCE)[:1]]
    for section, places in list_sections(resolved):
        if any(section is it for it in own_source):
            continue
        for role, value, key in find_marked(section):
            if isinstance(value, Path):
                yield ConfiguredFile(path=value, place=places.at(*key), is_output=role is Role.OUTPUT_FILE)
