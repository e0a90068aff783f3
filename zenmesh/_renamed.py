"""Names of earlier releases, for programs that still import them. zenmesh itself uses the new names only."""

from __future__ import annotations

import sys
from collections.abc import Callable, Sequence
from functools import partial, wraps
from importlib import import_module
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from importlib.util import find_spec
from operator import attrgetter
from types import CodeType, ModuleType
from typing import Any

# Folders that moved whole. The tables below name their modules by the new folder.
FOLDERS = {f"bootstrap.{name}": f"frontends.{name}" for name in ("acp", "chat", "cli", "demo", "hive", "mcp", "web")}
FOLDERS["bootstrap.live_chaos"] = "chaos.live"
FOLDERS["bootstrap.pulls"] = "zenmesh.coding.conversation.pulls"
FOLDERS |= {f"zenmesh.{name}": f"zenmesh.coding.{name}" for name in ("conversation", "handover")}
FOLDERS |= {"mesh.agents": "lending.agents", "mesh.protocol.work": "lending.protocol"}
FOLDERS |= {f"lending.agents.{name}": f"lending.{name}" for name in ("gateway", "ray", "sandbox")}
FOLDERS["lending.agents.acp"] = "lending.coding.acp"

# By folder of `frontends.cli`: the modules that moved into it under the same name.
_COMMANDS = {
    "first_steps": "demo up web",
    "work": "agents memories task_batches task_changes task_options task_progress task_text tasks usage",
    "lending": "lend lend_change lend_program migrations",
    "programs": "access hive mcp_server",
    "governance": "deciding decision_text governing members",
    "node": "federations health_text nodes start_screen",
    "maintenance": "backups certificates doctor doctor_checks homes takeovers",
}
# The same for `zenmesh.files`.
_FILES = {
    "trees": "background blobs disk errors memo node packer packing paths store unpacking",
    "git": "base_tree branch_names commit_writer commits git git_rules git_writer ignoring line_endings rules",
    "lender": "git_lending inventory left_behind lending moving repository updating",
    "borrower": (
        "admission applying borrowing branch branch_files combining conversation git_sending history journal "
        "measuring merging origins other_work patch preview secret_files stat_cache survey turns working_tree"
    ),
    "project": "commit_packing own_repository proposal",
}
# By folder of `lending`: the modules that moved into it from `mesh.agents`.
_AGENTS = {
    "sandbox": "accounts launch packages processes program remedies seccomp supervisor system tools",
    "workspaces": (
        "interrupted kept_trees kept_workspaces knows recovery side_process trash trees warm works_on workspace"
    ),
    "agents.run": (
        "dialogue earlier git_program git_steps lines live local_files mid_turn once project run run_files "
        "setup_files standby steps talk"
    ),
}
_LIVE = "checks lag lans liar links netns plans play relays rules submitters swarm timeline worker writers"
# The same for `chaos`.
_CHAOS = {
    "scenarios": "actions fault_schedule generator governance_schedule named roles scenario summary",
    "simulator": (
        "chunk_store clocks disk federation gossip host links process relay rules runner simulation trace world"
    ),
    "faults": "byzantine",
    "workloads": "coding workers",
    "fuzzing": "campaign minimize",
}
# By package and folder: the modules that moved from the package into that folder.
_GROUPED = {
    "chaos.checkers": {
        "coding": "conversations reviews steering",
        "consensus": (
            "certified convicted decided membership minority monotonic_views one_vote patience progress statements "
            "tallied view_change vote_first"
        ),
        "federation": "bounds fenced no_false_blame succession",
        "replication": (
            "agreement authenticity clock_isolation convergence durability durable_acks durable_reads monotone once"
        ),
        "tasks": "demands lending moves parties",
    },
    "lending.protocol": {
        "borrower.records": "comparison",
        "commands": "plan_commands review_commands",
        "common": "transitions",
        "costs": "usage",
        "effects": "check_io review_io",
        "messages": "permits senders",
        "transfers": "files",
    },
    "lending.protocol.borrower": {
        "api": "operations submission waiters",
        "leases": "borrowing lease offers reservations",
        "records": "live store task",
        "scheduling": "checkpoints queue reports tasks",
    },
}

MODULES = {
    **{f"chaos.{name}": f"chaos.{folder}.{name}" for folder, names in _CHAOS.items() for name in names.split()},
    "chaos.agenda": "chaos.simulator.event_queue",
    "chaos.booking": "chaos.workloads.bookings",
    "chaos.calling": "chaos.workloads.project_calls",
    "chaos.cheats": "chaos.faults.forged_work",
    "chaos.conversing": "chaos.workloads.conversations",
    "chaos.faults": "chaos.faults.dispatch",
    "chaos.governance_actions": "chaos.workloads.governance",
    "chaos.hostility": "chaos.faults.hostile",
    "chaos.hunting": "chaos.fuzzing.bug_search",
    "chaos.ledger": "chaos.simulator.reference_chain",
    "chaos.link_faults": "chaos.faults.network",
    "chaos.listening": "chaos.workloads.dialogue",
    "chaos.observing": "chaos.simulator.observation",
    "chaos.planting": "chaos.canaries.patching",
    "chaos.reviewing": "chaos.workloads.reviews",
    "bootstrap.live.stories": "chaos.live.named",
    "chaos.live.stories": "chaos.live.named",
    "bootstrap.live": "chaos.live",
    **{f"bootstrap.live.{name}": f"chaos.live.{name}" for name in _LIVE.split()},
    **{f"bootstrap.live.demo_{name}": f"frontends.demo.{name}" for name in ("agent", "editor", "work")},
    "bootstrap.live.demo": "frontends.demo.story",
    "bootstrap.live.grounds": "chaos.live.networks",
    "bootstrap.live.keeper": "chaos.live.watchdog",
    "bootstrap.live.stage": "chaos.live.cluster",
    "bootstrap.live.ways": "chaos.live.conditions",
    **{
        f"frontends.cli.{name}": f"frontends.cli.{folder}.{name}"
        for folder, names in _COMMANDS.items()
        for name in names.split()
    },
    **{
        f"frontends.cli.chaos_{name}": f"frontends.cli.chaos.{name}"
        for name in ("files", "hunts", "live", "screen", "twins")
    },
    "frontends.cli.chaos": "frontends.cli.chaos.scenarios",
    "bootstrap.archive": "bootstrap.home.archive",
    "bootstrap.armour": "bootstrap.home.checksummed_file",
    "bootstrap.backup_request": "bootstrap.identity.backup_request",
    "bootstrap.backups": "bootstrap.identity.backups",
    "bootstrap.certifying": "bootstrap.identity.certificates",
    "bootstrap.config": "bootstrap.home.config",
    "frontends.cli.lend_trial": "bootstrap.daemon.pool_trial",
    "frontends.cli.lending.lend_trial": "bootstrap.daemon.pool_trial",
    "bootstrap.console": "frontends.cli.console",
    "bootstrap.counters": "bootstrap.daemon.counters",
    "bootstrap.daemon": "bootstrap.daemon.daemon",
    "frontends.demo": "frontends.demo.story",
    "bootstrap.demo_agent": "frontends.demo.agent",
    "bootstrap.directories": "bootstrap.client.directories",
    "bootstrap.doctor": "frontends.cli.maintenance.doctor_checks",
    "bootstrap.founding": "bootstrap.identity.founding",
    "bootstrap.home": "bootstrap.home.home",
    "bootstrap.home_format": "bootstrap.home.format",
    "bootstrap.hooks": "bootstrap.daemon.hooks",
    "bootstrap.identity": "bootstrap.identity.identity",
    "bootstrap.keyfiles": "bootstrap.home.keyfiles",
    "bootstrap.lan_discover": "bootstrap.client.lan_discover",
    "bootstrap.client.offers": "zenmesh.coding.conversation.offers",
    "bootstrap.system.directories": "zenmesh.common.directories",
    "frontends.chat.wishes": "zenmesh.coding.conversation.opening",
    "frontends.cli.work.task_events": "frontends.text.task_events",
    "frontends.mcp.quoting": "zenmesh.common.quoting",
    "bootstrap.multiaddrs": "bootstrap.home.multiaddrs",
    "bootstrap.open_files": "bootstrap.daemon.open_files",
    "bootstrap.options": "bootstrap.run_options",
    "bootstrap.ordering": "bootstrap.identity.new_term",
    "bootstrap.ownership": "bootstrap.home.ownership",
    "bootstrap.pools": "bootstrap.daemon.pools",
    "bootstrap.readings": "bootstrap.daemon.gauges",
    "bootstrap.rendezvous": "bootstrap.daemon.bootstrap_peers",
    "bootstrap.renewing": "bootstrap.daemon.renewal",
    "bootstrap.socket_place": "bootstrap.home.socket_path",
    "bootstrap.stored": "bootstrap.home.stored",
    "bootstrap.systemd": "bootstrap.daemon.systemd",
    "bootstrap.takeovers": "bootstrap.identity.takeovers",
    "bootstrap.trace_file": "bootstrap.daemon.trace_file",
    "bootstrap.verifying": "bootstrap.client.verify",
    "chaos.affairs": "chaos.workloads.governance",
    "chaos.checkers.alone": "chaos.checkers.consensus.minority",
    "chaos.checkers.bound": "chaos.checkers.consensus.view_change",
    "chaos.checkers.footing": "chaos.checkers.replication.durable_reads",
    "chaos.checkers.holding": "chaos.checkers.replication.durable_acks",
    "chaos.checkers.honour": "chaos.checkers.federation.no_false_blame",
    "chaos.checkers.onward": "chaos.checkers.consensus.monotonic_views",
    "chaos.checkers.prompt": "chaos.checkers.consensus.progress",
    "chaos.checkers.punctual": "chaos.checkers.replication.clock_isolation",
    "chaos.colony": "chaos.simulator.federation",
    "chaos.deceits": "chaos.faults.byzantine",
    "chaos.intrigues": "chaos.scenarios.fault_schedule",
    "chaos.motions": "chaos.scenarios.governance_schedule",
    "chaos.shelf": "chaos.simulator.chunk_store",
    "chaos.twins.council": "chaos.twins.queens",
    "chaos.twins.minds": "chaos.twins.explored_states",
    "chaos.twins.ways": "chaos.twins.patterns",
    "chaos.ways": "chaos.faults.network",
    "consensus.bft.desk": "consensus.bft.replica_state",
    "consensus.bft.heard": "consensus.bft.vote_recovery",
    "consensus.bft.ordering": "consensus.bft.normal_case",
    "consensus.governance.standing": "consensus.governance.state",
    "consensus.image": "consensus.snapshot",
    "consensus.turns": "consensus.epoch_ends",
    "crdt.mends": "crdt.clock_corrections",
    **{
        f"lending.agents.{name}": f"lending.{folder}.{name}"
        for folder, names in _AGENTS.items()
        for name in names.split()
    },
    "lending.agents.directories": "zenmesh.files",
    "lending.agents.log": "lending.common.log",
    "lending.agents.presets": "lending.coding.presets",
    "lending.agents.threads": "lending.common.threads",
    "lending.sandbox": "lending.sandbox.sandbox",
    "mesh.api.client": "bootstrap.client.legacy",
    "mesh.api.files": "lending.storage.file_routes",
    "mesh.runtime.chunk_worker": "lending.storage.chunk_worker",
    **{f"mesh.storage.{name}": f"lending.storage.{name}" for name in ("chunks", "task_archive")},
    **{
        f"mesh.protocol.{name}": f"lending.protocol.effects.{name}"
        for name in ("agent_io", "archive_io", "call_io", "chunk_io")
    },
    "mesh.protocol.schedule": "lending.protocol.common.schedule",
    "mesh.protocol.spending": "lending.protocol.costs.spending",
    "mesh.protocol.task_events": "lending.protocol.common.task_events",
    **{
        f"{package}.{name}": f"{package}.{folder}.{name}"
        for package, folders in _GROUPED.items()
        for folder, names in folders.items()
        for name in names.split()
    },
    "lending.protocol.borrower.answers": "lending.protocol.borrower.api.replies",
    "lending.protocol.borrower.requests": "lending.protocol.borrower.leases.lease_requests",
    "lending.protocol.commands": "lending.protocol.commands.task_commands",
    "lending.protocol.messages": "lending.protocol.messages.task_messages",
    "lending.protocol.transfers": "lending.protocol.transfers.service",
    **{
        f"mesh.protocol.node.{name}": f"lending.protocol.reports.{name}"
        for name in ("federation_status", "report_cache", "reporting")
    },
    "consensus.state_hash": "consensus.membership",
    "lending.agents.place": "lending.agents.context",
    "mesh.protocol.admission": "mesh.protocol.members.admission",
    "mesh.protocol.agent_files": "lending.protocol.transfers.files",
    "mesh.protocol.agent_messages": "lending.protocol.messages.task_messages",
    "mesh.protocol.agent_operations": "lending.protocol.commands.task_commands",
    "mesh.protocol.allowance": "mesh.protocol.peers.rate_limit",
    "mesh.protocol.announcing": "mesh.protocol.discovery.announcing",
    "mesh.protocol.applicant": "mesh.protocol.members.applicant",
    "mesh.protocol.applications": "mesh.protocol.members.applications",
    "mesh.protocol.arrivals": "lending.protocol.migration.target",
    "mesh.protocol.askers": "mesh.protocol.governance.decision_waiters",
    "mesh.protocol.assembly": "mesh.protocol.node.assembly",
    "mesh.protocol.borrowing": "lending.protocol.borrower.leases.borrowing",
    "mesh.protocol.charges": "mesh.protocol.failover.failure_evidence",
    "mesh.protocol.claims": "mesh.protocol.core.claims",
    "mesh.protocol.commits": "mesh.protocol.group_commit",
    "mesh.protocol.compaction": "mesh.protocol.node.compaction",
    "mesh.protocol.context": "mesh.protocol.core.context",
    "mesh.protocol.deciding": "mesh.protocol.governance.replica_driver",
    "mesh.protocol.decisions": "mesh.protocol.governance.decisions",
    "mesh.protocol.detector": "mesh.protocol.failover.detector",
    "mesh.protocol.dialer": "mesh.protocol.peers.dialer",
    "mesh.protocol.direct": "mesh.protocol.core.direct",
    "mesh.protocol.dispatch": "mesh.protocol.node.dispatch",
    "mesh.protocol.docket": "mesh.protocol.governance.evidence_pool",
    "mesh.protocol.doubts": "mesh.protocol.replication.sync_scheduler",
    "mesh.protocol.entitlement": "lending.protocol.lender.entitlement",
    "mesh.protocol.expiry": "mesh.protocol.governance.expiry",
    "mesh.protocol.fence": "mesh.protocol.replication.quorum_contact",
    "mesh.protocol.greeting": "mesh.protocol.discovery.handshake",
    "mesh.protocol.handover": "mesh.protocol.legacy.handover",
    "mesh.protocol.health": "mesh.protocol.failover.health",
    "mesh.protocol.intent": "mesh.protocol.members.intent",
    "mesh.protocol.joiner": "mesh.protocol.members.joiner",
    "mesh.protocol.leaping": "mesh.protocol.discovery.state_sync",
    "mesh.protocol.lending": "lending.protocol.lender.lending",
    "mesh.protocol.links": "mesh.protocol.peers.links",
    "mesh.protocol.membership": "mesh.protocol.node.member_report",
    "mesh.protocol.memory": "mesh.protocol.replication.memory",
    "mesh.protocol.move_messages": "lending.protocol.migration.messages",
    "mesh.protocol.moves": "lending.protocol.migration.source",
    "mesh.protocol.neighbours": "mesh.protocol.peers.neighbours",
    "mesh.protocol.node": "mesh.protocol.node.node",
    "mesh.protocol.operations": "mesh.protocol.node.status",
    "mesh.protocol.paces": "mesh.protocol.replication.slow_peers",
    "mesh.protocol.penalties": "mesh.protocol.node.penalties",
    "mesh.protocol.places": "mesh.protocol.peers.addresses",
    "mesh.protocol.proofs": "mesh.protocol.governance.proofs",
    "mesh.protocol.reach": "mesh.protocol.core.reachability",
    "mesh.protocol.relaying": "mesh.protocol.peers.relaying",
    "mesh.protocol.reminding": "mesh.protocol.governance.vote_recovery",
    "mesh.protocol.results": "lending.protocol.lender.results",
    "mesh.protocol.scores": "mesh.protocol.peers.scores",
    "mesh.protocol.seeking": "mesh.protocol.discovery.address_query",
    "mesh.protocol.service": "mesh.protocol.core.service",
    "mesh.protocol.services": "mesh.protocol.node.services",
    "mesh.protocol.shared": "mesh.protocol.replication.shared",
    "mesh.protocol.startup": "mesh.protocol.replication.own_log_check",
    "mesh.protocol.status": "mesh.protocol.node.status",
    "mesh.protocol.syncing": "mesh.protocol.replication.anti_entropy",
    "mesh.protocol.takeover": "mesh.protocol.legacy.takeover",
    "mesh.protocol.tasks": "lending.protocol.borrower.scheduling.tasks",
    "mesh.protocol.terms": "mesh.protocol.members.terms",
    "mesh.protocol.timers": "mesh.protocol.core.timers",
    "mesh.protocol.transfers": "lending.protocol.transfers.service",
    "mesh.protocol.understudy": "mesh.protocol.failover.backup",
    "mesh.protocol.verifier": "mesh.protocol.core.verifier",
    "mesh.protocol.versions": "mesh.protocol.core.versions",
    "mesh.protocol.voting": "mesh.protocol.governance.voting",
    "mesh.protocol.watching": "mesh.protocol.failover.probes",
    "mesh.protocol.witness": "mesh.protocol.governance.equivocation",
    "lending.protocol.borrower.calls": "lending.protocol.borrower.task_socket.calls",
    "lending.protocol.borrower.deadlocks": "lending.protocol.borrower.task_socket.deadlocks",
    "lending.protocol.borrower.services": "lending.protocol.services",
    "lending.protocol.borrower.steps.inputs": "lending.protocol.borrower.api.plan_step_inputs",
    "lending.protocol.borrower.steps.resolutions": "lending.protocol.borrower.coding.resolutions",
    "lending.protocol.borrowing": "lending.protocol.borrower.leases.borrowing",
    "lending.protocol.draining": "lending.protocol.migration.draining",
    "lending.protocol.lender.departures": "lending.protocol.migration.departures",
    "lending.protocol.lender.history": "lending.protocol.lender.audit.history",
    "lending.protocol.lender.parts": "lending.protocol.lender.state",
    "lending.protocol.lending": "lending.protocol.lender.lending",
    "lending.protocol.migration_messages": "lending.protocol.migration.messages",
    "lending.protocol.migration_source": "lending.protocol.migration.source",
    "lending.protocol.migration_target": "lending.protocol.migration.target",
    "lending.protocol.talk": "lending.protocol.borrower.conversations",
    "lending.protocol.talk.conversation_list": "lending.protocol.borrower.conversations.listing",
    "lending.protocol.talk.notifications": "lending.protocol.borrower.monitoring.notifications",
    "lending.protocol.talk.reviews": "lending.protocol.borrower.coding.reviews",
    "lending.protocol.talk.rewinding": "lending.protocol.borrower.conversations.rewinding",
    "lending.protocol.talk.steering": "lending.protocol.borrower.coding.steering",
    "lending.protocol.tasks": "lending.protocol.borrower.scheduling.tasks",
    "mesh.protocol.writer": "mesh.protocol.replication.writer",
    **{
        f"zenmesh.files.{name}": f"zenmesh.files.{folder}.{name}"
        for folder, names in _FILES.items()
        for name in names.split()
    },
    "zenmesh.agent.values": "zenmesh.agent.conversion.typed_json",  # for a pickled `InvalidValue`
    "zenmesh.files.exposure": "zenmesh._exposure",
}

# By current module: each old name and its new name, qualified if it moved to another module.
NAMES = {
    "lending.protocol.effects.archive_io": {"CompactionDue": "mesh.protocol.core.notices.CompactionDue"},
    "mesh.protocol.config": {"NodeConfig": "lending.protocol.config.NodeConfig"},
    "mesh.protocol.node.assembly": {"assemble": "lending.protocol._earlier.assemble"},
    "frontends.chat.view": {"Warnings": "StrayOutput"},
    "frontends.cli.asking": {"hand_over": "print_result"},
    "frontends.cli.console": {"harmless": "replace_control_chars"},
    "zenmesh.files.git.rules": {
        "EXCLUDED": "zenmesh._earlier_files.EXCLUDED",
        "IGNORED": "zenmesh._earlier_files.IGNORED",
        "HELD": "zenmesh._earlier_files.HELD",
    },
    "zenmesh.files.trees.errors": {"explained": "as_directory_error"},
    "zenmesh.files.trees.paths": {"LEADS_OUT": "ESCAPING_SYMLINK"},
    "lending.protocol.plans.checks": {"NO_SANDBOX": "frontends._earlier.NO_SANDBOX"},
    "lending.protocol.effects.agent_io": {"Words": "SteeringMessage", "WAITS": "frontends._earlier.WAITS"},
    "mesh.protocol.core.claims": {"are_many": "includes_honest_member"},
    "chaos.simulator.trace": {"Record": "TraceRecord", "type_name": "wire.frame.type_name"},
    "lending.coding.acp.prompts": {"TITLE": "SESSION_TITLE"},
    "lending.coding.presets": {
        "PRESETS": "zenmesh.coding.presets.PRESETS",
        "LONGEST_ANSWER": "zenmesh.coding.presets.preset.LONGEST_ANSWER",
    },
    "frontends.cli.lending.lend_program": {"ASK_S": "lending.sandbox.tool_search.ASK_S"},
    "frontends.cli.lending.lend_tools": {"find_tools": "lending.sandbox.tool_search.find_tools"},
    "bootstrap.daemon.pool_trial": {"PATIENCE_S": "TRIAL_TIMEOUT_S", "Ran": "TrialRun"},
    "frontends.cli.lending.review_text": {"last_words": "footer_lines"},
    "frontends.cli.misuse": {"misuse_of": "usage_failure"},
    "frontends.chat.commands": {
        "Completions": "frontends.chat.completions.Completions",
        "FILES": "frontends.chat.user.FILES",
        "MAX_PATCH": "frontends.chat.user.MAX_PATCH",
    },
    "lending.protocol.borrower.scheduling.reports": {"MAX_NESTING": "zenmesh.common.nesting.MAX_NESTING"},
    "frontends.cli.failures": {
        "Complaint": "FailureReport",
        "complaint_of": "frontends.text.complaints.failure_report",
        "is_foreseen": "frontends.text.complaints.is_expected_error",
        "unforeseen": "frontends.text.complaints.internal_error_message",
        **{name: f"frontends.text.complaints.{name}" for name in ("DEBUG", "KINDS")},
    },
    "frontends.cli.governance.deciding": {"Asked": "SubmittedProposal", "tell_decision": "print_decision"},
    "frontends.cli.work.conversations": {"ago": "frontends.text.times.ago"},
    "frontends.cli.work.task_questions": {"question_lines": "frontends.text.turns.question_lines"},
    "frontends.cli.work.task_reviews": {
        "tell_review": "print_review_status",
        **{name: f"frontends.text.turns.{name}" for name in ("review_text", "size_text")},
    },
    "frontends.cli.work.usage": {"cost_text": "frontends.text.costs.cost_text"},
    "frontends.cli.node.nodes": {"without_vote_text": "frontends.cli.node.status_text.without_vote_text"},
    "frontends.cli.node.start_screen": {"Story": "StatusDiffer"},
    "frontends.cli.work.task_options": {
        f"{name}Option": f"frontends._earlier.{name}Option"
        for name in (
            *("Repo", "Dir", "CheckRounds", "BeforeAcceptance", "After", "Files", "Priority"),
            *("Budget", "MaxTokens", "Retries", "Deadline", "Memory", "Depth"),
        )
    },
    "frontends.cli.work.tasks": {
        "BRIEF": "frontends.cli.work.task_text.BRIEF",
        "ENDED": "zenmesh.client.task.ENDED",
        "LOOK_S": "zenmesh.client.session.POLL_S",
        "MAX_INPUT": "zenmesh.client.submission.MAX_JSON",
        "OutOption": "frontends.cli.work.task_options.OutOption",
        "TaskArgument": "frontends.cli.work.task_options.TaskArgument",
    },
    "bootstrap.client.directories": {"TOGETHER": "zenmesh.files.trees.node.TOGETHER"},
    "bootstrap.client.verify": {"spelled": "serialize_decision"},
    "bootstrap.daemon.renewal": {"renew_ended": "renew_when_expired"},
    "bootstrap.identity.identity": {"load_standing": "load_membership"},
    "chaos.live.cluster": {"Stage": "LiveCluster"},
    "chaos.live.conditions": {"Way": "LinkConditions"},
    "chaos.live.liar": {"CrookedTongue": "CorruptingNetwork"},
    "chaos.live.networks": {
        "LoopbackGround": "LoopbackNetwork",
        "LanGround": "LanNetwork",
        "make_ground": "make_network",
        "Ground": "FaultyNetwork",
    },
    "chaos.live.plans": {"Trouble": "FaultKind"},
    "chaos.live.play": {"play": "chaos.live._earlier.play"},
    "chaos.live.named": {"Story": "chaos.live._earlier.Story"},
    "chaos.live.timeline": {"Deed": "StoryStep"},
    "chaos.scenarios.actions": {"Deceit": "ByzantineFault"},
    "chaos.faults.byzantine": {"Deceiver": "ByzantineQueen"},
    "chaos.canaries.durability": {
        "Trusting": "TornTailAccepted",
        "Scribbling": "UnwrittenRecords",
        "Overtaking": "SendBeforePersist",
    },
    "chaos.canaries.lending": {
        "Faithful": "WaitsForDeadLender",
        "Careless": "RunningTasksLost",
        "Amnesic": "GrantedAgain",
        "Generous": "AgentLentTwice",
    },
    "chaos.canaries.liveness": {"Sleeping": "LostWakeUp"},
    "chaos.canaries.memory": {"Hoarding": "UnboundedBuffer"},
    "chaos.canaries.moving": {
        "Ancient": "OldEpochAccepted",
        "Mixing": "StaleChunk",
        "Eager": "StartedBeforeHandoff",
        "Rash": "HandoffBeforeFsync",
    },
    "chaos.canaries.network": {
        "Loyal": "CarrierNeverReplaced",
        "Mingling": "OneStagingArea",
        "Queueing": "ProbesBehindData",
        "Attaching": "KeepsDeadLink",
        "Shortsighted": "DirectVotesOnly",
    },
    "chaos.canaries.patching": {"plant_again": "copy_injected_bugs"},
    "chaos.canaries.reliance": {"Sure": "BlamesUnknownBallot", "Meek": "ClaimsBindForever"},
    "chaos.canaries.state": {"Repeating": "DedupeMissing", "Forgetful": "MergeForgetsRemove"},
    "chaos.canaries.succession": {"Shy": "NoSuccessor", "Undead": "OldTermAfterFailover"},
    "chaos.canaries.tallying": {"Gullible": "WeightFromMessage", "Unpunctual": "BallotAfterDeadline"},
    "chaos.canaries.trust": {
        "Numb": "VectorIgnoresHash",
        "Timeless": "ClockFromTheFuture",
        "Credulous": "SignatureNotChecked",
    },
    "chaos.canaries.voting": {
        "Belated": "CertificateOfAnotherEpoch",
        "Splitting": "QuorumOfTheReachable",
        "Undercounting": "QuorumLessOne",
        "Dragging": "TimerNeverResets",
        "Clinging": "CommitAfterLeaving",
        "Oblivious": "NewViewIgnoresPrepared",
        "Hasty": "VoteBeforeFsync",
    },
    "chaos.checkers.replication.clock_isolation": {"Punctual": "ClockIsolation"},
    "chaos.checkers.replication.durable_acks": {"Holding": "DurableAcks"},
    "chaos.checkers.replication.durable_reads": {"Footing": "DurableReads"},
    "chaos.checkers.consensus.minority": {"Alone": "MinorityRefuses"},
    "chaos.checkers.consensus.monotonic_views": {"Onward": "MonotonicViews"},
    "chaos.checkers.federation.no_false_blame": {"Honour": "NoFalseBlame"},
    "chaos.checkers.consensus.progress": {"Prompt": "Progress"},
    "chaos.checkers.consensus.statements": {
        "said_in": "sent_statement",
        "kept_in": "persisted_statement",
        "wrong_with": "certificate_error",
    },
    "chaos.checkers.consensus.view_change": {"Bound": "ViewChangeSafety"},
    "chaos.simulator.chunk_store": {"Shelf": "SimulatedChunks"},
    "chaos.simulator.event_queue": {"Agenda": "EventQueue"},
    "chaos.workloads.governance": {"AFFAIRS": "GOVERNANCE_ACTIONS"},
    "chaos.scenarios.governance_schedule": {"Way": "GovernanceFields", "way_of": "governance_fields"},
    "chaos.faults.network": {"WAYS": "LINK_FAULTS"},
    "chaos.twins.patterns": {"WAYS": "PATTERNS", "Way": "DeliveryPattern"},
    "chaos.twins.queens": {"Council": "TwinQueens"},
    "consensus.bft.pacemaker": {"Pace": "TimeoutBounds"},
    "consensus.bft.pool": {"Aside": "ParkedBallot"},
    "consensus.bft.viewchange": {
        "Plan": "NewViewPlan",
        "weakest": "lowest_requested_view",
        "Elections": "ViewChangeRules",
        "Beginning": "ValidNewView",
    },
    "consensus.checkpoint": {"Saved": "SavedCheckpoint"},
    "consensus.epoch_ends": {"Turns": "EpochEnds", "Turn": "EpochEnd"},
    "consensus.governance.state": {"Standing": "GovernanceState"},
    "consensus.state": {"Step": "BlockApplication", "Surplus": "TooManyVoterChanges"},
    "crdt.clock_corrections": {
        "mended": "correction_op",
        "read_mends": "read_corrections",
        "Mends": "ClockCorrections",
        "Mend": "ClockCorrection",
    },
    "crdt.shared": {"Word": "SlotEntry"},
    "lending.coding.acp.turn": {
        "GO_ON": "CONTINUE",
        "EXIT_S": "lending.coding.acp.process.EXIT_S",
        "LINGER_S": "lending.coding.acp.process.LINGER_S",
        "LOG_BYTES": "lending.coding.acp.process.LOG_BYTES",
        "MAX_MESSAGE": "lending.coding.acp.process.MAX_MESSAGE",
        "RECORD": "lending.coding.acp.record.RECORD",
        "started": "lending.coding.acp.process.started",
    },
    "lending.gateway.control": {
        "Trouble": "UpstreamError",
        "MAX_KEY_BYTES": "lending.gateway.keys.MAX_KEY_BYTES",
    },
    "lending.gateway.failures": {
        "words_of": "sanitize_message",
        "MEND_S": "REPAIR_S",
        "trouble_of": "upstream_error_of",
    },
    "lending.gateway.hosts": {"CONNECT_S": "lending.gateway.egress.CONNECT_S"},
    "lending.sandbox.packages": {"INDEXES": "lending.gateway.own_settings.INDEXES"},
    "lending.gateway.inference": {
        "MAX_FAILURES": "lending.gateway.progress.MAX_FAILURES",
        "PATIENCE_S": "lending.gateway.progress.PATIENCE_S",
    },
    "lending.gateway.messages": {"Trouble": "UpstreamError"},
    "lending.gateway.server": {
        **{name: f"lending.gateway.client.{name}" for name in ("CONNECT_S", "KEEP_ALIVE_S", "SILENCE_S")},
        "MAX_CONNECTIONS": "lending.gateway.agent_socket.MAX_CONNECTIONS",
    },
    "lending.gateway.tiers": {"remove_dearer_tiers": "remove_premium_tiers", "dearer_tier_in": "premium_tier_in"},
    "lending.gateway.requests": {
        "LONGEST_ANSWER": "lending.gateway.reservations.LONGEST_ANSWER",
        "LONGEST_PROMPT": "lending.gateway.reservations.UNSEEN_TOKENS",
        "PROMPT_OVERHEAD": "lending.gateway.reservations.PROMPT_OVERHEAD",
    },
    "bootstrap.home.home": {"DEFAULT_HOME": "bootstrap.home.format.DEFAULT_HOME"},
    "bootstrap.home.ownership": {
        "hand_to_owner": "chown_to_node_user",
        "give_to_neighbours": "chown_to_parent_owner",
        "out_of_reach": "inaccessible_files",
    },
    "bootstrap.identity.founding": {"keep_join": "save_pending_join"},
    "chaos.canaries": {
        "hunt": "chaos.fuzzing.bug_search.hunt",
        "noticed": "chaos.fuzzing.bug_search.noticed",
        "Catch": "chaos.fuzzing.bug_search.Catch",
        "MOST_SEEDS": "chaos.fuzzing.bug_search.MOST_SEEDS",
    },
    "chaos.checkers.tasks.lending": {"may_have_agents": "frontends._earlier.may_have_agents"},
    "chaos.simulator.federation": {"Colony": "SimulatedFederation"},
    "chaos.twins.explored_states": {"Mind": "ProcessState", "Minds": "ExploredStates"},
    "consensus.bft.normal_case": {"Ordering": "NormalCase"},
    "consensus.bft.replica_state": {"REPEATED_AT_ONCE": "RETRANSMIT_STEP_BYTES", "Desk": "ReplicaState"},
    "consensus.bft.safety": {"Record": "VoteRecord"},
    "consensus.governance.actions": {"left_out": "excluded_voter", "Scene": "ActionContext"},
    "consensus.history": {"Record": "HistoryRecord", "Landmarks": "CheckpointIndex"},
    "consensus.invitations": {"brought_in": "with_invitees"},
    "consensus.reader": {"Moment": "HistoricalState"},
    "consensus.snapshot": {
        "MAX_IMAGE": "MAX_SNAPSHOT",
        "Image": "ChainSnapshot",
        "TermImage": "TermSnapshot",
        "MemberImage": "MemberSnapshot",
        "BallotImage": "BallotSnapshot",
        "OpenImage": "OpenSnapshot",
        "OutcomeImage": "OutcomeSnapshot",
        "PolicyImage": "PolicySnapshot",
        "PriorityImage": "PrioritySnapshot",
        "DirectiveImage": "DirectiveSnapshot",
    },
    "frontends.demo.story": {
        name: f"frontends.demo.stage.{name}" for name in ("NAMES", "STEP_S", "POLL_S", "LISTEN")
    },
    "frontends.text.task_events": {"LastWords": "LatestResponse"},
    "consensus.takeover": {"draft": "consensus.chain.draft_takeover"},
    "lending.agents.run.earlier": {"FILE": "lending.sandbox.program.AFTER_FILE"},
    "lending.agents.run.lines": {
        "NOISY": "lending.agents.run.dialogue.NOISY",
        "PROGRESS_S": "lending.agents.run.dialogue.PROGRESS_S",
        "NOTE_CHARS": "lending.agents.run.dialogue.NOTE_CHARS",
        "EFFECT_CHARS": "lending.agents.run.dialogue.EFFECT_CHARS",
        "HANDLERS": "lending.agents.run.dialogue.HANDLERS",
    },
    "lending.agents.run.talk": {"Talk": "BorrowerInput"},
    "lending.agents.context": {
        "Place": "AgentContext",
        "Shared": "PoolContext",
        "Changes": "Notifier",
        "INHERITED": "lending.sandbox.program.INHERITED",
    },
    "lending.workspaces.kept_trees": {"LOOK_S": "lending.workspaces.cache.LOOK_S"},
    "lending.workspaces.kept_workspaces": {"LOOK_S": "lending.workspaces.cache.LOOK_S"},
    "lending.workspaces.works_on": {"REVIEWED": "lending.agents.run.git_steps.REVIEWED"},
    "zenmesh.files.borrower.git_sending": {"has_history": "zenmesh.files.git.commits.has_history"},
    "lending.workspaces.workspace": {"Keeps": "Retention"},
    "mesh.protocol.lifecycle": {"Surroundings": "LifecycleInputs"},
    "mesh.protocol.messages": {"Leaps": "StateSyncMode"},
    "mesh.protocol.peers.relaying": {"through": "relayed_address", "Pipes": "RelayedLinks"},
    "mesh.protocol.replication.writer": {"MEND_PAUSE": "CORRECTION_PAUSE"},
    "mesh.api.routes": {
        "MAX_VALUE_DEPTH": "zenmesh.common.nesting.MAX_VALUE_DEPTH",
        "MAX_LONG_TEXT": "frontends._earlier.MAX_LONG_TEXT",
        "MAX_TEXT": "mesh.protocol.parsing.MAX_TEXT",
        **{name: f"mesh.protocol.commands.{name}" for name in ("GRACE_S", "MAX_EXPIRY_S", "MAX_DEADLINE_S")},
    },
    "lending.protocol.borrower.scheduling.queue": {"want_of": "requirements_of"},
    "lending.protocol.lender.conversations": {"Absent": "Unavailable"},
    "lending.protocol.services": {"borrower_services": "lending.protocol._earlier.borrower_services"},
    "lending.protocol.lender.runs": {
        **dict.fromkeys(
            ("TROUBLE_PAUSE_S", "UPSTREAM_PAUSE_S"), "lending.protocol.lender.run_outcomes.UPSTREAM_PAUSE_S"
        ),
        "MAX_RETRY_AFTER_S": "lending.protocol.lender.run_outcomes.MAX_RETRY_AFTER_S",
        "MAX_STOPPED": "lending.protocol.lender.run_stops.MAX_STOPPED",
        "OFFERED_CHECKPOINTS": "lending.protocol.lender.run_progress.OFFERED_CHECKPOINTS",
    },
    "lending.protocol.lender.state": {"Parts": "LenderState"},
    "lending.protocol.messages.task_messages": {
        "ONLY_WORDS": "TEXT_ONLY",
        "MAX_TOKENS": "lending.protocol.costs.spending.MAX_TOKENS",
    },
    "mesh.protocol.core.reachability": {
        "among_few": "is_randomly_selected",
        "MEND": "REMEDY",
        "growing_pain": "quorum_loss",
    },
    "mesh.protocol.core.service": {"at_once": "reply_immediately"},
    "mesh.protocol.core.versions": {"beyond_us": "unsupported_version_reason"},
    "mesh.protocol.discovery.address_query": {"Seeking": "AddressQuery"},
    "mesh.protocol.discovery.handshake": {"Greeting": "Handshake"},
    "mesh.protocol.discovery.state_sync": {"Leaping": "StateSync"},
    "mesh.protocol.failover.backup": {"Understudy": "BackupQueen"},
    "mesh.protocol.failover.detector": {"MOST_PURSUED": "MOST_ACCUSED"},
    "mesh.protocol.failover.failure_evidence": {"Charge": "FailureEvidence"},
    "mesh.protocol.failover.watchlist": {"RING": "frontends._earlier.RING"},
    "mesh.protocol.failover.probes": {"MAX_ASKERS": "MAX_REQUESTERS", "Watching": "Probes"},
    "mesh.protocol.governance.decision_waiters": {"Askers": "DecisionWaiters"},
    "mesh.protocol.governance.equivocation": {"Witness": "EquivocationDetector"},
    "mesh.protocol.governance.evidence_pool": {"Docket": "EvidencePool"},
    "mesh.protocol.governance.replica_driver": {"Deciding": "ReplicaDriver"},
    "mesh.protocol.governance.vote_recovery": {"Reminding": "VoteRecovery"},
    "mesh.protocol.members.admission": {
        "append": "mesh.protocol.legacy.creator_rule.append",
        "MOST_OPEN": "mesh.protocol.members.queens_rule.MOST_OPEN",
    },
    "mesh.protocol.node.compaction": {
        name: f"frontends._earlier.{name}" for name in ("VOTES_FILE", "BALLOTS_FILE", "INCARNATION_FILE")
    },
    "mesh.protocol.node.services": {"Services": "mesh.protocol.node.registry.Services"},
    "mesh.protocol.node.status": {
        "CLOCK_WARNING_MS": "mesh.protocol.discovery.wall_clock.WARNING_MS",
        "Operations": "frontends._earlier.Operations",
        "consensus": "frontends._earlier.consensus",
        "role": "frontends._earlier.role",
        "version_vector": "frontends._earlier.version_vector",
        "warnings": "frontends._earlier.warnings",
        "without_vote": "frontends._earlier.without_vote",
        "work": "frontends._earlier.work",
    },
    "mesh.protocol.peers.addresses": {"Places": "KnownAddresses"},
    "mesh.protocol.peers.rate_limit": {"Allowance": "RateLimit"},
    "mesh.protocol.replication.anti_entropy": {"Syncing": "AntiEntropy"},
    "mesh.protocol.replication.own_log_check": {"Told": "UnprovenClaim", "Startup": "OwnLogCheck"},
    "mesh.protocol.replication.quorum_contact": {"Fence": "QuorumContact"},
    "mesh.protocol.replication.slow_peers": {"Paces": "SlowPeers"},
    "mesh.protocol.replication.sync_scheduler": {"Doubts": "SyncScheduler"},
    "lending.protocol.borrower.leases.borrowing": {
        "Want": "Requirements",
        "Loan": "BorrowedLease",
        "LoanState": "BorrowedState",
        "LOANS": "lending.protocol.borrower.leases.lease.LEASES",
        "User": "frontends._earlier.User",
        "milli": "lending.protocol.borrower.leases.offers.milli",
        **{
            name: f"lending.protocol.borrower.leases.lease_requests.{name}"
            for name in ("SILENT", "REQUEST_ENDS", "MAX_REQUESTS", "TOLD_AT_MOST")
        },
    },
    "lending.protocol.borrower.leases.offers": {"Want": "Requirements", "Offers": "ReceivedOffers"},
    "lending.protocol.lender.offers": {"Offers": "OwnOffers"},
    "lending.protocol.lender.roster": {"LOANS": "LEASES", "Loan": "LentLease", "LoanState": "LentState"},
    "lending.protocol.migration.messages": {
        name: f"lending.protocol.messages.task_messages.{name}" for name in ("MoveOffer", "MoveOffers")
    },
    "lending.protocol.lender.lending": {
        "DRAINS": "DRAINING_REASON",
        "HEAD_START": "lending.protocol.lender.offers.HEAD_START",
        "OFFERS_PAUSE": "lending.protocol.lender.offers.OFFERS_PAUSE",
    },
    "lending.protocol.borrower.api.submission": {
        "MAX_SENT_BACK": "lending.protocol.borrower.api.derivation.MAX_SENT_BACK",
    },
    "lending.protocol.borrower.api.replies": {"Row": "builtins.dict"},
    "lending.protocol.borrower.records.task": {
        "LAST": "lending.protocol.borrower.records.attempt.LAST",
        "MAX_PROMPT": "lending.protocol.borrower.records.views.conversation.MAX_PROMPT",
        "judged_turn": "lending.protocol.borrower.records.views.review.judged_turn",
        "no_history": "lending.protocol.borrower.records.views.conversation.no_history",
        "task_of": "lending.protocol.borrower.records.attempt.task_of",
    },
    "lending.protocol.borrower.scheduling.tasks": {
        "KEEPER_GONE": "LENDER_GONE",
        "CHECKPOINT_WITHIN": "lending.protocol.borrower.scheduling.continuations.CHECKPOINT_WITHIN",
        "SKIPPED_TURNS": "lending.protocol.borrower.scheduling.continuations.SKIPPED_TURNS",
        "LOOK_AGAIN": "lending.protocol.borrower.scheduling.dispatcher.LOOK_AGAIN",
        **{name: f"lending.protocol.borrower.records.attempt.{name}" for name in ("AGENT_LOST", "MAX_LOST")},
        **{
            name: f"lending.protocol.borrower.scheduling.outcomes.{name}"
            for name in ("FIRST_BACKOFF", "LONGEST_BACKOFF")
        },
        "LEAVE_LENDER_AFTER": "lending.protocol.borrower.scheduling.obstacles.LEAVE_LENDER_AFTER",
        "LEAVE_LENDER_FAILURES": "lending.protocol.borrower.scheduling.obstacles.LEAVE_LENDER_FAILURES",
        "KEEP_FILES_MS": "lending.protocol.borrower.records.store.KEEP_FILES_MS",
        "MAX_QUEUE": "lending.protocol.borrower.api.submission.MAX_QUEUE",
        "SAVE_WITHIN": "lending.protocol.borrower.records.store.SAVE_WITHIN",
        "YEAR_S": "lending.protocol.borrower.records.task.YEAR_S",
    },
    "lending.protocol.lender.availability": {"DRAINS": "DRAINING_REASON"},
    "lending.protocol.plans.plans": {"LEAST_MICRO_USD": "lending.protocol.plans.budgets.LEAST_MICRO_USD"},
    "mesh.runtime.allocator": {"give_back": "release_free_memory"},
    "mesh.runtime.dialling": {name: f"frontends._earlier.{name}" for name in ("WAKE_UPS", "pause_between_dials")},
    "mesh.runtime.hardening.tcp": {"place_of": "source_network_of"},
    "mesh.runtime.hardening.yamux": {"hurry": "prioritize_stream"},
    "mesh.runtime.interfaces": {
        "MAX_TOLD": "MAX_ANNOUNCED",
        "way_to": "source_address_for",
        "told": "announced_addresses",
    },
    "mesh.runtime.lanes": {"OPEN_S": "mesh.runtime.host.OPEN_S"},
    "mesh.runtime.loop": {"WALL_CLOCK_PERIOD_S": "frontends._earlier.WALL_CLOCK_PERIOD_S"},
    "mesh.runtime.names": {"HOPE_S": "REPLACE_AFTER_S"},
    "mesh.runtime.network": {
        "ADDRESS_POLL_S": "frontends._earlier.ADDRESS_POLL_S",
        "DIAL_S": "mesh.runtime.dial_queue.DIAL_S",
    },
    "mesh.runtime.words": {"say": "write_prefixed_text", "hear": "read_prefixed_text"},
    "wire.errors": {"Overtaken": "Stale"},
    "zenmesh.coding.conversation.offers": {"takes_only_words": "accepts_no_files"},
    "zenmesh.coding.conversation.opening": {"Wishes": "ConversationOptions"},
    "zenmesh.files.borrower.admission": {"Admission": "ChangeFilter"},
    "frontends.chat.patches": {"MAX_WIDTH": "zenmesh.files.git.visible.MAX_LINE"},
    "frontends.chat.talk": {"ONLY_WORDS": "LENDER_PROJECT_NOTE", "Talk": "ChatController"},
    "zenmesh.files.borrower.applying": {"place_of": "zenmesh.files.borrower.conversation.place_of"},
    "zenmesh.files.borrower.combining": {"safe_edits": "zenmesh._earlier_files.safe_edits"},
    "zenmesh.files.borrower.patch": {
        name: f"zenmesh.files.git.diffing.{name}" for name in ("MAX_DIFF", "count_lines", "diff_of")
    },
    "zenmesh.files.borrower.survey": {"Survey": "DirectoryScan"},
    "zenmesh.files.git.git": {"Known": "ListedPaths"},
    "chaos.faults.dispatch": {"DEEDS": "ACTION_HANDLERS"},
    "frontends.cli.chaos.twins": {"Ways": "Granularity"},
    "mesh.protocol.failover.collectors": {"first_told": "first_recipients"},
    "lending.protocol.borrower.leases.lease_requests": {"TOLD_AT_MOST": "MAX_WAITLISTS"},
    "lending.protocol.migration.draining": {"CONVERSATIONS_AT_ONCE": "MAX_CONCURRENT_CONVERSATIONS"},
    "mesh.runtime.dial_queue": {"AT_ONCE": "MAX_CONCURRENT_DIALS"},
    "mesh.runtime.mdns.pace": {"MAX_STRANGERS": "MAX_SILENT_HOSTS", "Strangers": "SilentHosts"},
    "mesh.runtime.reader": {
        "STRANGER_BURST": "NON_MEMBER_BURST",
        "STRANGER_BYTES_S": "NON_MEMBER_BYTES_S",
        "STRANGER_FRAME": "NON_MEMBER_FRAME",
        "STRANGER_MESSAGES": "NON_MEMBER_MESSAGES",
        "STRANGER_MESSAGES_S": "NON_MEMBER_MESSAGES_S",
    },
    "mesh.runtime.relay_server.listener": {"STRANGER_BYTES": "NON_MEMBER_BYTES"},
}


def _load(name: str, module: str = "") -> Any:
    home, _, name = name.rpartition(".")
    return getattr(import_module(home or module), name)


def _method(function: str) -> Callable[[Any], object]:
    """Return a getter that binds `function` to an object, so that it can still be called as a method."""
    return lambda owner: partial(_load(function), owner)


def _service(kind: str, attribute: str = "") -> Callable[[Any], object]:
    """Return a function that reads a node's service, or an attribute of that service."""

    def read(node: Any) -> object:
        service = node.services.find(_load(f"mesh.protocol.{kind}"))
        return getattr(service, attribute) if attribute else service

    return read


def _of_cache(method: str) -> Callable[[Any], object]:
    """Return a getter that forwards calls to `method`, which has moved to the lender's directory cache."""
    return lambda kept: lambda *given, **named: getattr(kept._cache, method)(*given, **named)


# By present module: an old attribute of a class in it, and how to read it from an object.
ATTRIBUTES: dict[str, dict[str, Callable[[Any], object]]] = {
    "chaos.live.cluster": {
        f"LiveCluster.{step}": _method(f"chaos.live._earlier.{step}")
        for step in ("isolate", "kill", "kill_all", "last", "partition", "pause", "start_all", "worsen")
    },
    "lending.storage.chunks": {  # `mesh.api.server` used to accept the store itself
        "ChunkStore.operations": lambda store: _load("lending.storage.file_routes.LOCAL_OPERATIONS"),
        "ChunkStore.answer": lambda store: _load("lending.storage.file_routes.StoreRoutes")(store).answer,
    },
    "chaos.live.named": {"NamedRun.play": lambda _: _load("chaos.live._earlier.play_story")},
    "chaos.simulator.clocks": {"Clocks.mend": attrgetter("correct")},
    "chaos.simulator.disk": {"SimulatedDisk.holding": attrgetter("from_files")},
    "chaos.simulator.world": {"World.settle_in": attrgetter("add_host")},
    "chaos.twins.queens": {"TwinQueens.wish": attrgetter("transaction_of")},
    "consensus.bft.replica_state": {
        "ReplicaState.book": attrgetter("record_vote"),
        "ReplicaState.hand_on": attrgetter("broadcast_certificate"),
        "ReplicaState.place": attrgetter("check_height"),
        "ReplicaState.place_vote": attrgetter("check_vote_height"),
        "ReplicaState.say": attrgetter("persist_and_send"),
    },
    "consensus.bft.views": {"Views.show": attrgetter("send_new_view")},
    "consensus.chain": {
        "Chain.way_to": attrgetter("proof_of"),
        "Chain.landmarks": attrgetter("checkpoints"),
    },
    "consensus.history": {
        "CheckpointIndex.way": attrgetter("proof"),
        "History.leap": attrgetter("skip_to"),
        "CheckpointIndex.whole_image": attrgetter("whole_snapshot"),
    },
    "consensus.epoch_ends": {"EpochEnds.image": attrgetter("snapshot")},
    "consensus.governance.state": {"GovernanceState.beyond_us": attrgetter("unsupported_rules_reason")},
    "consensus.reader": {
        "Reader.standing_of": attrgetter("member_state"),
    },
    "crdt.shared": {"Shared.waste": attrgetter("obsolete_entry_ops"), "Shared.mends": attrgetter("corrections")},
    "frontends.chat.transcript": {"Transcript.take_as_read": attrgetter("mark_messages_read")},
    "lending.workspaces.workspace": {"Workspace.mend": attrgetter("repair")},
    "lending.common.log": {"AgentLog.now": attrgetter("current_line")},
    "lending.agents.run.lines": {"LinesAgent.place": attrgetter("context")},
    "lending.agents.run.once": {"OnceAgent.place": attrgetter("context")},
    "lending.agents.run.run_files": {
        "RunFiles.goes_on": attrgetter("continues_conversation"),
        "RunFiles.news": attrgetter("workspace_note"),
    },
    "lending.ray.agent": {"RayAgent.place": attrgetter("context")},
    "lending.agents.run.standby": {"Standby.place": attrgetter("context")},
    "lending.workspaces.interrupted": {
        "Interrupted.expire": lambda attempts: partial(_load("frontends._earlier.expire"), attempts)
    },
    "lending.workspaces.kept_trees": {"KeptTrees.serve": _of_cache("serve")},
    "lending.workspaces.kept_workspaces": {
        f"KeptWorkspaces.{name}": _of_cache(name) for name in ("clear", "configure", "serve")
    },
    "mesh.protocol.core.context": {"Context.understudy": attrgetter("backup")},
    "mesh.protocol.discovery.handshake": {"Handshake.leaping": attrgetter("state_sync")},
    "mesh.protocol.failover.detector": {
        "Detector.charge": attrgetter("evidence"),
        "Detector.watching": attrgetter("_probes"),
    },
    "mesh.protocol.governance.replica_driver": {
        "ReplicaDriver.docket": attrgetter("evidence"),
        "ReplicaDriver.witness": attrgetter("equivocations"),
    },
    "mesh.protocol.governance.voting": {"Voting.askers": attrgetter("_waiters")},
    "mesh.protocol.node.node": {
        "Node.admission": _service("members.admission.Admission"),
        "Node.announcing": _service("discovery.announcing.Announcing"),
        "Node.compaction": _service("node.compaction.Compaction"),
        "Node.deciding": _service("governance.replica_driver.ReplicaDriver"),
        "Node.detector": _service("failover.detector.Detector"),
        "Node.dispatch": attrgetter("_dispatch"),
        "Node.fence": _service("replication.quorum_contact.QuorumContact"),
        "Node.greeting": _service("discovery.handshake.Handshake"),
        "Node.handover": _service("legacy.handover.Handover"),
        "Node.in_step": _service("replication.anti_entropy.AntiEntropy", "in_step"),
        "Node.lifecycle_reason": _service("node.lifecycle_tracker.LifecycleTracker", "reason"),
        "Node.may_sign": lambda node: lambda now: node.context.signing,
        "Node.operations": lambda node: _load("frontends._earlier.Operations")(node),
        "Node.penalties": _service("node.penalties.Penalties"),
        "Node.read_only_reason": _service("replication.signing.Signing", "read_only_reason"),
        "Node.reminding": _service("governance.vote_recovery.VoteRecovery"),
        "Node.seeking": _service("discovery.address_query.AddressQuery"),
        "Node.startup": _service("replication.own_log_check.OwnLogCheck"),
        "Node.surroundings": _service("node.lifecycle_tracker.LifecycleTracker", "_inputs"),
        "Node.syncing": _service("replication.anti_entropy.AntiEntropy"),
        "Node.terms": _service("members.terms.Terms"),
        "Node.understudy": _service("failover.backup.BackupQueen"),
        "Node.voting": _service("governance.voting.Voting"),
        "Node.was_operational": _service("node.lifecycle_tracker.LifecycleTracker", "_was_operational"),
        "Node.writer": _service("replication.writer.Writer"),
    },
    "mesh.protocol.peers.links": {
        "Link.told": attrgetter("newest_batch"),
        "Links.strangers": attrgetter("non_members"),
        "Links.stands": attrgetter("is_established"),
    },
    "mesh.protocol.replication.anti_entropy": {"AntiEntropy.doubts": attrgetter("scheduler")},
    "lending.protocol.borrower.leases.borrowing": {
        "Borrowing.loan": attrgetter("find"),
        "Borrowing.loans_of": attrgetter("leases_of"),
        **{f"Borrowing.{name}": attrgetter(f"requests.{name}") for name in ("asked_for", "look_again", "wait")},
    },
    "lending.protocol.borrower.records.store": {"TaskStore.crowded": attrgetter("archive_full_message")},
    "lending.protocol.borrower.records.task": {
        "Task.stay_of": attrgetter("attempt_of"),
        **{f"Task.{name}": attrgetter(f"budget.{name}") for name in ("micro_usd_left", "tokens_left", "used_up")},
        **{
            f"Task.{name}": attrgetter(f"turn.{name}")
            for name in (
                "conversation_id",
                "has_history",
                "keep_checkpoint",
                "keep_work",
                "remark",
                "start_from",
                "takes",
                "whole_prompt",
            )
        },
    },
    "lending.protocol.lender.availability": {"Availability.troubled": attrgetter("pause_after_error")},
    "lending.protocol.lender.lending": {"Lending.loans": attrgetter("lease_rows")},
    "lending.protocol.borrower.scheduling.tasks": {
        **{
            f"Tasks.{name}": attrgetter(f"continuations.{name}")
            for name in ("awaits_checkpoint", "origin", "relocate")
        },
        "Tasks.granted": attrgetter("dispatcher.granted"),
        "Tasks.finish": lambda tasks: (
            _load("lending.protocol.borrower.scheduling.outcomes.Outcomes")(
                tasks._context, tasks._direct, tasks._store, tasks
            ).finish
        ),
    },
    "lending.protocol.lender.metering": {"Metering.book": attrgetter("record_usage")},
    "lending.protocol.lender.project.reviews": {"Reviews.instead": attrgetter("refusal_or_stored_result")},
    "lending.protocol.lender.questions": {
        "Questions.effect_done": lambda asks: lambda run, *rest: asks.grants.finish(run.name, *rest)
    },
    "lending.protocol.lender.roster": {
        "Agent.loan": attrgetter("lent"),
        "Run.loan": attrgetter("lent"),
        "Roster.loans": attrgetter("leases"),
    },
    "lending.protocol.migration.departures": {"Departures.immobile": attrgetter("why_immobile")},
    "lending.protocol.plans.plans": {"Plans.on_release": attrgetter("_budgets.assign")},
    "lending.protocol.costs.usage": {
        "Ledger.spent_today": lambda ledger: lambda *given, **named: ledger.usage_today(*given, **named).total
    },
    "zenmesh.coding.presets.preset": {
        "Preset.variables": lambda preset: partial(_load("lending.coding.presets.variables_of"), preset)
    },
    "zenmesh.files.borrower.patch": {
        **{f"Patch.{name}": attrgetter(f"conversation.sent.{name}") for name in ("base", "base_paths", "checkout")},
        "Patch.describe": lambda patch: lambda steps: _load("describe", patch.__module__)(steps, patch.renames),
    },
    "chaos.faults.byzantine": {"ByzantineQueen.told": attrgetter("tamper"), "Deceiver.told": attrgetter("tamper")},
    "chaos.fuzzing.minimize": {"Minimizer.told": attrgetter("on_progress")},
    "chaos.simulator.links": {"Connection.ways": attrgetter("directions")},
    "chaos.twins.exploring": {"Step.ways": attrgetter("patterns")},
    "chaos.workloads.dialogue": {"Listener.told": attrgetter("delivered")},
    "frontends.chat.talk": {"ChatController.wishes": attrgetter("options")},
    "lending.gateway.messages": {"UpstreamError.told": attrgetter("summary")},
    "lending.agents.run.project": {"ProjectSteps.told": attrgetter("notes")},
    "mesh.protocol.core.reachability": {"Reach.mend": attrgetter("fix")},
    "mesh.protocol.members.applicant": {"Target.told": attrgetter("chain")},
    "mesh.protocol.replication.writer": {"Write.told": attrgetter("on_written")},
    "lending.protocol.borrower.leases.offers": {"Requirements.keeper": attrgetter("pinned_lender")},
    "mesh.runtime.mdns.table": {"PeerTable.told": attrgetter("take_events")},
    "zenmesh.files.borrower.branch_files": {"BranchFiles.hers": attrgetter("user_changes")},
}

# By present module: a function or method in it, and the old and new name of its renamed parameter.
PARAMETERS = {
    "chaos.fuzzing.minimize": {"Minimizer.__init__": ("told", "on_progress")},
    "chaos.simulator.links": {"Links.delay": ("way", "conditions")},
    "chaos.twins.explored_states": {"ExploredStates.react": ("mind", "state_id")},
    "chaos.twins.exploring": {"Step.__new__": ("ways", "patterns"), "explore": ("told", "on_progress")},
    "chaos.twins.patterns": {"spelled": ("way", "pattern")},
    "chaos.workloads.dialogue": {"Listener.__init__": ("told", "delivered")},
    "crdt.clock_corrections": {
        "correction_op": ("mends", "corrections"),
        "made_at": ("mends", "corrections"),
        "stamp_for": ("mends", "corrections"),
    },
    "frontends.chat.app": {"Chat.__init__": ("wishes", "options")},
    "frontends.chat.talk": {"ChatController.__init__": ("wishes", "options")},
    "lending.gateway.budget": {"Account.committed": ("asker", "requester")},
    "mesh.protocol.core.reachability": {"Reach.__init__": ("mend", "fix")},
    "mesh.protocol.core.roll_call": {"after_roll_call": ("anew", "fresh_pings")},
    "mesh.protocol.peers.relaying": {
        "RelayedLinks.close": ("asker", "requester"),
        "RelayedLinks.open": ("asker", "requester"),
    },
    "mesh.protocol.replication.writer": {"Write.__init__": ("told", "on_written")},
    "lending.protocol.borrower.leases.borrowing": {
        "Borrowing.fits": ("loan", "borrowed"),
        "Borrowing.linger": ("loan", "borrowed"),
        "Borrowing.release": ("loan", "borrowed"),
        "Borrowing.start": ("loan", "borrowed"),
    },
    "lending.protocol.borrower.leases.offers": {"Requirements.__new__": ("keeper", "pinned_lender")},
    "lending.protocol.borrower.scheduling.continuations": {"Continuations.relocate": ("keeper", "lender")},
    "lending.protocol.borrower.scheduling.dispatcher": {"Dispatcher.granted": ("loan", "borrowed")},
    "lending.protocol.borrower.scheduling.tasks": {"Tasks.lost": ("loan", "borrowed")},
    "lending.protocol.lender.backlog": {
        "Backlogs.add": ("loan", "lent"),
        "Backlogs.give_back": ("loan", "lent"),
        "Backlogs.take": ("loan", "lent"),
    },
    "lending.protocol.lender.entitlement": {"Entitlement.may_keep": ("loan", "lent")},
    "lending.protocol.lender.lending": {"Lending.end": ("loan", "lent")},
    "lending.protocol.lender.roster": {
        "Agent.__init__": ("loan", "lent"),
        "Roster.close": ("loan", "lent"),
        "Roster.open": ("loan", "lent"),
        "Run.__init__": ("loan", "lent"),
    },
    "zenmesh.files.git.git": {"checkout_of": ("travels", "for_sending")},
}


def _accepting(function: Callable[..., object], old: str, new: str) -> Callable[..., object]:
    """Wrap `function` so that it accepts `old` as an alias for the keyword argument `new`."""

    @wraps(function)
    def call(*given: object, **named: object) -> object:
        if old in named:
            named[new] = named.pop(old)
        return function(*given, **named)

    vars(call)["old_keywords"] = {old: new}
    return call


def in_new_folder(module: str) -> str:
    """Return the current name of a module whose package may have moved."""
    parts = module.split(".")
    for folder in (".".join(parts[:2]), ".".join(parts[:3])):
        if folder in FOLDERS:
            return in_new_folder(FOLDERS[folder] + module.removeprefix(folder))
    return module


class _Alias(SourceFileLoader):
    """Loads a module under its old name. The old and the new name refer to the same module object."""

    def __init__(self, old: str, new: str) -> None:
        super().__init__(old, __file__)
        self._new = new

    def spec(self) -> ModuleSpec:
        """Return the module spec for the alias.

        The spec needs an origin, because `python -m` uses it as `__file__`, and some libraries read `__file__` for
        every stack frame.
        """
        return ModuleSpec(self.name, self, origin=self.path)

    def exec_module(self, module: ModuleType) -> None:
        sys.modules[self.name] = import_module(self._new)

    def get_code(self, fullname: str) -> CodeType:
        """Return the code that `python -m` runs."""
        return compile(f"import runpy; runpy.run_module({self._new!r}, None, '__main__')", self.path, "exec")


class _Package(SourceFileLoader):
    """Loads a package that used to be a single module, and resolves that module's attributes on demand."""

    def exec_module(self, module: ModuleType) -> None:
        def find(name: str) -> object:
            if name == "__all__":  # for `import *`
                return [one for one in vars(import_module(MODULES[self.name])) if not one.startswith("_")]
            if name.startswith("__") or PathFinder.find_spec(name, module.__path__):
                raise AttributeError(f"module {self.name!r} has no attribute {name!r}")
            return getattr(import_module(MODULES[self.name]), name)

        super().exec_module(module)
        vars(module)["__getattr__"] = find


class _Renaming(SourceFileLoader):
    """Loads a module, and adds aliases for its renamed functions, classes, attributes and parameters."""

    def exec_module(self, module: ModuleType) -> None:
        def find(name: str) -> object:
            if name not in NAMES.get(self.name, ()):
                raise AttributeError(f"module {self.name!r} has no attribute {name!r}")
            return _load(NAMES[self.name][name], self.name)

        super().exec_module(module)
        vars(module)["__getattr__"] = find
        for name, read in ATTRIBUTES.get(self.name, {}).items():
            owner, attribute = name.split(".")
            setattr(getattr(module, owner), attribute, property(read))
        for name, (old, new) in PARAMETERS.get(self.name, {}).items():
            owner, _, function = name.rpartition(".")
            holder = getattr(module, owner) if owner else module
            setattr(holder, function, _accepting(getattr(holder, function), old, new))


class _Finder:
    """An import finder for the modules in the tables above. It ignores all others."""

    @staticmethod
    def find_spec(name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        if name.startswith("lending.") and not hasattr(sys.modules.get("lending"), "IS_ZENMESH"):
            return None
        if (moved := in_new_folder(name)) != name:
            return _Alias(name, moved).spec() if find_spec(moved) else None
        has_aliases = name in NAMES or name in ATTRIBUTES or name in PARAMETERS
        if has_aliases and (spec := PathFinder.find_spec(name, path)) and spec.origin:
            spec.loader = _Renaming(name, spec.origin)
            return spec
        if name not in MODULES:
            return None
        package = PathFinder.find_spec(name, path)
        if package is None or package.origin is None or package.submodule_search_locations is None:
            return _Alias(name, MODULES[name]).spec()
        package.loader = _Package(name, package.origin)
        return package


sys.meta_path.insert(0, _Finder())
