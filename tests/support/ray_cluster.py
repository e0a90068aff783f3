"""A small Ray cluster on loopback. Each Ray node has a process namespace, so it can die as a machine does."""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from pathlib import Path

import psutil

from tests.support.processes import patiently

ADDRESS = "127.0.0.1:6379"
START_S = 120.0
_QUICK = {"RAY_health_check_initial_delay_ms": "0", "RAY_health_check_period_ms": "500"}
_SMALL = {"RAY_enable_worker_prestart": "0", "RAY_prestart_worker_first_driver": "0"}


class RayCluster(ExitStack):
    """A Ray cluster whose first machine is the head. No machine sees `hidden`, and each has a mock GPU device."""

    def __init__(self, directory: Path, hidden: Sequence[Path]) -> None:
        super().__init__()
        linked = [name for name, state in psutil.net_if_stats().items() if state.isup]
        assert linked == ["lo"], "Ray runs only in a namespace with loopback only"
        self.directory = directory
        self._hidden = hidden
        self._sockets = self.enter_context(tempfile.TemporaryDirectory(ignore_cleanup_errors=True))  # a short path
        self._machines: dict[str, subprocess.Popen[bytes]] = {}

    def start(self, name: str, *options: str, without: Sequence[str] = ()) -> None:
        """Start a machine with this host name. The programs at the paths in `without` are hidden from it."""
        home, log = self.directory / name, self.directory / f"{name}.log"
        home.mkdir()
        machine = ["bwrap", "--dev-bind", "/", "/", "--die-with-parent", "--unshare-pid", "--proc", "/proc"]
        machine += ["--unshare-uts", "--hostname", name]
        machine += ["--dev", "/dev", "--bind", "/dev/shm", "/dev/shm", "--dev-bind", "/dev/zero", "/dev/nvidia0"]
        machine += [word for path in self._hidden for word in ("--tmpfs", str(path))]
        machine += [word for path in without for word in ("--ro-bind", os.devnull, path)]
        head = ["--head", "--include-dashboard=false", f"--temp-dir={self._sockets}"]
        ray = [sys.executable, "-m", "ray.scripts.scripts", "start", "--block", "--disable-usage-stats"]
        ray += [f"--object-store-memory={80 << 20}", "--min-worker-port=0", "--max-worker-port=0"]
        ray += ["--node-ip-address=127.0.0.1", *([f"--address={ADDRESS}"] if self._machines else head)]
        environment = {**os.environ, **_QUICK, **_SMALL, "HOME": str(home), "PYTHONUNBUFFERED": "1"}
        with log.open("wb") as file:
            process = subprocess.Popen([*machine, *ray, *options], env=environment, stdout=file, stderr=file)
        self._machines[name] = process
        self.callback(process.wait)
        self.callback(process.kill)
        started = any(process.poll() is not None or "runtime started" in log.read_text() for _ in patiently(START_S))
        assert (started, process.poll()) == (True, None), log.read_text()

    def kill(self, name: str) -> None:
        """Kill all processes of a machine."""
        self._machines[name].kill()
        self._machines[name].wait()

    def kill_all(self) -> None:
        """End the cluster. The next machine is the head of a new one, at the same address."""
        processes = self.processes("")
        for name in self._machines:
            self.kill(name)
        self._machines.clear()
        psutil.wait_procs(processes, START_S)

    def processes(self, *words: str) -> list[psutil.Process]:
        """The processes of the cluster that have one of these words in their command line."""
        found = []
        for machine in self._machines.values():
            for process in psutil.Process(machine.pid).children(recursive=True) if machine.poll() is None else ():
                with suppress(psutil.Error):
                    if any(word in " ".join(process.cmdline()) for word in words):
                        found.append(process)
        return found
