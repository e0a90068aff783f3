"""The script's directories of versions: which of them an upgrade removes. tests/interop runs the script in full."""

import shutil
import subprocess
import sys

import pytest

from bootstrap.system.systemd_service import SystemdService
from bootstrap.system.upgrade import Installation
from tests.support.outcomes import mentions


@pytest.fixture
def data(tmp_path, monkeypatch):
    """Lay out three versions, and run from the newest."""
    data = tmp_path.resolve()
    for name in ("unused", "used", "new"):
        (programs := data / "versions" / name / "zenmesh/bin").mkdir(parents=True)
        (programs / "python").symlink_to(shutil.which("sh"))
    (data / "current").symlink_to("versions/new")
    monkeypatch.setattr(sys, "executable", str(data / "versions/new/zenmesh/bin/python"))
    monkeypatch.setenv("HOME", str(data))
    monkeypatch.delenv("XDG_CONFIG_HOME", raising=False)
    return data


def test_version_is_kept_while_a_process_runs_from_it(data):
    def left_by_an_upgrade():
        Installation([], told.append).remove_unused()
        return {path.name for path in (data / "versions").iterdir()}

    told = []
    (script := data / "zenmesh").write_text("echo running; read line")
    command = [data / "versions/used/zenmesh/bin/python", script, "relay", "a-secret"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as relay:
        relay.stdout.readline()
        assert left_by_an_upgrade() == {"used", "new"}
    (warning,) = told
    assert mentions(warning, "`zenmesh relay`", f"process {relay.pid}", "old version")
    assert left_by_an_upgrade() == {"new"}


def test_a_service_starts_the_version_that_the_link_names(data):
    assert SystemdService(data / "home").command[4] == str(data / "current/zenmesh/bin/zenmesh")
