"""Fetches kubevip's metrics and status page every second for `kubevip lab soak`, and counts the wrong responses.

Each argument is WORD=URL. A response is correct if it is complete, has status 200 and contains the word. Every few
seconds the program prints a JSON object with the totals so far.
"""

from __future__ import annotations

import json
import sys
import time
import urllib.error
import urllib.request

READ_SECONDS = 1.0
REPORT_SECONDS = 5.0
ANSWER_SECONDS = 10.0
MAX_WRONG = 20  # how many wrong responses are printed with their reasons


def find_fault(url: str, word: str) -> str:
    """Fetch a page. Return what is wrong with the response, or "" if it is correct."""
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))  # the lab cannot reach the user's proxy
    try:
        with opener.open(url, timeout=ANSWER_SECONDS) as answer:
            text = answer.read().decode()
    except urllib.error.HTTPError as error:  # another status; the error is also the open response
        error.close()
        return f"{url}: {error}"
    except (OSError, ValueError) as error:  # refused, cut short, or not UTF-8
        return f"{url}: {error}"
    return "" if word in text else f"{url}: {word!r} is missing in {len(text)} characters"


def main(pages: list[str]) -> None:
    """Read until killed."""
    answers = 0
    longest = 0.0
    wrong = list[str]()
    reported_at = time.monotonic()
    while True:
        for page in pages:
            word, _, url = page.partition("=")
            began = time.monotonic()
            fault = find_fault(url, word)
            if fault:
                wrong.append(f"{time.strftime('%H:%M:%S', time.gmtime())} {fault}")
            answers = answers + 1
            longest = max(longest, time.monotonic() - began)
        if time.monotonic() - reported_at >= REPORT_SECONDS:
            reported_at = time.monotonic()
            totals = {"answers": answers, "longest_ms": round(1000 * longest), "wrong": len(wrong)}
            print(json.dumps({**totals, "first_wrong": wrong[:MAX_WRONG]}), flush=True)
        time.sleep(READ_SECONDS)  # noqa: TID251 -- there is no event loop here


if __name__ == "__main__":
    main(sys.argv[1:])
