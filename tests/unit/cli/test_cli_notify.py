"""`zenmesh notify` on a home whose node does not run."""

from __future__ import annotations

import shutil

import pytest

from tests.support.commands import command, conforms, machine


@pytest.fixture
def home(tmp_path, monkeypatch):
    home = machine(tmp_path, "alice").home
    monkeypatch.setenv("ZENMESH_HOME", str(home.path))
    return home


def test_notify_command_can_be_set_tested_and_removed(home):
    ran = command("notify", "sh -c 'echo \"$1\" > got' sh {message}", "--json")
    conforms(ran.json, "notify")
    assert home.config().notify == (shutil.which("sh"), "-c", 'echo "$1" > got', "sh", "{message}")
    assert "notifies you with" in command("notify", "--try").out
    assert (home.path / "got").read_text() == "Your notify command works.\n"
    assert "no notify command" in command("notify", "--off").out
    assert "\nnotify" not in home.config_file.read_text(), "an older zenmesh would refuse the field"


@pytest.mark.parametrize(
    ("arguments", "complaint"),
    [
        (["no-such-program"], "not found or is not executable"),
        (["echo 'open"], "No closing quotation"),
        ([" "], "use --off to remove"),
        (["sh -c 'echo {message}'"], "{message} must be a separate argument"),
        (["false", "--try"], "exited with status 1"),
        (["--try"], "no command to test"),
        (["true", "--off"], "--off cannot be used with"),
    ],
)
def test_a_bad_command_changes_nothing(home, arguments, complaint):
    before = home.config_file.read_bytes()
    ran = command("notify", *arguments)
    assert (ran.code != 0, home.config_file.read_bytes()) == (True, before)
    assert complaint in ran.err
