"""Send and receive task files. Clients and the node use the same functions, all of which block.

    sent = send_repository(Path("."), store, print)            # borrower: a 32-byte hash identifies the tree
    baseline = receive(sent, store, task, repo=True)           # lender; then the agent works in `task`
    result = pack_changes(task, store, baseline, print)
    apply(sent, result, store, print)                          # borrower

Neither side trusts the other's manifests, and the lender does not trust what an agent leaves on disk.

`trees` implements manifests and chunks, and `git` works with repositories. `borrower` and `lender` are the two sides
of a task, and never import each other.

This package is internal, except for the types and errors that docs/reference/stability.md lists. Names are imported
lazily, because a command or a node needs only some of them.
"""

from importlib import import_module
from typing import TYPE_CHECKING

from zenmesh.files.borrower.preview import Preview as Preview
from zenmesh.files.borrower.preview import preview as preview
from zenmesh.files.trees.errors import Conflict as Conflict
from zenmesh.files.trees.errors import DirectoryError as DirectoryError
from zenmesh.files.trees.errors import Tell as Tell

_DEFINED_IN = {
    "borrower.applying": ("apply", "undo"),
    "borrower.borrowing": ("download", "send_directory", "send_repository"),
    "borrower.branch": ("Branch", "check_branch", "make_branch"),
    "borrower.git_sending": ("add_git",),
    "borrower.patch": ("Change", "changes", "diff"),
    "borrower.turns": ("send_next_turn",),
    "git.commits": ("has_history",),
    "lender.lending": ("Baseline", "pack_changes", "receive"),
    "trees.disk": ("disk_usage", "empty", "remove"),
    "trees.node": ("NodeChunks", "Progress"),
    "trees.packer": ("pack_file",),
    "trees.packing": ("snapshot",),
    "trees.store": ("Caps", "Chunks", "deleted", "entries_of", "read_file", "size_of"),
    "trees.unpacking": ("check_out", "restore", "unpack"),
}

if TYPE_CHECKING:
    from zenmesh.files.borrower.applying import apply as apply
    from zenmesh.files.borrower.applying import undo as undo
    from zenmesh.files.borrower.borrowing import download as download
    from zenmesh.files.borrower.borrowing import send_directory as send_directory
    from zenmesh.files.borrower.borrowing import send_repository as send_repository
    from zenmesh.files.borrower.branch import Branch as Branch
    from zenmesh.files.borrower.branch import check_branch as check_branch
    from zenmesh.files.borrower.branch import make_branch as make_branch
    from zenmesh.files.borrower.git_sending import add_git as add_git
    from zenmesh.files.borrower.patch import Change as Change
    from zenmesh.files.borrower.patch import changes as changes
    from zenmesh.files.borrower.patch import diff as diff
    from zenmesh.files.borrower.turns import send_next_turn as send_next_turn
    from zenmesh.files.git.commits import has_history as has_history
    from zenmesh.files.lender.lending import Baseline as Baseline
    from zenmesh.files.lender.lending import pack_changes as pack_changes
    from zenmesh.files.lender.lending import receive as receive
    from zenmesh.files.trees.disk import disk_usage as disk_usage
    from zenmesh.files.trees.disk import empty as empty
    from zenmesh.files.trees.disk import remove as remove
    from zenmesh.files.trees.node import NodeChunks as NodeChunks
    from zenmesh.files.trees.node import Progress as Progress
    from zenmesh.files.trees.packer import pack_file as pack_file
    from zenmesh.files.trees.packing import snapshot as snapshot
    from zenmesh.files.trees.store import Caps as Caps
    from zenmesh.files.trees.store import Chunks as Chunks
    from zenmesh.files.trees.store import deleted as deleted
    from zenmesh.files.trees.store import entries_of as entries_of
    from zenmesh.files.trees.store import read_file as read_file
    from zenmesh.files.trees.store import size_of as size_of
    from zenmesh.files.trees.unpacking import check_out as check_out
    from zenmesh.files.trees.unpacking import restore as restore
    from zenmesh.files.trees.unpacking import unpack as unpack
else:

    def __getattr__(name: str) -> object:
        for module, names in _DEFINED_IN.items():
            if name in names:
                return getattr(import_module(f"{__name__}.{module}"), name)
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")

    def __dir__() -> list[str]:
        return [*globals(), *(name for names in _DEFINED_IN.values() for name in names)]
