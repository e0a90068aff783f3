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

from zenmesh.files.borrower.preview import Preview, preview
from zenmesh.files.trees.errors import Conflict, DirectoryError, Tell

__all__ = [
    "Baseline",
    "Branch",
    "Caps",
    "Change",
    "Chunks",
    "Conflict",
    "DirectoryError",
    "NodeChunks",
    "Preview",
    "Progress",
    "Tell",
    "add_git",
    "apply",
    "changes",
    "check_branch",
    "check_out",
    "deleted",
    "diff",
    "disk_usage",
    "download",
    "empty",
    "entries_of",
    "has_history",
    "make_branch",
    "pack_changes",
    "pack_file",
    "preview",
    "read_file",
    "receive",
    "remove",
    "restore",
    "send_directory",
    "send_next_turn",
    "send_repository",
    "size_of",
    "snapshot",
    "undo",
    "unpack",
]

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
    from zenmesh.files.borrower.applying import apply, undo
    from zenmesh.files.borrower.borrowing import download, send_directory, send_repository
    from zenmesh.files.borrower.branch import Branch, check_branch, make_branch
    from zenmesh.files.borrower.git_sending import add_git
    from zenmesh.files.borrower.patch import Change, changes, diff
    from zenmesh.files.borrower.turns import send_next_turn
    from zenmesh.files.git.commits import has_history
    from zenmesh.files.lender.lending import Baseline, pack_changes, receive
    from zenmesh.files.trees.disk import disk_usage, empty, remove
    from zenmesh.files.trees.node import NodeChunks, Progress
    from zenmesh.files.trees.packer import pack_file
    from zenmesh.files.trees.packing import snapshot
    from zenmesh.files.trees.store import Caps, Chunks, deleted, entries_of, read_file, size_of
    from zenmesh.files.trees.unpacking import check_out, restore, unpack
else:

    def __getattr__(name: str) -> object:
        for module, names in _DEFINED_IN.items():
            if name in names:
                return getattr(import_module(f"{__name__}.{module}"), name)
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")

    def __dir__() -> list[str]:
        return list(__all__)
