"""Commands about the home itself: `init`, `recover`, `home export`, `home restore`, `version`."""

from __future__ import annotations

from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Literal

import typer

from bootstrap.home.format import home_option
from frontends.cli.asking import Result, hand_over, home_of, typed_ticket, warn
from frontends.cli.console import facts, say
from frontends.cli.maintenance.certificates import RootOption
from frontends.cli.options import HomeOption, JsonOption
from wire.errors import UsageError

if TYPE_CHECKING:
    from bootstrap.home.home import Home


def init(
    swarm: Annotated[str, typer.Option("--swarm", metavar="NAME", help="The name of this swarm.")],
    project: Annotated[str, typer.Option("--project", metavar="NAME", help="The project that its agents work on.")],
    home: HomeOption = None,
    profile: Annotated[
        Literal["lan", "wan", "spec"],
        typer.Option("--profile", help="Timeouts: for a LAN, the internet, or slow links."),
    ] = "lan",
    listen: Annotated[
        list[str] | None, typer.Option("--listen", metavar="MULTIADDR", help="Listen on this address. Repeatable.")
    ] = None,
    backup_of: Annotated[
        str | None,
        typer.Option(
            "--backup-of", metavar="TICKET", help="Be a backup of the swarm that made this ticket (- reads it)."
        ),
    ] = None,
    as_json: JsonOption = False,
) -> None:
    """Make a home, with the keys and the state of one swarm. --backup-of makes the home of a backup node."""
    from bootstrap.home.home import Home
    from bootstrap.home.keyfiles import NODE, ROOT, read_key
    from bootstrap.identity.backups import found_backup
    from bootstrap.identity.founding import found_home
    from wire.ids import peer_id_of, swarm_id_of

    if backup_of is not None:
        spare, request = found_backup(
            Home.locate(home), swarm, project, profile, listen or [], typed_ticket(backup_of)
        )
        backup = {
            "home": str(spare.path),
            "swarm": swarm,
            "swarm_id": request.swarm.hex(),
            "project": project,
            "profile": _kept_profile(spare, profile, listen),
            "peer_id": request.peer,
            "request": str(spare.backup_file),
        }
        hand_over(backup, as_json, _show_backup)
        return
    made = found_home(Home.locate(home), swarm, project, profile, listen or [])
    result = {
        "home": str(made.path),
        "swarm": swarm,
        "swarm_id": swarm_id_of(read_key(made.keys, ROOT).public).hex(),
        "project": project,
        "profile": _kept_profile(made, profile, listen),
        "peer_id": peer_id_of(read_key(made.keys, NODE).public),
        "root_key": str(made.keys / ROOT.file),
    }
    hand_over(result, as_json, _show_init)


def _kept_profile(home: Home, profile: str, listen: list[str] | None) -> str:
    """Return the new home's profile. Warn if a config.toml that was there overrules an option."""
    from bootstrap.home.config import override

    config = home.config()
    if profile not in ("lan", config.profile):
        warn(f"--profile changes nothing: {home.config_file} sets `profile`")
    if override(config, listen=listen or None) != config:
        warn(f"--listen changes nothing: {home.config_file} sets `listen`")
    return config.profile.value


def _show_backup(result: Result) -> None:
    facts({"home": result["home"], "backup of": result["swarm"], "node": result["peer_id"]})
    say("")
    say("Next: `zenmesh up` here; and on the node of the queen, with the root key:")
    say(f"`zenmesh backup add {result['request']}`.")
    say("The request holds nothing secret: copy it there in any way.")


def _show_init(result: Result) -> None:
    facts({"home": result["home"], "swarm": result["swarm"], "node": result["peer_id"]})
    say("")
    say(f"The root key is {result['root_key']}: whoever holds it owns the swarm.")
    say("Once this swarm belongs to a federation, move it offline. Only rare commands need it,")
    say("such as `zenmesh renew`, `zenmesh backup` and `zenmesh recover`.")
    say("Next: `zenmesh up` founds a federation, and `zenmesh up --join -` joins one with a ticket.")


def recover(
    new_term: Annotated[
        bool, typer.Option("--new-term", help="Begin a new term: make a new queen key and revoke the old one.")
    ] = False,
    alone: Annotated[
        bool, typer.Option("--alone", help="No other member votes: the root key itself confirms the term.")
    ] = False,
    root_key: RootOption = None,
    home: HomeOption = None,
    as_json: JsonOption = False,
) -> None:
    """Replace the queen key after a restore or a theft. The swarm begins a new term."""
    if not new_term:
        raise UsageError(
            "recover needs --new-term: the swarm gets a new queen key, and the old key is revoked permanently"
        )
    from bootstrap.identity.founding import begin_new_term
    from mesh.runtime import clock

    found = home_of(home)
    term = begin_new_term(found, root_key, clock.wall_ms(), alone=alone)
    result = {"home": str(found.path), **asdict(term)}
    hand_over(result, as_json, _show_recover if term.term else lambda _: _show_adopted(found))


def _show_adopted(home: Home) -> None:
    say(f"This home has the old root key now, in {home.keys}. Its new term begins when it joins.")
    if home.pending_join() is None:
        say(f"Next: `zenmesh up --join -{home_option(home.path)}` with a ticket from a member.")
    else:
        say(f"Next: `zenmesh up{home_option(home.path)}`.")
    say("Once `zenmesh status` shows that it is ready, remove root.key there, and keep your offline copy.")


def _show_recover(result: Result) -> None:
    term = f"term {result['term']} of {result['swarm']}"
    up = f"`zenmesh up{home_option(Path(result['home']))}`"
    if result["ordered"]:
        say(f"{term} has begun: the root key has confirmed it.")
        say(f"Next: {up}.")
        return
    what = "is prepared already and waits for the federation" if result["waiting"] else "begins at the next start"
    say(f"{term} {what}.")
    if result["confirmable"]:
        say(f"Next: {up}. Writing begins when the federation has ordered the term: see `zenmesh status`.")
        return
    say("This home knows no other member that votes. If it is the only member, run this again with --alone.")
    say(f"Otherwise start the node with {up}. Other voters confirm the term. If there are none, wait until")
    say("the members are online, since they have the newer blocks. Then stop the node, and use --alone.")


def export(
    file: Annotated[Path, typer.Argument(metavar="FILE", help="The archive to write; never overwritten.")],
    with_root_key: Annotated[bool, typer.Option("--with-root-key", help="Include the root key.")] = False,
    home: HomeOption = None,
    as_json: JsonOption = False,
) -> None:
    """Write the whole home into one file. The file contains keys, so keep it secret."""
    from bootstrap.home.archive import export_home

    found = home_of(home)
    names = export_home(found, file, with_root_key=with_root_key)
    result = {"home": str(found.path), "file": str(file), "files": len(names), "with_root_key": with_root_key}
    hand_over(result, as_json, _show_export)


def _show_export(result: Result) -> None:
    say(f"{result['files']} files of {result['home']} are in {result['file']}. It contains keys: keep it secret.")
    if not result["with_root_key"]:
        say("The root key is not in it.")


def restore(
    file: Annotated[Path, typer.Argument(metavar="FILE", help="The archive.")],
    home: HomeOption = None,
    as_json: JsonOption = False,
) -> None:
    """Make a home from an archive. Begin a new term before you start its node."""
    from bootstrap.home.archive import ARCHIVED_CONFIG, restore_home
    from bootstrap.home.home import Home

    restored = restore_home(file, Home.locate(home)).path
    if (restored / ARCHIVED_CONFIG).exists():
        warn(f"the config.toml that was there stays. That of the archive is in {restored / ARCHIVED_CONFIG}")
    result = {"home": str(restored), "file": str(file), "restored": True}
    hand_over(result, as_json, _show_restore)


def _show_restore(result: Result) -> None:
    from bootstrap.home.keyfiles import ROOT, has_key

    say(f"{result['home']} is restored from {result['file']}.")
    home = Path(result["home"])
    recover = "zenmesh recover --new-term"
    if not has_key(home / "keys", ROOT):
        recover += " --root-key FILE"
    say(f"Make sure that the node it was taken from never runs again. Next: `{recover}{home_option(home)}`.")
    say("The new term has no backups. Check in config.toml to whom you lend: it is as old as the archive.")


def version(as_json: JsonOption = False) -> None:
    """Show the version of zenmesh."""
    from platform import python_version

    from bootstrap.home.format import FORMAT
    from bootstrap.version import VERSION, commit
    from wire.types import Channel

    result = {
        "version": VERSION,
        "commit": commit(),
        "python": python_version(),
        "home_format": FORMAT,
        "protocols": [channel.value for channel in Channel if channel.value.startswith("/")],
    }
    built = f", commit {result['commit']}" if result["commit"] else ""
    hand_over(result, as_json, lambda result: print(f"zenmesh {VERSION} (Python {result['python']}){built}"))
