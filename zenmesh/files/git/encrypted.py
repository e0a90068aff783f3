"""Find the files that a git filter such as git-crypt encrypts. They are in plain text in the working tree."""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path

from zenmesh.files.git import git

KEYS = b".git/git-crypt"

_FILTERS = r"^filter\..*(crypt|sops|strongbox).*\."  # "crypt" is also in the names of transcrypt and git-agecrypt


def encrypted_among(directory: Path, paths: Iterable[bytes]) -> set[bytes]:
    """Return the subset of `paths` that git encrypts in this repository.

    The result is empty if the repository has not been unlocked, as with `git-crypt unlock`. Its files are then still
    encrypted on disk, so there is no plain text to protect.
    """
    keys = git.run(directory, "config", "-z", "--name-only", "--get-regexp", _FILTERS, codes=(0, 1)).stdout
    if not (filters := {key.removeprefix(b"filter.").rpartition(b".")[0] for key in git.names(keys)}):
        return set()
    return git.filtered_among(directory, paths, filters)
