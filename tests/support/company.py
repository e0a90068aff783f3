"""A company whose only egress is Squid, with a password and a CA of its own. It needs root of a network namespace.

    office (this namespace)  ── veth ──  outside: Squid, and on its loopback the mirror

The office has no route and no resolver. Only Squid knows the mirror's name.
"""

from __future__ import annotations

import os
import shutil
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import quote

from tests.support.indexes import Index
from tests.support.processes import patiently

MIRROR = "mirror.company.test"
PASSWORD = "made-up#pass@word"
WHEELS, TARBALLS = ("greet", "internal", "tiny"), ("@shop/wave", "small")

_PROXY, _PORT = "10.9.0.1", 3128
_SQUID = """\
http_port {address} ssl-bump tls-cert={top}/company.pem tls-key={top}/company.key generate-host-certificates=on
sslcrtd_program /usr/lib/squid/security_file_certgen
sslcrtd_children 2 startup=1
acl beginning at_step SslBump1
ssl_bump peek beginning
ssl_bump bump all
tls_outgoing_options cafile={top}/public.pem
auth_param basic program /usr/lib/squid/basic_ncsa_auth {top}/passwords
acl staff proxy_auth REQUIRED
acl approved dstdomain -n {mirror}
http_access deny !staff
http_access allow approved
http_access deny all
hosts_file {top}/hosts
visible_hostname proxy.company.test
access_log stdio:{top}/access.log
cache_log {top}/cache.log
cache deny all
pid_filename none
pinger_enable off
"""


@dataclass(frozen=True)
class Company:
    """What a member's shell needs."""

    proxy: str  # with the password
    authority: Path
    mirror: str  # its address, without a path


@contextmanager
def company(top: Path) -> Iterator[Company]:
    """Start the mirror and the proxy, with their files in the new directory `top`."""
    top.mkdir()
    _make_certificates(top)
    (top / "hosts").write_text(f"127.0.0.1 {MIRROR}\n")
    (top / "passwords").write_text("alice:" + _run("openssl", "passwd", "-apr1", PASSWORD))
    (top / "squid.conf").write_text(_SQUID.format(address=f"{_PROXY}:{_PORT}", top=top, mirror=MIRROR))
    with ExitStack() as stack:

        def start(*command: object) -> subprocess.Popen[str]:
            process = stack.enter_context(
                subprocess.Popen(list(map(str, command)), stdout=subprocess.PIPE, text=True)
            )
            stack.callback(process.kill)
            return process

        serve = 'ip link set lo up && exec "$@"', "sh", sys.executable, "-m", __name__, top / "mirror.pem"
        mirror = start("unshare", "--net", "sh", "-c", *serve)
        assert mirror.stdout is not None
        url, outside = mirror.stdout.readline().strip(), ("nsenter", f"--target={mirror.pid}", "--net")
        _run("ip", "link", "add", "office", "type", "veth", "peer", "name", "outside", "netns", mirror.pid)
        _run("sh", "-c", "ip address add 10.9.0.2/24 dev office && ip link set office up")
        _run(*outside, "sh", "-c", f"ip address add {_PROXY}/24 dev outside && ip link set outside up")
        as_user = "unshare", "--map-user=1000", "--map-group=1000"  # as root, Squid would change to another user
        squid = start(*outside, *as_user, "squid", "-N", "-f", top / "squid.conf")
        assert any(squid.poll() is None and _listens() for _ in patiently(60)), (top / "cache.log").read_text()
        yield Company(f"http://alice:{quote(PASSWORD)}@{_PROXY}:{_PORT}", top / "company.pem", url)


def has_squid() -> bool:
    """Return True if Debian's Squid with TLS is installed."""
    return bool(shutil.which("/usr/lib/squid/security_file_certgen"))


def _listens() -> bool:
    with socket.socket() as probe:
        return probe.connect_ex((_PROXY, _PORT)) == 0


def _run(*command: object) -> str:
    return subprocess.check_output(list(map(str, command)), text=True)


def _make_certificates(top: Path) -> None:
    """Make the company's CA, and the mirror's certificate from another CA, which only Squid trusts."""
    new = "openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", "2"
    for name in ("company", "public"):
        files = "-keyout", top / f"{name}.key", "-out", top / f"{name}.pem"
        _run(*new, "-subj", f"/CN={name} CA", "-addext", "keyUsage=critical,keyCertSign", *files)
    signer = "-CA", top / "public.pem", "-CAkey", top / "public.key"
    extensions = "-addext", f"subjectAltName=DNS:{MIRROR}", "-addext", "basicConstraints=CA:FALSE"
    files = "-keyout", top / "mirror.pem", "-out", top / "mirror.pem"
    _run(*new, "-subj", f"/CN={MIRROR}", *signer, *extensions, *files)


def _serve_mirror(certificate: Path) -> None:
    with Index(certificate=certificate) as index:
        index.url = index.url.replace("127.0.0.1", MIRROR)
        for name in WHEELS:
            index.add_wheel(name)
        for name in TARBALLS:
            index.add_npm(name)
        os.write(sys.stdout.fileno(), f"{index.url}\n".encode())
        signal.pause()


if __name__ == "__main__":
    _serve_mirror(Path(sys.argv[1]))
