"""How a load balancer checks its backends."""

from __future__ import annotations

from pathlib import Path as FilePath
from typing import Literal

from attrs import field, frozen

from kubevip._contract.scalars import Duration


@frozen(kw_only=True)
class BackendCheck:
    """The repeated check of each backend of a load balancer: `healthCheck: {type: http, path: /healthz}`."""

    type: Literal["tcp", "tls", "http", "https"]
    """A backend has to accept a connection, encrypt it, or answer a request, in plain or encrypted."""
    path: str = "/"
    """The path that `http` and `https` request."""
    status: int | None = None
    """The status that a good answer has; None: any of 200 to 399."""
    ca_file: FilePath | None = None
    """Authorities (PEM) that must have signed the certificate, with `tls` and `https`; None: any will do."""
    interval: Duration = field(default=Duration(2.0))
    """From one question to the next, in seconds."""
    timeout: Duration = field(default=Duration(1.0))
    """How long an answer may take, in seconds."""
    rise: int = 2
    """Good answers in a row after which a backend that was down is used again."""
    fall: int = 3
    """Bad answers in a row after which it is down. The first answer after a start counts by itself."""

    def __attrs_post_init__(self) -> None:
        problems: list[str] = []
        if not self.path.startswith("/") or not self.path.isascii() or not self.path.isprintable() or " " in self.path:
            problems.append(f"expected a path like /healthz, got {self.path[:80]!r}")
        if self.path != "/" and self.type not in ("http", "https"):
            problems.append(f"path is for http and https, not for {self.type}")
        if self.status is not None and not 200 <= self.status <= 599:
            problems.append(f"expected a status of 200-599, got {self.status}")
        if self.status is not None and self.type not in ("http", "https"):
            problems.append(f"status is for http and https, not for {self.type}")
        if self.ca_file is not None and self.type not in ("tls", "https"):
            problems.append(f"caFile is for tls and https, not for {self.type}")
        if not 0.1 <= self.interval <= 3600:
            problems.append(f"expected an interval of 100ms-1h, got {self.interval:g} s")
        if not 0.01 <= self.timeout <= self.interval:
            problems.append(f"expected a timeout of 10ms up to the interval, got {self.timeout:g} s")
        for key, count in (("rise", self.rise), ("fall", self.fall)):
            if not 1 <= count <= 100:
                problems.append(f"expected {key} of 1-100, got {count}")
        if problems:
            raise ValueError("; ".join(problems))
