"""A program that finds AWS credentials by botocore's chain, and prints them as JSON.

It runs as a child process, because the chain blocks, may start further programs, and needs much memory.
"""

from __future__ import annotations

import json
from datetime import UTC, datetime
from typing import Any

import botocore.session


def main() -> None:
    """Print the credentials with their remaining seconds, or the kind of error. Its message may quote a secret."""
    library: Any = botocore.session  # Any: botocore has no types
    try:
        credentials = library.get_session().get_credentials()
        if credentials is None:
            print(json.dumps({"error": "none were found"}))
            return
        keys = credentials.get_frozen_credentials()
    except Exception as error:  # each source of credentials has its own errors
        print(json.dumps({"error": type(error).__name__}))
        return
    expiry = getattr(credentials, "_expiry_time", None)  # botocore has no public name for it
    seconds = None if expiry is None else (expiry - datetime.now(UTC)).total_seconds()
    print(json.dumps({"keys": [keys.access_key, keys.secret_key, keys.token], "seconds": seconds}))


if __name__ == "__main__":
    main()
