"""`zenmesh notify`: configure the command that the node runs when work finishes or needs the user's input."""

from __future__ import annotations

import os
import shlex
import shutil
import subprocess
from collections.abc import Sequence
from typing import TYPE_CHECKING, Annotated

from frontends.cli.asking import Result, home_of, print_result
from frontends.cli.console import say
from frontends.cli.options import HomeOption, JsonOption, argument, option
from wire.errors import NotRunning, UsageError, ZenmeshError

if TYPE_CHECKING:
    from bootstrap.home.home import Home

_EXAMPLE = 'zenmesh notify "notify-send {title} {message}"'


def notify(
    command: Annotated[
        str | None,
        argument("COMMAND", "The command, in quotes. The arguments {title} and {message} are substituted."),
    ] = None,
    try_: Annotated[bool, option("--try", "Run the command now with a test message.")] = False,
    off: Annotated[bool, option("--off", "Remove the command.")] = False,
    home: HomeOption = None,
    as_json: JsonOption = False,
) -> None:
    """Run a command when a turn finishes or needs your input.

    The node also runs it when a plan finishes or a new review arrives. Without COMMAND, show the current command.
    """
    if off and (command is not None or try_):
        raise UsageError("--off cannot be used with COMMAND or --try")
    if command is not None and not command.strip():
        raise UsageError("the command is empty: use --off to remove the current one")
    found = home_of(home)
    words = [] if off else list(found.config().notify) if command is None else notify_command("COMMAND", command)
    if try_:
        _try(found, words)
    if off or command is not None:
        _save(found, words)
    print_result({"command": words}, as_json, _show)


def notify_command(name: str, typed: str) -> list[str]:
    """Split a notify command and resolve its program. `name` is the option to cite in errors. Raises UsageError."""
    from lending.protocol.effects.notify_io import PLACEHOLDERS

    try:
        words = shlex.split(typed)
    except ValueError as error:
        raise UsageError(f"{name}: {error}") from None
    if not words:
        return []
    if (found := shutil.which(os.path.expanduser(words[0]))) is None:
        raise UsageError(f"{name}: {words[0]} was not found or is not executable")
    for placeholder in PLACEHOLDERS:
        if any(word != placeholder and placeholder in word.replace(f"${placeholder}", "") for word in words):
            script = f"sh -c '… \"$1\"' sh {placeholder}"
            raise UsageError(
                f"{name}: {placeholder} must be a separate argument. To pass it to a shell, use: {script}"
            )
    return [os.path.abspath(found), *words[1:]]  # a service runs with a different PATH


def _try(home: Home, words: Sequence[str]) -> None:
    """Run the notify command with a test notification, as the node would, and show any errors."""
    from bootstrap.daemon.notifier import TIMEOUT_S
    from lending.protocol.effects.notify_io import notification
    from zenmesh import OperationFailed

    if not words:
        raise UsageError(f"there is no command to test. Set one, for example: {_EXAMPLE}")
    test = notification("test", "a test", "Your notify command works.", {})
    try:
        ran = subprocess.run(
            test.arguments(words), input=test.document, stdout=subprocess.DEVNULL, cwd=home.path, timeout=TIMEOUT_S
        )
    except subprocess.TimeoutExpired:
        raise OperationFailed(f"the command timed out after {TIMEOUT_S:g} s; nothing was changed") from None
    except OSError as error:
        raise OperationFailed(f"the command failed to start: {error.strerror}; nothing was changed") from None
    if ran.returncode:
        raise OperationFailed(f"the command exited with status {ran.returncode}; nothing was changed")


def _save(home: Home, words: Sequence[str]) -> None:
    """Save the command in config.toml. A running node uses it immediately."""
    from bootstrap.home.config_edit import editing
    from frontends.cli.lending.reloading import reload_pools

    with editing(home.config_file) as file:
        file.set_field("notify", list(words) or None)
        file.checked()
        file.save()
        try:
            reload_pools(str(home.path), ())
        except NotRunning:
            pass
        except ZenmeshError as error:
            file.restore()
            hint = "If you have upgraded zenmesh, restart the node"
            raise UsageError(
                f"nothing was changed, because the node rejected its config file: {error}. {hint}"
            ) from None


def _show(result: Result) -> None:
    if result["command"]:
        say(f"This node notifies you with: {shlex.join(result['command'])}")
    else:
        say(f"This node has no notify command. To set one, run a command such as: {_EXAMPLE}")
