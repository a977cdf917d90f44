"""Renders objects as readable YAML: keys keep their order, and multi-line strings become literal blocks."""

from __future__ import annotations

import yaml

from kubevip.cli import needs_quotes


class _Dumper(yaml.SafeDumper):
    """Writes a text of several lines as a literal block."""

    def ignore_aliases(self, data: object) -> bool:
        """Write equal parts out, so that no reader has to look for an anchor."""
        return True


def _represent(dumper: yaml.SafeDumper, text: str) -> yaml.ScalarNode:
    style = None
    if "\n" in text:
        style = "|"
    elif needs_quotes(text):
        style = "'"
    return yaml.ScalarNode("tag:yaml.org,2002:str", text, style=style)


_Dumper.add_representer(str, _represent)


def render(*documents: object) -> str:
    """Return documents one after the other, with a line feed at the end."""
    return yaml.dump_all(documents, Dumper=_Dumper, sort_keys=False, width=100)
