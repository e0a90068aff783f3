"""A swarm that founds a federation hears of the others on its LAN, with a command that works as printed."""

from __future__ import annotations

import shlex
from pathlib import Path

import pytest

from bootstrap.client.lan_discover import found_of, switch_advice
from bootstrap.daemon.namesakes import Namesakes
from bootstrap.home.format import home_option
from bootstrap.identity.identity import load_intent
from frontends.cli.first_steps import up
from frontends.cli.maintenance.service import save_options
from frontends.cli.node import nodes, pairing
from mesh.protocol.events import PeerFound
from tests.support.chain_builder import peer
from tests.support.commands import Machine, machine
from tests.support.small_swarms import formed
from wire.errors import Unavailable
from wire.ids import PeerId
from wire.time import SECOND

HOME = Path("/srv/my home")
PLACE = "/ip4/192.168.1.20/tcp/4150"
ALICE = f"{PLACE}/p2p/{peer('alice')}"


def announced(name: str = "lab", federation: str = "ab" * 32, addresses: tuple[str, ...] = (PLACE,)) -> PeerFound:
    attributes = {"zm.swarm": "alice", "zm.fed": federation, "zm.fedname": name, "zm.pair": "1"}
    return PeerFound(source="mdns", peer=PeerId(peer("alice")), addresses=addresses, attributes=attributes)


def advised(line: str) -> list[str]:
    return shlex.split(line.split("`")[-2])


@pytest.fixture
def bob(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Machine:
    """Return a home on Alice's LAN, whose node never starts."""
    monkeypatch.setattr(pairing, "members_nearby", lambda: [found_of(announced())])
    monkeypatch.setattr(nodes, "run_node", lambda *_: None)
    monkeypatch.setattr(up, "up_in_background", lambda *_, **__: {"addresses": []})
    return machine(tmp_path, "bob")


ON_LAN = "--mdns", "--listen", "/ip4/0.0.0.0/tcp/0"


@pytest.mark.parametrize("options", [(), ("--federation", "lab"), ("--federation", "x", "--background", "--json")])
def test_up_lists_other_federations_once_when_it_founds_one(bob: Machine, options: tuple[str, ...]) -> None:
    ran = bob("up", *ON_LAN, *options)
    (line,) = [one for one in (ran.err if "--json" in options else ran.out).splitlines() if "alice is on" in one]
    assert advised(line) == ["zenmesh", "join", "--switch", ALICE, "--home", str(bob.home.path)]
    again = bob("up", *ON_LAN, *options)
    assert "alice" not in again.out + again.err


def test_first_chat_lists_other_federations(bob: Machine, capsys: pytest.CaptureFixture[str]) -> None:
    save_options(bob.home, {"mdns": True})
    up.up_for_chat(str(bob.home.path), ["/ip4/0.0.0.0/tcp/0"])
    assert ALICE in advised(capsys.readouterr().out)


def test_join_is_saved_if_the_member_is_unreachable(bob: Machine, monkeypatch: pytest.MonkeyPatch) -> None:
    def silent(*_: object) -> None:
        raise Unavailable("connection refused")

    monkeypatch.setattr("bootstrap.client.visits.federation_of", silent)
    assert bob.json("join", ALICE)["state"] == "kept"
    assert load_intent(bob.home).ask == (ALICE,)


def test_home_configured_with_a_member_does_not_found_a_federation(bob: Machine) -> None:
    save_options(bob.home, {"bootstrap": [ALICE]})
    assert bob("up").code == 0
    assert bob.home.genesis() is None
    assert load_intent(bob.home).ask == (ALICE,)


@pytest.mark.parametrize(
    ("addresses", "way"),
    [
        (("/ip6/fe80::1/tcp/4150", "/ip4/127.0.0.1/tcp/4150", "/dns4/$(reboot)/tcp/1", PLACE), ALICE),
        (("/dns4/a;reboot/tcp/1",), "-"),
    ],
)
def test_switch_advice_uses_only_a_valid_address(addresses: tuple[str, ...], way: str) -> None:
    line = switch_advice(found_of(announced(addresses=addresses)), HOME)
    assert advised(line) == ["zenmesh", "join", "--switch", way, "--home", str(HOME)]


def test_default_home_needs_no_option(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("ZENMESH_HOME", raising=False)
    assert home_option(Path.home() / ".zenmesh") == ""


def test_lone_node_warns_about_another_federation_with_the_same_name() -> None:
    chain = formed("alpha").node("alpha").context.chain
    namesakes = Namesakes(HOME)
    for harmless in (announced("other"), announced(chain.genesis.name, chain.federation_id.hex())):
        namesakes.hear(harmless, chain, 0)
        assert namesakes.warnings(chain, 0) == []
    namesakes.hear(announced(chain.genesis.name), chain, 0)
    (line,) = namesakes.warnings(chain, 90 * SECOND)
    assert ALICE in advised(line)
    assert namesakes.warnings(chain, 600 * SECOND) == []


def test_a_node_with_teammates_does_not_warn() -> None:
    chain = formed("alpha", "beta").node("alpha").context.chain
    namesakes = Namesakes(HOME)
    namesakes.hear(announced(chain.genesis.name), chain, 0)
    assert namesakes.warnings(chain, 0) == []
