"""`zenmesh memory`: read and write the JSON key-value data that swarms share.

A swarm writes to its own namespace and can read all of them. With `--shared`, all swarms write to the same value.
Sets and counters are always shared. `get` always prints JSON, so `--json` changes only how it reports failures.
"""

from __future__ import annotations

import json
import shlex
from typing import Annotated, Any, NoReturn

from frontends.cli.asking import Result, node_of, print_json, print_result, typed_text, warn
from frontends.cli.console import table
from frontends.cli.options import CredentialsOption, JsonOption, NodeOption, argument, option
from wire.errors import UsageError
from wire.text import clean, escape
from zenmesh.client.session import without_none

Key = Annotated[str, argument("KEY", "The key.")]
SwarmOption = Annotated[str | None, option("--swarm SWARM", "Read only this swarm's memory, by name or ID.")]
ReplicatedOption = Annotated[
    bool, option("--replicated", "Wait until the write is replicated to enough other members.")
]
Element = Annotated[str, argument("ELEMENT", "The element, as JSON or plain text.")]

_QUOTE = "quote a string twice, once for the shell and once for JSON: '\"hello\"'"
PIPED = "`jq -Rs .` converts text to JSON"


def put(
    key: Key,
    value: Annotated[str, argument("JSON", "The value, as JSON. Use - to read standard input.")],
    shared: Annotated[bool, option("--shared", "Write to a key that all swarms share. The last write wins.")] = False,
    replicated: ReplicatedOption = False,
    home: NodeOption = None,
    as_json: JsonOption = False,
    credentials: CredentialsOption = None,
) -> None:
    """Write a value to this swarm's memory. Waits until the write is durable on this node."""
    text = typed_text(value)
    found = parsed(text) if value != "-" else parsed(text, "standard input", PIPED)
    operation = "shared/put" if shared else "memory/put"
    result = node_of(home, credentials).call(operation, {"key": key, "value": found, "replicated": replicated})
    print_result(result, as_json, _show_written)


def add(
    key: Key,
    element: Element,
    replicated: ReplicatedOption = False,
    home: NodeOption = None,
    as_json: JsonOption = False,
    credentials: CredentialsOption = None,
) -> None:
    """Add an element to a shared set."""
    fields = {"key": key, "element": _element(element), "replicated": replicated}
    print_result(node_of(home, credentials).call("shared/add", fields), as_json, _show_written)


def discard(
    key: Key,
    element: Element,
    replicated: ReplicatedOption = False,
    home: NodeOption = None,
    as_json: JsonOption = False,
    credentials: CredentialsOption = None,
) -> None:
    """Remove an element from a shared set."""
    fields = {"key": key, "element": _element(element), "replicated": replicated}
    print_result(node_of(home, credentials).call("shared/discard", fields), as_json, _show_written)


def incr(
    key: Key,
    by: Annotated[int, argument("N", "The amount to add. A negative number subtracts.")] = 1,
    once: Annotated[
        str | None, option("--once ID", "Make the increment idempotent: repeating it with the same ID has no effect.")
    ] = None,
    replicated: ReplicatedOption = False,
    home: NodeOption = None,
    as_json: JsonOption = False,
    credentials: CredentialsOption = None,
) -> None:
    """Increment a shared counter and print its value."""
    fields: dict[str, object] = {"key": key, "by": by, "replicated": replicated}
    if once is not None:
        fields["id"] = once
    print_result(node_of(home, credentials).call("shared/increment", fields), as_json, _show_counted)


def get(
    key: Key,
    swarm: SwarmOption = None,
    shared: Annotated[bool, option("--shared", "Read the shared value, set or counter.")] = False,
    home: NodeOption = None,
    as_json: JsonOption = False,
    credentials: CredentialsOption = None,
) -> None:
    """Print the values of a key, as {swarm: value}. With --swarm or --shared, print only the value."""
    _either(shared, swarm)
    if shared:
        print_json(node_of(home, credentials).call("shared/get", {"key": key})["value"])
    elif swarm is None:
        print_json(_by_name(node_of(home, credentials).call("memory/get", {"key": key})["values"]))
    else:
        print_json(node_of(home, credentials).call("memory/get", {"key": key, "swarm": swarm})["value"])


def ls(
    prefix: Annotated[str, argument("PREFIX", "List only keys with this prefix.")] = "",
    swarm: SwarmOption = None,
    shared: Annotated[
        bool, option("--shared", "List the shared keys, grouped into values, sets and counters.")
    ] = False,
    home: NodeOption = None,
    as_json: JsonOption = False,
    credentials: CredentialsOption = None,
    limit: Annotated[int | None, option("--limit N", "List only the first N keys.", min=1)] = None,
    after: Annotated[str | None, option("--after KEY", "List only keys after this one.")] = None,
) -> None:
    """List the keys of every swarm."""
    _either(shared, swarm)
    fields = without_none(prefix=prefix, swarm=swarm, limit=limit, after=after)
    result = node_of(home, credentials).call("shared/list" if shared else "memory/list", fields)
    if shared:
        print_result(result, as_json, _show_shared)
    else:
        print_result({**result, "keys": _by_name(result["keys"])}, as_json, _show_keys)
    if "next" in result and not as_json:
        warn(f"to see more keys, add --after {shlex.quote(result['next'])}")


def rm(
    key: Key,
    shared: Annotated[bool, option("--shared", "Remove the shared value, set or counter.")] = False,
    replicated: ReplicatedOption = False,
    home: NodeOption = None,
    as_json: JsonOption = False,
    credentials: CredentialsOption = None,
) -> None:
    """Remove a key from this swarm's memory."""
    operation = "shared/remove" if shared else "memory/remove"
    print_result(
        node_of(home, credentials).call(operation, {"key": key, "replicated": replicated}), as_json, _show_removed
    )


def _either(shared: bool, swarm: str | None) -> None:
    if shared and swarm is not None:
        raise UsageError("--shared cannot be used with --swarm, because shared keys do not belong to any swarm")


def _element(text: str) -> object:
    """Parse a set element from the command line as JSON, falling back to a plain string.

    Raises UsageError if `text` starts with `--`, because it is probably a mistyped option.
    """
    try:
        return parsed(text)
    except UsageError:
        if text.startswith("--"):
            raise UsageError(
                f"no such option: {text}; to pass a string that starts with a dash, write it as JSON: '\"{text}\"'"
            ) from None
        return text


def _by_name(rows: dict[str, Any]) -> dict[str, Any]:
    return dict(sorted(rows.items()))


def parsed(text: str, what: str = "the value", hint: str = _QUOTE) -> object:
    try:
        value: object = json.loads(text, parse_constant=_refuse)
        json.dumps(value, ensure_ascii=False, allow_nan=False).encode()  # 1e999 is parsed as infinity
    except UnicodeEncodeError as error:
        half = escape(error.object[error.start])
        raise UsageError(f"{what} contains an unpaired surrogate ({half}): the text was probably truncated") from None
    except (ValueError, RecursionError) as error:
        raise UsageError(f"{what} is not valid JSON ({error}); {hint}") from None
    return value


def _refuse(constant: str) -> NoReturn:
    raise ValueError(f"{constant} is not a JSON number")


def _show_written(result: Result) -> None:
    held = "replicated to enough other members" if result["replicated"] else "saved locally"
    print(clean(f"{result['key']}: {held} (record {result['seq']} of {result['swarm']}, term {result['term']})"))


def _show_counted(result: Result) -> None:
    print(result["value"])


def _show_removed(result: Result) -> None:
    print("removed ", end="")
    _show_written(result)


def _show_keys(result: Result) -> None:
    table(["swarm", "key"], [[swarm, key] for swarm, keys in result["keys"].items() for key in keys])


def _show_shared(result: Result) -> None:
    table(["kind", "key"], [[kind, key] for kind, keys in result["keys"].items() for key in keys])
