"""The parts from which tests and fuzzers put HTTP messages together."""

from __future__ import annotations

COMMON = [
    b"Connection: keep-alive",
    b"Connection: Close",
    b"Content-Type: text/html; charset=utf-8",
    b"Content-Length-Hint: 7",
    b"X-Empty:",
    b"X-Quote: Connection: keep-alive",
    b"X-City: Z\xc3\xbcrich",
    b"T: 1",
]
OF_REQUESTS = [
    b"Authorization: Bearer a.b-c",
    b"Connection: upgrade",
    b"Cookie: a=b; c=d",
    b"X-Forwarded-For: 192.0.2.7",
    b"Expect: 100-continue",
    b"Upgrade-Insecure-Requests: 1",
    b"X-Forwarded-For: 192.0.2.7, 2001:db8::1",
    b"X-Forwarded-Host: shop.example",
    b"X-Forwarded-Port: 443",
    b"X-Forwarded-Proto: https",
    b"X-Forwarded-Server: edge",
    b'Forwarded: for="[2001:db8::1]";proto=https',
]
OF_RESPONSES = [b"Keep-Alive: timeout=5, max=100", b"Set-Cookie: a=b", b"Set-Cookie: c=d", b'ETag: W/"1"']
FRAMING = [b"Content-Length: 5", b"Content-Length: 0", b"Transfer-Encoding: chunked"]
HOSTS = [b"Host: shop.example", b"Host: 192.0.2.1:8080", b"Host: [2001:db8::1]:80"]
UNUSUAL = [
    b"Connection: upgrade",
    b"Connection: keep-alive, cookie",
    b"Connection: close, x-empty",
    b"Upgrade: websocket",
    b"TE: trailers",
    b"Proxy-Connection: keep-alive",
    b"Authorization: NTLM a",
    b"Proxy-Authorization: Negotiate a",
    b"X_Forwarded_For: 192.0.2.9",
    b"X-Real-IP: 192.0.2.9",
    b"X_Forwarded-Ssl:on",
    b"Content-Length: " + b"1" * 19,
    b"Transfer-Encoding: chunked, gzip",
]
FIRST_LINES = [b"CONNECT /a HTTP/1.1", b"GET http://a/ HTTP/1.1", b"GET / HTTP/1.0", b"HTTP/1.0 200 OK"]
FIRST_LINES += [b"HTTP/1.1 %d A" % status for status in (100, 101, 204, 304)]
PIECES = [
    *(bytes([number]) for number in (0, 9, 10, 11, 13, 32, 127, 128, 255)),
    *(b"\r\n", b"\r\n ", b"\r\n\t", b":", b" :", b";", b",", b"0", b"5", b"-1", b"+5", b"0x5", b'"', b"\\", b"="),
    *(b"Content-Length: 5\r\n", b"Content-Length: 6\r\n", b"content-length:5, 5\r\n", b"FFFFFFFFFFFFFFFF"),
    *(b"Transfer-Encoding: chunked\r\n", b"Transfer-Encoding: gzip, chunked\r\n", b"Transfer-Encoding: xchunked\r\n"),
    *(b"Transfer-Encoding : chunked\r\n", b"Host: y\r\n", b"Connection: content-length\r\n", b"chunked"),
    *(b"GET / HTTP/1.1\r\n\r\n", b"HTTP/1.0", b"HTTP/1.1", b"HTTP/2.0", b"http://x/"),
]

HEADERS = [
    b"Content-Length: 2\r\ncontent-length:2",
    b"Content-Length: 2, 2",
    b"Content-Length : 2",
    b"Content-Length:\r\n\t2",
    b"Transfer-Encoding: identity\r\nContent-Length: 2",
    b"Host: a b\nContent-Length: 2",
]
CHUNKS = [b"2  \r\nok\r\n0 \r\nA: b\r\n\r\n", b"2\nok\n0\nA: b\n\n", b"2\r\nok\r\n0\r\nA: b\n\r\n"]
