"""Sets up backup queens. The backup machine creates a request, which is then signed with the root key.

1. On the backup machine, `found_backup` creates a node key, a backup key and the file `backup.request`. This step is
   complete once the home's `format` file exists.
2. On the machine with the root key, `named` adds the backup to the swarm's list of backups, or `without` removes it.
   `certified` then signs a certificate with the new list. This step is complete once that certificate is on the
   chain.

`backup.request` marks a home as a backup until the home gets a certificate of its own (`zenmesh recover --new-term`).
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from bootstrap.home.home import Home
from bootstrap.home.keyfiles import BACKUP, NODE, ROOT, has_key, new_key, read_key, read_key_file
from bootstrap.identity.backup_request import Request, write_request
from bootstrap.identity.founding import check_name
from bootstrap.identity.identity import intent_fields
from consensus.certificates import YEAR_MS, Backup, make_member_cert
from consensus.tickets import Ticket, parse_ticket, peek_grant
from mesh.protocol.members.intent import JoinIntent
from wire.errors import ConfigError, UsageError
from wire.ids import PeerId, PublicKey, SwarmId, peer_id_of, swarm_id_of
from wire.keys import SigningKey

MAX_BACKUPS = 8
Row = Mapping[str, Any]  # one member, as the operation `members` returns it


def found_backup(
    path: Path, name: str, project: str, profile: str, listen: Sequence[str], ticket: str
) -> tuple[Home, Request]:
    """Create the home of a backup node for the swarm that issued `ticket`.

    Raises:
        ConfigError: a setting is invalid, or `path` is not empty; nothing was written.
        UsageError: the ticket cannot be parsed.
        StoreError: a disk operation failed.
    """
    check_name("swarm", name)
    parsed = parse_ticket(ticket)
    node, key = new_key(), new_key()
    settings: dict[str, object] = {"swarm": name, "project": project, "profile": profile, "govern": True}
    if listen:
        settings["listen"] = list(listen)
    request = Request(
        federation=parsed.federation,
        swarm=SwarmId(peek_grant(parsed.grant).inviter),
        name=name,
        peer=peer_id_of(node.public),
        key=key.public,
    )

    home = Home.create(path, settings, {NODE: node, BACKUP: key}, lambda made: _keep(made, request, parsed))
    return home, request


def _keep(home: Home, request: Request, ticket: Ticket) -> None:
    write_request(home.backup_file, request)
    home.write_pending_join(intent_fields(JoinIntent(ticket=ticket)))


def named(row: Row, federation: str, request: Request, rank: int | None, until_ms: int) -> list[Backup]:
    """Return a member's backup list, with the backup from `request` added or updated. `row` describes the member.

    `rank` is the backup's position in the order of succession. If it is None, an existing backup keeps its rank and a
    new one is ranked last.

    Raises:
        UsageError: the request is for another swarm or federation, or there are too many backups.
    """
    if (request.federation.hex(), request.swarm.hex()) != (federation, row["swarm_id"]):
        raise UsageError(
            f"this backup was created with a ticket that {row['swarm']} did not issue: run `zenmesh invite` on this"
            " node, and recreate the backup's home with the new ticket"
        )
    if request.name != row["swarm"]:
        raise UsageError(f"the backup was created with `--swarm {request.name}`, but this swarm is {row['swarm']}")
    others = [backup for backup in backups_of(row) if backup.peer != request.peer]
    if len(others) >= MAX_BACKUPS:
        raise UsageError(f"a swarm can have at most {MAX_BACKUPS} backups: remove one first with `zenmesh backup rm`")
    if rank is None:
        last = max((backup.rank for backup in others), default=-1) + 1
        rank = next((backup.rank for backup in backups_of(row) if backup.peer == request.peer), last)
    return [*others, Backup(request.key, request.peer, rank, until_ms)]


def without(row: Row, peer: str) -> list[Backup]:
    """Return a member's backup list without the backup that `find_backup` finds. `row` describes the member."""
    removed = find_backup(row, peer)
    return [one for one in backups_of(row) if one != removed]


def find_backup(row: Row, peer: str) -> Backup:
    """Return the backup whose peer ID starts or ends with `peer`. Raises UsageError unless there is exactly one."""
    found = [one for one in backups_of(row) if one.peer.startswith(peer) or one.peer.endswith(peer)]
    if len(found) != 1:
        what = f"backups match the peer ID {peer!r}" if peer else "backups are registered"
        raise UsageError(f"{len(found) or 'no'} {what}: see `zenmesh backup list`")
    return found[0]


def certified(
    row: Row, federation: str, root: SigningKey, backups: Sequence[Backup], wall_ms: int, until_ms: int | None = None
) -> bytes:
    """Sign a member certificate that lists `backups`. Raises UsageError if `root` is another swarm's root key.

    The certificate is valid until `until_ms`, or for a year by default. If necessary, the validity is extended so
    that the new certificate expires after the member's current one.
    """
    if swarm_id_of(root.public).hex() != row["swarm_id"]:
        raise UsageError(f"this is not the root key of {row['swarm']}")
    return make_member_cert(
        federation=bytes.fromhex(federation),
        name=row["swarm"],
        project=row["project"],
        root=root,
        term=row["term"],
        queen_key=PublicKey(bytes.fromhex(row["queen_key"])),
        peer=PeerId(row["peer_id"]),
        not_after_ms=max(wall_ms + YEAR_MS if until_ms is None else until_ms, row["expires_ms"] + 1),
        weight=max(row["certified_weight"], 1),
        backups=tuple(backups),
    )


def root_key(home: Home, file: Path | None) -> SigningKey:
    """Read the root key from `file` if given, else from the home. Raises ConfigError."""
    if file is None and not has_key(home.keys, ROOT):
        rule = "signing a certificate requires the root key: specify it with `--root-key FILE`"
        raise ConfigError(str(home.keys / ROOT.file), "missing", rule)
    return read_key(home.keys, ROOT) if file is None else read_key_file(file, ROOT)


def backups_of(row: Row) -> list[Backup]:
    return [
        Backup(bytes.fromhex(one["key"]), one["peer_id"], one["rank"], one["expires_ms"]) for one in row["backups"]
    ]
