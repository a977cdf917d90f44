"""Reads pages on this host every second, and says every few seconds how many answers there were, and which were wrong.

Arguments: WORD=URL for each page; an answer is right when it is complete, has status 200, and holds the word. Each line
that is printed is a JSON object with the sums so far.
"""

from __future__ import annotations

import json
import sys
import time
import urllib.error
import urllib.request

READ_SECONDS, SAY_SECONDS, ANSWER_SECONDS = 1.0, 5.0, 10.0
MOST_WRONG = 20  # are printed with their reasons


def find_fault(url: str, word: str) -> str:
    """Read a page; return the fault of the answer, or ""."""
    try:
        with urllib.request.urlopen(url, timeout=ANSWER_SECONDS) as answer:
            text = answer.read().decode()
    except (OSError, ValueError, urllib.error.URLError) as error:  # refused, cut short, not UTF-8, or another status
        return f"{url}: {error}"
    return "" if word in text else f"{url}: {word!r} is missing in {len(text)} characters"


def main(pages: list[str]) -> None:
    """Read until killed."""
    answers, longest, wrong, said_at = 0, 0.0, list[str](), time.monotonic()
    while True:
        for page in pages:
            word, _, url = page.partition("=")
            began = time.monotonic()
            if fault := find_fault(url, word):
                wrong.append(f"{time.strftime('%H:%M:%S', time.gmtime())} {fault}")
            answers, longest = answers + 1, max(longest, time.monotonic() - began)
        if time.monotonic() - said_at >= SAY_SECONDS:
            said_at = time.monotonic()
            totals = {"answers": answers, "longest_ms": round(1000 * longest), "wrong": len(wrong)}
            print(json.dumps({**totals, "first_wrong": wrong[:MOST_WRONG]}), flush=True)
        time.sleep(READ_SECONDS)  # noqa: TID251 -- there is no event loop here


if __name__ == "__main__":
    main(sys.argv[1:])
