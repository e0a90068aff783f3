"""Remember, per repository, whether the user allows its git hooks to run. Hooks run outside any sandbox.

Consent applies only to the version of the hook files that the user approved. Any later change requires new consent,
regardless of its author, because an agent's changes can also arrive through a merge or from another conversation.
"""

from __future__ import annotations

import json
import os
import re
from contextlib import suppress
from hashlib import file_digest, sha256
from pathlib import Path

from zenmesh.common.manifest import MIB
from zenmesh.files.borrower import origins
from zenmesh.files.git import git
from zenmesh.files.git.hooks import OF_A_COMMIT, commit_hooks, configured_hooks, hooks_directory

# Config files of pre-commit, prek, hk, Lefthook, Husky, lint-staged, commitlint, Overcommit and common task runners.
_SETTINGS = re.compile(
    r"(^|/)(\.pre-commit-|prek\.toml|hk\.pkl|\.?lefthook|\.husky|\.?lint-?staged|\.?commitlint|\.overcommit|\.git-?hooks/)"
    r"|^(package\.json|Makefile|justfile)$"
)
_WORD = re.compile(r"[\w.+@-]+")


class Hooks:
    """The commit hooks of the working tree `top`. `allowed` is None if the user must be asked."""

    def __init__(self, top: Path) -> None:
        self.names = commit_hooks(top)
        self.allowed: bool | None = None if self.names else False
        self.changed: list[str] = []  # hook files changed since the user allowed them
        self._note = origins.state_directory() / "hooks" / origins.name_of(git.directory_of(top)).hex()
        self._files = _files_of_hooks(top) if self.names else {}
        with suppress(OSError, ValueError):
            if (known := json.loads(self._note.read_bytes())) is None:
                self.allowed = False
            elif self.names:
                self.changed = sorted({path for path, _ in self._files.items() ^ known.items()})
                self.allowed = None if self.changed else True

    def decide(self, allowed: bool) -> None:
        self.allowed = allowed
        origins.write_note(self._note, json.dumps(self._files if allowed else None).encode())


def _files_of_hooks(top: Path) -> dict[str, str]:
    """Return hashes of the repository's commit hooks, so that later changes to them can be detected.

    This covers the hook commands in git's configuration, the hook scripts and hook configuration files in the working
    tree, and any files that these commands, scripts or configuration files mention.
    """
    commands = configured_hooks(top, OF_A_COMMIT)
    known = git.known_in(top)
    paths = set(map(os.fsdecode, known.tracked | known.untracked))
    hooks = [hook for hook in hooks_directory(top).glob("*") if hook.suffix != ".sample"]
    own = paths.intersection(os.path.relpath(os.path.realpath(hook), top) for hook in hooks)
    own.update(filter(_SETTINGS.search, paths))
    words = set(_WORD.findall(" ".join(commands.values())))
    for file in filter(os.path.isfile, (*hooks, *(top / path for path in own))):
        with suppress(OSError), file.open(encoding="utf-8", errors="replace") as text:
            words.update(_WORD.findall(text.read(MIB)))
    digests = {f"hook.{name}.command": sha256(os.fsencode(text)).hexdigest() for name, text in commands.items()}
    for path in own.union(path for path in paths if words.issuperset(_WORD.findall(path))):
        if os.path.isfile(top / path):
            with suppress(OSError), (top / path).open("rb") as data:
                digests[path] = file_digest(data, "sha256").hexdigest()
    return digests
