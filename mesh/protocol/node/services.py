"""The services of a node, in the order in which they receive events.

To add a service to every node, add it to the list in `make_services`. The services of an application, such as
lending, are supplied by the caller (`mesh.protocol.node.application`).
"""

from __future__ import annotations

from functools import partial

from consensus.bft.replica import Replica
from mesh.protocol.core.context import Context
from mesh.protocol.core.service import Service
from mesh.protocol.discovery.address_query import AddressQuery
from mesh.protocol.discovery.announcing import Announcing
from mesh.protocol.discovery.census import Census
from mesh.protocol.discovery.clones import Clones
from mesh.protocol.discovery.handshake import Handshake
from mesh.protocol.discovery.relays import Relays
from mesh.protocol.discovery.wall_clock import Clock
from mesh.protocol.failover.backup import BackupQueen
from mesh.protocol.failover.detector import Detector
from mesh.protocol.failover.eligibility import Eligibility
from mesh.protocol.failover.health import HealthBook
from mesh.protocol.failover.probes import Probes
from mesh.protocol.failover.switch import PlannedSwitch
from mesh.protocol.failover.watchlist import Watchlist
from mesh.protocol.founding.creator_rule import CreatorRule
from mesh.protocol.founding.handover import Handover
from mesh.protocol.founding.takeover import Takeover
from mesh.protocol.governance.decision_feed import DecisionFeed
from mesh.protocol.governance.decision_waiters import DecisionWaiters
from mesh.protocol.governance.expiry import Expiry
from mesh.protocol.governance.margin import Margin
from mesh.protocol.governance.replica_driver import ReplicaDriver
from mesh.protocol.governance.rules_upgrade import RulesUpgrade
from mesh.protocol.governance.vote_recovery import VoteRecovery
from mesh.protocol.governance.voting import Secrets, Voting
from mesh.protocol.members.absences import Absences
from mesh.protocol.members.admission import Admission
from mesh.protocol.members.earlier_members import EarlierMembers
from mesh.protocol.members.fleet.admitting import FleetAdmission
from mesh.protocol.members.fleet.autopilot import Autopilot
from mesh.protocol.members.fleet.following import Following
from mesh.protocol.members.fleet.holder import Holder
from mesh.protocol.members.fleet.machines import FleetMachines
from mesh.protocol.members.fleet.meetings import FleetMeetings
from mesh.protocol.members.fleet.mismatches import FleetMismatches
from mesh.protocol.members.fleet.standby import Standby
from mesh.protocol.members.fleet.votes import FleetVotes
from mesh.protocol.members.former_members import FormerMembers
from mesh.protocol.members.pairing.requests import PairingRequests
from mesh.protocol.members.queens_rule import QueensRule
from mesh.protocol.members.relay_drops import RelayDrops
from mesh.protocol.members.terms import Terms
from mesh.protocol.members.tickets import Tickets
from mesh.protocol.node.application import Core, MakeApplication
from mesh.protocol.node.compaction import Compaction
from mesh.protocol.node.lifecycle_tracker import LifecycleTracker
from mesh.protocol.node.local_calls import LocalCalls
from mesh.protocol.node.penalties import Penalties
from mesh.protocol.node.readiness import Readiness
from mesh.protocol.node.status import Status
from mesh.protocol.replication.anti_entropy import AntiEntropy
from mesh.protocol.replication.carried_entries import CarriedEntries
from mesh.protocol.replication.long_polls import LongPolls
from mesh.protocol.replication.memory import Memory
from mesh.protocol.replication.own_entries import OwnEntries
from mesh.protocol.replication.own_log_check import DiskReport, OwnLogCheck
from mesh.protocol.replication.publishing import Publishing
from mesh.protocol.replication.quorum_contact import QuorumContact
from mesh.protocol.replication.shared import SharedMemory
from mesh.protocol.replication.signing import Signing
from mesh.protocol.replication.subscriptions import Subscriptions
from mesh.protocol.replication.watches import Watches
from mesh.protocol.replication.writer import Writer
from mesh.protocol.shared_log.service import SharedLog


def make_services(
    context: Context, disk: DiskReport, replica: Replica, secrets: Secrets, application: MakeApplication
) -> list[Service]:
    own_log, contact = OwnLogCheck(context, disk), QuorumContact(context)
    signing = Signing(context, own_log, contact)
    sync, writer = AntiEntropy(context, own_log), Writer(context, contact, signing)
    handshake, announcing, handover = Handshake(context), Announcing(context), Handover(context)
    driver, waiters = ReplicaDriver(context, replica, handshake, own_log), DecisionWaiters(context)
    voting = Voting(
        context, driver, waiters, lambda now: signing.read_only_reason(now) or handover.obstacle(), secrets
    )
    fleet = Holder(context)
    machines = FleetMachines(context, fleet)
    log = SharedLog(context, voting, own_log, lambda: fleet.secret)
    queens = QueensRule(context, driver, voting, fleet)
    authority = CreatorRule(context, queens, lambda: own_log.confirmed)
    shared, polls = SharedMemory(context, writer), LongPolls(context)
    publishing = Publishing(context, signing, writer)
    probes, relays = Probes(context), Relays(context)
    detector, eligibility = Detector(context, driver, probes), Eligibility(context, driver)
    tickets, clones = Tickets(context, signing, writer), Clones(context)
    admission = Admission(context, signing, authority, secrets, tickets, relays)
    memory = {**shared.commands(), **publishing.commands()}
    calls = LocalCalls(memory)
    core = Core(
        announcing=announcing,
        memory=memory,
        call=calls.call,
        writes_are_paused=signing.is_paused,
        lease_end=contact.until,
        eligibility=eligibility,
        log=log,
    )
    added = application(context, core)
    services = [
        Penalties(context),
        own_log,
        signing,  # before all services that sign
        contact,
        VoteRecovery(context, own_log, driver, voting),  # HEARD goes before HELLO
        FleetMeetings(context, fleet, machines, log),  # so does FLEET_ANSWER
        handshake,
        clones,
        announcing,
        AddressQuery(context, announcing),
        Census(context),
        relays,
        sync,
        admission,
        tickets,
        PairingRequests(context, signing, admission.invite, secrets),
        FleetAdmission(context, fleet, partial(admission.invite, fleet=True)),
        machines,
        FleetVotes(context, fleet, voting),
        FleetMismatches(context, fleet),
        Autopilot(context, fleet, voting, log),
        Standby(context, fleet, sync, log),
        Following(context, fleet, log),
        RelayDrops(relays, signing, writer),
        queens,
        authority,
        handover,
        Takeover(context, handover, signing.read_only_reason),
        driver,
        voting,
        RulesUpgrade(context, voting),
        waiters,
        DecisionFeed(context),
        Expiry(context, driver),
        Margin(context),
        Absences(context),
        Terms(context, own_log, signing, sync, authority, log),
        Clock(context),
        Watchlist(context),
        probes,
        detector,
        BackupQueen(context, detector, driver),
        eligibility,
        PlannedSwitch(context, eligibility, signing.read_only_reason),
        Memory(context, signing, writer),
        CarriedEntries(context, writer),
        EarlierMembers(context),
        *added.services,
        log,
        FormerMembers(context),  # after all services that store data about members
        shared,
        publishing,
        Subscriptions(context, polls),
        Watches(context, polls, shared),
        writer,  # after all services that write
        *added.gates,
        calls,
        LifecycleTracker(context, signing, sync),
        Readiness(context, signing, sync, clones, log),
        OwnEntries(context, writer, sync),  # after the lifecycle, which it waits for
        polls,  # after all services that change a log
    ]
    status = Status(context, announcing, HealthBook(context, detector), services, added.agent_types)
    compaction = Compaction(context, services, log)  # the last one, so that it covers all records of its step
    return [*services, status, *added.reporters(status), compaction]
