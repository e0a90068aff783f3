"""Interactive setup for a user's first chat.

The user may not have a node, an agent, an API key or a private pool yet. This module only contains the prompts. The
actual setup reuses the code of `up --background` and `lend --install`.
"""

from __future__ import annotations

import getpass
import os
import shutil
import socket
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

from bootstrap.home.format import FILE, holder_of, locate
from frontends.cli.asking import ask, home_of, warn
from frontends.cli.console import say
from wire.errors import ConfigError, NotRunning, UsageError
from zenmesh.coding.presets import PRESETS
from zenmesh.common.checker import CHECKER

if TYPE_CHECKING:
    from lending.gateway.apis import Api

_AGENTS = tuple(name for name, preset in PRESETS.items() if not preset.needs_model)


def offer_node(option: str | None) -> None:
    """Offer to start the home's node if it is not running."""
    with suppress(NotRunning, ConfigError):
        ask(option, "status")
        return
    from frontends.cli.first_steps.up import up_for_chat

    is_new = not ((home := locate(option)) / FILE).exists()
    if is_new:
        say(
            "Chatting requires a running node. The node stores your conversations and accepts connections from"
            " teammates you admit."
        )
        say("If you have a ticket from a teammate, answer no and run `zenmesh up --background --join -`.")
    if holder_of(home) is not None or _agrees("Start your node in the background?"):
        up_for_chat(option, _other_port() if is_new else None, _ask_swarm_name(home) if is_new else None)


def _ask_swarm_name(path: Path) -> str | None:
    """Ask for the name of a new swarm. Return None if an existing config.toml already sets the name."""
    from bootstrap.home.home import Home
    from bootstrap.identity.founding import check_name
    from frontends.cli.first_steps.up import default_swarm_name

    if Home(path).given_settings().get("swarm"):
        return None
    default = default_swarm_name()
    say("Teammates use your swarm's name to admit you and to lend you agents. It cannot be changed later.")
    while True:
        answer = _answer(f"Your swarm's name [{default}]: ")
        if answer in ("n", "no"):
            raise UsageError("no node was started: run `zenmesh chat` to try again")
        try:
            check_name("swarm", name := default if answer in ("", "y", "yes") else answer)
            return name
        except ConfigError as error:
            warn(str(error))


def offer_agent(option: str | None, type_: str | None) -> None:
    """Offer to set up a local coding agent if this swarm has no coding agent and no teammates.

    Raises ZenmeshError.
    """
    if len(ask(option, "status")["members"]) != 1:
        return
    own = [row for row in ask(option, "agents")["agents"] if row["type"] != CHECKER]
    if any(type_ or row.get("coding_agent") or row["type"] == "coder" for row in own):
        return
    from frontends.cli.lending.lend_change import change_pool
    from lending.gateway.apis import APIS
    from lending.sandbox.sandbox import find_sandbox

    if (sandbox := find_sandbox()).problem:
        raise UsageError(
            f"no agent is available to borrow, and running your own agent requires a sandbox ({sandbox.problem}):"
            f" {sandbox.remedy}"
        )
    say("No coding agent is available yet. You can run one locally, in a sandbox, with your own API key.")
    apis, home = {name: APIS[next(iter(PRESETS[name].apis))] for name in _AGENTS}, home_of(option)
    name = _choose(max(apis, key=lambda one: (apis[one].key_variable in os.environ, bool(shutil.which(one)))))
    _fetch(name)
    url, key, file = _server(apis[name]), _key(apis[name]), home.path / f"{name}.key"
    _require(f"Save the key in {file} and set up {name} for your own use only, with the model server at {url}?")
    _write_private(file, key)
    say("Testing the agent in its sandbox. This uses no tokens.")
    given = {"preset": name, "key_file": str(file), "model_url": url, "lend_to": [""]}
    try:
        _, lent = change_pool(home, type_ or "coder", given)
    except UsageError as error:
        file.unlink()  # it may contain a login token or an admin key
        raise UsageError(f"{error}. The key was not saved: run `zenmesh chat` to try again") from None
    for warning in lent["warnings"]:
        warn(warning)
    say(f"The agent is ready. To share it with a teammate, run `zenmesh lend {lent['type']} --add NAME`.")


def _other_port() -> list[str] | None:
    """Return listen addresses that use a free port, or None if the default port is available."""
    from bootstrap.home.config import DEFAULT_LISTEN, DEFAULT_PORT

    with suppress(OSError), socket.create_server(("", DEFAULT_PORT)):
        return None
    with socket.create_server(("", 0)) as free:
        return [one.replace(str(DEFAULT_PORT), str(free.getsockname()[1])) for one in DEFAULT_LISTEN]


def _choose(likely: str) -> str:
    while True:
        answer = _answer(f"Which agent: {', '.join(_AGENTS)}? [{likely}] ")
        if answer in ("n", "no"):
            raise _declined()
        if answer in ("", "y", "yes", *_AGENTS):
            return answer if answer in _AGENTS else likely


def _fetch(name: str) -> None:
    from bootstrap.system.agents import install_agent
    from frontends.cli.lending.lend_program import find_preset

    try:
        find_preset(preset := PRESETS[name])
    except UsageError:
        _require(f"Download {preset.package} from npm, and Node.js from conda-forge if required?")
        install_agent(preset, say)


def _server(api: Api) -> str:
    """Return the API URL that the user's own agent is configured for, defaulting to the vendor's URL.

    If the user has set a custom URL, the API key may be valid only for that server.
    """
    variable = next(name for name, value in api.environment.items() if value.startswith("$url"))
    return os.environ.get(variable) or api.url


def _key(api: Api) -> str:
    if (key := os.environ.get(api.key_variable, "").strip()) and _agrees(f"Use the key in ${api.key_variable}?"):
        return key
    with suppress(EOFError):
        if key := getpass.getpass(
            "Paste your API key (input is hidden; a subscription login does not work): "
        ).strip():
            return key
    raise _declined()


def _write_private(file: Path, key: str) -> None:
    file.touch(0o600)
    file.write_text(f"{key}\n")


def _answer(question: str) -> str:
    try:
        return input(question).strip().lower()
    except EOFError:
        return "no"


def _agrees(question: str) -> bool:
    while (answer := _answer(f"{question} [Y/n] ")) not in ("", "y", "yes", "n", "no"):
        pass
    return not answer.startswith("n")


def _require(question: str) -> None:
    if not _agrees(question):
        raise _declined()


def _declined() -> UsageError:
    return UsageError(
        "no coding agent is available: run `zenmesh chat` to try again, or set one up with `zenmesh lend`"
    )
