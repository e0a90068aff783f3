"""Converts the arguments of `submit` and `map` to the fields of a request, and uploads files and large inputs."""

from __future__ import annotations

import base64
import math
import os
import shutil
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, BinaryIO

from zenmesh.client.session import Session, encode, without_none
from zenmesh.client.target import StrPath
from zenmesh.client.transport import TaskSocketTransport
from zenmesh.client.typed_values import value_fields_with_text
from zenmesh.codes import Code, Coded, Serious
from zenmesh.common.command_text import check_commands
from zenmesh.common.keys import RANDOM_BYTES, default_key
from zenmesh.common.option_names import rewording_errors
from zenmesh.common.settings import SETTINGS
from zenmesh.common.settings import TaskOptions as TaskOptions
from zenmesh.common.waiting import blocking, run_foreign
from zenmesh.errors import Rejected, UsageError

if TYPE_CHECKING:
    from zenmesh.files import Chunks, Preview
    from zenmesh.results import TaskInfo

# A request is limited to 1 MiB. Larger inputs are uploaded as files.
MAX_JSON = 1_000_000
MAX_DATA = MAX_JSON * 3 // 4  # before base64
MAX_ATTACHMENTS = 10
MAX_ATTACHMENT = 20 * 1024 * 1024  # bytes
MAX_DIRECTORY_NAME = 128  # characters

Patterns = str | Sequence[str]
Paths = StrPath | Sequence[StrPath]

# All other settings are passed to the node unchanged.
_OF_FILES = ("repo", "dir", "exclude", "include", "history", "attach", "personal")
_CONVERTED = (*_OF_FILES, "to", "despite_block", "deadline_s", "attached", "handover", "checks", "start_in")
_UNCONVERTED = SETTINGS.keys() - _CONVERTED


def new_key() -> str:
    """Return a new idempotency key, which makes a submission safe to retry if the response is lost."""
    return default_key(os.urandom(RANDOM_BYTES))


def new_key_fields() -> dict[str, object]:
    """Return the fields of a submission without a key. The generated key also identifies its retries."""
    return dict.fromkeys(("key", "submission_id"), new_key())


def work_fields(
    session: Session, value: object, text: str | None, data: bytes | BinaryIO | None, key: str | None
) -> dict[str, object]:
    """Return the request fields for one task's input and key."""
    if (value is not None) + (text is not None) + (data is not None) > 1:
        raise UsageError("only one of input, text and data can be specified")
    exact = data if text is None else text
    fields = json_fields(session, value) if exact is None else data_fields(session, exact)
    return fields | (new_key_fields() if key is None else {"key": key})


def key_fields(shared: bool | None, rerun: bool) -> dict[str, object]:
    """Return the request fields that say where a key is looked up, and whether a failed task with it is rerun."""
    return without_none(shared=shared, rerun=None if rerun else False)


def digest_fields(session: Session, fields: Mapping[str, object]) -> dict[str, object]:
    """Return the field by which the node recognizes a request's files if they are uploaded again with its key.

    Their root hash also depends on the directory's path, and on the files' times.
    """
    if not (root := fields.get("files")):
        return {}
    from hashlib import sha256

    from zenmesh.files import entries_of

    digest = sha256()
    for entry in entries_of(bytes.fromhex(str(root)), session.chunks()):
        described = entry.path, int(entry.kind), entry.size, entry.offset, entry.content, entry.target
        digest.update(repr(described).encode())
    return {"files_digest": digest.hexdigest()}


def uses_files(session: Session, arguments: Mapping[str, object]) -> bool:
    """Return True if `submit` or `map` may read the user's files when called with these keyword arguments."""
    names = (*_OF_FILES, "handover", "continues", "settings_of")
    return session.restrictions is not None or any(arguments[name] is not None for name in arguments.keys() & names)


def send_task(session: Session, fields: dict[str, object]) -> dict[str, Any]:
    """Send `task/submit`, tagged with the directory so that the conversation can be looked up later."""
    if not ((root := fields.get("files")) and (directory := directory_of(str(root)))):
        return session.retry("task/submit", fields)
    from zenmesh.files.borrower import origins

    task = session.retry("task/submit", fields | place_fields(directory))
    origins.note_branch(task["id"], bytes.fromhex(str(root)))
    return task


def place_fields(directory: StrPath) -> dict[str, object]:
    """Return the request fields that identify the directory from which a task was sent."""
    name = os.fsencode(Path(directory).name or "/").decode(errors="replace")[:MAX_DIRECTORY_NAME]
    return {"origin": origin_of(directory), "repository": name}


def directory_of(root: str) -> str | None:
    """Return the local directory from which the files `root` were sent, or None if it is unknown."""
    from zenmesh.files.borrower import origins

    origin = origins.recall(bytes.fromhex(root))
    return None if origin is None else origin.directory


def origin_of(directory: StrPath) -> str:
    """Return the hash by which the node knows a directory. The node never receives its path."""
    from zenmesh.files.borrower import origins

    return origins.name_of(Path(os.path.realpath(Path(directory).expanduser()))).hex()


def option_fields(session: Session, options: TaskOptions, last_turn: TaskInfo | None = None) -> dict[str, object]:
    """Upload the directory or repository specified in `options`, and return the request fields for all options."""
    if unknown := sorted(options.keys() - TaskOptions.__optional_keys__):
        raise TypeError(f"unexpected keyword argument {unknown[0]!r}")
    if not options and last_turn is None:
        return {}
    check_commands(options)
    swarms, deadline_s = as_list(options.get("to")), options.get("deadline_s")
    fields = without_none(
        **{name: _plain(name, value) for name, value in options.items() if name in _UNCONVERTED},
        swarm=swarms[0] if len(swarms) == 1 else None,
        swarms=swarms if len(swarms) > 1 else None,
        despite_block=_despite_block(session, options),
        deadline_s=None if deadline_s is None else math.ceil(deadline_s),
        handover=None if last_turn else _handover(session, options),
        attachments=attachments(session, options.get("attach") or ()),
        attached=(options.get("attached") and can_steer(session)) or None,
        personal=_personal(session, options),
    ) | file_fields(session, options, last_turn, session.chunks)
    return fields | _chat_fields(session, options, last_turn, str(fields["files"])) if fields.get("repo") else fields


def _plain(name: str, value: Any) -> object:
    """Return the request value of a setting that needs no conversion, or None if it is not set."""
    if SETTINGS[name].type is list:
        return as_list(value) or None
    return None if value is False else value


def blocked_swarms(session: Session) -> list[str]:
    """Return the members that this node has blocked.

    The node sends a task to a blocked member only if the user has explicitly selected that member.
    """
    return _blocked(session) or []


def _blocked(session: Session) -> list[str] | None:
    """Fetch the list of blocked members. Return None on a task socket, which does not provide it."""
    with suppress(Rejected):
        blocked: list[str] | None = session.retry("status").get("blocked")
        return blocked
    return None


def _despite_block(session: Session, options: TaskOptions) -> Sequence[str] | None:
    """Return the `despite_block` request field: the swarms that may run the task even if they are blocked.

    Return None if the `despite_block` or `to` option is not set, or on a task socket.
    """
    passed = options.get("despite_block")
    if passed is None or not options.get("to") or _blocked(session) is None:
        return None
    return as_list(passed)


def _chat_fields(session: Session, options: TaskOptions, last: TaskInfo | None, files: str) -> dict[str, object]:
    """Return the request fields that apply only to chat turns, such as when to run the check."""
    if not options.get("checks"):
        return {}
    fields = without_none(checks=options.get("checks"), start_in=options.get("start_in"))
    if last and (check := last.get("check")) and check["status"] == "passed" and (sent := last.get("sent_files")):
        from zenmesh.files.borrower.unchecked import still_checked

        result = bytes.fromhex(last["files"]) if last["files"] else None
        tree = still_checked(bytes.fromhex(sent), result, check.get("tree"), bytes.fromhex(files), session.chunks())
        fields |= without_none(checked_tree=tree)
    return fields


def _handover(session: Session, options: TaskOptions) -> dict[str, str] | None:
    """Upload the imported history that a new conversation starts with, and return the `handover` field."""
    if (handover := options.get("handover")) is None:
        return None
    from zenmesh.coding.handover.state import pack

    return {"coding_agent": handover[0], "root": pack(*handover, session.chunks()).hex()}


def type_fields(types: str | Sequence[str] | None) -> dict[str, object]:
    """Return the request fields for one agent type, or for several types in a best-of-N task."""
    names = as_list(types)
    return without_none(type=names[0] if names else None, other_types=names[1:] or None)


def attachments(session: Session, paths: Paths) -> list[str] | None:
    """Upload the attached images and documents, and return their root hashes."""
    named = [Path(path).expanduser() for path in ([paths] if isinstance(paths, str | os.PathLike) else paths)]
    if not named:
        return None
    if len(named) > MAX_ATTACHMENTS:
        raise UsageError(f"too many attachments: got {len(named)}, but the limit is {MAX_ATTACHMENTS}")
    return [_upload_attachment(session, path) for path in named]


@blocking
def _upload_attachment(session: Session, path: Path) -> str:
    from zenmesh.files import pack_file

    return pack_file(path.name, _attachment(path), session.chunks()).hex()


def _attachment(path: Path) -> bytes:
    try:
        if path.exists() and not path.is_file():
            raise UsageError(f"cannot attach {path}: not a regular file")
        with path.open("rb") as file:
            content = file.read(MAX_ATTACHMENT + 1)
    except OSError as error:
        raise UsageError(f"cannot attach {path}: {error.strerror}") from None
    if len(content) > MAX_ATTACHMENT:
        raise UsageError(f"cannot attach {path}: it exceeds the limit of {MAX_ATTACHMENT >> 20} MiB")
    return content


def _personal(session: Session, options: TaskOptions) -> str | None:
    """Upload the personal files specified in `options`, and return their root hash."""
    if not (named := options.get("personal")):
        return None
    from zenmesh.coding.personal.sending import Personal

    personal = Personal(named)
    if remarks := personal.remarks:
        more = f" (and {len(remarks) - 1} more: see `zenmesh chat --dry-run`)" * (len(remarks) > 1)
        session.warn(Serious(Code.SETTINGS_NOTE, f"{remarks[0]}{more}"))
    if not personal.files:
        return None
    return personal.pack(session.chunks()).hex()


def can_steer(session: Session) -> bool:
    """Return True unless the session uses a task socket, which does not accept steering messages."""
    return not isinstance(session.transport, TaskSocketTransport)


def preview_of(session: Session, options: TaskOptions, last_turn: TaskInfo | None) -> Preview:
    """List the files that `option_fields` would upload."""
    from zenmesh.coding.personal.sending import Personal, shown
    from zenmesh.files import preview

    def send(store: Chunks) -> bytes:
        if (root := file_fields(session, options, last_turn, lambda: store).get("files")) is None:
            raise UsageError("no files to preview: the task specifies neither a repository nor a directory")
        return bytes.fromhex(str(root))

    listed, personal = preview(send, session.chunks()), Personal(options.get("personal") or {})
    listed.personal.update({shown(file.source): len(file.data) for file in personal.files.values()})
    for remark in personal.remarks:
        session.warn(Coded(Code.SETTINGS_NOTE, remark))
    return listed


def json_fields(session: Session, value: object) -> dict[str, object]:
    """Return the request fields for a JSON input."""
    fields, unencoded = value_fields_with_text("input", value)
    try:
        text = unencoded.encode()
    except UnicodeEncodeError:
        text = encode(fields["input"])  # raises an error that names the invalid part
    if len(text) <= MAX_JSON:
        return fields
    del fields["input"]
    return {**_as_file(session, text), "input_json": True, **fields}


def data_fields(session: Session, data: str | bytes | BinaryIO) -> dict[str, object]:
    """Return the request fields for a raw text or binary input."""
    if isinstance(data, str):
        return data_fields(session, text_bytes(data))
    if isinstance(data, bytes | bytearray):
        return {"data": base64.b64encode(data).decode()} if len(data) <= MAX_DATA else _as_file(session, bytes(data))
    return run_foreign(lambda: _stream_fields(session, data))


def _stream_fields(session: Session, data: BinaryIO) -> dict[str, object]:
    import tempfile

    with tempfile.TemporaryFile() as copy:  # a pipe's size is unknown, and its contents may not fit in memory
        shutil.copyfileobj(data, copy)
        size = copy.tell()
        copy.seek(0)
        return data_fields(session, copy.read()) if size <= MAX_DATA else _as_file(session, copy)


def text_bytes(text: str) -> bytes:
    """Encode `text` as UTF-8.

    Surrogate escapes are converted back to the original bytes. They can occur in command-line arguments and file
    names.
    """
    try:
        return text.encode(errors="surrogateescape")
    except UnicodeEncodeError as error:
        raise UsageError(f"the text contains an unpaired surrogate at position {error.start}") from None


@blocking
def _as_file(session: Session, content: bytes | BinaryIO) -> dict[str, object]:
    from zenmesh.files import pack_file

    return {"input_files": pack_file("input", content, session.chunks()).hex()}


@rewording_errors()
def file_fields(
    session: Session, options: TaskOptions, last_turn: TaskInfo | None, chunks: Callable[[], Chunks]
) -> dict[str, object]:
    """Upload the directory or repository specified in `options`, and return the request fields that describe it."""
    repo, directory, exclude = options.get("repo"), options.get("dir"), as_list(options.get("exclude"))
    include = as_list(options.get("include"))
    if repo is not None and directory is not None:
        raise UsageError("specify either a repository or a directory, not both")
    if options.get("history") and repo is None and not (last_turn and last_turn.get("repo")):
        raise UsageError("sending git history requires a repository: add --repo DIR")
    named = directory if repo is None else repo
    if named == "":  # an unset variable must not send the current directory
        raise UsageError("the directory path is empty: use '.' for the current directory")
    path = None if named is None else Path(named).expanduser()
    if exclude:
        check_excludes(exclude, path, last_turn)
    if last_turn is not None and (sent := last_turn.get("sent_files")):
        from zenmesh.files import send_next_turn
        from zenmesh.files.trees.memo import remembering

        result = None if last_turn["files"] is None else bytes.fromhex(last_turn["files"])
        chosen, own = (path, exclude, include, apply_id_of(last_turn)), list[bytes]()
        with remembering():
            root = send_next_turn(
                bytes.fromhex(sent), result, chunks(), session.warn, *chosen, own.append, last_turn["id"]
            )
            made = without_none(made_from=own[0].hex() if own != [root] else None)
            if last_turn["repo"]:
                return made | _repository_fields(
                    session, chunks(), root, path, options, (bytes.fromhex(sent), result)
                )
        return made | {"files": root.hex(), "repo": False, "want_files": True}
    if last_turn is not None and last_turn.get("repo"):
        expired = f"the node no longer stores the files or exclude patterns of task {last_turn['id'][:8]}"
        if path is None:
            raise UsageError(f"{expired}: start a new conversation, or specify the repository again")
        session.warn(Coded(Code.OTHER_FILES, f"{expired}: sending the repository as if this were a new task"))
    if path is not None:
        from zenmesh.files import send_directory, send_repository
        from zenmesh.files.trees.memo import remembering

        if repo is None:
            return {"files": send_directory(path, chunks(), session.warn, exclude, include).hex()}
        with remembering():
            root = send_repository(path, chunks(), session.warn, exclude, include)
            return _repository_fields(session, chunks(), root, path, options, None)
    if exclude or include:
        raise UsageError("exclude and include patterns require a repository or a directory")
    return {}


def check_excludes(patterns: list[str], directory: Path | None, last_turn: TaskInfo | None) -> None:
    """Validate `--exclude` patterns.

    Raises UsageError if a pattern has a mistake that would stop it from matching.
    """
    from zenmesh.files.borrower import origins
    from zenmesh.files.git.ignore_text import flaw_in_exclude

    if last_turn and (sent := last_turn.get("sent_files")) and (origin := origins.recall(bytes.fromhex(sent))):
        directory = Path(origin.directory)
    for pattern in patterns:
        if flaw := flaw_in_exclude(pattern, directory):
            raise UsageError(f"--exclude {pattern} has {flaw}")


def _repository_fields(
    session: Session,
    store: Chunks,
    root: bytes,
    path: Path | None,
    options: TaskOptions,
    last: tuple[bytes, bytes | None] | None,
) -> dict[str, object]:
    from zenmesh.files import add_git, has_history

    history = options.get("history", False) or (last is not None and has_history(last[0], store))
    root = add_git(
        root, store, session.warn, path, history=history, last_turn=last, on_branch=bool(options.get("checks"))
    )
    return without_none(files=root.hex(), repo=True, want_files=True, history=history or None)


def apply_id_of(turn: TaskInfo) -> str:
    """Return the ID that `apply` uses to record that a turn's changes were applied.

    If consecutive turns started from the same uploaded files, each turn's changes include the changes of the earlier
    turns. All turns in such a sequence therefore use the ID of the first turn in the sequence.
    """
    return turn.get("first_turn") or turn["id"]


def is_rewind(turn: TaskInfo) -> bool:
    """Return True if `turn` is the record of a `/rewind` command. Such a turn is DONE even though no agent ran it."""
    return turn["state"] == "DONE" and not turn["attempts"] and turn.get("summary") == "/rewind"


def as_list(value: str | Sequence[str] | None) -> list[str]:
    """Normalize an argument that may be a string, a sequence of strings or None to a list."""
    return [value] if isinstance(value, str) else list(value or ())
