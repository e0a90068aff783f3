"""The `zenmesh` command: the command table, and the single place where failures are converted to exit codes.

Each command is a function with an entry in `COMMANDS`. To keep startup fast, only the requested command is imported
and built, and a command imports its dependencies when it runs. Only the node itself imports libp2p.

Group names are nouns, and each verb has the same meaning in every group: `list` shows all items, `show` shows one,
`cancel` stops running work, and `rm` deletes. Commands that change another swarm's membership are under `federation`.
"""

from __future__ import annotations

import functools
import os
import sys
from collections.abc import Callable, Iterable, Sequence
from importlib import import_module

import typer
from typer.exceptions import TyperException
from typer.main import get_command

from bootstrap.streams import keep_open, write_out
from frontends.cli import failures
from frontends.cli.helping import Command, Group
from frontends.cli.misuse import usage_failure
from frontends.cli.options import prepare_directories
from frontends.text import complaints
from wire.errors import FailureKind
from zenmesh.common.option_names import keeping_options

NAME = "zenmesh"
COMPLETE = "_ZENMESH_COMPLETE"  # set by the shell when it requests completions
INTERRUPTED = 130  # the shell convention: 128 + SIGINT


# Maps a command to its function in `frontends`.
COMMANDS = {
    "up": "cli.first_steps.up.up",
    "down": "cli.first_steps.background.down",
    "chat": "coding.cli.chat.chat",
    "web": "cli.first_steps.web.web",
    "init": "cli.maintenance.homes.init",
    "run": "cli.node.nodes.run",
    "status": "cli.node.nodes.status",
    "notify": "cli.node.notify.notify",
    "peers": "cli.node.nodes.peers",
    "invite": "cli.node.federations.invite",
    "ticket list": "cli.governance.tickets.list_",
    "ticket revoke": "cli.governance.tickets.revoke",
    "join": "cli.node.federations.join",
    "relay": "cli.node.relay.relay",
    "discover": "cli.node.federations.discover",
    "federation create": "cli.node.federations.create",
    "federation admit": "cli.node.federations.admit",
    "federation expel": "cli.governance.members.expel",
    "federation reinstate": "cli.governance.members.reinstate",
    "federation demote": "cli.governance.members.demote",
    "federation upgrade": "cli.governance.governing.upgrade",
    "federation drop-relay": "cli.node.relay.drop_relay",
    "federation secret": "cli.node.fleet.secret",
    "federation genesis": "cli.node.federations.genesis",
    "memory put": "cli.work.memories.put",
    "memory add": "cli.work.memories.add",
    "memory discard": "cli.work.memories.discard",
    "memory incr": "cli.work.memories.incr",
    "memory get": "cli.work.memories.get",
    "memory list": "cli.work.memories.ls",
    "memory rm": "cli.work.memories.rm",
    "publish": "cli.work.messages.publish",
    "subscribe": "cli.work.messages.subscribe",
    "task submit": "cli.work.tasks.submit",
    "task list": "cli.work.tasks.list_",
    "task show": "cli.work.tasks.show",
    "task wait": "cli.work.tasks.wait",
    "task logs": "cli.work.tasks.logs",
    "task stream": "cli.work.task_stream.stream",
    "task say": "cli.work.task_talk.say",
    "task answer": "cli.work.task_talk.answer",
    "task questions": "cli.work.task_talk.questions",
    "task send": "cli.work.task_messages.send",
    "task messages": "cli.work.task_messages.messages",
    "task input": "cli.work.task_reruns.input_",
    "task retry": "cli.work.task_reruns.retry",
    "task replay": "cli.work.task_replay.replay",
    "task cancel": "cli.work.tasks.cancel",
    "task check": "cli.work.tasks.check",
    "task diff": "coding.cli.task_changes.diff",
    "task apply": "coding.cli.task_changes.apply",
    "task map": "cli.work.task_batches.map_",
    "task rm": "cli.work.tasks.rm",
    "session list": "cli.work.sessions.list_",
    "session show": "cli.work.sessions.show",
    "session rm": "cli.work.sessions.rm",
    "conversation list": "coding.cli.conversations.list_",
    "conversation show": "coding.cli.conversations.show",
    "conversation export": "coding.cli.conversations.export",
    "conversation dismiss": "coding.cli.conversations.dismiss",
    "conversation rm": "coding.cli.conversations.rm",
    "pr show": "coding.cli.pull_feedback.show",
    "pr fix": "coding.cli.pull_feedback.fix",
    "plan run": "coding.cli.plans.run",
    "plan show": "coding.cli.plans.status",
    "plan list": "coding.cli.plans.list_",
    "plan cancel": "coding.cli.plans.cancel",
    "plan draft": "coding.cli.plans.draft",
    "project init": "coding.cli.project.commands.init",
    "project check": "coding.cli.project.commands.check",
    "agents": "cli.work.agents.agents",
    "trust": "cli.work.trust.trust",
    "lend": "cli.lending.lend.lend",
    "lent list": "cli.lending.lent.list_",
    "lent show": "cli.lending.lent.show",
    "lent cancel": "cli.lending.lent.stop",
    "lent block": "cli.lending.blocking.block",
    "lent unblock": "cli.lending.blocking.unblock",
    "lent update": "cli.lending.update.update",
    "review list": "coding.cli.reviews.list_",
    "review show": "coding.cli.reviews.show",
    "review accept": "coding.cli.reviews.accept",
    "review reject": "coding.cli.reviews.reject",
    "review send-back": "coding.cli.reviews.send_back",
    "reload": "cli.lending.lend.reload",
    "leases": "cli.work.agents.leases",
    "request": "cli.work.agents.request",
    "release": "cli.work.agents.release",
    "migrate": "cli.lending.migrations.migrate",
    "migration list": "cli.lending.migrations.list_",
    "migration show": "cli.lending.migrations.show",
    "migration cancel": "cli.lending.migrations.cancel",
    "migration reclaim": "cli.lending.migrations.reclaim",
    "drain": "cli.lending.migrations.drain",
    "usage": "cli.work.usage.usage",
    "members": "cli.governance.members.members",
    "propose": "cli.governance.governing.propose",
    "proposals": "cli.governance.governing.proposals",
    "vote": "cli.governance.governing.vote",
    "decisions": "cli.governance.governing.decisions",
    "verify": "cli.governance.governing.verify",
    "leave": "cli.governance.members.leave",
    "renew": "cli.maintenance.certificates.renew",
    "backup add": "cli.maintenance.backups.add",
    "backup list": "cli.maintenance.backups.list_",
    "backup switch": "cli.maintenance.backups.switch",
    "backup rm": "cli.maintenance.backups.remove",
    "takeover request": "cli.maintenance.takeovers.request",
    "takeover sign": "cli.maintenance.takeovers.sign",
    "takeover submit": "cli.maintenance.takeovers.submit",
    "home export": "cli.maintenance.homes.export",
    "home restore": "cli.maintenance.homes.restore",
    "recover": "cli.maintenance.homes.recover",
    "access grant": "cli.programs.access.grant",
    "access list": "cli.programs.access.list_",
    "access revoke": "cli.programs.access.revoke",
    "service install": "cli.maintenance.service.install",
    "service status": "cli.maintenance.service.status",
    "service logs": "cli.maintenance.service.logs",
    "service uninstall": "cli.maintenance.service.uninstall",
    "doctor": "cli.maintenance.doctor.doctor",
    "chaos list": "cli.chaos.scenarios.list_",
    "chaos run": "cli.chaos.scenarios.run",
    "chaos fuzz": "cli.chaos.hunts.fuzz",
    "chaos replay": "cli.chaos.scenarios.replay",
    "chaos minimize": "cli.chaos.scenarios.minimize",
    "chaos canaries": "cli.chaos.hunts.canaries",
    "chaos twins": "cli.chaos.twins.twins",
    "chaos live": "cli.chaos.live.live",
    "chaos timeline": "cli.chaos.timeline.timeline",
    "hive attach": "cli.programs.hive.attach",
    "mcp": "cli.programs.mcp_server.mcp",
    "a2a": "cli.programs.a2a_server.a2a",
    "a2a-token add": "cli.programs.a2a_tokens.add",
    "a2a-token list": "cli.programs.a2a_tokens.list_",
    "a2a-token revoke": "cli.programs.a2a_tokens.revoke",
    "acp": "coding.cli.acp_server.acp",
    "demo": "cli.first_steps.demo.demo",
    "version": "cli.maintenance.homes.version",
}

GROUPS = {
    "access": "Manage access to this node for programs on other hosts.",
    "a2a-token": "Manage the bearer tokens of A2A clients.",
    "hive": "Connect a claude-flow or ruflo Hive Mind.",
    "lent": "Monitor and manage the agents that you lend.",
    "review": "Review changes that others request in your project.",
    "migration": "List, inspect and cancel agent migrations.",
    "task": "Submit tasks, follow them, and fetch their results.",
    "session": "List, read and delete the sessions of your tasks.",
    "conversation": "List, read, export, dismiss and delete your conversations.",
    "pr": "Show and fix what is blocking your pull request.",
    "plan": "Run plans of dependent steps across projects.",
    "project": "Generate and test a project's setup and check commands.",
    "federation": "Create a federation, and admit, demote or expel swarms.",
    "ticket": "List or revoke your unused tickets.",
    "backup": "Manage the backup nodes that take over if this one fails.",
    "service": "Run the node as a background service.",
    "takeover": "Take over an older federation whose creator is gone.",
    "memory": "Read and write the federation's shared memory.",
    "home": "Export or restore this node's data directory.",
    "chaos": (
        "Test a federation with fault injection. Runs are simulated or use real nodes, and failures can be replayed."
    ),
}

_HELP = (
    "zenmesh is a peer-to-peer mesh of AI agent swarms over libp2p, with no coordinator. Swarms form a federation to"
    " share agents, tasks and memory, and to vote on proposals.\n\n"
    "Write durable agents as typed Python functions with `zenmesh.agent`, and run one with `zenmesh lend TYPE --"
    " MODULE:FUNCTION`. Their steps survive crashes, and they can wait for days for an answer."
)
_HELP_OPTIONS = {"help_option_names": ["--help", "-h"]}
_NEGATIVE_NUMBERS = {"ignore_unknown_options": True}  # in `memory put KEY -5`, -5 is a value
_TAKE_NUMBERS = ("memory put", "memory add", "memory discard", "memory incr", "publish")


def function_of(path: str) -> Callable[..., int | None]:
    """Import and return the function of a command, such as "task submit"."""
    module, _, name = COMMANDS[path].rpartition(".")
    function: Callable[..., int | None] = getattr(import_module(f"frontends.{module}"), name)
    return function


def build(paths: Iterable[str] = COMMANDS) -> typer.Typer:
    """Build the CLI with only the commands in `paths`."""
    root = _typer(_HELP, add_completion=paths is COMMANDS)
    root.callback()(_no_command)  # without a callback, Typer would treat a single command as the program
    groups: dict[str, typer.Typer] = {}
    for path in paths:
        group, _, name = path.rpartition(" ")
        if group and group not in groups:
            groups[group] = _typer(GROUPS[group])
            groups[group].callback()(_no_command)
        settings = _NEGATIVE_NUMBERS if path in _TAKE_NUMBERS else None
        parent = groups[group] if group else root
        parent.command(name, cls=Command, context_settings=settings)(function_of(path))
    for name in GROUPS:
        if name in groups:
            root.add_typer(groups[name], name=name)
    return root


def _no_command() -> None:
    """Do nothing. This is the callback for `zenmesh` and its command groups, which have no options of their own."""


def _asked(given: Sequence[str]) -> str | None:
    """Return the command that the arguments select.

    Return None if all commands must be loaded, for example for `--help`.
    """
    if COMPLETE in os.environ:
        return None
    return next((path for path in (" ".join(given[:2]), *given[:1]) if path in COMMANDS), None)


def main(arguments: Sequence[str] | None = None) -> int:
    """Run one command, and return the exit code. Reports every error, and never raises."""
    keep_open()
    refused: OSError | None = None
    try:
        with keeping_options():
            code = _run(list(sys.argv[1:] if arguments is None else arguments))
    except OSError as error:  # even the error message could not be written
        code, refused = int(FailureKind.FAILED), error
    refused = write_out() or refused
    if refused is None:
        return code
    if not isinstance(refused, BrokenPipeError):  # a closed pipe, as with `head`, is not reported
        sys.stderr.write(f"zenmesh: standard output: {refused.strerror}\n")
    return code or int(FailureKind.FAILED)


def _run(given: list[str]) -> int:
    while given[:1] == ["help"]:  # also `help help`
        given = [*given[1:], "--help"]
    if given[:1] == ["--version"]:  # people try this spelling first
        given[0] = "version"
    if given[:1] in (["demo"], ["chaos"]):  # other commands do this when they parse --home
        prepare_directories(None)
    if given[:1] == ["review"] and _asked(given) is None and {*given}.isdisjoint(_HELP_OPTIONS["help_option_names"]):
        given[1:1] = _short_review(given[1:])
    try:
        code = _parser(_asked(given))(given or ["--help"], prog_name=NAME, standalone_mode=False)
    except (KeyboardInterrupt, typer.Abort):
        return INTERRUPTED
    except SystemExit as ended:  # shell completion has finished, or the output pipe is closed
        return ended.code if isinstance(ended.code, int) else 1
    except TyperException as error:
        return failures.tell(usage_failure(error), as_json="--json" in given)
    except Exception as error:
        if isinstance(error, OSError) and write_out():  # the output itself has failed
            raise
        return failures.tell(complaints.failure_report(error), as_json="--json" in given)
    return code if isinstance(code, int) else 0


def _short_review(words: Sequence[str]) -> list[str]:
    """Return the implied subcommand: `list` for a bare `review`, and `show` for `review ID`."""
    if not words or words[0].startswith("-"):
        return ["list"]
    return [] if words[0].strip("0123456789abcdef") else ["show"]


@functools.cache
def _parser(path: str | None) -> Callable[..., object]:
    return get_command(build() if path is None else build([path])).main


def _typer(text: str, add_completion: bool = False) -> typer.Typer:
    return typer.Typer(
        cls=Group,
        help=text,
        add_completion=add_completion,
        pretty_exceptions_enable=False,
        rich_markup_mode=None,
        context_settings=_HELP_OPTIONS,
    )
