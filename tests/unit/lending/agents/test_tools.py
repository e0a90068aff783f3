"""A closed sandbox shows the right parts of the system and of a lender's tools. The tests build the installations."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from frontends.cli.lending.lend_tools import environment_warnings, read_warnings
from lending.coding.acp import background
from lending.sandbox import consent, system
from lending.sandbox.tool_search import find_tools
from lending.sandbox.tools import needs_of
from tests.support.agents import bubblewrap, python, shell, working
from tests.support.outcomes import mentions
from wire.errors import UsageError

SECRET = "a made-up token"
TELLS = '#!/bin/sh\ncat "$(dirname "$(readlink -f "$0")")/../lib/answer"\n'  # it needs a file of its installation
NODE, RUST, RUBY = ".nvm/versions/node/v22.1.0", ".rustup/toolchains/stable", ".asdf/installs/ruby/3.3.0"
PYTHON, VENV, MAVEN = ".pyenv/versions/3.12.1", ".local/share/uv/tools/lint", ".sdkman/candidates/maven/3.9.6"
HOME = {  # "-> " makes a link, and ~ is this home
    **dict.fromkeys((".npmrc", ".cargo/credentials.toml", ".local/share/keyring", ".local/bin/deploy"), SECRET),
    **dict.fromkeys((f"{NODE}/etc/npmrc", f"{PYTHON}/pip.conf", f"{MAVEN}/conf/settings.xml"), SECRET),
    **dict.fromkeys(("shop/lib/prices", "conda/.condarc", "conda/conda-meta/history", "conda/envs/x/lib/y"), SECRET),
    ".cargo/bin/rustup": f'#!/bin/sh\necho "~/{RUST}/bin/$2"\n',
    ".cargo/bin/cargo": "-> rustup",
    f"{RUST}/bin/cargo": TELLS,
    f"{RUST}/lib/answer": "cargo",
    f"{RUST}/lib/rustlib/components": "",
    ".pyenv/bin/pyenv": f'#!/bin/sh\ntest "$2" = snake && echo "~/{PYTHON}/bin/$2"\n',
    **dict.fromkeys((".pyenv/shims/snake", ".pyenv/shims/inactive", ".asdf/shims/gems"), "#!/bin/sh\nexit 1\n"),
    f"{PYTHON}/bin/snake": TELLS,
    f"{PYTHON}/lib/answer": "snake",
    ".local/bin/asdf": f'#!/bin/sh\necho "~/{RUBY}/bin/$2"\n',
    f"{RUBY}/bin/gems": TELLS,
    f"{RUBY}/lib/answer": "gems",
    ".local/bin/lint": f"-> ~/{VENV}/bin/lint",
    f"{VENV}/bin/lint": f"#!~/{VENV}/bin/python\necho lint\n",
    f"{VENV}/bin/python": "-> ~/pythons/3.13.0/bin/python3",
    **dict.fromkeys((f"{VENV}/bin/{name}" for name in ("activate", "Activate.ps1", "postactivate")), SECRET),
    f"{VENV}/pyvenv.cfg": "home = ~/pythons/3.13.0/bin\n",
    "pythons/3.13.0/bin/python3": "-> /bin/sh",
    ".local/bin/bundle": "-> ../lib/node_modules/bundle/cli.js",
    ".local/lib/node_modules/bundle/cli.js": "#!/usr/bin/env runtime\necho bundle\n",
    f"{NODE}/bin/runtime": "-> /bin/sh",
    ".sdkman/candidates/maven/current": "-> 3.9.6",
    f"{MAVEN}/bin/build": TELLS,
    f"{MAVEN}/lib/answer": "build",
    "conda/bin/solve": TELLS,
    "conda/lib/answer": "solve",
    "shop/bin/alone": "#!/bin/sh\necho alone\n",
}
ON_PATH = ".cargo/bin .pyenv/shims .asdf/shims .local/bin .sdkman/candidates/maven/current/bin conda/bin shop/bin"
TOOLS = ("cargo", "snake", "gems", "lint", "bundle", "build", "solve", "alone")


def lay_out(top: Path, files: dict[str, str]) -> None:
    for name, text in files.items():
        (path := top / name).parent.mkdir(parents=True, exist_ok=True)
        if text.startswith("-> "):
            path.symlink_to(text[3:].replace("~", str(top)))
        else:
            path.write_text(text.replace("~", str(top)))
            path.chmod(0o755)


@pytest.fixture
def home(tmp_path, monkeypatch):
    lay_out(home := tmp_path / "ada", HOME)
    monkeypatch.setenv("HOME", str(home))
    monkeypatch.setenv(
        "PATH", ":".join(f"{home}/{name}" for name in (*ON_PATH.split(), f"{NODE}/bin")) + ":/usr/bin:/bin"
    )
    return home


@pytest.mark.long
async def test_each_kind_of_tool_runs_without_leaking_its_token(home, tmp_path, monkeypatch):
    pool = shell(closed=True, tools=tuple(find_tools(TOOLS)))
    monkeypatch.setenv("PATH", os.defpath)  # the node has another PATH than the lender's shell
    async with working(tmp_path / "node", pool, sandbox=bubblewrap()) as driver:
        printed = await driver.printed(f"for tool in {' '.join(TOOLS)}; do echo $($tool 2>&1); done")
        assert tuple(printed.splitlines()) == TOOLS
        assert await driver.printed(f"grep -rls '{SECRET}' {home} | wc -l") == "0"


@pytest.mark.parametrize(("name", "why"), [("absent", "not found on your PATH"), ("inactive", "pyenv failed")])
def test_a_tool_that_the_shell_cannot_start_is_refused(home, name, why):
    with pytest.raises(UsageError, match=why):
        find_tools([name])


def test_a_jdk_becomes_java_home_and_a_system_directory_hides_no_tool(tmp_path):
    lay_out(tmp_path, {"jdk/bin/java": "", "jdk/release": "", "jdk/lib/modules": "", "jdk/conf/management/key": ""})
    needs = needs_of(["/bin/sh", f"{tmp_path}/jdk/bin/java"])
    assert (needs.path, needs.variables) == ([f"{tmp_path}/jdk/bin"], {"JAVA_HOME": f"{tmp_path}/jdk"})
    assert {Path(path).name for path in needs.readable} == {"bin", "lib", "release"}


def test_consent_lists_real_directories_and_lapses_when_a_tool_is_relinked(home, tmp_path):
    consent.save(file := tmp_path / "consent", shown := consent.proposed(["lint", "absent"]))
    assert shown.places == (f"{home}/{VENV}", f"{home}/pythons/3.13.0")
    assert consent.given(file) == shown
    (home / ".local/bin/lint").unlink()
    (home / ".local/bin/lint").symlink_to(home / "conda/bin/solve")
    assert consent.given(file) is None


def test_lender_is_told_once_which_environment_a_tool_exposes(home):
    pool = shell(closed=True, tools=tuple(find_tools(["lint", "cargo"])))
    (warning,) = environment_warnings(pool, ())
    assert f"exposes {home}/{VENV}:" in warning
    assert list(environment_warnings(pool, pool.tools)) == []


def test_exposing_a_version_manager_directory_causes_a_warning(home):
    warnings = " ".join(read_warnings([f"{home}/.cargo", f"{home}/.pyenv"]))
    assert [word for word in ("--tool cargo", "credentials.toml", "shims") if word not in warnings] == []
    assert list(read_warnings([f"{home}/shop"])) == []


def test_rustup_home_is_set_if_that_directory_is_visible(home):
    (home / ".rustup/settings.toml").touch()
    shown = [f"{home}/.cargo/bin", f"{home}/.rustup"]
    assert (needs_of([], shown).variables, list(read_warnings(shown))) == ({"RUSTUP_HOME": shown[1]}, [])


def test_settings_are_shown_without_their_secrets(tmp_path):
    public = ["java-17-openjdk/security/java.security", "maven/m2.conf", "maven/settings.xml", "pip.conf", "npmrc"]
    private = tmp_path / "etc/java-17-openjdk/management/jmxremote.password"
    lay_out(tmp_path / "etc", dict.fromkeys([*public, str(private)], ""))
    for directory in (tmp_path / "etc").rglob("*/"):
        directory.chmod(0o755)
    private.chmod(0o640)
    shown = system.settings(str(tmp_path))
    assert shown == [f"{tmp_path}/etc/java-17-openjdk", f"{tmp_path}/etc/maven/m2.conf"]
    assert list(system.secrets(shown, str(tmp_path))) == [private]


async def test_the_sandbox_has_the_settings_of_this_machine(tmp_path):
    async with working(tmp_path, shell(closed=True), sandbox=bubblewrap()) as driver:
        lacks = f"for path in {' '.join(system.settings())} /etc/profile; do test -e $path || echo $path; done"
        assert await driver.printed(lacks) == "/etc/profile"


@pytest.mark.long
async def test_system_tool_takes_precedence_over_siblings_of_a_later_tool(tmp_path):
    (directory := tmp_path / "tool-1.0/bin").mkdir(parents=True)
    for name in ("uname", "date"):
        (directory / name).write_text("#!/bin/sh\necho other\n")
        (directory / name).chmod(0o755)
    pool = shell(closed=True, tools=("/bin/uname", str(directory / "date")))
    async with working(tmp_path / "node", pool, sandbox=bubblewrap()) as driver:
        assert await driver.printed("echo $(uname) $(date)") == "Linux other"


@pytest.mark.long
async def test_a_task_finds_what_it_installed_also_in_a_login_shell(tmp_path, monkeypatch):
    monkeypatch.setenv("GOPATH", "/of/the/lender")
    monkeypatch.setenv("CARGO_HOME", "/of/the/lender")
    async with working(tmp_path, shell(closed=True, environment=("GOPATH",)), sandbox=bubblewrap()) as driver:
        script = "mkdir -p $XDG_BIN_HOME; ln -s /bin/echo $XDG_BIN_HOME/say; sh -lc 'say $CARGO_HOME $GOPATH'"
        assert await driver.printed(script) == "/home/agent/.local/share/cargo /of/the/lender"


@pytest.mark.long
@pytest.mark.parametrize("script", ["true", "sleep 777"])
async def test_a_command_that_outlives_its_turn_is_named(tmp_path, script):
    code = f"""
import runpy, subprocess
background = runpy.run_path({background.__file__!r})
before = background["running_commands"]()
command = subprocess.Popen({script.split()}, start_new_session=True)
if {script == "true"}: command.wait()
while command.poll() is None and not open(f"/proc/{{command.pid}}/cmdline").read().startswith("sleep"): pass
print(background["leftovers"](before) or "nothing")
"""
    pool = python(code, closed=True, readable=(background.__file__,))
    async with working(tmp_path, pool, sandbox=bubblewrap()) as driver:
        told = await driver.result("test-1")
    assert told == "nothing" if script == "true" else mentions(told, "stopped", ": `sleep 777`")


@pytest.mark.long
@pytest.mark.parametrize(
    ("start", "named"),
    [
        (
            'subprocess.Popen([""], executable=shutil.which("cat"), stdin=subprocess.PIPE, start_new_session=True)',
            "cat",
        ),
        (
            "subprocess.Popen([sys.executable, '-c', HEADLESS], stdin=subprocess.PIPE, start_new_session=True)",
            "python",
        ),
    ],
    ids=["a blank command line", "its first thread has ended"],
)
async def test_a_command_without_a_name_ends_with_its_turn(tmp_path, start, named):
    headless = "import ctypes, threading; threading.Thread(target=input).start(); ctypes.CDLL(None).pthread_exit(0)"
    code = f"""
import runpy, shutil, subprocess, sys
HEADLESS, background = {headless!r}, runpy.run_path({background.__file__!r})
before = background["running_commands"]()
command = {start}
while open(f"/proc/{{command.pid}}/stat").read().split()[2] not in "SZ": pass  # exec blanks the line for a moment
while open(f"/proc/{{command.pid}}/cmdline").read().strip("\\0"): pass
left = background["leftovers"](before)
background["end_commands"](before)
print(left, command.wait())
"""
    pool = python(code, closed=True, readable=(background.__file__,))
    async with working(tmp_path, pool, sandbox=bubblewrap()) as driver:
        told = await driver.result("test-1")
    assert mentions(told, "stopped", f": `{named}")
    assert told.endswith("` -9")
