"""Find files that were sent with an earlier task, but that the user's ignore rules now exclude."""

from __future__ import annotations

import os
from contextlib import suppress

from zenmesh.common.manifest import ManifestError
from zenmesh.errors import ZenmeshError
from zenmesh.files.borrower import origins
from zenmesh.files.borrower.conversation import Conversation, place_of
from zenmesh.files.borrower.history import paths_in_history
from zenmesh.files.git.commits import GitData
from zenmesh.files.git.rules import Refusal
from zenmesh.files.git.sent_tree import SentTree
from zenmesh.files.trees.errors import DirectoryError, as_directory_error, names_of
from zenmesh.files.trees.store import Chunks


def newly_excluded_files(sent: bytes, store: Chunks) -> str:
    """Return a short list of the files that were sent in `sent` but that the ignore rules now exclude.

    The list is formatted as text for a message. It is "" if there are no such files, or if another user sent the
    task. Raises DirectoryError if the rules cannot be read.
    """
    if (origin := origins.recall(sent)) is None:
        return ""
    try:
        paths = (tree := SentTree(sent, store)).base_paths()
    except (ZenmeshError, ManifestError):  # the node no longer stores them, so it cannot send them
        return ""
    with as_directory_error(origin.directory):
        is_there = False
        with suppress(DirectoryError):
            is_there = bool(place_of(tree.checkout, None, origin))
        conversation = Conversation(sent, store, required=is_there, note=False)
        rules, survey = conversation.rules.lasting, conversation.survey
        # Git ignore rules do not apply to a file that exists, and is tracked, only on another branch.
        found = {
            path
            for path, why in rules.refused(paths).items()
            if why is Refusal.EXCLUDED or survey is None or os.path.lexists(survey.place / os.fsdecode(path))
        }
        record = GitData(sent, store).sent()
        if survey is not None and record is not None and record.history is not None and rules.has_exclusions:
            found.update(filter(rules.exclusion(), paths_in_history(survey.place, record.head)))
    return names_of(found)
