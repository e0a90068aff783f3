"""Finds the repository's pull request template. The template is read from the base branch, as forges do."""

from __future__ import annotations

import re
from pathlib import Path

from zenmesh.common.manifest import KIB, Kind, shown
from zenmesh.common.text import NOT_UTF8, saved_text
from zenmesh.files.git import git
from zenmesh.files.git.versions import versions_in

_FOLDERS = (".github/", ".gitea/", ".forgejo/", ".gitlab/merge_request_templates/", "./", "docs/")
_OF_SEVERAL = (".github/PULL_REQUEST_TEMPLATE/", ".github/pull_request_template/")
_DEFAULT = re.compile(rb"(^|/)(pull[_-]request[_-]template(\.md|\.txt)?|\w+_templates?/default\.md)$", re.IGNORECASE)
_NAMED = re.compile(rb"_request_templates?/[^/]+\.md$", re.IGNORECASE)
_MAX_BYTES = 16 * KIB


def template_in(top: Path, commit: str) -> tuple[bytes, str]:
    """Return the path and text of the default pull request template, or of the repository's only template.

    Both values are empty if no such template exists.
    """
    paths = git.names(git.run(top, "ls-tree", "-z", "--name-only", commit, "--", *_FOLDERS, *_OF_SEVERAL).stdout)
    named = list(filter(_NAMED.search, paths))
    chosen = list(filter(_DEFAULT.search, paths)) or named * (len(named) == 1)
    for path, blob in versions_in(top, commit, chosen).items():
        if blob.kind is not Kind.LINK and blob.size <= _MAX_BYTES:
            try:
                return path, saved_text(blob.read()).strip()
            except UnicodeError:  # not an error, because the base branch may belong to someone else
                return path, f"<!-- The template {shown(path)} {NOT_UTF8} -->"
    return b"", ""
