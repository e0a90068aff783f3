"""`zenmesh relay` on loopback, for two nodes that announce addresses at which nobody listens."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.coding import submit, typed
from tests.support.commands import command, conforms
from tests.support.processes import Federation
from tests.support.relay import NOWHERE, RelayProcess, relays_of, wait_carried


@pytest.mark.processes
def test_a_join_and_a_task_outlive_the_relays_restart(tmp_path: Path) -> None:
    with RelayProcess(tmp_path / "relay") as relay, Federation(tmp_path) as federation:
        conforms(relay.start().started, "relay")
        address, gate = relay.address, tmp_path / "gate"
        alice, bob = (federation.home(name).init().configure(announce=[NOWHERE]) for name in ("alice", "bob"))
        work = f"echo begun >> {tmp_path}/starts; until [ -e {gate} ]; do sleep 0.05; done; echo done"
        alice.lend(type="slow", command=["sh", "-c", work]).create_federation()
        alice.run().wait_ready()
        assert "no effect on a running node" in typed(alice, "up", "--relay", address.text, "--map-port").err
        wrong = address.text.replace(address.token, "0" * len(address.token))
        failure = f"cannot use the relay {address.name}: it does not accept the token"
        assert failure in typed(alice, "up", "--relay", wrong).out
        assert f"connected to the relay {address.name}" in typed(alice, "up", "--relay", address.text).out
        alice.wait_until(relays_of(1), "the relay")
        bob.join(alice.invite())

        relay.kill()
        tried = bob.run().wait_until(lambda status: "Tried" in status["lifecycle_reason"], "what was tried")
        assert f"{NOWHERE} (connection refused); the relay {address.name} (connection refused)" in str(tried)
        assert relay.start().address == address
        bob.wait_ready()
        wait_carried(bob, alice, relay)

        bob.wait_offered("slow")
        task = submit(bob, "work", "--type", "slow")["id"]
        bob.wait_until(lambda _: (tmp_path / "starts").exists(), "the agent at work")
        relay.kill()
        assert "FAIL relay: " in typed(bob, "doctor", check=False).out
        gate.touch()
        relay.start()
        assert bob.cli("task", "wait", task).json["result"] == "done"
        assert (tmp_path / "starts").read_text() == "begun\n"

        bob.kill()
        bob.run().wait_ready()
        shown = [typed(bob, name, "--json", check=False).out for name in ("status", "peers", "doctor")]
        logs = [one.log_path.read_text() for one in (alice, bob, relay)]
        assert address.token not in f"{shown}{logs}{relay.started}{relay.scrape()}{bob.metrics()}"
        assert relay.metrics()["bytes_carried_total"] > 0
        assert {file.stat().st_mode & 0o077 for file in relay.directory.iterdir()} == {0}


def test_invalid_relay_address_creates_no_home_and_is_not_echoed(tmp_path: Path) -> None:
    ran = command("up", "--relay", "/ip4/192.0.2.1/tcp/4151/token/" + "s" * 32, "--home", str(tmp_path / "new"))
    assert (ran.code, "s" * 32 in ran.err) == (2, False)
    assert not (tmp_path / "new").exists()


def test_an_error_in_the_config_does_not_show_a_token(tmp_path: Path) -> None:
    home = tmp_path / "home"
    command("init", "--swarm", "alice", "--project", "shop", "--home", str(home))
    with (home / "config.toml").open("a") as file:
        file.write(f'relays = ["/ip4/192.0.2.1/tcp/4151/p2p/PEER/token/{"s" * 32}"]\n')
    said = command("doctor", "--home", str(home)).out
    assert "relays must appear before the first [table]" in said
    assert "s" * 32 not in said
