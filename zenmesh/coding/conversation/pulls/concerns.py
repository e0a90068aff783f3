"""Inspects the commits before every push, and lists concerns about what the push would publish or trigger.

The user must allow each kind of concern before the push proceeds.
"""

from __future__ import annotations

import os
import re
from collections.abc import Collection, Iterator
from typing import NamedTuple

from zenmesh.coding.conversation.pulls.authorship import changes_of
from zenmesh.coding.conversation.pulls.pushing import Push
from zenmesh.coding.conversation.pulls.work import Work
from zenmesh.common.text import clean, counted, shortened
from zenmesh.files.borrower.secret_files import looks_secret
from zenmesh.files.git.inert import inert
from zenmesh.files.git.versions import with_lost_lines
from zenmesh.files.trees.errors import names_of, some

_SUBJECT = 60  # characters
_CI = re.compile(
    r"""
      \.(?:github|gitlab|gitea|forgejo|circleci|buildkite|woodpecker|teamcity|semaphore|tekton|builds|ci) (?:/.*)?
    | ci/.* | \.?azure-pipelines/.*
    | (?:.*/)? (?:
          [^/]*jenkinsfile[^/]* | [^/]*gitlab-ci[^/]*\.ya?ml | \.drone\.\w+ | \.cirrus\.\w+ | action\.ya?ml
        | \.?(?:travis|appveyor|woodpecker|azure-pipelines|bitbucket-pipelines|cloudbuild|buildspec)[^/]*\.ya?ml
      )
    """,
    re.VERBOSE | re.IGNORECASE | re.DOTALL,
)


class Concern(NamedTuple):
    """One risk of a push. `kind` is the `--pr-allow` value that permits it, and `text` is a printable description."""

    kind: str
    text: str


def concerns_of(push: Push, base: str, work: Work) -> Iterator[Concern]:
    """Yield the concerns about the commits to be pushed.

    The commits are inspected after any commit hooks have run.
    """
    paths = push.paths()
    made = set(work.made)
    uncommitted = set(work.uncommitted)
    if work.authorship:
        made.update(work.authorship.of_agent([one for one in push.new if one not in made and one != push.merge]))
        uncommitted |= work.authorship.uncommitted(one for one in push.new if one in made)
    if private := some(list(map(clean, _private(push, work, paths, uncommitted)))):
        yield Concern(
            "private", f"it contains files that you exclude, or that look like keys or .env files: {private}"
        )
    if removed := some(list(map(clean, work.removed))):
        advice = (
            "Commit your edits first"
            if work.is_user_branch
            else "Send another turn to continue without those changes"
        )
        yield Concern(
            "removed", f"it contains changes that you have since reverted or corrected: {removed}. {advice}"
        )
    unjudged = [one for one in push.new if one in made and not (work.is_built and one in work.made)]
    if lost := with_lost_lines(push.repository.top, unjudged, push.commit):
        yield Concern(
            "removed", f"its earlier commits contain lines that do not appear in the final diff: {names_of(lost)}"
        )
    if work.is_user_branch and push.replaced:
        yield Concern("removed", f"it replaces {counted(len(push.replaced), 'commit')} on the remote branch")
    if ci := [clean(path) for path in paths if _CI.fullmatch(path)]:
        yield Concern("ci", f"it changes CI files, which may run with access to the project's secrets: {some(ci)}")
    if own := [clean(path) for path in paths if path in uncommitted]:
        yield Concern(
            "uncommitted", f"it contains your own changes, which were uncommitted when you sent them: {some(own)}"
        )
    messages = push.messages()

    def named(commits: list[str]) -> str:
        subjects = ((one, messages[one].partition("\n")[0]) for one in commits)
        return some([clean(f"{one[:8]} {shortened(subject, _SUBJECT)}") for one, subject in subjects])

    if returning := push.returning():
        yield Concern(
            "removed", f"it restores commits that a force-push removed from the remote branch: {named(returning)}"
        )
    if others := [one for one in messages if one not in made and one != push.merge]:
        text = f"it contains {counted(len(others), 'earlier commit')} missing from {base}: {named(others)}"
        head = push.repository.commit_of("HEAD")
        if not (work.is_final or work.is_user_branch) and head and push.between(others[0], head):
            text += (
                ". You have rebased or switched branches since then: send another turn to put the work on top of"
                " your current commit"
            )
        yield Concern("unpushed", text)
    if secret := [one[:8] for one, message in messages.items() if work.secrets.mask(message) != message]:
        yield Concern("private", f"a commit message appears to contain a secret: {some(secret)}")
    if active := [one for one, message in messages.items() if inert(message) != message]:
        yield Concern(
            "messages", f"a commit message may @-mention a user, close an issue or skip CI: {named(active)}"
        )
    if applied := some(list(map(clean, push.within_reach_of_hook(made, uncommitted)))):
        yield Concern("hook", f"your pre-push hook may run the agent's changes in your working tree: {applied}")


def _new_secrets(push: Push, work: Work, named: Collection[str]) -> Iterator[bytes]:
    """Yield the files in the push that appear to contain secrets.

    A file is reported if a commit creates the file, or adds lines that the agent did not write. Every commit is
    inspected, because a push publishes a file even if a later commit deletes or empties it.

    `named` lists files that another warning already covers. These are reported only if a commit creates them.
    """
    for commit in push.new:
        for path, change in changes_of(push.repository.top, commit).items():
            blob = change.after
            if not (blob and looks_secret(path, blob.size, blob.read)):
                continue
            has_user_lines = work.authorship and change.added - work.authorship.added(path)
            if not any(change.before) or (has_user_lines and os.fsdecode(path) not in named):
                yield path


def _private(push: Push, work: Work, paths: Collection[str], named: Collection[str]) -> list[str]:
    """Return the files in the push that should probably stay private.

    These are the files that appear to contain new secrets, and any of `paths` that the user's ignore rules exclude.
    """
    found = set(_new_secrets(push, work, named))
    if work.drafts:
        prefix, is_excluded = work.drafts.files.sent.prefix, work.drafts.files.rules.exclusion()
        below = (path for path in map(os.fsencode, paths) if path.startswith(prefix))
        found.update(path for path in below if is_excluded(path.removeprefix(prefix)))
    return sorted(map(os.fsdecode, found))
