"""Names the work that an agent left outside of its main working tree: on other branches, in worktrees, in stashes."""

from __future__ import annotations

from contextlib import suppress

from zenmesh.common.manifest import ManifestError, shown
from zenmesh.files.git.commits import GitData, Work
from zenmesh.files.trees.errors import Tell, some
from zenmesh.files.trees.store import Chunks

_HEADS = "refs/heads/"


def other_work(work: Work) -> dict[str, str]:
    """Return the last commit of each branch and worktree that has work beyond the agent's HEAD, by its name."""
    tips = {name: tip for name, tip in work.refs.items() if name.startswith(_HEADS)}
    for tree in work.worktrees:
        tips[tree.head if tree.head.startswith(_HEADS) else tree.path] = tree.uncommitted or work.commit_of(tree.head)
    others = {one.id for one in work.commits} - {one.id for one in work.leading_to(work.commit_of(work.head))}
    names = {name: name.removeprefix(_HEADS).encode("latin-1").decode(errors="replace") for name in tips}
    return {names[name]: tip for name, tip in tips.items() if tip in others}


def tell_other_work(work: Work, others: dict[str, str], tell: Tell) -> None:
    """Tell the user about the branches in `others`, the stashes, and commits that did not come back."""
    if work.problem:
        tell(f"the agent's commits did not come back, only its files: {shown(work.problem.encode(errors='replace'))}")
    if others:
        names = some([shown(name.encode()) for name in others])
        advice = "`zenmesh task apply ID --branch NEW --from NAME` takes it"
        tell(f"the agent left work on another branch or in a worktree: {names}. {advice}")
    if work.stashes:
        names = some([shown(message.encode("latin-1")) for _, message in work.stashes])
        tell(f"the agent left work in its stash: {names}. Ask for it in the next turn")


def name_other_work(result: bytes, store: Chunks, tell: Tell) -> None:
    """Tell the user about the work of a result that is not among its changed files."""
    with suppress(ManifestError):  # `--branch` says what is wrong with it
        if (work := GitData(result, store).work()) is not None:
            tell_other_work(work, other_work(work), tell)
