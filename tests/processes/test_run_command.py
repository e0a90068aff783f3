"""`zenmesh run` keeps one process id, stops cleanly on each signal, and ignores its working directory."""

from __future__ import annotations

import json
import os
import re
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.commands import conforms
from tests.support.processes import LOOPBACK, ZENMESH, Home, zenmesh

pytestmark = pytest.mark.processes


@pytest.fixture
def home(tmp_path: Path) -> Iterator[Home]:
    made = Home(tmp_path / "alpha", "alpha").init()
    made.create_federation()
    yield made
    if made.process is not None:
        made.kill()


@pytest.mark.parametrize("sent", [signal.SIGTERM, signal.SIGINT, signal.SIGHUP], ids=lambda sent: sent.name)
def test_signal_stops_the_node_cleanly_and_a_json_log_has_only_json(home: Home, sent: signal.Signals) -> None:
    home.launch = subprocess.Popen
    home.run("--log-format", "json")
    status = home.wait_ready()
    process = home.process
    assert process is not None
    assert status["pid"] == process.pid
    process.send_signal(sent)
    assert process.wait(60) == 0
    assert not (home.directory / "control.sock").exists()
    assert "Traceback" not in home.log()
    assert "lifecycle" in [json.loads(line).get("event") for line in home.log_path.read_text().splitlines()]


@pytest.mark.skipif(sys.platform != "linux", reason="it reads /proc")
def test_threads_share_one_malloc_arena(home: Home) -> None:
    home.launch = subprocess.Popen  # a fork would inherit arenas
    maps = Path(f"/proc/{home.run().wait_ready()['pid']}/maps").read_text()
    reserved = [int(end, 16) - int(begin, 16) for begin, end in re.findall(r"(\w+)-(\w+) ---p", maps)]
    assert max(reserved, default=0) < 32 << 20  # glibc reserves 64 MiB for each further arena


def test_only_one_process_can_use_a_home(home: Home) -> None:
    pid = home.run().wait_ready()["pid"]
    ran = zenmesh("run", "--home", str(home.directory), check=False)
    assert ran.code == 8, "it passes: a service manager tries again"
    assert f"in use by process {pid}" in ran.err


def test_json_output_reports_the_node_once(home: Home, tmp_path: Path) -> None:
    """An installed `zenmesh` also ignores modules in its working directory."""
    (tmp_path / "trio.py").write_text("raise SystemExit('imported from the working directory')\n")
    script = Path(sys.executable).with_name("zenmesh")
    command = [str(script), "run", "--home", str(home.directory), "--json", "--no-mdns", "--listen", LOOPBACK]
    with subprocess.Popen(command, cwd=tmp_path, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as node:
        assert node.stdout is not None
        told = json.loads(node.stdout.readline())
        node.send_signal(signal.SIGTERM)
        rest = node.stdout.read()
    conforms(told, "run")
    assert (told["pid"], told["swarm"], rest, node.returncode) == (node.pid, "alpha", b"", 0)


def test_node_runs_with_any_home_path_and_closed_streams(tmp_path: Path) -> None:
    """The path need not be UTF-8 or a single line, and the node's output need not have a reader."""
    home = Home(tmp_path / os.fsdecode(b"caf\xe9\n'\"% s"), "alpha").init()
    home.create_federation()
    command = [*ZENMESH, "run", "--home", str(home.directory), "--no-mdns", "--listen", LOOPBACK]
    closed = ["sh", "-c", 'exec "$@" <&- >&- 2>&-', "sh", *command]
    with subprocess.Popen(closed) as home.process:
        home.wait_ready()
        home.put("k", 1)
        open_files = [os.readlink(f"/proc/{home.process.pid}/fd/{number}") for number in range(3)]
        home.process.send_signal(signal.SIGHUP)
        assert home.process.wait(60) == 0
    assert open_files == [os.devnull] * 3, "no file of the home is where libraries write their warnings"


def test_changed_swarm_name_in_the_config_causes_a_warning(home: Home) -> None:
    home.configure(swarm="renamed").run()
    status = home.wait_ready()
    said = "swarm = 'renamed' in config.toml is ignored: this node's certificate specifies 'alpha'"
    assert (status["swarm"], status["warnings"]) == ("alpha", [said])
    assert said in home.log()


def test_unavailable_listen_address_is_not_a_usage_error(home: Home) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        used = f"/ip4/127.0.0.1/tcp/{taken.getsockname()[1]}"
        ran = home.cli("run", "--no-mdns", "--listen", used, check=False)
    conforms(ran.json, "error")
    assert (ran.code, ran.json["error"]["kind"]) == (8, "busy")
    assert "cannot listen on this address: Address already in use" in ran.json["error"]["message"]
