"""Parses the addresses that a server listens on, and formats its URLs."""

from __future__ import annotations

import re

from wire.errors import UsageError

HOST = re.compile(r"[a-z0-9_.:-]{1,253}")


def parse_listen(text: str) -> tuple[str, int]:
    host, _, port = text.rpartition(":")
    if not host or not re.fullmatch(r"[0-9]{1,5}", port) or int(port) > 65535:
        raise UsageError(f"--listen {text}: expected HOST:PORT, such as 127.0.0.1:7433 or 0.0.0.0:7433")
    return parse_host("--listen", host), int(port)


def parse_host(option: str, text: str) -> str:
    host = text.strip("[]").lower()
    if not HOST.fullmatch(host) or host.count(":") == 1:
        raise UsageError(f"{option} {text}: expected a host name or an IP address")
    return host


def url_of(scheme: str, host: str, port: int) -> str:
    return f"{scheme}://[{host}]:{port}" if ":" in host else f"{scheme}://{host}:{port}"
