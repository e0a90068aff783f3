"""Each failure gives an exit code and one sentence, as text or as one JSON object, and never a traceback."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from bootstrap.home.home import HomeInUse
from frontends.text.complaints import DEBUG, failure_report
from mesh.protocol.commands import Failure, FailureKind, GetPeers, MemoryPut
from tests.support.commands import Machine, command, conforms, machine
from tests.support.fakecontrol import FakeControl, serving_in_thread
from tests.support.outcomes import mentions
from wire.errors import (
    ConfigError,
    CorruptLog,
    DecodeError,
    DiskFull,
    NoQuorum,
    NotMember,
    NotRunning,
    ProposalTooLarge,
    Rejected,
    Unavailable,
    UsageError,
)


@pytest.fixture
def alpha(tmp_path: Path) -> Machine:
    return machine(tmp_path, "alpha")


@pytest.mark.parametrize(
    ("error", "code", "says"),
    [
        (NoQuorum("too few", 5.0), 5, "too few"),
        (Unavailable("not now"), 1, "not now"),
        (DecodeError("garbage"), 1, "garbage"),
        (UsageError("not so"), 2, "not so"),
        (ProposalTooLarge("too large"), 2, "too large"),
        (HomeInUse("in use"), 8, "in use"),
        (ConfigError("swarm", "?", "a name"), 2, "swarm = '?': a name"),
        (ConfigError("/h/node.key", "damaged", "restore it"), 2, "/h/node.key is damaged: restore it"),
        (NotRunning("nobody there"), 3, "nobody there"),
        (NotMember("no member"), 4, "no member"),
        (Rejected("no"), 6, "no"),
        (CorruptLog("/h/state/x.log", "torn"), 7, "/h/state/x.log: torn"),
        (DiskFull("/h/state/x.log", "full"), 7, "/h/state/x.log: full"),
        (PermissionError(13, "Permission denied", "/h/out"), 1, "/h/out: Permission denied"),
        (KeyError("oops"), 1, "unexpected error (KeyError: 'oops')"),
    ],
    ids=lambda value: type(value).__name__ if isinstance(value, Exception) else None,
)
def test_every_error_has_an_exit_code_and_a_message(error: Exception, code: int, says: str) -> None:
    complaint = failure_report(error)
    assert complaint.kind == code
    assert complaint.message.startswith(says)


def test_missing_directory_is_reported(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    gone = tmp_path / "gone"
    gone.mkdir()
    monkeypatch.chdir(gone)
    gone.rmdir()
    told = command("status", "--home", "alpha")
    monkeypatch.chdir(tmp_path)
    (line,) = told.err.splitlines()
    assert told.code == 1
    assert mentions(line, "zenmesh: ", "current directory", "no longer exists")


def test_error_advises_retrying_later() -> None:
    assert failure_report(NoQuorum("too few", 7.0)).retry_after_s == 7.0
    assert failure_report(UsageError("never")).retry_after_s is None


def test_unexpected_error_is_raised_when_debugging(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(DEBUG, "1")
    with pytest.raises(KeyError, match="oops"):
        failure_report(KeyError("oops"))


@pytest.mark.matrix
@pytest.mark.parametrize("kind", FailureKind, ids=lambda kind: kind.name)
def test_node_failure_determines_the_exit_code(alpha: Machine, kind: FailureKind) -> None:
    control = FakeControl({GetPeers: Failure(kind=kind, message="this, because of that: do so", retry_after_s=3.0)})
    with serving_in_thread(control, alpha.home.path / "control.sock"):
        text, as_json = alpha("peers"), alpha("peers", "--json")
    assert (text.code, text.out, text.err) == (kind, "", "zenmesh: this, because of that: do so\n")
    assert (as_json.code, as_json.err) == (kind, "")
    conforms(as_json.json, "error")
    assert as_json.json == {
        "error": {
            "kind": kind.name.lower(),
            "code": int(kind),
            "message": "this, because of that: do so",
            "error_code": kind.name.lower(),
            "retry_after_s": 3.0,
        }
    }


MISUSES: list[tuple[tuple[str, ...], str]] = [
    (("statsu",), "zenmesh: no such command 'statsu'. Did you mean 'status', 'task'? See `zenmesh help --all`"),
    (("expel", "bob"), "zenmesh: no such command 'expel'. Did you mean 'federation expel'? See"),
    (("ticket", "destroy"), "ticket: no such command 'destroy'. Its commands are list, revoke; see"),
    (("--bogus",), "zenmesh: no such option --bogus; see `zenmesh help --all`"),
    (("--all",), "zenmesh: no such option --all"),
    (("--home", "x", "status"), "--home must come after the command, as in `zenmesh status --home`; see"),
    (("memory",), "memory: missing command; see `zenmesh memory --help`"),
    (("memory", "puf"), "memory: no such command 'puf'."),
    (("memory", "put"), "memory put requires KEY; see `zenmesh memory put --help`"),
    (("memory", "put", "key"), "memory put requires JSON; see `zenmesh memory put --help`"),
    (("memory", "get", "a", "b"), "memory get: got unexpected extra argument(s) (b)"),
    (("status", "--hom", "x"), "status has no option --hom, did you mean --home?"),
    (("usage", "--days", "0"), "usage: --days: must be at least 1"),
    (("usage", "--days", "91"), "usage: --days: must be at most 90"),
    (("chat", "--max-usd", "$5"), "chat: --max-usd: must be a number"),
    (("status", "--home"), "--home"),
    (("federation", "create"), "federation create requires --name"),
    (
        ("federation", "create", "--name", "x", "--admission", "all"),
        "federation create: --admission: 'all' is not one",
    ),
    (("run", "--log-format", "xml"), "run: --log-format: 'xml' is not one of 'text', 'json'"),
    (("recover",), "recover requires --new-term"),
    (("discover", "--for", "ever"), "--for ever: invalid duration"),
]


@pytest.mark.matrix
@pytest.mark.parametrize(("arguments", "says"), MISUSES, ids=[" ".join(arguments) for arguments, _ in MISUSES])
def test_usage_errors_use_zenmesh_messages(arguments: tuple[str, ...], says: str) -> None:
    ran = command(*arguments)
    assert (ran.code, ran.out) == (2, "")
    assert says in ran.err
    assert ran.err.count("\n") == 1
    assert not ran.err.startswith("zenmesh: zenmesh")
    as_json = command(*arguments, "--json")
    conforms(as_json.json, "error")
    assert (as_json.code, as_json.err) == (2, "")


@pytest.mark.parametrize(
    ("arguments", "shown"),
    [
        ((), "Usage: zenmesh [OPTIONS] COMMAND"),
        (("help",), "Usage: zenmesh [OPTIONS] COMMAND"),
        (("-h",), "Usage: zenmesh [OPTIONS] COMMAND"),
        (("help", "memory", "put"), "Usage: zenmesh memory put"),
        (("memory", "put", "-h"), "Usage: zenmesh memory put"),
    ],
    ids=lambda value: " ".join(value) if isinstance(value, tuple) else "",
)
def test_every_way_of_requesting_help_works(arguments: tuple[str, ...], shown: str) -> None:
    ran = command(*arguments)
    assert (ran.code, ran.err) == (0, "")
    assert ran.out.startswith(shown)


def test_ctrl_c_is_not_reported_as_an_error(alpha: Machine, monkeypatch: pytest.MonkeyPatch) -> None:
    def interrupted(*_: object, **__: object) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr("zenmesh.Client.call", interrupted)
    ran = alpha("status")
    assert (ran.code, ran.out, ran.err) == (130, "", "")


def test_exception_group_never_shows_a_traceback(alpha: Machine, monkeypatch: pytest.MonkeyPatch) -> None:
    def broken(*_: object, **__: object) -> None:
        raise AssertionError("seq went back")

    monkeypatch.setattr("zenmesh.Client.call", broken)
    ran = alpha("memory", "list")
    assert "Traceback" not in ran.error(1)
    assert "AssertionError: seq went back" in ran.err
    assert DEBUG in ran.err


def test_put_with_too_few_confirmations_exits_with_5(alpha: Machine) -> None:
    control = FakeControl()
    with serving_in_thread(control, alpha.home.path / "control.sock"):
        ran = alpha("memory", "put", "nothing", "1", "--replicated")
    assert ran.code == 5
    assert control.asked == [MemoryPut(key="nothing", value=b"1", replicated=True)]


@pytest.mark.long
@pytest.mark.parametrize("held_back", ["", "1"], ids=["buffered", "unbuffered"])
@pytest.mark.parametrize(
    "arguments", [("version",), ("version", "--json"), ("status", "--home", "/nowhere", "--json")]
)
def test_closed_output_shows_no_traceback(arguments: tuple[str, ...], held_back: str) -> None:
    """The disk is full, or a pager or `head` has closed the pipe."""
    command = [sys.executable, "-m", "frontends.cli", *arguments]
    environment = {**os.environ, "PYTHONUNBUFFERED": held_back}
    with open("/dev/full", "w") as full:
        ran = subprocess.run(command, stdout=full, stderr=subprocess.PIPE, text=True, env=environment, check=False)
    assert ran.returncode in (1, 2)
    assert "No space left on device" in ran.stderr
    assert ran.stderr.startswith("zenmesh: ")
    assert ran.stderr.count("\n") == 1
    unread, pipe = os.pipe()
    os.close(unread)
    ran = subprocess.run(command, stdout=pipe, stderr=subprocess.PIPE, text=True, env=environment, check=False)
    os.close(pipe)
    assert (ran.returncode in (1, 2), ran.stderr) == (True, "")


def test_user_without_a_home_directory_is_told_to_specify_a_home() -> None:
    """`~` cannot be expanded for an unknown user, as in a container whose user has no name."""
    assert mentions(command("status", "--home", "~no-such-user/node").error(2), "different path", "--home")


def test_sudo_user_is_pointed_to_the_right_home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Sudo sets HOME to root's directory, which has no zenmesh home."""
    own = machine(tmp_path, "alpha").home.path.rename(tmp_path / ".zenmesh")
    monkeypatch.setenv("HOME", str(tmp_path / "root"))
    monkeypatch.setenv("SUDO_USER", "bob")
    monkeypatch.delenv("ZENMESH_HOME", raising=False)
    monkeypatch.setattr("pwd.getpwnam", lambda name: SimpleNamespace(pw_dir=str(tmp_path / "nobody")))
    assert mentions(command("status").error(2), "`zenmesh up")
    monkeypatch.setattr("pwd.getpwnam", lambda name: SimpleNamespace(pw_dir=str(tmp_path)))
    assert f"add --home {own}" in command("status").err


@pytest.mark.skipif(not Path("/proc/locks").exists(), reason="only Linux tells who holds a lock")
def test_starting_node_is_not_reported_as_absent(alpha: Machine) -> None:
    """A node with a long history takes some seconds to start, and serves no socket meanwhile."""
    with alpha.home.lock():
        ran = alpha("status")
    assert (ran.code, mentions(ran.err, f"{alpha.home.path}", "locked", f"process {os.getpid()}")) == (3, True)
    # Before a node has the lock, nothing shows that it starts.
    assert mentions(alpha("status").error(3), "`zenmesh up`", "wait")
