"""A node does not depend on the signal settings of the application that starts it, or speak for that application."""

from __future__ import annotations

import json
import os
import signal
import socket
import subprocess
import sys
from pathlib import Path

import pytest

APPLICATION = """
import json, pathlib, signal, zenmesh

signal.signal(signal.SIGCHLD, signal.SIG_IGN)
signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM, signal.SIGUSR1})

def signals_of(node):
    lines = pathlib.Path(f"/proc/{node.call('status')['pid']}/status").read_text().splitlines()
    return {line[:6]: int(line[7:], 16) for line in lines if line.startswith(("SigBlk", "SigIgn"))}

with zenmesh.LocalFederation("shop") as mesh:
    local = signals_of(mesh["shop"])
    assert b"frontends.cli.helper" in pathlib.Path(f"/proc/{mesh['shop'].status()['pid']}/cmdline").read_bytes()
try:
    with zenmesh.start_node("node", swarm="shop", project="shop", mdns=False, listen="/ip4/127.0.0.1/tcp/0") as node:
        print(json.dumps([local, signals_of(node)]))
finally:
    zenmesh.stop_node("node")
"""


def bit(number: int) -> int:
    return 1 << (number - 1)


@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
def test_forked_and_background_nodes_start_clean(tmp_path: Path) -> None:
    address = f"zenmesh-test-{os.urandom(8).hex()}"
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(f"\0{address}")
        manager.setblocking(False)
        environment = {**os.environ, "NOTIFY_SOCKET": f"@{address}"}
        command = [sys.executable, "-c", APPLICATION]
        output = subprocess.check_output(command, cwd=tmp_path, env=environment)
        with pytest.raises(BlockingIOError):
            manager.recv(100)
    for node in json.loads(output):
        assert not node["SigBlk"] & (bit(signal.SIGTERM) | bit(signal.SIGUSR1))
        assert not node["SigIgn"] & bit(signal.SIGCHLD)
        assert node["SigIgn"] & bit(signal.SIGPIPE), "a client that hangs up would kill the node"
        assert node["SigIgn"] & bit(signal.SIGXFSZ)
