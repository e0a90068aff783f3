"""`install.sh` upgrades a release under nodes that are in mid-turn. Each release is installed by its own script.

uv, systemd and the nodes are real. The agent is a shell that waits for a file, so the test decides when a turn ends.
"""

from __future__ import annotations

import subprocess
from contextlib import contextmanager
from pathlib import Path

import pytest

from chaos.live.netns import Lan
from tests.support import earlier
from tests.support.coding import git, repository
from tests.support.installing import copy_source, give_uv
from tests.support.processes import patiently
from tests.support.releases import COMMITS, PREVIOUS
from tests.support.user_session import UserSession
from zenmesh.common.version import VERSION

pytestmark = [pytest.mark.processes, pytest.mark.netns, pytest.mark.systemd, pytest.mark.history, pytest.mark.first]

OF_UV = ".local/share/uv/tools/zenmesh"  # where releases up to 0.6 are installed
GATES = Path("/home", "gates")  # beside the user's home, where the test can write
CURRENT = ".local/share/zenmesh/current/zenmesh"


class Node:
    """A home with one agent, which works on the user's repository. Only the node has the variable WORD."""

    def __init__(self, user, name, how):
        self.user, self.name, self.home = user, name, user.home / name
        self._gate = user.files.parent / "gates" / name
        up = f"WORD=currency zenmesh up --home {name} --swarm {name} --no-mdns --listen /ip4/127.0.0.1/tcp/0"
        user.run(f"({up} {how})")
        self.pid()
        user.run(f"zenmesh lend shell --home {name} --to {name} --works-on shop --env WORD --read {GATES} -- sh")

    def __call__(self, words):
        return self.user.run(f"zenmesh {words} --home {self.name} --json").json

    def pid(self):
        for _ in patiently(120):
            ran = self.user.run(f"zenmesh status --home {self.name} --json", check=False)
            if ran.code == 0 and ran.json["lifecycle"] == "OPERATIONAL":
                return ran.json["pid"]
        raise AssertionError(f"the node of {self.name} does not run")

    def runs_from(self, path):
        python = self.user.run(f"cat /proc/{self.pid()}/cmdline").out.split("\0")[0]
        return str(Path(python).parents[1]) == self.user.run(f"realpath {path}").out.strip()

    def begin_turn(self):
        self._gate.unlink(missing_ok=True)
        script = f"until [ -e {GATES}/{self.name} ]; do sleep 0.1; done; echo ${{WORD:-price}} >> fields"
        self._task = self(f"task submit --type shell --text '{script}'")["id"]
        assert any(self("status")["work"]["agents_busy"] for _ in patiently(120))

    def end_turn(self):
        self._gate.touch()

    def accepted(self):
        """Accept the change of a turn that was never interrupted, and return the line that it has added."""
        task = self(f"task wait {self._task}")
        assert task["attempt"] == 1
        branch = self(f"review accept {task['review']['id']}")["branch"]
        return self.user.run(f"git -C shop show {branch}:fields").out.split()[-1]


@contextmanager
def user_of(release, tmp_path):
    """Yield a user who has installed `release` from `old`, and has today's source in `new`."""
    with Lan(1) as lan, UserSession("alice", lan, 0, home="alice o'neil") as alice:
        source = earlier.unpack(tmp_path, COMMITS[release], ":!tests")
        subprocess.run(["cp", "-r", source, alice.files / "old"], check=True)
        copy_source(alice.files / "new")
        shop = repository(alice.files / "shop", {"fields": "id\n"})
        git(shop, "config", "user.name", "Alice")
        git(shop, "config", "user.email", "alice@example.org")
        (alice.files.parent / "gates").mkdir()
        (alice.files.parent / "gates").chmod(0o755)
        give_uv(alice.files)
        alice.give()
        alice.run("sh old/install.sh", online=True)
        yield alice


def upgrade(user, *waited_for):
    """Run today's script, and end each node's turn once the script waits for it. Return what the script has said."""
    told = ""
    command = user.command("sh new/install.sh", online=True)
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as script:
        for line in script.stdout:
            told += line
            for node in waited_for:
                if f"for the agents in {node.home} " in line:
                    node.end_turn()
    assert script.returncode == 0, told
    return told


def versions(user):
    return list(user.files.glob(".local/share/zenmesh/versions/*"))


def test_no_turn_is_lost_in_an_upgrade(tmp_path):
    with user_of(PREVIOUS, tmp_path) as alice:
        (old,) = versions(alice)
        restarted = [Node(alice, "service", "--service"), Node(alice, "background", "--background")]
        terminal = Node(alice, "terminal", "> terminal.log 2>&1 &")
        pid = terminal.pid()
        for node in (*restarted, terminal):
            node.begin_turn()

        told = upgrade(alice, *restarted)
        for node in restarted:
            assert node.runs_from(CURRENT)
            assert node.accepted() == {"service": "price", "background": "currency"}[node.name]
        assert f"The node in {terminal.home} (process {pid}) will keep running the old version" in told
        terminal.end_turn()
        assert terminal.accepted() == "currency"  # the node loads the code for this only now
        assert (terminal.pid(), terminal.runs_from(old.relative_to(alice.files) / "zenmesh")) == (pid, True)

        # The next upgrade removes what nobody runs from any more, and keeps what somebody does.
        terminal("down")
        node = restarted[-1]
        node.begin_turn()
        assert f"The node in {node.home}" in alice.run("sh new/install.sh --no-restart", online=True).out
        assert (old.exists(), len(versions(alice)), node.runs_from(CURRENT)) == (False, 2, False)
        node.end_turn()
        assert node.accepted() == {"service": "price", "background": "currency"}[node.name]
        alice.run("zenmesh service install --home service")
        assert restarted[0].runs_from(CURRENT)

        assert "Removed the service" in alice.run("sh new/install.sh --uninstall").out
        assert [
            path for top in (".local/bin", ".local/share") for path in (alice.files / top).rglob("zenmesh*")
        ] == []


def test_a_service_of_the_oldest_install_is_restarted_with_this_release(tmp_path):
    """0.5 has another install directory, and its service runs a module that no longer exists."""
    with user_of("0.5", tmp_path) as alice:
        service = Node(alice, "service", "--service")
        assert service.runs_from(OF_UV)
        service.begin_turn()
        upgrade(alice, service)
        assert service.runs_from(CURRENT)
        assert service.accepted() == "price"
        assert not (alice.files / OF_UV).exists()


@pytest.mark.soak
def test_a_downgrade_also_restarts_the_nodes(tmp_path):
    with user_of(PREVIOUS, tmp_path) as alice:
        nodes = Node(alice, "service", "--service"), Node(alice, "background", "--background")
        upgrade(alice)
        assert {node("status")["version"] for node in nodes} == {VERSION}
        alice.run("cp new/install.sh old && sh old/install.sh", online=True)
        assert {node("status")["version"] for node in nodes} == {f"{PREVIOUS}.0"}
        assert all(node.runs_from(CURRENT) for node in nodes)
