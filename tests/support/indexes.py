"""A package index on loopback for pip, uv and npm. It counts what is downloaded.

    with Index() as index:
        index.add_wheel("greet")     # pip install -i {index.pypi} greet
        index.add_npm("wave")        # npm install --registry {index.npm} wave
        ...
        assert index.downloads == {"greet": 1, "wave": 1}

Each package can be imported, and has a program of its name that prints "NAME VERSION".
"""

from __future__ import annotations

import base64
import hashlib
import io
import json
import ssl
import tarfile
import threading
import zipfile
from collections import Counter
from collections.abc import Collection, Mapping
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import NamedTuple, Self


class _Page(NamedTuple):
    body: bytes
    type: str
    package: str = ""  # set if the page is a package's archive


class Index:
    """A package index that serves inside a `with` block. `host` is for --allow-host."""

    def __init__(self, logins: Collection[str] = (), certificate: Path | None = None) -> None:
        """With `logins`, it demands one of these values of Authorization. With `certificate`, it speaks HTTPS."""
        self.logins = logins
        self.authorized: list[str] = []  # "METHOD PATH" of each request that came with a login or a cookie
        self.in_parts: list[str] = []  # the paths that were asked for with Range, which it ignores
        self.redirects: dict[str, str] = {}
        self.errors: dict[str, int] = {}  # the status of each path that fails
        self.downloads: Counter[str] = Counter()  # the number of archive downloads, by package
        self.requests: list[str] = []  # all paths that were asked for
        self._pages: dict[str, _Page] = {}
        self._server = ThreadingHTTPServer(("127.0.0.1", 0), _handler(self))
        self.host = f"127.0.0.1:{self._server.server_port}"
        self.url = f"{'https' if certificate else 'http'}://{self.host}"
        self.pypi, self.npm = f"{self.url}/simple/", f"{self.url}/npm/"
        if certificate:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(certificate)
            self._server.socket = context.wrap_socket(self._server.socket, True, do_handshake_on_connect=False)

    def __enter__(self) -> Self:
        threading.Thread(target=self._server.serve_forever, args=(0.05,), daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self._server.shutdown()
        self._server.server_close()

    def add_wheel(self, name: str, version: str = "1.0") -> None:
        """Publish a Python package, in place of its earlier version. `name` is an identifier in lower case."""
        info = f"{name}-{version}.dist-info"
        files = {
            f"{name}.py": f"VERSION = {version!r}\ndef main():\n    print({name!r}, VERSION)\n",
            f"{info}/METADATA": f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n",
            f"{info}/WHEEL": "Wheel-Version: 1.0\nGenerator: test\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
            f"{info}/entry_points.txt": f"[console_scripts]\n{name} = {name}:main\n",
        }
        files[f"{info}/RECORD"] = "".join(f"{path},,\n" for path in (*files, f"{info}/RECORD"))
        wheel, file = _zip(files), f"{name}-{version}-py3-none-any.whl"
        link = f'<!DOCTYPE html><a href="/files/{file}#sha256={hashlib.sha256(wheel).hexdigest()}">{file}</a>'
        self._pages[f"/files/{file}"] = _Page(wheel, "application/octet-stream", name)
        self._pages[f"/simple/{name.replace('_', '-')}/"] = _Page(link.encode(), "text/html")

    def add_npm(self, name: str, version: str = "1.0.0") -> None:
        """Publish a package of npm, in place of its earlier version."""
        short = name.rpartition("/")[2]
        manifest = {"name": name, "version": version, "main": "index.js", "bin": {short: "cli.js"}}
        archive = _tar(
            {
                "package/package.json": json.dumps(manifest),
                "package/index.js": f"module.exports = '{name} {version}';\n",
                "package/cli.js": "#!/usr/bin/env node\nconsole.log(require('./index.js'));\n",
            }
        )
        path = f"/npm/{name}/-/{short}-{version}.tgz"
        integrity = "sha512-" + base64.b64encode(hashlib.sha512(archive).digest()).decode()
        release = manifest | {"dist": {"tarball": self.url + path, "integrity": integrity}}
        listing = {"name": name, "dist-tags": {"latest": version}, "versions": {version: release}}
        self._pages[path] = _Page(archive, "application/octet-stream", name)
        self._pages[f"/npm/{name.replace('/', '%2f')}"] = _Page(json.dumps(listing).encode(), "application/json")

    def add_page(self, path: str, body: bytes) -> None:
        """Serve something that is no package."""
        self._pages[path] = _Page(body, "text/html")

    def _answer(self, request: BaseHTTPRequestHandler) -> None:
        self.requests.append(request.path)
        if "Range" in request.headers:
            self.in_parts.append(request.path)
        if "Authorization" in request.headers or "Cookie" in request.headers:
            self.authorized.append(f"{request.command} {request.path}")
        if self.logins and request.headers["Authorization"] not in self.logins:
            request.send_error(401, explain=f"{request.headers['Authorization']} is wrong")
            return
        if request.path in self.errors:
            request.send_error(self.errors[request.path])
            return
        if request.path in self.redirects:
            request.send_response(302)
            request.send_header("Location", self.redirects[request.path])
            request.send_header("Content-Length", "0")
            request.end_headers()
            return
        if (page := self._pages.get(request.path)) is None:
            request.send_error(404)
            return
        request.send_response(200)
        request.send_header("Content-Type", page.type)
        if self.logins:
            request.send_header("Set-Cookie", "session=open; Path=/")
        request.send_header("Content-Length", str(len(page.body)))
        request.send_header("Cache-Control", "max-age=31536000, immutable" if page.package else "no-cache")
        request.end_headers()
        if request.command == "GET":
            self.downloads.update(filter(None, [page.package]))
            request.wfile.write(page.body)


def basic(user: str, password: str) -> str:
    """Return the value of Authorization for a user and a password."""
    return "Basic " + base64.b64encode(f"{user}:{password}".encode()).decode()


def _handler(index: Index) -> type[BaseHTTPRequestHandler]:
    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            index._answer(self)

        def do_HEAD(self) -> None:
            index._answer(self)

        def log_message(self, format: str, *args: object) -> None:
            """Keep the output of the tests clean."""

    return Handler


def _zip(files: Mapping[str, str]) -> bytes:
    with io.BytesIO() as buffer:
        with zipfile.ZipFile(buffer, "w") as archive:
            for path, text in files.items():
                archive.writestr(path, text)
        return buffer.getvalue()


def _tar(files: Mapping[str, str]) -> bytes:
    with io.BytesIO() as buffer:
        with tarfile.open(fileobj=buffer, mode="w:gz") as archive:
            for path, text in files.items():
                member = tarfile.TarInfo(path)
                member.size, member.mode = len(text), 0o755
                archive.addfile(member, io.BytesIO(text.encode()))
        return buffer.getvalue()
