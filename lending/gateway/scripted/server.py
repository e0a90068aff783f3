"""Serves a scripted model over HTTP, in threads, on loopback or on a Unix socket."""

from __future__ import annotations

import json
import socketserver
import ssl
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler
from typing import Any

from lending.gateway.scripted.answers import Raw, Request

Script = Callable[[Request], Raw]


@contextmanager
def serving(script: Script, path: str = "", tls: ssl.SSLContext | None = None) -> Iterator[Any]:
    """Answer requests with `script` during this block, and yield the server's address.

    The server listens on the Unix socket `path` if it is given, and on a free loopback port if not.
    """
    handler = type("Handler", (_Handler,), {"script": staticmethod(script), "disable_nagle_algorithm": not path})
    base = socketserver.ThreadingUnixStreamServer if path else socketserver.ThreadingTCPServer
    kind = type("Server", (base,), {"daemon_threads": True, "request_queue_size": 128})
    with kind(path or ("127.0.0.1", 0), handler) as server:
        if tls:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield server.server_address
        finally:
            server.shutdown()


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    script: Script

    def handle(self) -> None:
        with suppress(ConnectionError):
            super().handle()

    def log_message(self, format: str, *args: object) -> None:
        """Log nothing."""

    def do_POST(self) -> None:
        headers = {name.lower(): value for name, value in self.headers.items()}
        body = self.rfile.read(int(headers.get("content-length", 0)))
        while "transfer-encoding" in headers and (chunk := self._chunk()):
            body += chunk
        answer = self.script(Request(self.path, headers, json.loads(body)))
        self.send_response(answer.status)
        for header in {"content-type": "application/json", "transfer-encoding": "chunked", **answer.headers}.items():
            self.send_header(*header)
        self.end_headers()
        for part in answer.parts:
            self.wfile.write(b"%x\r\n%b\r\n" % (len(part), part))
        self.wfile.write(b"0\r\n\r\n")

    def _chunk(self) -> bytes:
        chunk = self.rfile.read(int(self.rfile.readline(), 16))
        self.rfile.readline()
        return chunk
