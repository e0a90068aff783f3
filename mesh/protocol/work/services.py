"""Builds the services for lending, borrowing and moving agents, in startup order."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import TypeVar

from mesh.protocol.archive_io import TaskArchive
from mesh.protocol.core.context import Context
from mesh.protocol.core.direct import Direct
from mesh.protocol.core.service import OnCommand, Service
from mesh.protocol.work.backups.borrowed import BorrowedWork
from mesh.protocol.work.backups.copier import Copier, MayBeReplaced
from mesh.protocol.work.backups.copy import Copy
from mesh.protocol.work.backups.extras import Extras
from mesh.protocol.work.backups.handover import TaskTransfer
from mesh.protocol.work.backups.holding import ToLenders
from mesh.protocol.work.backups.receiver import Receiver
from mesh.protocol.work.backups.takeovers import Takeovers
from mesh.protocol.work.borrower.answers import Answers
from mesh.protocol.work.borrower.borrowing import Borrowing
from mesh.protocol.work.borrower.conversations.consents import Consents
from mesh.protocol.work.borrower.conversations.listing import ConversationList
from mesh.protocol.work.borrower.conversations.rewinding import Rewinding
from mesh.protocol.work.borrower.conversations.steering import Steering
from mesh.protocol.work.borrower.negotiation.orders import BookingOrders
from mesh.protocol.work.borrower.negotiation.waiting import WaitingTasks
from mesh.protocol.work.borrower.notifications import Notifications
from mesh.protocol.work.borrower.offers import ReceivedOffers
from mesh.protocol.work.borrower.operations import TaskOperations
from mesh.protocol.work.borrower.reports import Reports
from mesh.protocol.work.borrower.request_reports import RequestReports
from mesh.protocol.work.borrower.requests import (
    LeaseRequests,
)
from mesh.protocol.work.borrower.reservations import Reservations
from mesh.protocol.work.borrower.reviews import AskedReviews
from mesh.protocol.work.borrower.sent_requests import SentRequests
from mesh.protocol.work.borrower.standby import StandbyRequests
from mesh.protocol.work.borrower.store import TaskStore
from mesh.protocol.work.borrower.submission import Submission
from mesh.protocol.work.borrower.task_socket.calls import Calls, OnCall
from mesh.protocol.work.borrower.task_socket.deadlocks import Deadlocks
from mesh.protocol.work.borrower.tasks import Tasks
from mesh.protocol.work.copies.deletions import Deletions
from mesh.protocol.work.copies.quota import DiskQuota
from mesh.protocol.work.copies.removals import Removals
from mesh.protocol.work.copies.requests import DeletionRequests
from mesh.protocol.work.directory.asking import Asking, AskProject, CancelQuestion, ListAskable, WaitForAnswer
from mesh.protocol.work.directory.known_pools import KnownPools
from mesh.protocol.work.directory.own_agents import OwnAgents
from mesh.protocol.work.directory.projects import Projects
from mesh.protocol.work.directory.requesting import RequestChange, Requesting
from mesh.protocol.work.files import Files
from mesh.protocol.work.lender.lending import Lending
from mesh.protocol.work.lender.project.reporting import RequestReporting
from mesh.protocol.work.lender.project.revisions import Revisions
from mesh.protocol.work.lender.runs import Runs
from mesh.protocol.work.lender.standby import Standby
from mesh.protocol.work.lender.state import LenderState
from mesh.protocol.work.migration.departures import Departures
from mesh.protocol.work.migration.draining import Draining
from mesh.protocol.work.migration.retries import MoveRetries
from mesh.protocol.work.migration.source import Moves
from mesh.protocol.work.migration.target import Arrivals
from mesh.protocol.work.plans.best_of import BestOf
from mesh.protocol.work.plans.checks import Checks
from mesh.protocol.work.plans.dependencies import Dependencies
from mesh.protocol.work.plans.plans import Plans
from mesh.protocol.work.status import WorkStatus
from mesh.protocol.work.transfers import Transfers
from mesh.protocol.work.usage import Ledger
from wire.time import Instant

Found = TypeVar("Found", bound=Service)


def work_services(
    context: Context,
    memory: Mapping[type, OnCommand],
    archive: TaskArchive | None,
    may_be_replaced: MayBeReplaced = lambda since, now: False,
    paused: Callable[[Instant], bool] = lambda now: False,
) -> list[Service]:
    """Build all services for tasks and lending.

    `memory` holds the handlers for the shared memory operations that tasks may call. Their writes are postponed
    while `paused` returns True.
    """
    direct, files = Direct(context), Transfers(context)
    ledger = Ledger(context)
    parts = LenderState(context, direct, files, ledger)
    runs = Runs(context, direct, parts)
    quota = DiskQuota(context, parts)
    runs.over_quota = quota.refusal
    deletions = Deletions(context, direct, parts, runs, quota)
    lending = Lending(context, direct, parts, runs)
    to_lenders = ToLenders(context, direct)
    borrowing, *borrower = borrower_services(context, to_lenders, lending, files, ledger, memory, archive, paused)
    moves = Moves(context, direct, parts, lending, borrowing)
    retries = MoveRetries(context, moves, Departures(context, direct, parts))
    arrivals = Arrivals(context, direct, parts, lending, moves)
    draining = Draining(context, parts, runs, lending, moves)
    lender = (
        parts.entitlement.blocks,
        parts.history,
        parts.keys,
        parts.conversations,
        parts.destinations,
        quota,
        runs,
        lending,
        lending.bookings,
        Standby(context, direct, parts),
        OwnAgents(context, parts),
    )
    revisions = Revisions(context, parts, lending, runs)
    reporting = RequestReporting(context, direct, parts, runs, revisions)
    reviews = parts.drafts, parts.reviews.requests, parts.reviews, revisions, reporting
    known = find_service(KnownPools, borrower)  # each node tracks the others' pools itself, so this is not replicated
    copied = [one for one in (parts.entitlement.blocks, borrowing, *borrower) if one is not known]
    work = BorrowedWork(copied, find_service(TaskStore, borrower))
    copy = Copy(work.store, files)
    takeovers = Takeovers(context, direct, (*lender, *reviews), work, find_service(Tasks, borrower), copy)
    extras, handover = (
        Extras(context, work.store, find_service(Tasks, borrower)),
        TaskTransfer(context, work.store, files),
    )
    receiver = Receiver(context, copy, work.store, files, find_service(Removals, borrower), extras, handover)
    deletions.has_erased = receiver.has_erased
    deletions.remove_too = find_service(Removals, borrower).remove_too
    backups = copy, receiver, handover, Copier(context, work, files, to_lenders, may_be_replaced, handover)
    moving = retries, moves, arrivals, draining
    return [takeovers, files, ledger, *lender, *reviews, borrowing, *borrower, *moving, deletions, *backups]


def find_service(kind: type[Found], services: Iterable[Service]) -> Found:
    return next(service for service in services if isinstance(service, kind))


def borrower_services(
    context: Context,
    direct: Direct,
    lending: Lending,
    files: Files,
    ledger: Ledger,
    memory: Mapping[type, OnCommand],
    archive: TaskArchive | None,
    paused: Callable[[Instant], bool] = lambda now: False,
) -> tuple[Borrowing, *tuple[Service, ...]]:
    """Build the borrower's services, and the status service that lists both borrowed and lent leases.

    The records of these services are copied to a queen's backups.
    """
    store = TaskStore(context, archive)
    offers = ReceivedOffers(context, direct, lending.entitlement.blocks.why_distrusted, lending.lent_to_others)
    known = KnownPools(context, offers)
    projects = Projects(context, offers, known)
    requests = LeaseRequests(context, direct, offers)
    borrowing = Borrowing(context, direct, lending.problem, offers, requests)
    reservations = Reservations(context, offers, borrowing)
    tasks = Tasks(context, direct, borrowing, files, store, offers)
    answers = Answers(store, tasks)
    submission = Submission(context, store, offers, tasks, answers, lending.entitlement.would_expose)
    sent = SentRequests(context, direct, store, tasks, answers)
    submission.followed_by, submission.assign_request = sent.followed_by, sent.assign
    consents = Consents(context, store, tasks)
    steering = Steering(context, direct, files, store, offers, tasks, answers, submission, consents)
    operations = TaskOperations(context, store, tasks, answers, sent.cancel)
    reports = Reports(context, direct, files, ledger, store, tasks)
    deadlocks = Deadlocks(context, offers, tasks)
    asking = Asking(context, store, offers, tasks, answers, submission, projects, deadlocks, consents)
    requesting = Requesting(store, offers, tasks, answers, submission, projects, consents)
    of_projects: dict[type, OnCall] = {
        ListAskable: asking.list_projects,
        AskProject: asking.ask,
        WaitForAnswer: asking.wait,
        CancelQuestion: asking.cancel,
        RequestChange: requesting.request,
    }
    calls = Calls(
        context, direct, store, submission, operations, deadlocks, memory, offers.why_blocked, of_projects, paused
    )
    status = WorkStatus(context, lending, offers, reservations, projects), known
    talks = ConversationList(store, answers, sent.is_unread), Rewinding(context, store, tasks, answers)
    checks = Checks(context, store, tasks)
    best_of = BestOf(context, store, offers, tasks, answers, checks)
    dependencies = Dependencies(context, store, tasks, checks)
    plans = Plans(context, store, tasks, answers, submission, dependencies)
    reviews = AskedReviews(
        context,
        direct,
        store,
        tasks,
        answers,
        steering,
        lambda task: plans.has_dropped(task) or sent.is_withdrawn(task),
    )
    deletions = DeletionRequests(context, direct)
    removals = Removals(context, store, answers, files, deletions)
    notifications = Notifications(context, store, answers)
    orders = BookingOrders(context, direct, offers, borrowing)
    of_agents = requests, reservations, borrowing.bookings, orders, WaitingTasks(context, store, tasks)
    of_tasks = store, tasks, reports, submission, steering, operations, checks, best_of, dependencies, plans, reviews
    return (
        borrowing,
        *of_agents,
        *of_tasks,
        StandbyRequests(context, direct, offers, borrowing, answers),
        calls,
        asking,
        requesting,
        sent,
        RequestReports(context, direct, ledger, store, tasks, reports, reviews, sent),
        *status,
        *talks,
        deletions,
        removals,
        notifications,
    )
