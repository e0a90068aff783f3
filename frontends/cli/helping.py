"""The layout of `--help`: commands in sections, options in groups, and defaults and ranges written as sentences."""

from __future__ import annotations

from collections.abc import Iterable
from difflib import get_close_matches
from typing import Any

from typer.core import TyperCommand, TyperGroup

from frontends.cli.option_groups import CODING, OPTION_GROUPS
from frontends.cli.values import validated_late

Row = tuple[str, str]  # a name and its description

# The commands of `zenmesh --help`: those that most people need.
FIRST_SCREEN = {
    "Get started": ("demo", "up", "down", "invite", "status", "web", "doctor"),
    "Peers and governance": ("peers", "members", "propose", "proposals", "vote"),
    "Tasks, agents and memory": ("lend", "agents", "task", "session", "plan", "memory"),
    "Integrations": ("a2a", "mcp"),
    "Fault injection": ("chaos",),
    "Coding agents": ("chat", "review"),
}
# The sections of `zenmesh help --all`. A command that is in no section is listed last.
SECTIONS = {
    "Get started": FIRST_SCREEN["Get started"],
    "Peers and governance": (*FIRST_SCREEN["Peers and governance"], "decisions", "verify", "federation"),
    "Tasks, agents and memory": (
        *FIRST_SCREEN["Tasks, agents and memory"],
        "trust",
        "request",
        "release",
        "leases",
        "notify",
    ),
    "Messages": ("publish", "subscribe"),
    "Manage lent agents": ("lent", "usage", "reload", "drain", "migrate", "migration"),
    "Coding agents": (*FIRST_SCREEN["Coding agents"], "conversation", "pr", "project"),
    "Integrations": ("acp", "mcp", "a2a", "a2a-token", "hive", "access"),
    "Manual setup and networking": ("init", "ticket", "join", "run", "relay", "discover", "leave"),
    "Maintenance and recovery": ("service", "home", "backup", "renew", "recover", "takeover"),
    "Fault injection": FIRST_SCREEN["Fault injection"],
}
_MORE = "Run `zenmesh help --all` to list all commands, or `zenmesh help COMMAND` for details on one."
_ALL = "--all"
_COMMON = frozenset({"--home", "--credentials", "--json", "--help"})  # listed after the options of the command
_WIDEST_RANGE = 100  # a higher bound only guards against mistakes, so it appears in the error but not in the help


class Group(TyperGroup):
    """A command group, such as `zenmesh task` or the top-level `zenmesh` command."""

    def get_params(self, ctx: Any) -> list[Any]:
        return validated_late(super().get_params(ctx))

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        """Accept --all only together with a help option."""
        if any({*args} == {_ALL, name} for name in ctx.help_option_names):
            ctx.meta[_ALL] = True
            args = ["--help"]
        return super().parse_args(ctx, args)

    def resolve_command(self, ctx: Any, args: list[str]) -> tuple[str | None, Any, list[str]]:
        """For an unknown command, suggest the same name in a group, or else a similar name, or list the choices."""
        name = args[0]
        if name not in self.commands and not name.startswith("-") and not ctx.resilient_parsing:
            groups = {group: one.commands for group, one in self.commands.items() if isinstance(one, Group)}
            if paths := [f"'{group} {name}'" for group, commands in groups.items() if name in commands]:
                ctx.fail(f"No such command {name!r}. Did you mean {', '.join(paths)}?")
            if ctx.parent is not None and not get_close_matches(name, self.commands):
                ctx.fail(f"No such command {name!r}. Its commands are {', '.join(self.commands)}")
        return super().resolve_command(ctx, args)

    def format_options(self, ctx: Any, formatter: Any) -> None:
        """Write the command list for `--help`.

        At the top level, commands are grouped into sections. Only the most common commands are listed, unless --all
        is given.
        """
        if ctx.parent is not None:
            super().format_options(ctx, formatter)
            return
        everything = ctx.meta.get(_ALL, False)
        sections = by_section(self.commands) if everything else FIRST_SCREEN
        width = max(map(len, self.commands))
        limit = formatter.width - 6 - width
        for title, names in sections.items():
            rows = [(name.ljust(width), self.commands[name].get_short_help_str(limit)) for name in names]
            _write_section(formatter, title, rows)
        if everything:
            _write_section(formatter, "Options", [one.get_help_record(ctx) for one in self.get_params(ctx)])
        else:
            formatter.write_paragraph()
            formatter.write_text(_MORE)


class Command(TyperCommand):
    """A command whose usage line shows only the names of its arguments."""

    def get_params(self, ctx: Any) -> list[Any]:
        return validated_late(super().get_params(ctx))

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        """Parse the arguments, and reject them if --type is given more than once.

        By default, the parser silently keeps the last value, which could select the wrong agent.
        """
        given = self.make_parser(ctx).parse_args(args=list(args))[2]
        if sum("--type" in one.opts and not one.multiple for one in given) > 1 and not ctx.resilient_parsing:
            ctx.fail("--type cannot be used more than once")
        return super().parse_args(ctx, args)

    def collect_usage_pieces(self, ctx: Any) -> list[str]:
        """Return the parts of the usage line that follow the command name."""
        arguments = [_spelled(one) for one in self.get_params(ctx) if one.param_type_name == "argument"]
        return [self.options_metavar or "", *arguments]

    def format_options(self, ctx: Any, formatter: Any) -> None:
        for title, rows in self.sections(ctx).items():
            _write_section(formatter, title, rows)

    def sections(self, ctx: Any) -> dict[str, list[Row]]:
        """Return the help sections in order: arguments, option groups, other options, and groups for coding agents.

        Options that most commands share, such as --home, are listed last in their section.
        """
        params = self.get_params(ctx)
        arguments = [(_spelled(one), _sentence(one)) for one in params if one.param_type_name == "argument"]
        options = [one for one in params if one.param_type_name == "option" and not one.hidden]
        options.sort(key=lambda one: not _COMMON.isdisjoint(one.opts))
        left = {one.opts[0]: _row(one, ctx) for one in options}
        groups = OPTION_GROUPS.get(ctx.command_path.partition(" ")[2], {})
        grouped = {title: [left.pop(name) for name in names.split()] for title, names in groups.items()}
        found = {"Arguments": arguments, **grouped, "Other options" if groups else "Options": [*left.values()]}
        return dict(sorted(found.items(), key=lambda section: section[0].startswith(CODING)))


def by_section(names: Iterable[str]) -> dict[str, tuple[str, ...]]:
    """Return SECTIONS, plus a final "Other" section for any commands in `names` that are not in a section."""
    placed = {name for section in SECTIONS.values() for name in section}
    return {**SECTIONS, "Other": tuple(name for name in names if name not in placed)}


def _write_section(formatter: Any, title: str, rows: list[Row]) -> None:
    if rows:
        with formatter.section(title):
            formatter.write_dl(rows)


def _row(option: Any, ctx: Any) -> Row:
    """Return the help row for an option.

    Annotations such as `[default: 3; 2<=x<=16]` are rewritten as sentences: "From 2 to 16. Default: 3."
    """
    name, text = option.get_help_record(ctx)
    sentences = [_sentence(option)]
    notes = text.removeprefix(sentences[0]).strip().removeprefix("[").removesuffix("]").split("; ")
    if option.min is not None and option.max is not None and option.max <= _WIDEST_RANGE:
        sentences.append(f"From {option.min} to {option.max}.")
    sentences += [f"{note[0].upper()}{note[1:]}." for note in notes if note.startswith(("default: ", "required"))]
    return name, " ".join(sentences)


def _spelled(argument: Any) -> str:
    name = argument.metavar or argument.name.upper()
    return str(name) if argument.required else f"[{name}]"


def _sentence(parameter: Any) -> str:
    return str(parameter.help or "")
