"""Run a shell command in a guest: agent.py [--impatient] SOCKET COMMAND.

The command goes through qemu's guest agent, so it works whatever a test does to the guest's network. It gets this
program's standard input. Its output and its errors are printed when it ends, and its exit status becomes this
program's; 125 says that the guest does not answer. The agent serves one caller at a time.
"""

from __future__ import annotations

import base64
import json
import secrets
import socket
import sys
import time
from typing import Any

NO_ANSWER = 125


def ask(path: str, timeout_seconds: float, name: str, arguments: dict[str, object]) -> Any:
    """Send one request of the QEMU Guest Agent Protocol, and return its result.

    :raises OSError: when the guest does not answer in time, or refuses.
    """
    number = secrets.randbits(31)
    with socket.socket(socket.AF_UNIX) as connection:
        connection.settimeout(timeout_seconds)
        connection.connect(path)
        # The byte 0xFF makes the agent forget the rest of a request whose caller gave up.
        connection.sendall(b"\xff" + json.dumps({"execute": name, "arguments": arguments, "id": number}).encode())
        for line in connection.makefile("rb"):
            if b'"id": %d' % number in line:  # other lines answer earlier callers
                answer = json.loads(line)
                if "error" in answer:
                    raise OSError(answer["error"]["desc"])
                return answer["return"]
    raise OSError("the guest is gone")


def run(path: str, command: str, timeout_seconds: float) -> int:
    """Run the command as root in a login shell, print its output, and return its exit status."""
    request: dict[str, object] = {
        "path": "/bin/bash",
        "arg": ["-lc", f"export HOME=/root; cd; exec 2>&1\n{command}"],
        "capture-output": True,
    }
    if not sys.stdin.isatty() and (given := sys.stdin.buffer.read()):
        request["input-data"] = base64.b64encode(given).decode()
    process = {"pid": ask(path, timeout_seconds, "guest-exec", request)["pid"]}
    pause = 0.1
    while not (state := ask(path, timeout_seconds, "guest-exec-status", process))["exited"]:
        time.sleep(pause)  # noqa: TID251 -- the agent has no request that waits
        pause = min(1.3 * pause, 2.0)  # each request costs an emulated guest some 50 ms
    sys.stdout.buffer.write(base64.b64decode(state.get("out-data", "")))
    return int(state.get("exitcode", 128 + state.get("signal", 0)))


if __name__ == "__main__":
    try:
        sys.exit(run(sys.argv[-2], sys.argv[-1], 5.0 if sys.argv[1] == "--impatient" else 120.0))
    except OSError as error:
        print(f"no answer from the guest: {error}", file=sys.stderr)
        sys.exit(NO_ANSWER)
