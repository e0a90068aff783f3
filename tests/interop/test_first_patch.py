"""Two ordinary users with empty homes go from `sh install.sh` to a first patch, and on to an upgrade and a removal.

uv, Node.js, Claude Code and systemd are real. Only the model is scripted. The tests follow one another.
"""

from __future__ import annotations

import json
import re
import shlex
import shutil
import sys
from pathlib import Path

import pytest

from bootstrap.version import VERSION
from chaos.live.netns import Lan
from lending.gateway import bridge
from tests.support.coding import KEY, repository
from tests.support.installing import copy_source, give_uv
from tests.support.processes import patiently
from tests.support.scripted_model import Say, ScriptedModel, Shell
from tests.support.terminal import CTRL_D, ENTER, Terminal
from tests.support.user_session import UserSession

pytestmark = [pytest.mark.processes, pytest.mark.netns, pytest.mark.systemd, pytest.mark.first]

ROOT = Path(__file__).parents[2]
ODD = "odd 100%h $HOME ${USER} \"q\" 'r' \\n;"


@pytest.fixture(scope="module")
def model():
    with ScriptedModel(KEY) as model:
        yield model


@pytest.fixture(scope="module")
def users(model):
    """Yield Alice, who has a checkout, and Bob, who has only `install.sh`, a URL and a home that needs quoting."""
    to_model = [sys.executable, "-I", "-S", bridge.__file__, str(model.port), str(model.socket)]
    with Lan(2) as lan, UserSession("alice", lan, 0, before=to_model) as alice:
        with UserSession("bob", lan, 1, home="bob o'neil") as bob:
            source = copy_source(alice.files / "zenmesh")
            shutil.copytree(repository(source, {}), bob.files / "origin")
            shutil.copy(source / "install.sh", bob.files)
            repository(bob.files / "shop", {"cart.py": "def total(prices):\n    return max(prices)\n"})
            give_uv(bob.files)  # Alice's install covers the download of uv, and the compilation
            alice.give()
            bob.give()
            yield alice, bob


def service(user, options=""):
    return user.run(f"zenmesh service status --json {options}").json


def head(user, directory):
    return user.run(f"git -C {directory} rev-parse --short=12 HEAD").out.strip()


def test_five_commands_lend_and_four_borrow(users, model):
    alice, bob = users
    told = alice.type("sh zenmesh/install.sh", online=True).out
    assert f"commit {head(alice, 'zenmesh')}\n" in told
    assert "loginctl enable-linger" in alice.type("zenmesh up --service --swarm alice --project shop").out
    alice.type(f"echo {KEY} > model.key")
    lend = "zenmesh lend coder --preset claude --install --to bob --key-file ~/model.key"
    assert "closed, no network" in alice.type(f"{lend} --model-url {model.url}", online=True).out
    ticket = re.search(r"zm1\w+", alice.type("zenmesh invite").out)[0]

    model.on("make the failing test pass", Shell("sed -i s/max/sum/ cart.py"), Say("It adds them now."))
    bob.type('sh install.sh "file://$HOME/origin"', online=True)
    bob.type(f"echo {ticket} | zenmesh up --service --swarm bob --join -")
    bob.type("zenmesh trust alice")
    submit = 'zenmesh task submit --type coder --repo shop --text "make the failing test pass" --wait --apply'
    assert bob.type(submit).out == "It adds them now.\n"
    assert "return sum(prices)" in (bob.files / "shop" / "cart.py").read_text()
    assert (len(alice.typed), len(bob.typed)) == (5, 4)
    assert "downloading" not in alice.run("zenmesh lend coder --preset claude --install").err


def test_the_libraries_have_the_locked_versions(users):
    (packages,) = users[0].files.glob(".local/share/zenmesh/versions/*/zenmesh/lib/*/site-packages")
    have = {re.sub("[_.]", "-", name).lower() + f"=={version}" for name, version in distributions(packages)}
    locked = set(re.findall(r"^\S+==\S+", (ROOT / "requirements-dev.lock").read_text(), re.MULTILINE))
    assert {one for one in have - locked if not one.endswith("+zenmesh.shim")} == {f"zenmesh=={VERSION}"}


def distributions(packages):
    return [path.name.removesuffix(".dist-info").split("-") for path in packages.glob("*.dist-info")]


def test_the_service_comes_back_after_a_crash_and_a_power_cut(users):
    _, bob = users
    before = service(bob)
    bob.run(f"kill -9 {before['pid']}")
    assert any(
        now["state"] == "running" and now["pid"] != before["pid"] for now in (service(bob) for _ in patiently(90))
    )
    assert "listening on /ip4/" in bob.run("zenmesh service logs").out
    assert "service: zenmesh is running, but will stop when you log out" in bob.run("zenmesh doctor", check=False).out
    bob.power_off()
    bob.boot()
    assert any(service(bob)["state"] == "running" for _ in patiently(90))


def test_a_second_home_with_an_odd_name_has_its_own_service(users):
    _, bob = users
    home, first = f"--home {shlex.quote(ODD)}", service(bob)
    refused = bob.run(f"zenmesh up --service {home}", check=False)
    assert (refused.code, "in use" in refused.err) == (1, True)
    assert service(bob, home)["state"] == "not installed"

    bob.run(f"zenmesh up --service {home} --listen /ip4/127.0.0.1/tcp/4151 --no-mdns")
    bob.run(f"zenmesh lend word {home} --env WORD -- printenv WORD")
    assert "WORD is not set for the service" in bob.run(f"zenmesh doctor {home}", check=False).out
    bob.run(f"WORD={shlex.quote(ODD)} zenmesh service install {home}")
    assert bob.run(f"zenmesh task submit {home} --type word --text x --wait").out == f"{ODD}\n"
    second = service(bob, home)
    assert bob.run(f"zenmesh up --service --json {home}").json["pid"] == second["pid"]
    assert (second["home"], service(bob)) == (str(bob.home / ODD), first)
    assert bob.run(f"systemd-analyze --user verify {shlex.quote(second['file'])}").err == ""


def test_the_script_upgrades_and_restarts_the_services(users):
    _, bob = users
    before = service(bob)
    bob.run("git -C origin -c user.name=Test -c user.email=test@example.org commit -q --allow-empty -m Next")
    assert bob.run("sh install.sh", online=True).out.count("Restarted the service") == 2
    assert bob.run("zenmesh version --json").json["commit"] == head(bob, "origin")
    assert service(bob)["pid"] not in (before["pid"], None)

    bob.run("sed -i 's/^trio==[0-9.]*/trio==0.1.0/' origin/requirements-dev.lock")
    assert bob.run("sh origin/install.sh", online=True, check=False).code == 1
    assert bob.run("zenmesh version --json").json["commit"] == head(bob, "origin")


def test_uninstall_script_removes_everything_except_the_homes(users):
    alice, bob = users
    assert json.loads(alice.run("zenmesh service uninstall --json").out)["removed"]
    assert alice.run("zenmesh status", check=False).code == 3
    assert bob.run("sh install.sh --uninstall").out.count("Removed the service") == 2
    assert bob.run("systemctl --user list-units --all --no-legend 'zenmesh*'").out == ""
    assert [path for top in (".local/bin", ".local/share", ".config") for path in left(bob.files / top)] == []
    assert (bob.files / ".zenmesh" / "keys" / "root.key").exists()


def left(directory):
    return [path.name for path in directory.rglob("zenmesh*")]


def test_single_user_gets_to_an_applied_change_in_one_terminal(users, model):
    """Alice starts over, but keeps the downloaded agent, since nodes run only where no registry is reachable."""
    alice, _ = users
    alice.run("rm -rf .zenmesh")
    cart = repository(alice.files / "shop", {"cart.py": "max\n"}) / "cart.py"
    alice.give()
    line = f"cd shop && TERM=xterm ANTHROPIC_BASE_URL={model.url} zenmesh chat"
    with Terminal(None, ROOT, program=alice.command(line), columns=200) as chat:
        answers = {"background?": "y", "swarm's name": "", "Which agent": "", "Paste your": KEY, "your own use": "y"}
        for question, answer in answers.items():
            chat.shows(question)
            chat.press(answer + ENTER)
        chat.shows("coder at alice")
        chat.enter(model.prompt("Add them.", Shell("echo sum > cart.py"), Say("Done.")))
        chat.shows("1 file to apply")
        chat.enter("/apply")
        chat.shows("Applied changes to 1 file")
        chat.press(CTRL_D)
        assert chat.exit_status() == 0
    assert cart.read_text() == "sum\n"
    assert not re.search(f"queen|12D3Koo|0 of 0|`format`|{KEY}", chat.text)
    assert alice.run("zenmesh lend coder --json").json["pool"]["lend_to"] == []
    pid = alice.run("zenmesh status --json").json["pid"]
    assert "Stopped the node" in alice.run("sh zenmesh/install.sh --uninstall").out
    assert any(not alice.run(f"cat /proc/{pid}/cmdline", check=False).out for _ in patiently(60))
