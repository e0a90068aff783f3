"""Builds the services for lending, borrowing and moving agents, in startup order."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import NamedTuple, TypeVar

from lending.protocol.backups.borrowed import BorrowedWork
from lending.protocol.backups.copier import Copier
from lending.protocol.backups.copy import Copy
from lending.protocol.backups.holding import ToLenders
from lending.protocol.backups.previous_release import InheritedGaps, LagRecords
from lending.protocol.backups.receiver import Receiver
from lending.protocol.backups.takeovers import Takeovers
from lending.protocol.borrower.api.operations import TaskOperations
from lending.protocol.borrower.api.replies import Answers
from lending.protocol.borrower.api.reruns import Reruns
from lending.protocol.borrower.api.service import BorrowerState
from lending.protocol.borrower.api.stored_steps import StoredSteps
from lending.protocol.borrower.api.submission import Submission
from lending.protocol.borrower.leases.borrowing import Borrowing
from lending.protocol.borrower.leases.lease_requests import (
    LeaseRequests,
)
from lending.protocol.borrower.leases.negotiation.orders import BookingOrders
from lending.protocol.borrower.leases.negotiation.waiting import WaitingTasks
from lending.protocol.borrower.leases.offers import ReceivedOffers
from lending.protocol.borrower.leases.reservations import Reservations
from lending.protocol.borrower.leases.trust import TrustedLenders
from lending.protocol.borrower.mailbox.service import Mailboxes
from lending.protocol.borrower.monitoring.metrics import TaskMetrics
from lending.protocol.borrower.monitoring.notifications import Notifications
from lending.protocol.borrower.questions.service import DurableQuestions
from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.borrower.scheduling.cleanups import Cleanups
from lending.protocol.borrower.scheduling.reports import Reports
from lending.protocol.borrower.scheduling.tasks import Tasks
from lending.protocol.borrower.sessions.service import Sessions
from lending.protocol.borrower.steps.durable_steps import Steps
from lending.protocol.borrower.steps.subtask_steps import SubtaskSteps
from lending.protocol.borrower.streams.groups import StreamGroups
from lending.protocol.borrower.task_socket.calls import Calls, OnCall
from lending.protocol.borrower.task_socket.deadlocks import Deadlocks
from lending.protocol.coding.borrower.consents import Consents
from lending.protocol.coding.borrower.conversations.listing import ConversationList
from lending.protocol.coding.borrower.conversations.rewinding import Rewinding
from lending.protocol.coding.borrower.request_reports import RequestReports
from lending.protocol.coding.borrower.reviews import AskedReviews
from lending.protocol.coding.borrower.sent_requests import SentRequests
from lending.protocol.coding.borrower.standby import StandbyRequests
from lending.protocol.coding.borrower.steering import Steering
from lending.protocol.coding.directory.asking import Asking, AskProject, CancelQuestion, ListAskable, WaitForAnswer
from lending.protocol.coding.directory.requesting import RequestChange, Requesting
from lending.protocol.coding.lender.reporting import RequestReporting
from lending.protocol.coding.lender.revisions import Revisions
from lending.protocol.coding.lender.standby import Standby
from lending.protocol.coding.upgrade import adopt_sent_requests, complete_reviews
from lending.protocol.copies.deletions import Deletions
from lending.protocol.copies.quota import DiskQuota
from lending.protocol.copies.removals import Removals
from lending.protocol.copies.requests import DeletionRequests
from lending.protocol.costs.usage import Ledger
from lending.protocol.directory.known_pools import KnownPools
from lending.protocol.directory.own_agents import OwnAgents
from lending.protocol.directory.projects import Projects
from lending.protocol.directory.schemas import GetSchema, Schemas
from lending.protocol.directory.unfinished_inputs import UnfinishedInputs
from lending.protocol.effects.archive_io import TaskArchive
from lending.protocol.hosted.admission import Admission
from lending.protocol.hosted.attempts import HostedAttempts
from lending.protocol.hosted.caller import HostedCalls
from lending.protocol.hosted.deadlocks import HostedDeadlocks
from lending.protocol.hosted.late_costs import LateCosts
from lending.protocol.hosted.mirror import Mirror
from lending.protocol.hosted.owner import Hosting
from lending.protocol.hosted.uploads import Uploads
from lending.protocol.lender.lending import Lending
from lending.protocol.lender.runs import Runs
from lending.protocol.lender.schemas import OwnSchemas
from lending.protocol.lender.state import LenderState
from lending.protocol.migration.draining import Draining
from lending.protocol.migration.retries import MoveRetries
from lending.protocol.migration.source import Moves
from lending.protocol.migration.target import Arrivals
from lending.protocol.plans.best_of import BestOf
from lending.protocol.plans.checks import Checks
from lending.protocol.plans.dependencies import Dependencies
from lending.protocol.plans.plans import Plans
from lending.protocol.status import WorkStatus
from lending.protocol.transfers.files import Files
from lending.protocol.transfers.service import Transfers
from lending.protocol.upgrade import RecordUpgrade, add_warning_codes, complete_blocks, count_hosts
from mesh.protocol.commands import MemoryPut, MemoryRemove
from mesh.protocol.core.context import Context
from mesh.protocol.core.direct import Direct
from mesh.protocol.core.eligible_backups import AwaitedBackups
from mesh.protocol.core.fleet_borrower import FLEET_PEER
from mesh.protocol.core.service import OnCommand, Service
from wire.time import Instant

Found = TypeVar("Found", bound=Service)


class BorrowerServices(NamedTuple):
    """The borrower's services in startup order, and the ones that other services depend on."""

    services: list[Service]
    borrowing: Borrowing
    store: TaskStore
    tasks: Tasks
    known_pools: KnownPools
    removals: Removals


def work_services(
    context: Context,
    memory: Mapping[type, OnCommand],
    paused: Callable[[Instant], bool],
    eligibility: AwaitedBackups,
    lease_end: Callable[[Instant], Instant | None],
    archive: TaskArchive | None,
    direct: Direct,
) -> tuple[list[Service], Copier]:
    """Build all services for tasks and lending, and the one that holds back their output for the backups."""
    files = Transfers(context)
    ledger = Ledger(context)
    parts = LenderState(context, direct, files, ledger)
    quota = DiskQuota(context, parts)
    runs = Runs(context, direct, parts, quota.refusal)
    lending = Lending(context, direct, parts, runs)
    to_lenders = ToLenders(context, direct)
    borrower = build_borrower(context, to_lenders, lending, files, ledger, memory, archive, TaskMetrics(), paused)
    parts.destinations.is_withdrawn = find_service(TrustedLenders, borrower.services).is_withdrawn
    moves = Moves(context, direct, parts, lending, borrower.borrowing)
    retries = MoveRetries(context, moves)
    arrivals = Arrivals(context, direct, parts, lending, moves)
    draining = Draining(context, parts, runs, lending, moves)
    lender = (
        parts.entitlement.blocks,
        parts.history,
        parts.keys,
        parts.conversations,
        parts.destinations,
        quota,
        parts.outcomes,
        runs,
        runs.stopping,
        lending,
        lending.bookings,
        Standby(context, direct, parts),
        OwnAgents(context, parts),
        OwnSchemas(context, direct, parts),
        UnfinishedInputs(context, borrower.store, parts.roster, borrower.known_pools),
    )
    revisions = Revisions(context, parts, lending, runs)
    reporting = RequestReporting(context, direct, parts, runs, revisions)
    reviews = parts.drafts, parts.reviews.requests, parts.reviews, revisions, reporting
    upgrade = RecordUpgrade(
        partial(complete_blocks, context, parts.entitlement.blocks),
        partial(count_hosts, parts.history),
        partial(complete_reviews, parts.reviews),
        partial(add_warning_codes, find_service(Plans, borrower.services)),
        partial(adopt_sent_requests, find_service(SentRequests, borrower.services), borrower.store),
    )
    # Each node tracks the others' pools itself, so they are not replicated.
    copied = [one for one in (parts.entitlement.blocks, *borrower.services) if one is not borrower.known_pools]
    gaps = InheritedGaps(context, borrower.store, borrower.tasks)
    to_lenders.is_premature = gaps.is_premature
    work = BorrowedWork([upgrade, *copied, gaps], borrower.store)  # inherited records are converted too
    copy = Copy(context, work.store, files)
    takeovers = Takeovers(context, direct, (*lender, *reviews), work, borrower.tasks, copy)
    receiver = Receiver(context, copy, work.store, files, borrower.removals.remove_copies)
    deletions = Deletions(context, direct, parts, runs, quota, receiver.has_erased, borrower.removals.remove_too)
    operations = [MemoryPut, MemoryRemove, *memory, *(kind for one in borrower.services for kind in one.commands())]
    copier = Copier(context, eligibility, lease_end, work, files, to_lenders, operations)
    first, moving = (takeovers, copy, upgrade, files, ledger), (retries, moves, arrivals, draining)
    backups = gaps, receiver, LagRecords(context)
    return [*first, *lender, *reviews, *borrower.services, *moving, deletions, *backups], copier


def find_service(kind: type[Found], services: Iterable[Service]) -> Found:
    return next(service for service in services if isinstance(service, kind))


def build_borrower(
    context: Context,
    direct: Direct,
    lending: Lending,
    files: Files,
    ledger: Ledger,
    memory: Mapping[type, OnCommand],
    archive: TaskArchive | None,
    metrics: TaskMetrics,
    paused: Callable[[Instant], bool] = lambda now: False,
) -> BorrowerServices:
    """Build the borrower's services, and the status service that lists both borrowed and lent leases.

    The records of these services are copied to a queen's backups.
    """
    store = TaskStore(context, archive)
    is_fleet = context.me.peer == FLEET_PEER
    trust = None if is_fleet else TrustedLenders(context, store)  # a leader's settings must not affect shared tasks
    trusts = context.is_in_fleet if trust is None else trust.trusts
    blocks = lending.entitlement.blocks
    offers = ReceivedOffers(context, direct, trusts, blocks.why_distrusted, lending.lent_to_others)
    known = KnownPools(context, offers)
    projects = Projects(context, offers, known)
    requests = LeaseRequests(context, direct, offers)
    borrowing = Borrowing(context, direct, lending.problem, offers, requests)
    reservations = Reservations(context, offers, borrowing)
    # The fleet has no agents of its own: it borrows those of its leader like any other lender's.
    hosted_pool = (lambda type_: None) if is_fleet else lending.hosted_pool
    tasks = Tasks(context, direct, borrowing, files, store, offers, hosted_pool, metrics)
    answers = Answers(store, tasks)
    state = BorrowerState(context, direct, store, offers, tasks, answers)
    would_expose = (lambda peer, type_: False) if is_fleet else lending.entitlement.would_expose
    deadlocks = Deadlocks(context, offers, tasks)
    submission = Submission(state, deadlocks, would_expose)
    sent = SentRequests(state)
    submission.followed_by, submission.assign_request = sent.followed_by, sent.assign
    consents = Consents(context, store, tasks)
    operations = TaskOperations(state, sent.cancel)
    reports = Reports(context, direct, files, ledger, store, tasks)
    stream_groups = StreamGroups(state)
    steps = Steps(context, direct, store, tasks.cancellations)
    questions = DurableQuestions(state, steps)
    mailboxes = Mailboxes(state, steps, questions)
    steering = Steering(state, files, submission, consents, questions.answer)
    attempts = HostedAttempts(context, store, tasks)
    mirror = Mirror(store, tasks, attempts, steps, reports)
    costs = LateCosts(state, mirror)
    hosted_calls = HostedCalls(state, attempts, mirror, mailboxes, costs, deadlocks, files)
    hosted: list[Service] = [hosted_calls, costs]
    if not is_fleet:  # anyone with the fleet's secret could answer a shared task's questions
        admission = Admission(context, store, submission, lending, Uploads(context, files))
        cycles = HostedDeadlocks(tasks, deadlocks, hosted_calls, lending)
        hosted.append(Hosting(state, questions, admission, lending, mailboxes, costs, cycles))
    SubtaskSteps(context, store, offers, tasks, submission, deadlocks, steps)
    asking = Asking(state, submission, projects, deadlocks, consents)
    requesting = Requesting(state, submission, projects, consents)
    schemas = Schemas(context, direct, offers)
    of_projects: dict[type, OnCall] = {
        ListAskable: asking.list_projects,
        AskProject: asking.ask,
        WaitForAnswer: asking.wait,
        CancelQuestion: asking.cancel,
        RequestChange: requesting.request,
        GetSchema: schemas.get,
    }
    calls = Calls(state, submission, operations, deadlocks, memory, of_projects, paused)
    status = WorkStatus(context, lending, offers, reservations, projects), known
    talks = ConversationList(store, answers, sent.is_unread), Rewinding(state)
    checks = Checks(state)
    best_of = BestOf(state, checks)
    dependencies = Dependencies(state, checks)
    plans = Plans(state, submission, dependencies)
    reviews = AskedReviews(state, steering, lambda task: plans.has_dropped(task) or sent.is_withdrawn(task))
    deletions = DeletionRequests(context, direct)
    removals = Removals(state, files, deletions)
    notifications = Notifications(state)
    orders = BookingOrders(context, direct, offers, borrowing)
    of_agents = requests, reservations, borrowing.bookings, orders, WaitingTasks(context, store, tasks)
    of_tasks = store, tasks, reports, submission, steering, operations, checks, best_of, dependencies, plans, reviews
    services: list[Service] = [
        *(() if trust is None else (trust,)),
        borrowing,
        *of_agents,
        *of_tasks,
        reports.streams,
        stream_groups,
        StandbyRequests(context, direct, offers, borrowing, answers),
        schemas,
        calls,
        steps,
        questions,
        mailboxes,
        *hosted,
        Cleanups(state, steps),
        Sessions(state, tasks.sessions, steps),
        Reruns(state, submission, steps),
        StoredSteps(state, lambda: lending.namespace_of(FLEET_PEER)),
        asking,
        requesting,
        sent,
        RequestReports(state, ledger, reports, reviews, sent),
        *status,
        *talks,
        deletions,
        removals,
        notifications,
    ]
    return BorrowerServices(services, borrowing, store, tasks, known, removals)
