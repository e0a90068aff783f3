"""The secret's file and the fleet's options: ordinary files and hosts work, and a mistake makes no home."""

from __future__ import annotations

import stat
from pathlib import Path

import pytest

from bootstrap.daemon.pools import sandbox_of
from bootstrap.daemon.secret_watch import SecretFile
from bootstrap.home.config import override, seed_host
from bootstrap.home.home import Home
from bootstrap.home.running_settings import needs_restart
from bootstrap.home.secret_file import read_secret
from bootstrap.identity.founding import found_home, genesis_of
from frontends.cli.main import main
from frontends.cli.maintenance.doctor_checks import State, _clones, _Subject, examine
from frontends.cli.maintenance.service import save_options
from frontends.cli.node.fleet import parse_fleet_options
from tests.support.trees import sh


def test_a_secret_is_private_and_is_replaced_only_on_request(tmp_path: Path, capsys) -> None:
    file = tmp_path / "secret"
    assert main(["federation", "secret", str(file)]) == 0
    first = read_secret(file)
    assert stat.S_IMODE(file.stat().st_mode) == 0o600
    assert first.text not in (shown := capsys.readouterr().out)
    assert "For a single server, use 1" in shown
    assert main(["federation", "secret", str(file)]) == 2
    assert read_secret(file) == first
    file.chmod(0o640)
    assert main(["federation", "secret", str(file), "--replace"]) == 0
    assert read_secret(file) != first
    assert stat.S_IMODE(file.stat().st_mode) == 0o640


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_printed_secret_works_when_saved_by_shell_redirection(tmp_path: Path, capsys, encoding: str) -> None:
    assert main(["federation", "secret", "-"]) == 0
    printed = capsys.readouterr().out
    (tmp_path / "secret").write_text(printed, encoding, newline="\r\n")
    assert read_secret(tmp_path / "secret").text == printed.strip()


@pytest.mark.parametrize(
    ("content", "options", "said"),
    [
        (None, ["--expect", "3"], "--expect requires --secret-file"),
        (None, ["--autopilot"], "--autopilot requires --secret-file"),
        (None, ["--secret-file", "FILE"], "no such file"),
        (b"hunter2\n", ["--secret-file", "FILE"], "may be guessable"),
        (b"\xff\x00\xfe", ["--secret-file", "FILE"], "cannot use the secret file"),
        ("good", ["--secret-file", "FILE", "--bootstrap", "http://seed"], "HOST:PORT"),
        ("good", ["--secret-file", "FILE", "--federation", "My Lab"], "federation"),
        ("good", ["--secret-file", "FILE", "--join", "-"], "--join cannot be used with --secret-file"),
    ],
)
def test_invalid_command_line_is_rejected_before_a_home_is_created(
    tmp_path: Path, capsys, content, options, said
) -> None:
    file = tmp_path / "secret"
    if content == "good":
        main(["federation", "secret", str(file)])
    elif content:
        file.write_bytes(content)
    assert main(["up", "--home", str(tmp_path / "home"), *(one.replace("FILE", str(file)) for one in options)]) == 2
    error = " ".join(capsys.readouterr().err.split())
    assert said in error
    assert "hunter2" not in error
    assert not (tmp_path / "home").exists()


@pytest.mark.parametrize(
    ("typed", "multiaddr"),
    [
        ("seed", "/dns/seed/tcp/4150"),
        ("mesh.default.svc.cluster.local.:9", "/dns/mesh.default.svc.cluster.local./tcp/9"),
        ("192.0.2.1", "/ip4/192.0.2.1/tcp/4150"),
        ("192.0.2.1:9", "/ip4/192.0.2.1/tcp/9"),
        ("2001:db8::1", "/ip6/2001:db8::1/tcp/4150"),
        ("[2001:db8::1]:9", "/ip6/2001:db8::1/tcp/9"),
        ("/dns4/seed/tcp/9", "/dns4/seed/tcp/9"),
    ],
)
def test_seed_host_is_parsed_in_common_formats(typed: str, multiaddr: str) -> None:
    assert seed_host(typed) == multiaddr


@pytest.mark.parametrize("typed", ["", "a b", "seed:0", "seed:70000", "192.0.2.300", "/dnsaddr/seed", "[seed]"])
def test_invalid_seed_host_is_rejected(typed: str) -> None:
    with pytest.raises(ValueError, match=r"HOST|port|address"):
        seed_host(typed)


def test_a_member_whose_secret_file_is_gone_says_so(tmp_path: Path) -> None:
    gone = SecretFile(str(tmp_path / "secret"))
    assert gone.secret is None
    assert "admits nobody" in gone.warnings()[0]
    assert SecretFile("").warnings() == []


@pytest.mark.sandbox
def test_the_sandbox_hides_the_secret_file(tmp_path: Path) -> None:
    home = found_home(tmp_path / "home", "alpha", "demo", "lan", ())
    main(["federation", "secret", str(tmp_path / "secret")])
    config = override(home.config(), secret_file=str(tmp_path / "secret"))
    assert (tmp_path / "secret").resolve() in sandbox_of(home, config).hidden


def test_doctor_reports_a_missing_secret_and_does_not_advise_founding(tmp_path: Path) -> None:
    home = found_home(tmp_path / "home", "alpha", "demo", "lan", ["/ip4/127.0.0.1/tcp/0"])
    save_options(home, {"secret_file": str(tmp_path / "secret")})
    checks = {check.name: check for check in examine(home.path)}
    assert checks["secret"].state is State.FAILED
    assert "using its secret" in checks["federation"].advice
    main(["federation", "secret", str(tmp_path / "secret")])
    assert "secret" not in [check.name for check in examine(home.path)]


def test_saved_fleet_options_differ_only_from_changed_ones(tmp_path: Path) -> None:
    home, file = found_home(tmp_path / "home", "alpha", "demo", "lan", ()), tmp_path / "secret"
    main(["federation", "secret", str(file)])
    save_options(home, parse_fleet_options(home.path, file, 3, "lab", ["seed"]).settings())
    assert not needs_restart(home, parse_fleet_options(home.path, file, 3, "lab", ["seed"]).settings())
    assert not needs_restart(home, parse_fleet_options(home.path, None, None, None, []).settings())
    assert needs_restart(home, parse_fleet_options(home.path, file, 1, "lab", ["seed"]).settings())
    assert needs_restart(home, parse_fleet_options(home.path, file, 3, "lab", ["other"]).settings())


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("before", "options", "after"),
    [
        ("6", ["--abandon"], 8),
        ("8", ["--abandon", "--rules", "2"], 2),
        ("2", ["--switch"], 8),
    ],
)
def test_a_new_federation_has_rules_8_unless_others_are_specified(
    tmp_path: Path, before: str, options: list[str], after: int
) -> None:
    home = ["--home", str(tmp_path / "home")]
    assert main(["init", "--swarm", "web1", "--project", "shop", *home]) == 0
    assert main(["federation", "create", "--name", "old", "--rules", before, *home]) == 0
    assert main(["federation", "create", "--name", "new", *options, *home]) == 0
    genesis = genesis_of(Home(tmp_path / "home"))
    assert genesis is not None
    assert (genesis.name, genesis.version) == ("new", after)


@pytest.mark.parametrize(("cloned", "command"), [("web1", "`mv /data /data.copied "), ("web2", "`zenmesh status`")])
def test_doctor_does_not_send_a_copied_fleet_machine_for_a_ticket(cloned: str, command: str) -> None:
    status = {"swarm": "web1", "fleet": {"expect": 3}, "clones": [{"swarm": cloned, "reason": "two nodes"}]}
    (check,) = _clones(_Subject(home=Home(Path("/data")), status=status))
    assert command in check.advice


def test_command_for_a_copied_home_keeps_the_settings_but_not_the_identity(tmp_path: Path) -> None:
    home = Home.create(tmp_path / "my node", {"swarm": "web1", "project": "shop", "replace_voter_after_s": 7}, {})
    status = {"swarm": "web1", "fleet": {"expect": 3}, "clones": [{"swarm": "web1", "reason": "two nodes"}]}
    (check,) = _clones(_Subject(home=home, status=status))
    sh(tmp_path, check.advice.split("`")[1])
    config = Home.create(home.path, {"swarm": "web2"}, {}).config()
    assert (config.swarm, config.project, config.replace_voter_after_s) == ("web2", "shop", 7)
