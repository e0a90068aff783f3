"""Helpers that commands use to open a home, connect to its node, and print results.

Reading a home does not require a running node. Requests to the node use its control socket. Heavy modules are
imported only when a command needs them, to keep startup fast.
"""

from __future__ import annotations

import codecs
import sys
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

import zenmesh
from wire.errors import NotRunning, UsageError
from wire.text import clean, dump_json, saved_text
from zenmesh.client.target import is_home
from zenmesh.client.transport import TIMEOUT_S, SocketTransport
from zenmesh.codes import Coded

if TYPE_CHECKING:
    from bootstrap.home.home import Home

Result = Mapping[str, Any]


class _HomeTransport(SocketTransport):
    """Connects to the node of a validated home, and detects whether the node is still starting or not running."""

    def __init__(self, option: str | None, timeout_s: float = TIMEOUT_S) -> None:
        from bootstrap.home.format import check_format, locate
        from bootstrap.home.socket_path import find_socket

        self._home = locate(option).resolve()
        check_format(self._home)
        super().__init__(lambda: find_socket(self._home), timeout_s, keep_alive=True)

    def request(self, method: str, target: str, body: bytes = b"") -> tuple[int, bytes]:
        from bootstrap.home.format import holder_of

        try:
            return super().request(method, target, body)
        except NotRunning:
            holder = holder_of(self._home)
            if holder is None:
                raise
            what = "the node is starting or stopping, or another command is using the home"
            raise NotRunning(
                f"{self._home} is locked by process {holder}, which is not responding: {what}", 2.0
            ) from None


def node_of(
    option: str | None,
    credentials: str | None,
    on_transfer: Callable[[int, int], None] | None = None,
    *,
    restricted: bool = False,
    on_warning: Callable[[Coded], None] | None = None,
    shared: bool | None = None,
) -> zenmesh.Client:
    """Return a client for a home, a URL or a task's socket. Raises ConfigError or UsageError.

    If `restricted` is true, the client enforces the restrictions in the user's settings file. Warnings are printed to
    standard error unless `on_warning` is given.
    """
    target = _HomeTransport(option) if is_home(option) and not credentials else option
    return zenmesh.connect(
        target,
        credentials=credentials,
        on_warning=on_warning or warn,
        on_transfer=on_transfer,
        restrictions="default" if restricted else None,
        shared=shared,
    )


def warn(text: str) -> None:
    print(f"zenmesh: {clean(text)}", file=sys.stderr)


def home_of(option: str | None) -> Home:
    """Validate and return the home specified on the command line. Raises ConfigError and UsageError."""
    from bootstrap.home.home import Home

    return Home.open(Home.locate(option))


def client_of(home: Home, timeout_s: float = TIMEOUT_S) -> zenmesh.Client:
    """Return a client for a home that is already open."""
    from bootstrap.home.socket_path import find_socket

    return zenmesh.Client(SocketTransport(lambda: find_socket(home.path), timeout_s))


def client_to(option: str | None, timeout_s: float = TIMEOUT_S) -> zenmesh.Client:
    """Return a client for a local home. Use this for operations that remote clients may not perform.

    Raises the same errors as `home_of`.
    """
    return zenmesh.Client(_HomeTransport(option, timeout_s), on_warning=warn)


def ask(option: str | None, operation: str, fields: Mapping[str, object] | None = None) -> dict[str, Any]:
    """Send an operation to the node of a local home. Commands that also accept a URL use `node_of`.

    Raises:
        NotRunning: no node is running for this home.
        ConfigError: the directory is not a home.
        ZenmeshError: the node rejected the operation.
    """
    return client_to(option).call(operation, fields)


def print_result(result: Result, as_json: bool, show: Callable[[Result], None]) -> None:
    """Print a command's result: as a JSON object if `as_json` is true, otherwise with the `show` function."""
    if as_json:
        print_json(result)
    else:
        show(result)


def write_new(path: Path, text: str) -> None:
    """Create a file at a user-specified path. Raises UsageError if it already exists."""
    try:
        with path.open("x", encoding="utf-8") as file:
            file.write(text)
    except FileExistsError:
        raise UsageError(f"{path} already exists: choose another file name") from None


def typed_text(text: str) -> str:
    """Return a text argument, or the contents of standard input if it is `-`.

    Raises UsageError if standard input is not text or is empty, for example because an earlier command in the
    pipeline failed.
    """
    if text != "-":
        return text
    piped = getattr(sys.stdin, "buffer", None)
    try:
        given = sys.stdin.read() if piped is None else saved_text(piped.read())
    except UnicodeError:
        raise UsageError("standard input is not UTF-8 text: convert it, for example with `iconv -t UTF-8`") from None
    if not given.strip():
        raise UsageError("standard input is empty")
    return given


def print_json(value: object) -> None:
    """Print `value` as one line of JSON.

    Control characters are escaped. If standard output is not UTF-8, all non-ASCII characters are escaped too.
    """
    encoding = getattr(sys.stdout, "encoding", None) or "utf-8"
    print(dump_json(value, ascii_only=codecs.lookup(encoding).name != "utf-8"))


def typed_ticket(text: str) -> str:
    """Return a ticket argument, or read the ticket from standard input if the argument is `-`.

    Using standard input keeps the ticket out of the shell history and `ps` output.
    """
    from consensus.tickets import MAX_PASTED, parse_ticket

    if text != "-":
        return text
    if sys.stdin.isatty():
        sys.stderr.write("Paste the ticket and press Enter:\n")
    pasted = ""
    while len(pasted) <= MAX_PASTED and (line := sys.stdin.buffer.readline(MAX_PASTED + 1)):
        pasted += line.decode(errors="replace")
        with suppress(UsageError):
            return parse_ticket(pasted).text  # a ticket may span several lines; it parses once it is complete
    return pasted
