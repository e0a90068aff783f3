"""Runs a command as an ordinary user, beside llama.cpp and a Postgres server that is on another machine.

    python -m tests.support.claims_site DIRECTORY COMMAND…

Run it as root, in new network and PID namespaces, with DIRECTORY/hosts as /etc/hosts. The other machine is a further
network namespace, with two addresses. Postgres accepts only TLS and a password. The command finds the servers in
DATABASE_URL, MODEL_URL and MODEL_KEY.
"""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

from tests.support.ordinary_user import AS_NOBODY, NOBODY
from tests.support.processes import patiently
from tests.support.small_model import llama_server

NAME, ADDRESS, OTHER_ADDRESS = "db.internal", "10.77.0.5", "10.77.0.6"
PASSWORD, KEY = "made-up-password", "made-up-key"
START_S = 120


def postgres_programs() -> Path | None:
    """Return the directory of Debian's Postgres programs, which are not on the PATH."""
    return next((program.parent for program in Path("/usr/lib/postgresql").glob("*/bin/initdb")), None)


def _run(*command: object) -> None:
    subprocess.run(list(map(str, command)), check=True, stdout=subprocess.DEVNULL)


def _start_machine() -> tuple[str, ...]:
    """Create the database's machine, and return the prefix of a command that runs there."""
    holder = subprocess.Popen(["unshare", "--net", "sh", "-c", "echo && exec sleep infinity"], stdout=subprocess.PIPE)
    assert holder.stdout is not None
    holder.stdout.readline()
    there = "nsenter", f"--target={holder.pid}", "--net"
    _run("ip", "link", "add", "lan", "type", "veth", "peer", "name", "lan", "netns", holder.pid)
    for prefix, addresses in (((), ["10.77.0.1"]), (there, [ADDRESS, OTHER_ADDRESS])):
        for address in addresses:
            _run(*prefix, "ip", "address", "add", f"{address}/24", "dev", "lan")
        _run(*prefix, "ip", "link", "set", "lan", "up")
    return there


def _start_postgres(directory: Path) -> str:
    """Start Postgres, and return its URL. It ends with the PID namespace."""
    programs, data, certificate = postgres_programs(), directory / "postgres", directory / "database.pem"
    (password := directory / "password").write_text(PASSWORD)
    _run(*AS_NOBODY, f"{programs}/initdb", "--no-sync", "-A", "trust", "-U", "claims", "--pwfile", password, data)
    (data / "pg_hba.conf").write_text("hostssl all all all scram-sha-256\n")
    names = "-subj", f"/CN={NAME}", "-addext", f"subjectAltName=DNS:{NAME},IP:{ADDRESS}"
    key = "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", data / "server.key"
    _run(*AS_NOBODY, "openssl", "req", "-x509", *names, *key, "-out", certificate)
    settings = "listen_addresses=0.0.0.0", "unix_socket_directories=", "ssl=on", f"ssl_cert_file={certificate}"
    options = (f"--{setting}" for setting in (*settings, "fsync=off", "dynamic_shared_memory_type=mmap"))
    server = subprocess.Popen([*_start_machine(), *AS_NOBODY, f"{programs}/postgres", "-D", data, *options])
    is_ready = [f"{programs}/pg_isready", "--quiet", "--host", NAME]
    assert any(server.poll() is None and subprocess.run(is_ready).returncode == 0 for _ in patiently(START_S))
    return f"postgresql://claims:{PASSWORD}@{NAME}:5432/postgres?sslmode=verify-full&sslrootcert={certificate}"


def main(directory: str, *command: str) -> int:
    os.chown(directory, NOBODY, NOBODY)
    database = _start_postgres(Path(directory))
    with llama_server(KEY, Path(directory, "llama.log")) as model:
        servers = {"DATABASE_URL": database, "MODEL_URL": model, "MODEL_KEY": KEY}
        return subprocess.run([*AS_NOBODY, *command], env=os.environ | servers).returncode


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
