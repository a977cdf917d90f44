"""A program that finds AWS credentials by botocore's chain, and prints them as JSON.

It runs as a child process, because the chain blocks, may start further programs, and needs much memory.
"""

from __future__ import annotations

import json
import os
from datetime import UTC, datetime
from typing import Any

import botocore.session

from kubevip_keeper.memory import open_memory
from kubevip_keeper.secret_files import read_secret


def main() -> None:
    """Print the credentials with their remaining seconds, or the kind of error. Its message may quote a secret."""
    library: Any = botocore.session  # Any: botocore has no types
    try:
        session = library.get_session()
        file = os.environ.get("AWS_SHARED_CREDENTIALS_FILE", "")
        if os.path.isfile(file):
            session.set_config_variable("credentials_file", _copy_as_utf8(file))
        credentials = session.get_credentials()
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


def _copy_as_utf8(file: str) -> str:
    """Return the path of a copy in memory, because botocore refuses a file with a byte-order mark."""
    copy = open_memory()
    os.write(copy, read_secret(file, all_lines=True, keeps_spaces=True))
    return f"/proc/self/fd/{copy}"


if __name__ == "__main__":
    main()
