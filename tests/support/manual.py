"""Reads the pages of the manual, and their code blocks."""

from __future__ import annotations

import re

from tests.support.checkout import ROOT

_FENCED = re.compile(r"^```(\w*)\n(.*?)^```$", re.MULTILINE | re.DOTALL)


def text_of(page: str) -> str:
    return (ROOT / page).read_text()


def blocks(page: str, language: str) -> list[str]:
    return [body for found, body in _FENCED.findall(text_of(page)) if found == language]
