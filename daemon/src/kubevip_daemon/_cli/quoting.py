"""Decides which strings need quotes in the YAML that commands print, such as Kubernetes manifests."""

import re

_BOOLEAN_OR_NUMBER = re.compile(r"[yYnN]|[-+]?((\.[0-9]+|[0-9]+(\.[0-9]*)?)([eE][-+]?[0-9]+)?|0[bBoOxX][0-9a-fA-F]+)")


def needs_quotes(text: str) -> bool:
    """Return whether `text` needs quotes because Kubernetes or YAML 1.2 would read it as a boolean or a number.

    Examples are y, 1e5, 08 and 0o17. PyYAML does not quote these strings, because PyYAML quotes only the strings that
    it would misread itself.
    """
    return _BOOLEAN_OR_NUMBER.fullmatch(text.replace("_", "")) is not None
