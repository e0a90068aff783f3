"""Creates a swarm, a federation or a term: generates keys, signs certificates, and saves both in the home.

| step | creates | is complete when this file exists |
|---|---|---|
| `found_home` | the root key, the node key and the first queen key | `format` |
| `found_federation` | a new genesis that contains this swarm's certificate | `genesis` |
| `save_pending_join` | a certificate, if the federation's ID is already known | `join.ticket` |
| `begin_new_term` | the next queen key, and a certificate for that key | `member.cert` |

The root key signs only certificates and the genesis. Every step except `found_home` holds the home's lock, so that
the node cannot run at the same time, and ends with one atomic write. If a step is interrupted, the next attempt
reuses the files that were already written. Callers pass in the current time, and randomness comes from the operating
system.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Literal

from bootstrap.home.config import read_fields
from bootstrap.home.defaults import read_defaults, write_defaults
from bootstrap.home.home import Home
from bootstrap.home.keyfiles import NODE, ROOT, new_key, queen, queen_terms, read_key, read_key_file, write_key
from bootstrap.home.stored import chain_on_disk
from bootstrap.identity.certificates import JOINING, Claims, certificate_of, certify, certify_term, root_of
from bootstrap.identity.identity import intent_fields
from bootstrap.identity.new_term import note_restore, order_alone
from consensus.certificates import MemberCert, parse_member_cert, year_from
from consensus.chain import Chain
from consensus.fields import NAME_RULE, is_name
from consensus.genesis import VERSION, Genesis, Params, make_genesis, parse_genesis
from consensus.membership import Member
from mesh.protocol.commands import Join
from mesh.protocol.members.intent import EXPIRED, JoinIntent, parse_intent
from mesh.storage.files import POSIX, disk_errors
from wire.errors import ConfigError, NotMember, Rejected, RemoteError, UsageError
from wire.ids import peer_id_of, swarm_id_of

FIRST_TERM = 1
INVITES = Params().max_unvouched_per_inviter


@dataclass(frozen=True, slots=True, kw_only=True)
class NewTerm:
    """The result of preparing a new term, which the swarm's queen uses the next time that its node starts.

    - `waiting`: an earlier attempt had already prepared this term.
    - `ordered`: the term is already recorded on the chain, so it needs no confirmation.
    - `confirmable`: this home knows of another member that can confirm the term.
    """

    swarm: str
    term: int
    waiting: bool = False
    ordered: bool = False
    confirmable: bool = True


def found_home(
    path: Path, swarm: str, project: str, profile: str, listen: Sequence[str], mdns: bool | None = None
) -> Home:
    """Create a home with fresh keys.

    Raises:
        ConfigError: a setting is invalid, or `path` is not empty; nothing was written.
        StoreError: a disk operation failed.
    """
    check_name("swarm", swarm)
    settings: dict[str, object] = {"swarm": swarm, "project": project, "profile": profile}
    if listen:
        settings["listen"] = list(listen)
    if mdns is not None:
        settings["mdns"] = mdns
    return Home.create(path, settings, {name: new_key() for name in (ROOT, NODE, queen(FIRST_TERM))})


def found_federation(
    home: Home,
    name: str,
    admission: Literal["ticket", "vote", "open"],
    wall_ms: int,
    invites: int = INVITES,
    rules: int = VERSION,
) -> Genesis:
    """Create a federation with this home as its only member, and drop any pending join.

    Each member may invite up to `invites` swarms that get the right to vote immediately.

    Raises:
        Rejected: the home already belongs to a federation.
        ConfigError: the name is invalid, or a key is missing.
        HomeInUse: the node is running.
    """
    check_name("federation", name)
    with home.lock():
        _refuse_member(home)
        if home.restored:
            raise ConfigError(str(home.path), "restored", "start a new term first: run `zenmesh recover --new-term`")
        config, root, ends_ms = home.config(), root_of(home), year_from(wall_ms)
        certificate = certificate_of(home, None, root, max(queen_terms(home.keys)), Claims.of(config), ends_ms)
        params = Params(admission=admission, profile=config.profile.value, max_unvouched_per_inviter=invites)
        genesis = parse_genesis(make_genesis(name, params, certificate, wall_ms, root, rules))
        home.write_genesis(genesis.raw)
        home.clear_pending_join()
        return genesis


def check_join(home: Home, operation: Join, wall_ms: int) -> JoinIntent:
    """Validate a join operation for `home` and return its intent.

    Raises:
        Rejected: the ticket has expired.
        UsageError: the operation cannot be parsed, or its target node has the same keys as this home.
        ConfigError: this node's key cannot be read.
    """
    intent = parse_intent(operation)
    if intent.ticket is not None and intent.ticket.expires_ms <= wall_ms:
        raise Rejected(EXPIRED)
    me = str(peer_id_of(read_key(home.keys, NODE).public))
    addresses = (*(intent.ticket.addresses if intent.ticket else ()), intent.peer or "")
    if any(address.endswith(f"/p2p/{me}") for address in addresses):
        rule = "each swarm needs its own keys: run `zenmesh up --join - --home NEW_DIRECTORY`"
        raise UsageError(f"{home.path} is the home of the node that you are trying to join, or a copy of it; {rule}")
    return intent


def save_pending_join(home: Home, operation: Join, wall_ms: int, implied: bool = False) -> None:
    """Save a join request for the node to carry out at its next start, replacing any earlier request.

    Set `implied` if the request comes from `run --bootstrap` rather than an explicit join. A different bootstrap
    address may later replace such a request.

    Raises:
        Rejected: this home already belongs to a federation, or the ticket has expired.
        UsageError: the operation cannot be parsed, or the node is running (HomeInUse).
        ConfigError: the root key, which signs this swarm's certificate, is not in the home.
    """
    intent = check_join(home, operation, wall_ms)
    with home.lock():
        _refuse_member(home)
        federation = intent.federation or (intent.ticket.federation if intent.ticket else None)
        if federation is None:
            root_of(home)  # needed later, when the federation is known
        else:
            certify(home, federation, wall_ms, intent.ticket.expires_ms if intent.ticket else 0)
        home.write_pending_join(intent_fields(intent) | ({"implied": "yes"} if implied else {}))


def begin_new_term(home: Home, root_file: Path | None, wall_ms: int, *, alone: bool = False) -> NewTerm:
    """Prepare this swarm's next term: create a new queen key, and sign a certificate for it.

    The term begins once the federation has recorded it on the chain. Until then, calling this function again has no
    effect. No acknowledged record is lost, because the federation closes the old term at the last record that its
    members have stored. On a backup, this forces a takeover, and its copy of the work is treated as restored.

    Set `alone` to assert that there are no other voters. The root key then starts the term immediately. If the home
    is new and has no federation, it adopts the key in `root_file` as its root key.

    Raises:
        NotMember: this home does not belong to a federation, and `root_file` is not given.
        Rejected: `alone` is set, but this home knows of other voters.
        ConfigError: the root key is missing or belongs to another swarm.
        HomeInUse: the node is running.
    """
    with home.lock():
        genesis = genesis_of(home)
        if genesis is None and root_file is not None and not home.restored:
            return _adopt_root_key(home, root_file)
        if genesis is None:
            return _fresh_start(home)
        root = root_of(home, root_file)
        held, chain = _held_certificate(home, genesis), chain_on_disk(home, genesis)
        swarm = swarm_id_of(root.public)
        member, known_ms = chain.member(swarm), max(chain.time_ms, genesis.created_ms)
        if held is not None and held.body.root_key != root.public:
            where = root_file or home.keys / ROOT.file
            raise ConfigError(str(where), "another swarm's key", f"provide the root key of {held.name!r}")
        lone = chain.decides_alone(swarm)
        if alone and not lone:
            names = ", ".join(one.name for one in chain.members() if one.swarm != swarm)
            raise Rejected(f"this swarm is not the only voter: {names} can confirm the new term; omit --alone")
        if alone and home.restored and any(one.no_vote for one in chain.members()):
            raise Rejected(
                "other members may have newer blocks than this archive: omit --alone, keep the node running until it"
                " has caught up with them, and only then use --alone"
            )
        ordered = member.term if member is not None else FIRST_TERM
        prepared = held is not None and held.term > ordered and held.body.not_after_ms > max(wall_ms, known_ms)
        cert = held
        if cert is None or not prepared or home.restored:
            used = [ordered, held.term if held else ordered, *(queen_terms(home.keys) if home.restored else ())]
            claims, ends_ms = _claims(home, held, member, chain), year_from(wall_ms, known_ms)
            if home.restored:  # a backup in the archive may have been removed since, because its key was stolen
                claims = replace(claims, backups=())
            if home.restored or _is_forced(home, member):
                note_restore(home)
            raw = certify_term(home, genesis.federation_id, root, max(used) + 1, claims, ends_ms)
            cert = parse_member_cert(raw, genesis.federation_id)
            home.clear_restored()
        if alone:
            order_alone(home, genesis, cert, root, wall_ms)
        return NewTerm(swarm=cert.name, term=cert.term, waiting=cert is held, ordered=alone, confirmable=not lone)


def _is_forced(home: Home, member: Member | None) -> bool:
    """Return True if another node is the swarm's queen, so that this home's copy of the work may be out of date."""
    return member is not None and member.peer != peer_id_of(read_key(home.keys, NODE).public)


def _adopt_root_key(home: Home, file: Path) -> NewTerm:
    """Replace a new home's root key with an existing swarm's root key from `file`. The replaced key is set aside.

    When the new home joins the federation, it starts that swarm's next term.
    """
    if home.backup_file.exists():
        raise NotMember("this backup has not joined a federation yet, so there is nothing to recover")
    root, own = read_key_file(file, ROOT), home.keys / ROOT.file
    with disk_errors(own):
        home.certificate_file.unlink(missing_ok=True)
        if own.exists() and (public := read_key(home.keys, ROOT).public) != root.public:
            POSIX.rename(own, own.with_name(f"unused-{public.hex()[:8]}.key"))
    if not own.exists():
        write_key(home.keys, ROOT, root)
    return NewTerm(swarm=home.config().swarm, term=0)


def rename_swarm(home: Home, name: str) -> None:
    """Rename a swarm that does not belong to a federation yet.

    Raises:
        Rejected: this home already belongs to a federation.
        ConfigError: the name is invalid, a read-only config.toml sets the old name, or the root key is missing.
        HomeInUse: the node is running.
    """
    from bootstrap.home.config_edit import editing  # lazy import: the daemon does not need tomlkit

    check_name("swarm", name)
    with home.lock():
        _refuse_member(home)
        root_of(home, rule=JOINING)  # the root key is needed later to certify the new name
        if "swarm" in read_fields(home.config_file):
            with editing(home.config_file) as file:
                file.set_field("swarm", name)
                file.save()
        else:
            write_defaults(home.path, read_defaults(home.path) | {"swarm": name})


def _claims(home: Home, held: MemberCert | None, member: Member | None, chain: Chain) -> Claims:
    """Return the `Claims` (the fields other than keys) for the swarm's next certificate.

    They are copied from the swarm's entry in the chain or from the stored certificate `held`. Raises ConfigError if
    neither can be used.
    """
    if member is not None and (held is not None or chain.height > 0):
        return Claims.of_member(member)
    if held is not None:
        return Claims.of_certificate(held)
    rule = "cannot determine the previous term: remove this file and `member.cert`, then run `zenmesh join`"
    raise ConfigError(str(home.genesis_file), "in a home with no history", rule)


def genesis_of(home: Home) -> Genesis | None:
    """Return the parsed genesis of the home's federation, or None if it has none. Raises ConfigError."""
    raw = home.genesis()
    try:
        return None if raw is None else parse_genesis(raw)
    except RemoteError as error:
        rule = f"{error}; copy it from another member's home"
        raise ConfigError(str(home.genesis_file), "damaged", rule) from error


def _fresh_start(home: Home) -> NewTerm:
    """Start a new term in a restored home that was archived before it joined a federation.

    This creates a new queen key and removes the old certificate. Raises NotMember if the home was not restored from
    an archive.
    """
    if not home.restored:
        raise NotMember(
            "this home does not belong to a federation, so there is nothing to recover. To rejoin as a previous"
            " member, specify its root key with --root-key FILE"
        )
    term = max(queen_terms(home.keys), default=0) + 1
    write_key(home.keys, queen(term), new_key())
    home.certificate_file.unlink(missing_ok=True)
    home.clear_restored()
    return NewTerm(swarm=home.config().swarm, term=term)


def _held_certificate(home: Home, genesis: Genesis) -> MemberCert | None:
    """Return the home's newest certificate, or None if it is missing or damaged.

    A damaged certificate is not an error, because the new term replaces it.
    """
    try:
        raw = home.certificate()
        if raw is not None:
            return parse_member_cert(raw, genesis.federation_id)
    except (ConfigError, RemoteError):
        return None
    node = peer_id_of(read_key(home.keys, NODE).public)
    return next((certificate for certificate in genesis.members if certificate.peer == node), None)


def _refuse_member(home: Home) -> None:
    genesis = genesis_of(home)
    if genesis is not None:
        what = f"this home already belongs to the federation {genesis.name!r}"
        raise Rejected(f"{what}, and a swarm can only belong to one. Use --switch to move it to another federation")


def check_name(field: str, name: str) -> None:
    """Raise ConfigError unless `name` is a valid swarm name or federation name."""
    if not is_name(name):
        raise ConfigError(field, name, f"a name must be {NAME_RULE}")
