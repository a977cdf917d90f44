"""Backends on the hosts of a lab."""

from __future__ import annotations

import threading  # noqa: TID251 -- servers beside clients that block
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


def serve(address, port, answer, context=None):
    """Answer each request with the status and text that `answer(address, request)` returns."""

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def do_GET(self):
            status, text = answer(address, self)
            self.send_response(status)
            self.send_header("Content-Length", str(len(text)))
            self.end_headers()
            self.wfile.write(text.encode())

        do_LIST = do_GET  # noqa: N815

        def log_message(self, *_): ...

    class Server(ThreadingHTTPServer):
        def server_bind(self):  # without a lookup of its own name
            self.socket.bind(self.server_address)

        def handle_error(self, *_): ...

    server = Server((address, port), Handler)
    if context is not None:
        server.socket = context.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
    threading.Thread(target=server.serve_forever, daemon=True).start()
