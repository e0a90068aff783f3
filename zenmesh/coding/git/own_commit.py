"""Runs `git commit` with the user's settings and signing key.

As with `git commit --only`, git uses a temporary index, so hooks see exactly the files of this commit as staged.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from zenmesh.files.git import git
from zenmesh.files.git.command import git_command
from zenmesh.files.git.commit_writer import plain_message
from zenmesh.files.trees.errors import DirectoryError, Tell

_IN_UTF8 = "-c", "i18n.commitEncoding=UTF-8"
_UNSIGNED = "the commit is not signed, because git could not use your key"
_MAX_OUTPUT = 16_000  # bytes


class CommitFailed(DirectoryError):
    """A hook or signing failed. `output` is the end of git's output, without control characters."""

    def __init__(self, output: str) -> None:
        super().__init__(f"git did not create the commit, and the changes are still in your working tree: {output}")
        self.output = output
        self.rewritten: set[bytes] = set()  # the files of the commit that a hook has changed


@dataclass(frozen=True, slots=True)
class OwnGit:
    """Runs the user's git to create commits.

    If a commit cannot be signed, it is created unsigned unless `must_sign` is true.
    """

    hooks: bool = False
    must_sign: bool = False
    has_terminal: bool = False  # hooks and signing programs may prompt on it

    def commit(
        self, top: Path, tree: str, message: str, identity: Mapping[str, str], tell: Tell, merged: Sequence[str] = ()
    ) -> str:
        """Commit `tree` on the current branch, and return the commit. Raises DirectoryError and OSError.

        `merged` lists additional parents. Omit it when concluding a merge that is already in progress.
        """
        with tempfile.TemporaryDirectory(prefix="zenmesh-") as scratch, _merging(top, merged, message):
            index, text = Path(scratch, "index"), Path(scratch, "message")
            text.write_text(f"{message}\n", encoding="utf-8")
            # The index records which files are unchanged or outside a sparse checkout.
            with suppress(FileNotFoundError):
                shutil.copy2(git.index_of(top), index)
            variables = {**identity, "GIT_INDEX_FILE": str(index)}
            git.run(top, "read-tree", "--reset", "-i", "--no-recurse-submodules", tree, variables=variables)
            command = [*_IN_UTF8, "commit", "--quiet", "--cleanup=whitespace", f"--file={text}"]
            before = git.commit_of(top, "HEAD")
            try:
                self._run(top, command, variables)
            except CommitFailed:
                if (tip := git.commit_of(top, "HEAD")) != before and _was_made(top, tip, variables):
                    # For example, the user pressed Ctrl-C during a post-commit hook.
                    tell("git was interrupted, but the commit had already been created")
                    return tip
                if self.must_sign:
                    raise
                self._run(top, [*command, "--no-gpg-sign"], variables)
                tell(_UNSIGNED)
        return git.commit_of(top, "HEAD")

    def commit_aside(
        self, top: Path, tree: str, parents: Sequence[str], message: str, identity: Mapping[str, str], tell: Tell
    ) -> str:
        """Create a commit that is on no branch, and return it. It is signed as configured, but no hooks run."""
        signs = git.run(top, "config", "--type=bool", "--default=false", "commit.gpgSign").stdout == b"true\n"
        command = [*_IN_UTF8, "commit-tree", *(word for parent in parents for word in ("-p", parent)), tree]
        with tempfile.NamedTemporaryFile() as text:
            text.write(f"{message}\n".encode())
            text.flush()
            command += "-F", text.name
            if signs:
                try:
                    return self._run(top, [*command, "-S"], identity).split()[-1]
                except CommitFailed:
                    if self.must_sign:
                        raise
                    tell(_UNSIGNED)
            return self._run(top, command, identity).split()[-1]

    def _run(self, top: Path, command: list[str], variables: Mapping[str, str]) -> str:
        environment = {**git.environment(), "NO_COLOR": "1", **variables}
        with tempfile.TemporaryFile() as output:  # a pipe would stay open while a hook's background job runs
            done = subprocess.run(
                git_command(top, command, environment, hooks=self.hooks),
                env=environment,
                stdin=None if self.has_terminal else subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                start_new_session=not self.has_terminal,
                check=False,
            )
            output.seek(max(0, output.seek(0, os.SEEK_END) - _MAX_OUTPUT))
            said = plain_message(output.read() + b"\ngit was interrupted" * (done.returncode < 0))
        if done.returncode:
            raise CommitFailed(said)
        return said


@contextmanager
def _merging(top: Path, merged: Sequence[str], message: str) -> Iterator[None]:
    """Write git's merge state, so that a commit made in the `with` block gets `merged` as additional parents.

    The state is the same as after `git merge --no-commit`, so the user can finish the merge if this process is
    killed.

    If the commit fails, any merge state that existed before the block is restored. A hook may have cleared that state
    by running `git stash`. Without the merge state, a retry would create an ordinary commit rather than a merge
    commit.
    """
    texts = {"MERGE_MSG": message, "MERGE_MODE": "no-ff", "MERGE_HEAD": "\n".join([*merged, ""])}
    own = git.path_in_git(top, "MERGE_HEAD").parent
    users = {own / name: (own / name).read_bytes() for name in texts if (own / name).exists()}
    files = {own / name: text for name, text in texts.items() if merged}
    try:
        for file, text in files.items():
            file.write_text(text, encoding="utf-8")
        yield
    except CommitFailed:
        for file, data in users.items():
            file.write_bytes(data)
        raise
    finally:
        for file in files:
            file.unlink(missing_ok=True)


def _was_made(top: Path, commit: str, variables: Mapping[str, str]) -> bool:
    """Return True if the tree of `commit` matches the temporary index.

    A match shows that our git process created the commit, rather than a git command in another terminal.
    """
    arguments = "diff-index", "--cached", "--quiet", commit, "--"
    return git.run(top, *arguments, codes=(0, 1, 128), variables=variables).returncode == 0
