"""Builds the error message for an invalid command line, including the command, the problem and a help hint."""

from __future__ import annotations

import re

from typer.exceptions import TyperException

from frontends.text.complaints import FailureReport
from wire.errors import FailureKind

_OF_COMMANDS = ("--home", "--json")  # users may wrongly put these before the command, as other programs allow
# Rewordings of the validator's messages. The first removes the prefix that it adds to our own errors.
_PHRASES = {
    r"^Value error, ": "",
    r"^Input should be a valid integer.*": "must be a whole number",
    r"^Input should be a valid number.*": "must be a number",
    r"^Input should be greater than or equal to": "must be at least",
    r"^Input should be less than or equal to": "must be at most",
    r"^Input should be": "must be",
}


def usage_failure(error: TyperException) -> FailureReport:
    context = getattr(error, "ctx", None)
    path = "zenmesh" if context is None else context.command_path
    # Empty at the top level, where the error prefix already names the program.
    command = path.removeprefix("zenmesh").strip()
    what = _sentence(error, command).rstrip(".")
    advice = f"{path} --help" if command else "zenmesh help --all"
    see = " See" if what.endswith("?") else "; see"
    return FailureReport(kind=FailureKind.USAGE, message=f"{what}{see} `{advice}`")


def _sentence(error: TyperException, command: str) -> str:
    if hasattr(error, "possibilities"):
        option = getattr(error, "option_name", "")
        if not command and option in _OF_COMMANDS:
            return f"{option} must come after the command, as in `zenmesh status {option}`"
        hint = f", did you mean {' or '.join(error.possibilities)}?" if error.possibilities else ""
        return f"{command} has no option {option}{hint}" if command else f"no such option {option}{hint}"
    parameter = getattr(error, "param", None)
    if parameter is None:
        return f"{command}: {error.message[:1].lower()}{error.message[1:]}".removeprefix(": ")
    argument = parameter.param_type_name == "argument"
    name = (parameter.metavar or parameter.name.upper()) if argument else parameter.opts[0]
    reason = error.message
    for theirs, ours in _PHRASES.items():
        reason = re.sub(theirs, ours, reason)
    return f"{command}: {name}: {reason}" if reason else f"{command} requires {name}"
