"""Translates the arguments of `Client.lend` and `Client.trust` into requests for the helper process."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing
from pathlib import Path
from typing import Any

from zenmesh.agent import Agent
from zenmesh.client.helper import Helper
from zenmesh.errors import UsageError

Worker = str | Callable[..., object] | Agent | Sequence[str]


def change_pool(
    home: Path | None, helper: Helper | None, type: str, settings: Mapping[str, object] | None, *, force: bool = False
) -> dict[str, Any]:
    """Add or update a pool, or remove it if `settings` is None.

    If `helper` is None, a helper process is started just for this request.
    """
    if home is None:
        raise UsageError("lending edits the node's config.toml, so the client must be connected to a local node")
    if helper is None:
        with closing(Helper()) as helper:
            return change_pool(home, helper, type, settings, force=force)
    if settings is None:
        return helper.call("stop_lending", home=home, type_=type)
    search = [os.path.abspath(directory) for directory in sys.path]
    return helper.call("lend", home=home, type_=type, given=settings, cwd=os.getcwd(), search=search, force=force)


def change_trust(home: Path | None, swarms: Sequence[str], *, remove: bool) -> list[str]:
    """Add or remove trusted lenders, and return the new list."""
    if home is None:
        raise UsageError("trust is saved in the node's config.toml, so the client must be connected to a local node")
    with closing(Helper()) as helper:
        return list(helper.call("trust", home=home, swarms=list(swarms), remove=remove)["trusted"])


def environment_warnings(helper: Helper | None, pool: Mapping[str, Any]) -> Iterator[str]:
    """Warn if an environment variable that a pool uses has changed since the local federation started.

    The pool's agents will still see the old value.
    """
    for name in pool.get("environment", ()):
        if helper is not None and helper.environment.get(name) != os.environ.get(name):
            yield f"agents will not see the current value of {name}: pass it as env={{{name!r}: VALUE}}"


def command_of(worker: Worker) -> Sequence[str]:
    """Convert a worker to the form that the CLI accepts: either a command, or a single `module:function` string.

    Raises UsageError.
    """
    if isinstance(worker, str):
        return [worker]
    if isinstance(worker, Sequence):
        return worker
    function = worker.work if isinstance(worker, Agent) else worker
    module, name = getattr(function, "__module__", ""), getattr(function, "__qualname__", "")
    namespace = vars(sys.modules[module]) if module in sys.modules else {}
    if module == "__main__":
        if not os.path.isfile(file := namespace.get("__file__", "")):
            raise UsageError(
                f"{name} is defined in a notebook or an interactive session, where a worker process cannot import it:"
                f' save it in a file such as workers.py, and lend "workers:{name}"'
            )
        module = spec.name if (spec := namespace.get("__spec__")) else Path(file).stem
        if not spec and (Path(file).suffix != ".py" or "." in module):
            raise UsageError(
                f"a worker process cannot import the script {Path(file).name}: give it a name that ends in .py and"
                f" has no other dots, or define {name} in another module"
            )
    # `agent(...)(function)` may be bound to a different name than the function.
    names = [key for key, value in namespace.items() if value is worker]
    if not names:
        raise UsageError(
            f"a worker process cannot import {name or worker!r}: define the function at the top level of a module"
        )
    return [f"{module}:{name if name in names else names[0]}"]


def as_list(
    value: str | os.PathLike[str] | Sequence[str | os.PathLike[str]] | Mapping[str, str] | None,
) -> list[str] | None:
    """Convert an option's value to a list of strings for the CLI.

    An empty list is converted to `[""]`, because the CLI uses an empty string to clear a list. None is returned
    unchanged, and a mapping becomes NAME=VALUE strings.
    """
    if isinstance(value, Mapping):
        value = [f"{name}={text}" for name, text in value.items()]
    if value is None:
        return None
    return [os.fspath(one) for one in ([value] if isinstance(value, str | os.PathLike) else value)] or [""]
