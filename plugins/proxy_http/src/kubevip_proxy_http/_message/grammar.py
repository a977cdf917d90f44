"""The bytes that messages are made of, and what is wrong with a message that is refused.

The grammar is RFC 9112's without everything that two servers may read in different ways: a message that means one thing
here and another behind the proxy is how requests are smuggled. A message passes only if both llhttp (Node.js) and h11
accept it; `tests/plugins/proxy_http/test_differential.py` holds that against both.
"""

from __future__ import annotations

#: RFC 9110 5.6.2.
TOKEN = rb"[!#$%&'*+\-.^_`|~0-9A-Za-z]+"
#: RFC 9110 5.5, without the white space around it: visible characters, obs-text, and blanks between them.
VALUE = rb"[^\x00-\x08\x0a-\x1f\x7f]*"
#: Field lines, each with the CRLF before it. A line that begins with white space (obs-fold) is none.
FIELDS = rb"(?:\r\n" + TOKEN + rb":" + VALUE + rb")*"

#: Methods that are known (IANA's registry, as far as llhttp has it), and whether a request may be repeated when nothing
#: came back (RFC 9110 9.2.2).
METHODS = {
    b"GET": True,
    b"HEAD": True,
    b"POST": False,
    b"PUT": True,
    b"DELETE": True,
    b"OPTIONS": True,
    b"PATCH": False,
    b"TRACE": True,
    **dict.fromkeys((b"COPY", b"MKCOL", b"MOVE", b"PROPFIND", b"PROPPATCH", b"SEARCH", b"LOCK", b"UNLOCK"), False),
    **dict.fromkeys((b"ACL", b"BIND", b"REBIND", b"UNBIND", b"REPORT", b"MKCALENDAR", b"MKACTIVITY"), False),
    **dict.fromkeys((b"CHECKOUT", b"MERGE", b"LINK", b"UNLINK", b"PURGE", b"SUBSCRIBE", b"UNSUBSCRIBE"), False),
    **dict.fromkeys((b"NOTIFY", b"M-SEARCH"), False),
}


class Refused(Exception):
    """A message that is not passed on: the status for the client, and the reason for people."""

    def __init__(self, status: int, reason: str) -> None:
        super().__init__(reason)
        self.status, self.reason = status, reason
