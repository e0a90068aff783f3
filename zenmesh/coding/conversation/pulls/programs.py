"""Runs the programs that use the user's credentials, such as git, ssh and the forge's CLI.

Files in the repository must never determine which program runs, because an agent can edit them.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import tempfile
from collections.abc import Mapping, Sequence
from pathlib import Path

from zenmesh.common.text import clean, shortened
from zenmesh.errors import OperationFailed, UsageError
from zenmesh.files.git import git
from zenmesh.files.git.command import git_command

FORGE_S = 120  # for one call of a forge
GIT_S = 1800  # for one transfer
SIGNING = ("gpg.program", "gpg.openpgp.", "gpg.x509.", "gpg.ssh.program", "gpg.ssh.defaultkeycommand")

_STDERR = 2
_MAX_ERROR = 1500  # characters
_DROPPED = (*git.OF_A_HOOK, "GH_FORCE_TTY", "CLICOLOR_FORCE")  # the last two put colours into JSON
_QUIET = {"GH_NO_UPDATE_NOTIFIER": "1", "GLAB_CHECK_UPDATE": "false", "NO_COLOR": "1"}
_QUIET["GLAB_SEND_TELEMETRY"] = "false"  # in a repository, it asks for the project, and can crash glab
_CHOOSE_PROGRAMS = ("credential.", "core.sshcommand", "core.askpass", "core.gitproxy", "remote.", "url.", "lfs.")
_SEARCH_PATHS = ("PATH", "PYTHONPATH", "NODE_PATH")


class Programs:
    """Runs programs for the repository at `top`. If `prompts` is true, git and ssh may prompt on the terminal.

    The git settings listed in `guarded` must not come from a file in the repository. All methods raise UsageError and
    OperationFailed.
    """

    def __init__(self, top: Path, *, prompts: bool, guarded: tuple[str, ...] = _CHOOSE_PROGRAMS) -> None:
        self.top, self._prompts = top, prompts
        self._trees = _working_trees(top)
        self._environment = {name: value for name, value in os.environ.items() if name not in _DROPPED} | _QUIET
        for name in self._environment.keys() & _SEARCH_PATHS:  # `.venv/bin` and `node_modules/.bin` are often there
            places = self._environment[name].split(os.pathsep)
            self._environment[name] = os.pathsep.join(p for p in places if os.path.isabs(p) and not self._holds(p))
        if not prompts:
            self._environment["GIT_TERMINAL_PROMPT"] = "0"
        self._check_git_config(guarded)

    def check_outside(self, file: str | Path, role: str) -> None:
        """Raise UsageError if `file` is in the repository."""
        if self._holds(file):
            raise UsageError(f"{file} {role}, but is in the repository, where an agent can change it: move it out")

    def find(self, command: Sequence[str]) -> list[str]:
        """Return `command` with its program resolved to a full path."""
        name, *arguments = map(os.path.expanduser, command)
        if os.sep in name and not os.path.isabs(name):
            raise UsageError(f"{name} is a relative path: specify the program's full path")
        if not (program := shutil.which(name, path=self._environment.get("PATH", os.defpath))):
            raise UsageError(f"pull requests require {name}, which {_why_missing(name)}")
        for file in filter(os.path.isabs, (program, *arguments)):
            self.check_outside(file, "would run with your credentials")
        return [program, *arguments]

    def run(self, command: Sequence[str], stdin: bytes = b"", remote: str = "") -> str:
        """Run a command in an empty temporary directory, and return its output.

        If `remote` is given, the directory is initialized as a git repository with that URL as its origin.
        """
        with tempfile.TemporaryDirectory(prefix="zenmesh-") as empty:
            if remote:
                git.run(Path(empty), "init", "--quiet", "--template=", scratch=True)
                git.run(Path(empty), "remote", "add", "--", "origin", remote, scratch=True)
            return self._run(os.path.basename(command[0]), self.find(command), Path(empty), stdin, FORGE_S)

    def set_variables(self, variables: Mapping[str, str]) -> None:
        """Set environment variables for all programs that are run after this call."""
        self._environment |= variables

    def git(self, *arguments: str, hooks: bool = False, stdin: bytes = b"", place: Path | None = None) -> str:
        """Run a git command that contacts a remote, and return its output. `place` selects a submodule to run in.

        The user's git hooks run only if `hooks` is true. In that case, if prompts are allowed, the output goes to the
        terminal so that the hooks can prompt.
        """
        program = self.find(["git"])
        command = program + git_command(place or self.top, arguments, self._environment, hooks=hooks)[1:]
        return self._run(f"git {arguments[0]}", command, self.top, stdin, GIT_S, is_shown=hooks and self._prompts)

    def _run(
        self, name: str, command: list[str], directory: Path, stdin: bytes, seconds: int, is_shown: bool = False
    ) -> str:
        output = _STDERR if is_shown else subprocess.PIPE
        try:
            done = subprocess.run(
                command,
                cwd=directory,
                env=self._environment,
                input=stdin,
                stdout=output,
                stderr=output,
                timeout=seconds,
                start_new_session=not self._prompts,
                check=False,
            )
        except subprocess.TimeoutExpired:
            raise OperationFailed(f"{name} timed out after {seconds:,} seconds") from None
        except OSError as error:
            raise OperationFailed(f"cannot run {name}: {error.strerror}") from error
        if done.returncode and is_shown:
            raise OperationFailed(f"{name} failed, as shown above")
        if done.returncode:
            said = " ".join((done.stderr + b" " + done.stdout).decode(errors="replace").split())
            raise OperationFailed(f"{name} failed: {clean(shortened(said, _MAX_ERROR)) or 'no output'}")
        return (done.stdout or b"").decode(errors="replace")

    def _holds(self, file: str | Path) -> bool:
        """Return True if the file, or a symlink on its path, is inside a working tree."""
        path = Path(os.path.abspath(file))
        links = (Path(os.path.realpath(one.parent), one.name) for one in (path, *path.parents) if one.is_symlink())
        return any(
            place.is_relative_to(tree) and not place.is_relative_to(tree / ".git")
            for place in (Path(os.path.realpath(path)), *links)
            for tree in self._trees
        )

    def _check_git_config(self, guarded: tuple[str, ...]) -> None:
        """Raise UsageError if a `guarded` git setting comes from a config file inside the working tree.

        Such settings can select a program or URL, and an agent could edit that file.
        """
        rows = git.names(git.run(self.top, "config", "-z", "--list", "--show-origin", "--name-only").stdout)
        for origin, name in zip(map(os.fsdecode, rows[::2]), map(os.fsdecode, rows[1::2]), strict=True):
            if origin.startswith("file:") and name.startswith(guarded):
                self.check_outside(self.top / origin.removeprefix("file:"), f"sets git's {clean(name)}")


def _why_missing(name: str) -> str:
    if os.sep not in name:
        return "is not installed outside of the repository"
    return "is not executable: run `chmod +x` on it" if os.path.isfile(name) else "is not a file"


def _working_trees(top: Path) -> list[Path]:
    entries = os.fsdecode(git.run(top, "worktree", "list", "--porcelain").stdout).split("\n\n")
    trees = [entry.splitlines() for entry in entries if entry]
    found = [Path(os.path.realpath(lines[0].removeprefix("worktree "))) for lines in trees if "bare" not in lines]
    own = git.run(top, "rev-parse", "--show-toplevel", codes=(0, 128)).stdout.removesuffix(b"\n")
    # In a submodule, git lists its own directory in place of the working tree.
    return [tree for tree in found if tree != git.directory_of(top)] + [Path(os.fsdecode(own))] * bool(own)
