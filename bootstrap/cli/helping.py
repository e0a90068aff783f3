"""The layout of `--help`: commands in sections, and arguments by their names, without the parser's types."""

from __future__ import annotations

from typing import Any

from typer.core import TyperCommand, TyperGroup

from bootstrap.cli.values import validated_late

# The sections of `zenmesh --help`, the daily ones first. A command that is in no section is listed last.
SECTIONS = {
    "Get started": ("up", "invite", "chat", "status", "web", "demo"),
    "Get work done": ("task", "conversation", "plan", "agents", "memory", "usage", "request", "release", "leases"),
    "Lend agents": ("lend", "lent", "review", "reload", "drain", "migrate", "migration"),
    "Connect other programs": ("acp", "mcp", "hive", "access"),
    "Decide together": ("members", "propose", "proposals", "vote", "decisions", "verify", "expel", "reinstate"),
    "Run a node step by step": ("init", "federation", "join", "run", "relay", "discover", "peers", "leave"),
    "Maintain and repair": ("doctor", "service", "home", "backup", "renew", "recover", "takeover"),
}
_COMMON = frozenset({"--home", "--credentials", "--json", "--help"})  # listed after the options of the command


class Group(TyperGroup):
    """A group of commands, such as `zenmesh task`, or the top level."""

    def get_params(self, ctx: Any) -> list[Any]:
        return validated_late(super().get_params(ctx))

    def format_commands(self, ctx: Any, formatter: Any) -> None:
        """List the commands with their first sentences; at the top level, in sections."""
        if ctx.parent is not None:
            super().format_commands(ctx, formatter)
            return
        left = dict(self.commands)
        width = max(map(len, left))
        limit = formatter.width - 6 - width
        for title, names in {**SECTIONS, "Other": tuple(left)}.items():
            rows = [(name.ljust(width), left.pop(name).get_short_help_str(limit)) for name in names if name in left]
            if rows:
                with formatter.section(title):
                    formatter.write_dl(rows)


class Command(TyperCommand):
    """A command whose arguments are shown by their names alone."""

    def get_params(self, ctx: Any) -> list[Any]:
        return validated_late(super().get_params(ctx))

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        """Refuse a second --type. The parser would keep the last, and the work would go to the wrong agent."""
        given = self.make_parser(ctx).parse_args(args=list(args))[2]
        if sum("--type" in one.opts and not one.multiple for one in given) > 1 and not ctx.resilient_parsing:
            ctx.fail("--type is given more than once, and takes one type")
        return super().parse_args(ctx, args)

    def collect_usage_pieces(self, ctx: Any) -> list[str]:
        """Return the rest of the line that begins with `Usage:`."""
        arguments = [_spelled(one) for one in self.get_params(ctx) if one.param_type_name == "argument"]
        return [self.options_metavar or "", *arguments]

    def format_options(self, ctx: Any, formatter: Any) -> None:
        """List the arguments, then the options. The common options come last."""
        params = self.get_params(ctx)
        arguments = [(_spelled(one), _sentence(one)) for one in params if one.param_type_name == "argument"]
        params = sorted(params, key=lambda one: not _COMMON.isdisjoint(one.opts))
        options = [one.get_help_record(ctx) for one in params if one.param_type_name == "option"]
        for title, rows in (("Arguments", arguments), ("Options", [row for row in options if row is not None])):
            if rows:
                with formatter.section(title):
                    formatter.write_dl(rows)


def _spelled(argument: Any) -> str:
    name = argument.metavar or argument.name.upper()
    return str(name) if argument.required else f"[{name}]"


def _sentence(argument: Any) -> str:
    return str(argument.help or "")
