"""Commands that manage the home: `init`, `recover`, `home export` and `home restore`, plus `version`."""

from __future__ import annotations

from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Literal

from bootstrap.home.format import home_option
from frontends.cli.asking import Result, home_of, print_result, typed_ticket, warn
from frontends.cli.console import facts, say
from frontends.cli.maintenance.certificates import RootOption
from frontends.cli.node.recovery_text import shared_tasks_text, show_restored_tasks
from frontends.cli.options import HomeOption, JsonOption, ListenOption, argument, option
from wire.errors import UsageError

if TYPE_CHECKING:
    from bootstrap.home.home import Home


def init(
    swarm: Annotated[str, option("--swarm NAME", "The name of this swarm.")],
    project: Annotated[str, option("--project NAME", "The project that the swarm's agents work on.")],
    home: HomeOption = None,
    profile: Annotated[
        Literal["lan", "wan", "spec"],
        option("--profile", "Use timeouts suited to a LAN (lan), the internet (wan), or slow links (spec)."),
    ] = "lan",
    listen: ListenOption = None,
    backup_of: Annotated[
        str | None,
        option(
            "--backup-of TICKET",
            "Create a backup of the swarm that issued this ticket. Use - to read it from standard input.",
        ),
    ] = None,
    as_json: JsonOption = False,
) -> None:
    """Create a home with the keys and state of a new swarm.

    With --backup-of, create the home of a backup node instead.
    """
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
        print_result(backup, as_json, _show_backup)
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
    print_result(result, as_json, _show_init)


def _kept_profile(home: Home, profile: str, listen: list[str] | None) -> str:
    """Return the new home's profile. Warn if an existing config.toml overrides --profile or --listen."""
    from bootstrap.home.config import override

    config = home.config()
    if profile not in ("lan", config.profile):
        warn(f"--profile has no effect, because {home.config_file} sets `profile`")
    if override(config, listen=listen or None) != config:
        warn(f"--listen has no effect, because {home.config_file} sets `listen`")
    return config.profile.value


def _show_backup(result: Result) -> None:
    facts({"home": result["home"], "backup of": result["swarm"], "node": result["peer_id"]})
    say("")
    say("Next, run `zenmesh up` here. Then run this on the queen's node, with the root key:")
    say(f"`zenmesh backup add {result['request']}`.")
    say("The request file contains no secrets, so you can copy it there by any means.")


def _show_init(result: Result) -> None:
    facts({"home": result["home"], "swarm": result["swarm"], "node": result["peer_id"]})
    say("")
    say(f"The root key is in {result['root_key']}. Anyone who has it controls the swarm.")
    say("Once this swarm belongs to a federation, move the key offline. Only a few commands need it,")
    say("such as `zenmesh renew`, `zenmesh backup` and `zenmesh recover`.")
    say("Next, run `zenmesh up` to create a federation, or `zenmesh up --join -` to join one with a ticket.")


def recover(
    new_term: Annotated[
        bool, option("--new-term", "Start a new term: generate a new queen key and revoke the old one.")
    ] = False,
    alone: Annotated[
        bool, option("--alone", "Confirm the term with the root key alone, when there are no other voters.")
    ] = False,
    root_key: RootOption = None,
    home: HomeOption = None,
    as_json: JsonOption = False,
) -> None:
    """Replace the queen key after a restore or key theft. The swarm starts a new term.

    On a backup, this forces a takeover, and loses the changes that the backup has not received.
    """
    if not new_term:
        raise UsageError(
            "recover requires --new-term, which generates a new queen key and permanently revokes the old one"
        )
    from bootstrap.identity.founding import begin_new_term
    from mesh.runtime import clock

    found = home_of(home)
    term = begin_new_term(found, root_key, clock.wall_ms(), alone=alone)
    result = {"home": str(found.path), **asdict(term), **_shared_tasks_of(found)}
    print_result(result, as_json, _show_recover if term.term else lambda _: _show_adopted(found))


def _show_adopted(home: Home) -> None:
    say(f"The old root key is now in {home.keys}. The new term will start when this home joins.")
    if home.pending_join() is None:
        say(f"Next, run `zenmesh up --join -{home_option(home.path)}` with a ticket from a member.")
    else:
        say(f"Next, run `zenmesh up{home_option(home.path)}`.")
    say(
        "Once `zenmesh status` shows that the node is ready, delete root.key from the home and keep your offline"
        " copy."
    )


def _show_recover(result: Result) -> None:
    if result["shared_tasks"]:
        say(f"This home keeps {shared_tasks_text(result['shared_tasks'])}")
    term = f"term {result['term']} of {result['swarm']}"
    up = f"`zenmesh up{home_option(Path(result['home']))}`"
    if result["ordered"]:
        say(f"{term} has started, confirmed by the root key.")
        say(f"Next, run {up}.")
        return
    what = (
        "is already prepared and is waiting for the federation"
        if result["waiting"]
        else "will begin when the node next starts"
    )
    say(f"{term} {what}.")
    if result["confirmable"]:
        say(
            f"Next, run {up}. The node can write once the federation has committed the new term: see `zenmesh"
            " status`."
        )
        return
    say(
        "This home knows of no other voting member. If this swarm is the only member, run this command again with"
        " --alone."
    )
    say(
        f"Otherwise, start the node with {up} so that other voters can confirm the term. If there are no other"
        " voters, wait until"
    )
    say("the members are online, since they have the newer blocks. Then stop the node and use --alone.")


def export(
    file: Annotated[Path, argument("FILE", "The archive to create. An existing file is never overwritten.")],
    with_root_key: Annotated[bool, option("--with-root-key", "Include the root key.")] = False,
    home: HomeOption = None,
    as_json: JsonOption = False,
) -> None:
    """Export the whole home to an archive. The archive contains keys, so keep it secret."""
    from bootstrap.home.archive import export_home

    found = home_of(home)
    names = export_home(found, file, with_root_key=with_root_key)
    result = {"home": str(found.path), "file": str(file), "files": len(names), "with_root_key": with_root_key}
    print_result(result | _shared_tasks_of(found), as_json, _show_export)


def _shared_tasks_of(home: Home) -> dict[str, object]:
    import msgspec

    from bootstrap.identity.shared_tasks import describe_shared_tasks

    return {"shared_tasks": msgspec.to_builtins(describe_shared_tasks(home))}


def _show_export(result: Result) -> None:
    say(
        f"Exported {result['files']} files from {result['home']} to {result['file']}. It contains keys, so keep it"
        " secret."
    )
    if result["shared_tasks"]:
        say(f"It has {shared_tasks_text(result['shared_tasks'])}")
        if result["shared_tasks"]["finished"] is None:
            say("Start the node, so that it repairs shared.db from the other voters. Then export the home again.")
    if not result["with_root_key"]:
        say("The root key is not included.")


def restore(
    file: Annotated[Path, argument("FILE", "An archive from `zenmesh home export`.")],
    home: HomeOption = None,
    as_json: JsonOption = False,
) -> None:
    """Restore a home from an archive. Start a new term with `zenmesh recover` before you start its node."""
    from bootstrap.home.archive import ARCHIVED_CONFIG, restore_home
    from bootstrap.home.home import Home

    restored = restore_home(file, Home.locate(home)).path
    if (restored / ARCHIVED_CONFIG).exists():
        warn(f"kept the existing config.toml. The one from the archive was saved as {restored / ARCHIVED_CONFIG}")
    result = {"home": str(restored), "file": str(file), "restored": True}
    print_result(result | _shared_tasks_of(Home(restored)), as_json, _show_restore)


def _show_restore(result: Result) -> None:
    from bootstrap.home.keyfiles import ROOT, has_key

    say(f"Restored {result['home']} from {result['file']}.")
    show_restored_tasks(result["shared_tasks"])
    home = Path(result["home"])
    recover = "zenmesh recover --new-term"
    if not has_key(home / "keys", ROOT):
        recover += " --root-key FILE"
    say(f"Make sure that the original node never runs again. Next, run `{recover}{home_option(home)}`.")
    say("The new term has no backups. Review the borrowers in config.toml, which may have changed since the export.")


def version(as_json: JsonOption = False) -> None:
    """Show the zenmesh version."""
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
    print_result(result, as_json, lambda result: print(f"zenmesh {VERSION} (Python {result['python']}){built}"))
