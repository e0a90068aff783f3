"""The step at startup that converts the journal records of earlier releases, so that services see only today's form.

Tasks are converted when they are decoded instead (`borrower/records/upgrade.py`), and files by the daemon. What other
nodes have stored is converted where it is read (`directory/upgrade.py`, `coding/lender/project/upgrade.py`).

Each conversion appends a complete record that 0.11 can read, and is repeated if a crash loses that record.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from typing import TypeVar

from msgspec import Struct
from msgspec.structs import replace

from lending.protocol.borrower.records.upgrade import warning_code
from lending.protocol.costs.monthly_usage import MonthTotal
from lending.protocol.costs.usage import Ledger
from lending.protocol.effects.agent_io import Pool
from lending.protocol.lender.audit.history import Entry, History
from lending.protocol.lender.blocks import Blocked, Blocks
from lending.protocol.lender.keys import Keys, OwnedKeys
from lending.protocol.plans.plans import Plans
from lending.protocol.plans.records import Plan
from mesh.protocol.core.context import Context
from mesh.protocol.core.service import Service
from mesh.protocol.effects import RecordKind
from mesh.protocol.outbox import Outbox
from wire import cbor
from wire.errors import RemoteError
from wire.ids import SwarmId
from wire.time import Instant

Record = TypeVar("Record", bound=Struct)


class RecordUpgrade(Service):
    """Runs the conversions. It must precede the services whose records they convert."""

    def __init__(self, *conversions: Callable[[Outbox], None]) -> None:
        self._conversions = conversions

    def begin(self, now: Instant, out: Outbox) -> None:
        for convert in self._conversions:
            convert(out)


def read_records(service: Service, layout: type[Record]) -> Iterator[Record]:
    """Return the records of a service that stores only one kind."""
    return (cbor.decode_as(body, layout, len(body)) for _, body in list(service.records()))


def write_record(service: Service, kind: RecordKind, record: Struct, out: Outbox) -> None:
    """Persist a record, and give it to its service as if it had been in the journal."""
    body = cbor.encode_struct(record)
    service.restore(kind, body)
    out.persist(kind, body)


def complete_blocks(context: Context, blocks: Blocks, out: Outbox) -> None:
    """A block without a node or a federation is this node's own, and began in its current federation."""
    for block in read_records(blocks, Blocked):
        if not (block.node and block.federation):
            node, federation = block.node or context.me.peer, block.federation or context.federation
            write_record(blocks, RecordKind.BLOCKED, replace(block, node=node, federation=federation), out)


def count_hosts(history: History, out: Outbox) -> None:
    """Count the hosts of each lent run that only lists them."""
    for entry in history.entries():
        if entry.counts.hosts < len(entry.hosts):
            counts = replace(entry.counts, hosts=len(entry.hosts))
            write_record(history, RecordKind.LENT_RUN, replace(entry, counts=counts), out)


class PastBorrowers:
    """The swarms that have run tasks on this node's pools, according to its records.

    A pool with a model has its own history and ledger. For other pools, only the task keys are recorded, and they do
    not show which of the node's pools a swarm used.
    """

    SNAPSHOTS = Keys.name, History.name, Ledger.name

    def __init__(self, records: Iterable[tuple[int, bytes]]) -> None:
        self._runs: set[tuple[bytes, str]] = set()  # swarm and agent type; the type is empty if unknown
        for kind, body in records:
            with suppress(RemoteError):  # the node reports a damaged record when it loads it
                if kind == RecordKind.KEYS:
                    self._runs.add((cbor.decode_as(body, OwnedKeys, len(body)).swarm, ""))
                elif kind == RecordKind.LENT_RUN:
                    entry = cbor.decode_as(body, Entry, len(body))
                    self._runs.add((entry.caller or entry.swarm, entry.type))
                elif kind == RecordKind.MONTH_USAGE and (account := cbor.decode_as(body, MonthTotal).account).lent:
                    self._runs.add((account.swarm, account.type))

    def of(self, pool: Pool) -> set[SwarmId]:
        return {SwarmId(swarm) for swarm, type_ in self._runs if type_ == pool.type or not pool.model_api}


def add_warning_codes(plans: Plans, out: Outbox) -> None:
    """Give a code to each warning of a plan's steps."""
    for plan in read_records(plans, Plan):
        if steps := [step for step in plan.steps if len(step.warning_codes) != len(step.warnings)]:
            for step in steps:
                step.warning_codes = tuple(map(warning_code, step.warnings))
            write_record(plans, RecordKind.PLAN, plan, out)
