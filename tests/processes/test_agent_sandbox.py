"""Agents cannot see the node's home. Agents that run other people's code see no private files at all."""

from __future__ import annotations

import os
import platform
import shlex
import shutil
import socket
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import psutil
import pytest
import trio

from frontends.cli.lending.lend_program import find_command
from lending.protocol.effects.agent_io import AgentGone, AgentReady, Mode, Pool, RunOutput, TellRun
from lending.sandbox.sandbox import Sandbox, find_sandbox
from tests.support.agents import bubblewrap, eventually, shell, working
from zenmesh.files import unpack

pytestmark = [pytest.mark.processes, pytest.mark.sandbox]

# The agent reports which paths and ports of its input it can read, write and reach.
LOOK = """
import json, os, socket, sys
asked = json.load(sys.stdin)
def can(path, mode):
    try: return bool(open(path, mode).close() or True)
    except OSError: return False
def reach(port):
    try: return bool(socket.create_connection(("127.0.0.1", port), 5).close() or True)
    except OSError: return False
print(json.dumps({
    "reads": [path for path in asked["paths"] if can(path, "rb")],
    "writes": can("mine", "w"),
    "reaches": reach(asked["port"]),
    "sees": os.path.exists(f"/proc/{asked['pid']}/environ") and asked["pid"] > 50,
}))
"""

LOADS_CERTIFICATES = """
import os
from zenmesh.agent import agent
def load(): return open(os.environ["SSL_CERT_FILE"]).read()
at_import = load()
agent()(lambda task: [at_import, load()]).run()
"""


@pytest.fixture
def port() -> Iterator[int]:
    """A listening port on this machine."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        yield server.getsockname()[1]


@pytest.fixture(scope="module")
def program() -> str | None:
    return bubblewrap().program


async def look(tmp_path: Path, program: str | None, port: int, *, runs_code: bool) -> dict[str, Any]:
    """Run an agent that tries to read files, write, connect and see processes. Return what it could do."""
    home, private = tmp_path / "home", tmp_path / "private"
    key, script = home / "node.key", home / "agents" / "look.py"
    script.parent.mkdir(parents=True)
    for file in (key, private):
        file.write_text("secret")
    script.write_text(LOOK)
    pool = Pool(type="test", command=("/usr/bin/python3", str(script)), runs_code=runs_code, readable=(str(script),))
    names = {"key": key, "private": private, "script": script, "system": Path("/usr/bin/env")}
    asked = {"paths": [str(path) for path in names.values()], "port": port, "pid": os.getpid()}
    async with working(home, pool, sandbox=Sandbox(program=program, hidden=(home,))) as driver:
        seen: dict[str, Any] = await driver.result("test-1", asked)
    return {**seen, "reads": [name for name, path in names.items() if str(path) in seen["reads"]]}


@pytest.mark.smoke
async def test_open_agent_sees_everything_except_the_home(tmp_path: Path, program: str, port: int) -> None:
    seen = await look(tmp_path, program, port, runs_code=False)
    assert seen == {"reads": ["private", "script", "system"], "writes": True, "reaches": True, "sees": False}


@pytest.mark.smoke
async def test_agent_that_runs_foreign_code_sees_only_system_files(tmp_path: Path, program: str, port: int) -> None:
    seen = await look(tmp_path, program, port, runs_code=True)
    assert seen == {"reads": ["script", "system"], "writes": True, "reaches": False, "sees": False}


async def test_without_a_sandbox_the_agent_sees_all_files(tmp_path: Path, port: int) -> None:
    """Without this control, the tests above would prove nothing."""
    seen = await look(tmp_path, None, port, runs_code=True)
    assert seen == {
        "reads": ["key", "private", "script", "system"],
        "writes": True,
        "reaches": True,
        "sees": os.getpid() > 50,
    }


async def test_sandboxed_program_gets_sigterm_before_sigkill(tmp_path: Path, program: str) -> None:
    """SIGTERM must be sent to the program. Sent to the sandbox, it would kill all processes inside immediately."""
    code = 'trap "echo politely > said; exit 0" TERM; echo begun >&2; while :; do sleep 0.01; done'
    pool = Pool(type="test", command=("sh", "-c", code))
    async with working(tmp_path, pool, sandbox=Sandbox(program=program)) as driver:
        await driver.heard(AgentReady)
        run = driver.begin("test-1", want_files=True, duration_s=600)
        await driver.heard(RunOutput)
        driver.order(TellRun(run=run, duration_s=0))
        ended = await driver.ended(run)
        assert ended.error == "the run timed out after 600 s"
        assert ended.files is not None
        unpack(ended.files, driver.chunks, tmp_path / "back")
    assert (tmp_path / "back" / "said").read_text() == "politely\n"


def test_missing_or_broken_bubblewrap_is_reported(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    assert find_sandbox() == Sandbox(problem="bubblewrap is not installed", is_installed=False)
    broken = tmp_path / "bwrap"
    broken.write_text("#!/bin/sh\necho no namespaces >&2; exit 1\n")
    broken.chmod(0o700)
    assert find_sandbox() == Sandbox(problem="bubblewrap failed to run: no namespaces")


async def test_closed_agent_can_write_only_to_its_own_mounts(tmp_path: Path) -> None:
    own = "/task /out /home/agent /agent /tmp /dev/shm"
    others = "/ /dev /etc /etc/hosts /usr /home /run/zenmesh /run/python/zenmesh /proc/sys/kernel/core_pattern"
    async with working(tmp_path, shell(closed=True), sandbox=bubblewrap(tmp_path)) as driver:
        writable = await driver.printed(f"for p in {others} {own}; do test -w $p && echo $p; done")
        assert writable.split() == own.split()
        assert await driver.printed("rmdir /out || echo $PWD $STATE") == "/task /home/agent"
        assert "127.0.0.1" in await driver.printed("getent ahosts localhost")


@pytest.mark.smoke
@pytest.mark.parametrize("closed", [False, True])
async def test_pools_cannot_read_key_files_or_the_node_home(tmp_path: Path, closed: bool) -> None:
    """Keys and the home stay hidden even if `readable` exposes their parent directory through a symlink."""
    user, link = tmp_path / "user", tmp_path / "link"
    home, key = user / "node", user / "model.key"
    home.mkdir(parents=True)
    link.symlink_to(user)
    for file in (key, home / "node.key", user / "notes"):
        file.write_text(file.name)
    async with working(home, shell(closed=closed, readable=(str(link),)), sandbox=bubblewrap(home, key)) as driver:
        assert await driver.printed(f"cd {link}; cat model.key node/node.key; cat notes") == "notes"


async def test_a_key_file_that_is_replaced_is_hidden_again(tmp_path: Path) -> None:
    home, key, new = tmp_path / "node", tmp_path / "model.key", tmp_path / "new"
    key.write_text("old")
    new.write_text("new")
    async with working(home, shell(Mode.LINES), sandbox=bubblewrap(key)) as driver:
        await driver.heard(AgentReady)
        new.replace(key)
        await driver.heard(AgentGone)
        assert await driver.printed(f"cat {key}") == ""


@pytest.mark.parametrize("closed", [False, True])
async def test_agents_cannot_see_each_others_files_or_sockets(tmp_path: Path, closed: bool) -> None:
    """A standby process is isolated too. When it takes over, it gets only the files of its own agent."""
    pools = shell(Mode.LINES, standby=1, count=2, closed=closed), shell(type="other")
    work = "/proc/$PPID/cwd"
    async with working(tmp_path, *pools, sandbox=bubblewrap(tmp_path)) as driver:
        await driver.start("other-1", input=b"touch foreign; echo made; sleep 600", raw=True, calls=True)
        await driver.heard(RunOutput)
        await driver.printed(f"touch {work}/foreign", "test-2")
        assert (await driver.script(f"touch {work}/mine; kill -9 $PPID")).lost
        assert await driver.printed(f"find {tmp_path} /agent -name foreign -o -type s; ls {work}") == "mine"


@pytest.mark.parametrize("runs_code", [False, True])
async def test_open_agent_can_hard_link_between_its_directories(tmp_path: Path, runs_code: bool) -> None:
    async with working(tmp_path, shell(Mode.LINES, runs_code=runs_code), sandbox=bubblewrap(tmp_path)) as driver:
        assert await driver.printed("touch a; ln a $OUT/a && echo one mount") == "one mount"


@pytest.mark.smoke
async def test_closed_pool_never_runs_without_its_sandbox(tmp_path: Path) -> None:
    sandbox = Sandbox(problem="bubblewrap is not installed", is_installed=False)
    async with working(tmp_path, shell(closed=True), sandbox=sandbox) as driver:
        assert "install bubblewrap" in (await driver.heard(AgentGone)).reason
        assert (await driver.ended(driver.begin("test-1"))).lost


@pytest.mark.skipif(not os.path.isfile("/etc/ssl/certs/ca-certificates.crt"), reason="it needs Debian's CA bundle")
async def test_behind_a_proxy_the_system_store_has_the_gateways_ca(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setenv("HTTPS_PROXY", "http://127.0.0.1:9")
    pool = shell(closed=True, allow_hosts=("packages.test",))
    async with working(tmp_path, pool, sandbox=bubblewrap()) as driver:
        compare = 'test -s "$SSL_CERT_FILE" && cmp "$SSL_CERT_FILE" /etc/ssl/certs/ca-certificates.crt && echo same'
        assert [await driver.printed(compare) for _ in range(2)] == ["same"] * 2


async def test_certificates_loaded_at_import_match_the_gateway(tmp_path: Path, monkeypatch, caplog) -> None:
    monkeypatch.setenv("HTTPS_PROXY", "http://127.0.0.1:9")
    command = (sys.executable, "-c", LOADS_CERTIFICATES)
    pool = Pool(type="test", command=command, mode=Mode.LINES, closed=True, allow_hosts=("packages.test",))
    async with working(tmp_path, pool, sandbox=bubblewrap()) as driver:
        at_import, in_task = await driver.result("test-1")
        assert at_import == in_task
        (gateway,) = (child for child in psutil.Process().children() if "lending.gateway" in child.cmdline())
        gateway.kill()
        await eventually(lambda: "stopped; restarting it" in caplog.text)
        at_next_import, in_next_task = await driver.result("test-1")
        assert at_next_import == in_next_task != in_task


async def test_system_store_can_be_a_symlink_chain_that_leaves_the_sandbox(tmp_path: Path, monkeypatch) -> None:
    (store := tmp_path / "certs" / "ca.crt").parent.mkdir()
    store.symlink_to("../current.pem")
    (tmp_path / "current.pem").symlink_to("real.pem")
    (tmp_path / "real.pem").touch()
    monkeypatch.setattr("lending.sandbox.program.SYSTEM_BUNDLES", [str(store)])
    monkeypatch.setenv("HTTPS_PROXY", "http://127.0.0.1:9")
    pool = shell(closed=True, allow_hosts=("packages.test",), readable=(str(store.parent),))
    async with working(tmp_path, pool, sandbox=bubblewrap()) as driver:
        assert await driver.printed(f'cmp "$SSL_CERT_FILE" {store} && echo same') == "same"


async def test_a_known_project_is_a_read_only_copy_without_secrets(tmp_path: Path) -> None:
    project = tmp_path / "shop"
    await trio.run_process(["git", "init", "-q", str(project)])
    for name, text in {".gitignore": ".env", ".env": "secret", "model.key": "secret", "api": "old"}.items():
        (project / name).write_text(text)
    pool, sandbox = shell(closed=True, knows=str(project)), bubblewrap(project / "model.key")
    async with working(tmp_path / "node", pool, sandbox=sandbox) as driver:
        assert await driver.printed("rm -f /knows/api; LC_ALL=C ls -A /knows") == ".gitignore\napi"
        (project / "api").write_text("newer")
        assert await driver.printed("cat /knows/api") == "newer"


@pytest.mark.parametrize("closed", [False, True])
async def test_key_changed_during_a_task_stays_hidden(tmp_path: Path, closed: bool) -> None:
    """A new key stays hidden from a running agent. A key file outside the home must be written in place."""
    home, outer, new = tmp_path / "node", tmp_path / "model.key", tmp_path / "new"
    home.mkdir()
    for file in (inner := home / "model.key", outer, new):
        file.write_text("secret")
    script = f"echo waits; while test -e {new}; do sleep 0.01; done; cat {inner} {outer}; true"
    pool = shell(closed=closed, readable=(str(tmp_path),))
    async with working(home, pool, sandbox=bubblewrap(home, inner, outer)) as driver:
        run = await driver.start("test-1", input=script.encode(), raw=True)
        await driver.heard(RunOutput)
        outer.write_text("another secret")
        new.replace(inner)
        assert (await driver.ended(run)).value == b'"waits"'


async def test_closed_agent_has_no_kernel_keyring(tmp_path: Path) -> None:
    """Namespaces do not hide the lender's keyring, so keyctl is blocked. The test asks only for a thread keyring."""
    keyctl = {"x86_64": 250, "aarch64": 219}.get(platform.machine()) or pytest.skip("an unknown processor")
    code = f"import ctypes; print(ctypes.CDLL(None).syscall({keyctl}, 0, -1, 1))"
    async with working(tmp_path, shell(closed=True), sandbox=bubblewrap(tmp_path)) as driver:
        assert await driver.printed(f"{shlex.quote(sys.executable)} -I -S -c '{code}'") == "-1"


async def test_closed_agent_works_with_a_nixos_path_and_an_ldap_account(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    bubblewrap(tmp_path)  # skips the test on a machine without a sandbox
    (profile := tmp_path / "profile").mkdir()
    for name in ("bwrap", "sh", "true"):
        (profile / name).symlink_to(shutil.which(name))
    monkeypatch.setenv("PATH", str(profile))
    line = f"from-ldap:x:{os.getuid()}:{os.getgid()}::/tmp:/bin/sh\n"
    monkeypatch.setattr("lending.sandbox.program.account_files", lambda: {"passwd": line.encode()})
    sandbox = find_sandbox(tmp_path / "node")
    assert sandbox.problem == ""
    async with working(tmp_path / "node", shell(closed=True), sandbox=sandbox) as driver:
        assert await driver.printed("id -un") == "from-ldap"


@pytest.mark.parametrize("called", ["bin/sh", "profile/sh", "system/bash"])
async def test_program_lent_through_a_symlink_keeps_its_name(tmp_path: Path, called: str) -> None:
    """BusyBox and Nix's coreutils are single binaries whose behaviour depends on the name they are called by."""
    bash = Path(shutil.which("bash"))
    (tmp_path / "bin").mkdir()
    for link, target in {"bin/sh": bash, "profile": tmp_path / "bin", "system": bash.parent}.items():
        (tmp_path / link).symlink_to(target)
    found = find_command([str(tmp_path / called)])
    pool = shell(command=tuple(found.command), readable=tuple(found.readable), closed=True)
    async with working(tmp_path / "node", pool, sandbox=bubblewrap(tmp_path / "node")) as driver:
        assert await driver.printed('basename "$0"') == Path(called).name
