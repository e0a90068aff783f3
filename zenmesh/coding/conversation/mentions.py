"""Ask the user whether to send files that the agent needs but would not normally receive.

These are files that a prompt mentions, and git-ignored instruction files.
"""

from __future__ import annotations

import os
import re
import shlex
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import islice
from pathlib import Path
from urllib.parse import unquote

from zenmesh.client.async_client import in_thread
from zenmesh.client.restrictions import restrictions
from zenmesh.client.submission import MAX_ATTACHMENTS, as_list
from zenmesh.coding.conversation.conversation import Conversation
from zenmesh.coding.conversation.user import User
from zenmesh.coding.presets import PRESETS
from zenmesh.files.borrower import origins
from zenmesh.files.borrower.survey import DirectoryScan
from zenmesh.files.git import git
from zenmesh.files.git.rules import Rules, matcher
from zenmesh.files.trees.errors import DirectoryError, as_directory_error
from zenmesh.files.trees.paths import in_git

_IMAGES = (".png", ".jpg", ".jpeg", ".gif", ".webp")
_INSTRUCTIONS = tuple(dict.fromkeys(name for preset in PRESETS.values() for name in preset.project.instructions))
_DROPPABLE = "|".join(map(re.escape, (*_IMAGES, ".pdf")))
_ABSOLUTE = r"(?:~?/|file://)"
_QUOTED = r"""'(?:'\\''|'"'"'|[^'\n])+'|"[^"\n]+["]"""
# Lookaheads keep a non-file match from hiding a later name. Screenshot names can contain unusual spaces.
_MENTION = re.compile(rf"(?<![\w/])@(?=({_QUOTED}|(?:\\.|[^\s\\]){{1,1000}}))", re.ASCII)
_DROP = re.compile(
    rf"""(?<!=)(?=['"]{_ABSOLUTE})(?=({_QUOTED}))"""
    rf"|(?<![^\s(])(?=({_ABSOLUTE}.{{,1000}}?(?:{_DROPPABLE}))(?!\.?[\w/-]))",
    re.ASCII | re.IGNORECASE,
)
_END_OF_NAME = re.compile(r"(?!\.?[\w/-])", re.ASCII)  # as in "@a.log:12" or "@a.log's end"
_MAX_ENDS = 20


def file_named(typed: str, here: Path) -> Path | None:
    """Resolve a typed name to a file. Terminals insert dropped files as plain paths, shell-quoted paths or URLs."""
    names = [typed]
    with suppress(ValueError):
        names += words if len(words := shlex.split(typed)) == 1 else ()
    for name in names:
        url = re.fullmatch("file://(?:localhost)?(/.*)", name)
        if "\0" not in name and os.path.isfile(path := here / os.path.expanduser(unquote(url[1]) if url else name)):
            return path
    return None


def named_files(text: str, here: Path) -> Iterator[tuple[Path, bool]]:
    """Yield the files that a prompt refers to: @-mentioned files, and images or PDFs dropped into the terminal.

    Each file comes with a flag that is True if the path in the prompt is valid only on this machine, such as an
    absolute path.
    """
    for match in sorted((*_MENTION.finditer(text), *_DROP.finditer(text)), key=lambda one: one.start()):
        word = match[1] or match[2]
        if match.re is _MENTION:
            ends = [found.start() for found in islice(_END_OF_NAME.finditer(word), _MAX_ENDS)]
            names = dict.fromkeys([word, *(word[:end] for end in reversed(ends))])
            if path := next(filter(None, (file_named(name, here) for name in names)), None):
                yield path, bool(re.match(_ABSOLUTE, word.lstrip("'\"")))
        elif (path := file_named(word, here)) and re.fullmatch(_DROPPABLE, path.suffix.lower()):
            yield path, True


def _is_drop(paste: str, here: Path) -> bool:
    """Return True if pasted text contains only file names, which is how terminals deliver drag and drop."""
    readings = [paste.strip().splitlines()]
    with suppress(ValueError):
        readings.append(shlex.split(paste))
    return any(all(file_named(name, here) for name in names) for names in readings)


def missing_files(
    conversation: Conversation, directory: Path, text: str, pastes: Sequence[str] = ()
) -> dict[Path, bool]:
    """Find the files that a prompt mentions but that the agent would not receive.

    Return a mapping from each file to a flag that is True if the user must confirm attaching it. A screenshot that
    the user dragged into the terminal needs no confirmation.

    `pastes` holds the parts of the prompt that were pasted. A path inside a longer paste, such as a log, does not
    count as a dragged file.
    """
    if not (named := dict(named_files(text, directory / conversation.start_in))):
        return {}
    sent = conversation.task.info.get("sent_files") if conversation.task else None
    private = private_files(set(named), directory, sent, _rules(conversation))
    chosen = named | {path: _is_drop(one, directory) for one in pastes for path, _ in named_files(one, directory)}

    def is_screenshot(path: Path) -> bool:
        return chosen[path] and path.suffix.lower() in _IMAGES and not path.resolve().is_relative_to(directory)

    return {path: path in private and not is_screenshot(path) for path in named if named[path] or path in private}


async def attached(
    user: User, conversation: Conversation, directory: Path, text: str, chosen: list[Path], pastes: Sequence[str] = ()
) -> list[Path]:
    """Return the prompt's attachments: the files in `chosen`, plus any mentioned files that should be attached."""
    files = list(chosen)
    for path, asks in (await in_thread(lambda: missing_files(conversation, directory, text, pastes))).items():
        if path.resolve() in map(Path.resolve, files):
            continue
        beside = f" in addition to {', '.join(one.name for one in files)}" * bool(files)
        question = (
            f"{path.name} is not sent with the repository. Attach it{beside}? The lender will be able to read it"
        )
        if len(files) >= MAX_ATTACHMENTS:
            user.tell(f"{path.name} was not attached: the limit is {MAX_ATTACHMENTS} files per prompt", warning=True)
        elif asks and await user.choose(question, ["Yes"], careful=True) is None:
            user.tell(f"{path.name} was not attached")
        else:
            files.append(path)
            user.tell(f"Attached {path.name}")
    return files


async def offer_instructions(user: User, conversation: Conversation, directory: Path) -> None:
    """Ask the user whether to send each git-ignored instruction file, and include the files that the user allows.

    The user is asked only once about each file.
    """
    for name in await in_thread(lambda: include_instructions(conversation, directory)):
        question = (
            f"{name} is ignored by git. Send it with your chats in this repository? The lender will be able to read"
            " it"
        )
        agrees = await user.choose(question, ["Yes"], careful=True) is not None
        origins.write_note(_answer(directory / name), b"yes" * agrees)
        if agrees:
            _include(conversation, name)
            user.tell(f"{name} will be sent from now on. To stop sending it, add it to .zenmeshignore")
        else:
            user.tell(f"{name} will not be sent. To send it, use `zenmesh chat --include {name}`")


def include_instructions(conversation: Conversation, directory: Path) -> list[str]:
    """Add the git-ignored instruction files that the user has allowed to the conversation's `include` option.

    Return the files that the user has not been asked about yet.
    """
    start, undecided = Path(conversation.start_in), []
    names = [str(folder / name) for folder in (start, *start.parents) for name in _INSTRUCTIONS]
    if not (found := [os.fsencode(name) for name in names if os.path.isfile(directory / name)]):
        return []
    with suppress(DirectoryError), as_directory_error():  # the turn will report any problem with the directory
        ignored = git.run(directory, "check-ignore", "-z", "--stdin", stdin=b"\0".join(found), codes=(0, 1)).stdout
        for name in map(os.fsdecode, git.names(ignored)):
            if not (answer := _answer(directory / name)).exists():
                undecided.append(name)
            elif answer.read_bytes():
                _include(conversation, name)
        if undecided:
            rules = DirectoryScan(directory.resolve(), repo=True).rules.joined(_rules(conversation))
            decided = rules.exclusion(), matcher(rules.include)
            return [name for name in undecided if not any(rule(os.fsencode(name)) for rule in decided)]
    return []


def private_files(files: set[Path], directory: Path, sent: str | None, given: Rules | None = None) -> set[Path]:
    """Return the subset of `files` that the repository's or the conversation's ignore rules exclude."""
    with as_directory_error(directory):
        survey = DirectoryScan(Path(os.path.realpath(directory)), repo=True)
        origin = origins.recall(bytes.fromhex(sent)) if sent else None
        rules = origin.rules.joined(survey.rules) if origin and origin.rules else survey.rules
        rules = survey.completed(rules.joined(given or Rules()))
        names = {path: os.fsencode(os.path.relpath(os.path.realpath(path), survey.place)) for path in files}
        known = {*survey.known.tracked, *survey.known.untracked, *survey.included(rules.include)}
        known = {name for name in known.intersection(names.values()) if not in_git(name)}
        known -= rules.refused(known, survey.git).keys()
    return {path for path, name in names.items() if name not in known}


def _rules(conversation: Conversation) -> Rules:
    """Return the include and exclude rules from the user's options and settings file."""
    options, settings = conversation.options, restrictions(ignored=conversation._client._session.restrictions is None)
    return Rules(
        (*as_list(options.get("exclude")), *as_list(settings.get("exclude"))), (*as_list(options.get("include")),)
    )


def _include(conversation: Conversation, name: str) -> None:
    pattern = "/" + re.sub(r"[\\*?[]", r"\\\g<0>", name)
    conversation.options["include"] = list(dict.fromkeys([*as_list(conversation.options.get("include")), pattern]))


def _answer(file: Path) -> Path:
    return origins.state_directory() / "instructions" / origins.name_of(file.parent.resolve() / file.name).hex()
