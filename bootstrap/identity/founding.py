"""Starts a swarm, a federation or a term: makes keys, signs certificates, and saves both in the home.

| step | makes | is done once this file is there |
|---|---|---|
| `found_home` | root, node and first queen key | `format` |
| `found_federation` | this swarm's certificate inside a new genesis | `genesis` |
| `keep_join` | nothing, or a certificate for the federation that is known | `join.ticket` |
| `begin_new_term` | the next queen key, and a certificate that names it | `member.cert` |

The root key signs only certificates and the genesis. Each step but the first holds the home's lock, so that no node
runs meanwhile, and ends with one atomic write. The next attempt reuses what an interrupted one left. Time is an
argument; entropy comes from the machine.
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
    """The term that a home uses from its next start. `waiting`: an earlier attempt had prepared it. `ordered`: it has
    begun. `confirmable`: this home knows another member that may confirm it."""

    swarm: str
    term: int
    waiting: bool = False
    ordered: bool = False
    confirmable: bool = True


def found_home(
    path: Path, swarm: str, project: str, profile: str, listen: Sequence[str], mdns: bool | None = None
) -> Home:
    """Make a home with fresh keys.

    Raises:
        ConfigError: a setting is wrong, or there is something at `path` already; nothing was written.
        StoreError: the disk refused.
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
    """Create a federation with this home as its only member, and drop any pending join. Each member may invite
    `invites` others that vote at once.

    Raises:
        Rejected: it belongs to a federation already.
        ConfigError: the name is invalid, or a key is missing.
        HomeInUse: its node runs.
    """
    check_name("federation", name)
    with home.lock():
        _refuse_member(home)
        if home.restored:
            raise ConfigError(str(home.path), "restored", "begin a new term first: `zenmesh recover --new-term`")
        config, root, ends_ms = home.config(), root_of(home), year_from(wall_ms)
        certificate = certificate_of(home, None, root, max(queen_terms(home.keys)), Claims.of(config), ends_ms)
        params = Params(admission=admission, profile=config.profile.value, max_unvouched_per_inviter=invites)
        genesis = parse_genesis(make_genesis(name, params, certificate, wall_ms, root, rules))
        home.write_genesis(genesis.raw)
        home.clear_pending_join()
        return genesis


def check_join(home: Home, operation: Join, wall_ms: int) -> JoinIntent:
    """Check a join of `home` and return its intent.

    Raises:
        Rejected: the ticket has expired.
        UsageError: the join cannot be read, or leads to a node with the keys of this home.
        ConfigError: the key of this node cannot be read.
    """
    intent = parse_intent(operation)
    if intent.ticket is not None and intent.ticket.expires_ms <= wall_ms:
        raise Rejected(EXPIRED)
    me = str(peer_id_of(read_key(home.keys, NODE).public))
    addresses = (*(intent.ticket.addresses if intent.ticket else ()), intent.peer or "")
    if any(address.endswith(f"/p2p/{me}") for address in addresses):
        rule = "each swarm has keys of its own: run `zenmesh up --join - --home NEW_DIRECTORY`"
        raise UsageError(f"{home.path} is a copy of the home that it would join, or that home itself; {rule}")
    return intent


def keep_join(home: Home, operation: Join, wall_ms: int, implied: bool = False) -> None:
    """Save a join for the node's next start. It replaces an earlier one.

    An `implied` join follows from `run --bootstrap`. It is marked, so that another address can replace it.

    Raises:
        Rejected: this home belongs to a federation already, or the ticket has expired.
        UsageError: the join cannot be read, or the node runs (HomeInUse).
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
    """Give the swarm of this home a fresh queen key, and a certificate of the term after the newest one known here.

    No acknowledged record is lost: the federation closes a term at the last record that its members hold. A second
    call changes nothing until the federation has ordered the first. With `alone`, the operator states that no other
    member votes, and the root key orders the term at once. A new home takes `root_file` as its own root key.

    Raises:
        NotMember: this home belongs to no federation, so that no term is over, and there is no `root_file`.
        Rejected: `alone` is given, but this home knows other voters.
        ConfigError: the root key is missing or another swarm's.
        HomeInUse: its node runs.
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
            raise ConfigError(str(where), "another swarm's", f"bring the root key of {held.name!r}")
        lone = chain.decides_alone(swarm)
        if alone and not lone:
            names = ", ".join(one.name for one in chain.members() if one.swarm != swarm)
            raise Rejected(f"this swarm does not decide alone: {names} can confirm the new term; leave out --alone")
        if alone and home.restored and any(one.no_vote for one in chain.members()):
            raise Rejected(
                "other members may have newer blocks than this archive: leave out --alone, run the node until they"
                " are online, and only then use --alone"
            )
        ordered = member.term if member is not None else FIRST_TERM
        prepared = held is not None and held.term > ordered and held.body.not_after_ms > max(wall_ms, known_ms)
        cert = held
        if cert is None or not prepared or home.restored:
            used = [ordered, held.term if held else ordered, *(queen_terms(home.keys) if home.restored else ())]
            claims, ends_ms = _claims(home, held, member, chain), year_from(wall_ms, known_ms)
            if home.restored:  # a backup in the archive may have been removed since, because its key was stolen
                claims = replace(claims, backups=())
                note_restore(home)
            raw = certify_term(home, genesis.federation_id, root, max(used) + 1, claims, ends_ms)
            cert = parse_member_cert(raw, genesis.federation_id)
            home.clear_restored()
        if alone:
            order_alone(home, genesis, cert, root, wall_ms)
        return NewTerm(swarm=cert.name, term=cert.term, waiting=cert is held, ordered=alone, confirmable=not lone)


def _adopt_root_key(home: Home, file: Path) -> NewTerm:
    """Give a new home the root key of an earlier one, and set its own aside. Its join then begins the next term."""
    if home.backup_file.exists():
        raise NotMember("this backup has not joined yet, so there is no term to end and nothing to recover")
    root, own = read_key_file(file, ROOT), home.keys / ROOT.file
    with disk_errors(own):
        home.certificate_file.unlink(missing_ok=True)
        if own.exists() and (public := read_key(home.keys, ROOT).public) != root.public:
            POSIX.rename(own, own.with_name(f"unused-{public.hex()[:8]}.key"))
    if not own.exists():
        write_key(home.keys, ROOT, root)
    return NewTerm(swarm=home.config().swarm, term=0)


def rename_swarm(home: Home, name: str) -> None:
    """Give the swarm of a home without a federation another name.

    Raises:
        Rejected: this home belongs to a federation already.
        ConfigError: the name is invalid, config.toml is read-only and has the old one, or the root key is missing.
        HomeInUse: its node runs.
    """
    from bootstrap.home.config_edit import editing  # the node loads this module too, and needs no tomlkit

    check_name("swarm", name)
    with home.lock():
        _refuse_member(home)
        root_of(home, rule=JOINING)  # it signs the new name
        if "swarm" in read_fields(home.config_file):
            with editing(home.config_file) as file:
                file.set_field("swarm", name)
                file.save()
        else:
            write_defaults(home.path, read_defaults(home.path) | {"swarm": name})


def _claims(home: Home, held: MemberCert | None, member: Member | None, chain: Chain) -> Claims:
    """Return the claims of the next certificate. Raises ConfigError if the history is unknown."""
    if member is not None and (held is not None or chain.height > 0):
        return Claims.of_member(member)
    if held is not None:
        return Claims.of_certificate(held)
    rule = "nothing here says which term is over: remove this file and `member.cert`, then `zenmesh join`"
    raise ConfigError(str(home.genesis_file), "of a home without a past", rule)


def genesis_of(home: Home) -> Genesis | None:
    """Return the parsed genesis of the home's federation, or None if it has none. Raises ConfigError."""
    raw = home.genesis()
    try:
        return None if raw is None else parse_genesis(raw)
    except RemoteError as error:
        rule = f"{error}; take the copy of any other member's home"
        raise ConfigError(str(home.genesis_file), "damaged", rule) from error


def _fresh_start(home: Home) -> NewTerm:
    """Start over in a home that was archived before it joined: a new key, and no certificate."""
    if not home.restored:
        raise NotMember(
            "this home belongs to no federation, so there is no term to end and nothing to recover. To return as an"
            " earlier member, add --root-key FILE with its root key"
        )
    term = max(queen_terms(home.keys), default=0) + 1
    write_key(home.keys, queen(term), new_key())
    home.certificate_file.unlink(missing_ok=True)
    home.clear_restored()
    return NewTerm(swarm=home.config().swarm, term=term)


def _held_certificate(home: Home, genesis: Genesis) -> MemberCert | None:
    """Return the home's newest certificate, or None if it is lost or damaged. A new term replaces it then."""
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
        what = f"this home belongs to the federation {genesis.name!r} already"
        raise Rejected(f"{what}: one swarm, one federation, one home. --switch takes it into another")


def check_name(field: str, name: str) -> None:
    """Raise ConfigError unless `name` is a valid name of a swarm or a federation."""
    if not is_name(name):
        raise ConfigError(field, name, f"a name has {NAME_RULE}")
