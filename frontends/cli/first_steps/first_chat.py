"""Offers on a terminal what a chat lacks: a node, an agent, a key, and a pool for the user alone.

It only asks. The steps are those of `up --background` and `lend --install`.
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
from zenmesh.common.checker import CHECKER
from zenmesh.presets import PRESETS

if TYPE_CHECKING:
    from mesh.agents.gateway.apis import Api

_AGENTS = tuple(name for name, preset in PRESETS.items() if not preset.needs_model)


def offer_node(option: str | None) -> None:
    """Offer to start the node of a home, unless it runs."""
    with suppress(NotRunning, ConfigError):
        ask(option, "status")
        return
    from frontends.cli.first_steps.up import up_for_chat

    is_new = not ((home := locate(option)) / FILE).exists()
    if is_new:
        say("A chat needs your node. It keeps your conversations, and listens for teammates whom you let in.")
        say("If you have a teammate's ticket, say no, and run `zenmesh up --background --join -`.")
    if holder_of(home) is not None or _agrees("Start your node in the background?"):
        up_for_chat(option, _other_port() if is_new else None)


def offer_agent(option: str | None, type_: str | None) -> None:
    """Offer a coding agent of her own to a user who has neither such an agent nor teammates. Raises ZenmeshError."""
    if len(ask(option, "status")["members"]) != 1:
        return
    own = [row for row in ask(option, "agents")["agents"] if row["type"] != CHECKER]
    if any(type_ or row.get("coding_agent") or row["type"] == "coder" for row in own):
        return
    from frontends.cli.lending.lend_change import change_pool
    from mesh.agents.gateway.apis import APIS
    from mesh.agents.sandbox.sandbox import find_sandbox

    if (sandbox := find_sandbox()).problem:
        raise UsageError(
            f"nobody lends you an agent, and your own needs a sandbox ({sandbox.problem}): {sandbox.remedy}"
        )
    say("Nobody lends you a coding agent yet. One can run here, in a sandbox, with your API key.")
    apis, home = {name: APIS[next(iter(PRESETS[name].apis))] for name in _AGENTS}, home_of(option)
    name = _choose(max(apis, key=lambda one: (apis[one].key_variable in os.environ, bool(shutil.which(one)))))
    _fetch(name)
    url, key, file = _server(apis[name]), _key(apis[name]), home.path / f"{name}.key"
    _require(f"Keep the key in {file}, and lend {name} to you alone, with the model at {url}?")
    _write_private(file, key)
    say("Trying the agent in its sandbox. That spends no tokens.")
    given = {"preset": name, "key_file": str(file), "model_url": url, "lend_to": [""]}
    try:
        _, lent = change_pool(home, type_ or "coder", given)
    except UsageError as error:
        file.unlink()  # it may hold a login or an admin key
        raise UsageError(f"{error}. The key is not kept, and `zenmesh chat` asks again") from None
    for warning in lent["warnings"]:
        warn(warning)
    say(f"It is ready. `zenmesh lend {lent['type']} --add NAME` would share it with a teammate.")


def _other_port() -> list[str] | None:
    """Return addresses with a free port, if the usual one is taken, as by another user of this machine."""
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
        _require(f"Fetch {preset.package} from npm, and Node.js from conda-forge if it needs one?")
        install_agent(preset, say)


def _server(api: Api) -> str:
    """Return the server that her own agent asks. Her key may be for that one, and not for the vendor."""
    variable = next(name for name, value in api.environment.items() if value.startswith("$url"))
    return os.environ.get(variable) or api.url


def _key(api: Api) -> str:
    if (key := os.environ.get(api.key_variable, "").strip()) and _agrees(f"Use the key in ${api.key_variable}?"):
        return key
    with suppress(EOFError):
        if key := getpass.getpass("Paste your API key. It is not shown, and a subscription does not work: ").strip():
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
    return UsageError("no coding agent is on offer: `zenmesh chat` asks again, and `zenmesh lend` has all options")
