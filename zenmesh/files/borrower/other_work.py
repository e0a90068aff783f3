"""Report work that an agent left outside its main working tree: on other branches, in worktrees or in stashes."""

from __future__ import annotations

from contextlib import suppress

from zenmesh.common.manifest import ManifestError, shown
from zenmesh.files.git.commits import GitData, Work
from zenmesh.files.trees.errors import Tell, some
from zenmesh.files.trees.store import Chunks

_HEADS = "refs/heads/"


def other_work(work: Work) -> dict[str, str]:
    """Map each of the agent's other branches and worktrees to its last commit.

    Only branches and worktrees with commits that are not in the agent's HEAD are included.
    """
    tips = {name: tip for name, tip in work.refs.items() if name.startswith(_HEADS)}
    for tree in work.worktrees:
        tips[tree.head if tree.head.startswith(_HEADS) else tree.path] = tree.uncommitted or work.commit_of(tree.head)
    others = {one.id for one in work.commits} - {one.id for one in work.leading_to(work.commit_of(work.head))}
    names = {name: name.removeprefix(_HEADS).encode("latin-1").decode(errors="replace") for name in tips}
    return {names[name]: tip for name, tip in tips.items() if tip in others}


def tell_other_work(work: Work, others: dict[str, str], tell: Tell) -> None:
    """Tell the user about the branches in `others`, the stashes, and any commits that were not returned."""
    if work.problem:
        tell(f"only the agent's files were returned, not its commits: {shown(work.problem.encode(errors='replace'))}")
    if others:
        names = some([shown(name.encode()) for name in others])
        advice = "To retrieve it, run `zenmesh task apply ID --branch NEW --from NAME`"
        tell(f"the agent left work on another branch or in a worktree: {names}. {advice}")
    if work.stashes:
        names = some([shown(message.encode("latin-1")) for _, message in work.stashes])
        tell(f"the agent left work in a git stash: {names}. Ask the agent to restore the stash in the next turn")


def name_other_work(result: bytes, store: Chunks, tell: Tell) -> None:
    """Tell the user about work that a result's diff does not show, such as other branches and stashes."""
    with suppress(ManifestError):  # `--branch` reports the error
        if (work := GitData(result, store).work()) is not None:
            tell_other_work(work, other_work(work), tell)
