"""A node runs without the features that only Linux has, as on macOS.

The test starts the real command, because a forked interpreter has already detected Linux.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.processes import Federation, agree

pytestmark = pytest.mark.processes

LACKING = """
import builtins, ctypes, os, resource, socket, struct, time

for module, names in {
    os: "O_PATH",
    socket: "SOCK_NONBLOCK SOCK_CLOEXEC TCP_KEEPIDLE TCP_USER_TIMEOUT SO_PEERCRED",
    time: "CLOCK_BOOTTIME",
    resource: "prlimit",
}.items():
    for name in names.split():
        delattr(module, name)
        if name in getattr(module, "__all__", ()):
            module.__all__.remove(name)

_open, _listdir, _getsockopt = builtins.open, os.listdir, socket.socket.getsockopt


def gone(function):
    def without_proc(path, *rest, **named):
        if str(path).startswith("/proc"):
            raise FileNotFoundError(2, "No such file or directory", str(path))
        return function(path, *rest, **named)
    return without_proc


def getsockopt(self, level, option, *size):
    if (level, option) == (0, 1):  # LOCAL_PEERCRED
        return struct.pack("II68x", 0, os.geteuid())
    return _getsockopt(self, level, option, *size)


builtins.open, os.listdir, socket.socket.getsockopt = gone(_open), gone(_listdir), getsockopt
"""


def test_nodes_run_without_linux_only_features(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "sitecustomize.py").write_text(LACKING)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    with Federation(tmp_path) as federation:
        alpha, beta = federation.form("alpha", "beta")
        alpha.put("k", 1)
        beta.wait_for("k", {"alpha": 1})
        agree([alpha, beta])
        assert alpha.status()["rss_bytes"] > 1 << 20
        assert alpha.stop() == beta.stop() == 0
        assert "Traceback" not in alpha.log() + beta.log()
