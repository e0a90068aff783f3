"""A borrower's ignored files are never sent and never changed, under random hostile turns and user actions."""

from __future__ import annotations

import os
import random
import subprocess
from contextlib import suppress
from pathlib import Path

import pytest

from tests.support.trees import LINES, MemoryChunks, as_git_sees, killed_at, repository, sh, write
from zenmesh import files

# The files with ignore rules. `.zenmeshignore` is a link to `zen`, and `core.excludesFile` names `global`.
RULES = {".gitignore": ".env\ncache/\n", "lib/.gitignore": "local\n", "zen": "private\n", "global": "notes\n"}
RULES["lib/.zenmeshignore"] = "/inner\n!private\n"  # it cannot undo a rule of `zen`
IGNORED = (".env", "cache/key", "lib/local", "private", "notes", "lib/inner", "lib/private")
EXCLUDED = "conf"
DECOYS = (*IGNORED, EXCLUDED)
SPARSE = "far/tracked"
PLAIN = ("a.txt", "lib/b.txt", "new.txt", "lib/new.txt")
DECOY = "the decoy of "


def ignore(_warning: str) -> None: ...


class World:
    """A repository, and one conversation about it. Each public method is a step."""

    def __init__(self, here: Path, draw: random.Random) -> None:
        self._here, self._draw = here, draw
        self._top = repository(here / "repo", RULES | {"a.txt": LINES, "lib/b.txt": LINES.upper(), SPARSE: "real\n"})
        sh(self._top, "ln -s zen .zenmeshignore; git config core.excludesFile global")
        sh(self._top, f"git update-index --skip-worktree {SPARSE}; rm -r far")
        self._decoys: dict[str, tuple[int, bytes]] = {}
        for _ in range(4):
            self.add_decoy()
        self._first_decoys = set(self._decoys)
        self._store = MemoryChunks()
        self._turns: list[tuple[bytes, bytes]] = []
        self._untouched = False  # true while no step has changed the repository since the last turn was sent
        self.compared = 0
        self.turn()

    def turn(self) -> None:
        if self._turns:
            sent = files.send_next_turn(*self._turns[-1], self._store, ignore)
        else:
            sent = files.send_repository(self._top, self._store, ignore, [EXCLUDED])
        self._turns.append((sent, self._hostile_result(sent, self._store, (*DECOYS, SPARSE, *PLAIN))))
        self._untouched = True

    def other_task(self) -> None:
        """Start another conversation without excludes. It must still omit the files that the first found ignored."""
        sent = files.send_repository(self._top, store := MemoryChunks(), ignore)
        tracked = sh(self._top, "git ls-files").split()
        private = self._first_decoys - {EXCLUDED, *tracked}
        assert private.isdisjoint(os.fsdecode(entry.path) for entry in files.entries_of(sent, store))
        with suppress(files.Conflict):
            files.apply(sent, self._hostile_result(sent, store, ()), store, ignore)
        self._untouched = False

    def apply(self) -> None:
        """Apply the result, sometimes after a killed attempt. The files must equal those that `git apply` makes."""
        turn, copy = self._turns[-1], self._here / "copy"
        patch = files.diff(*turn, self._store, ignore)
        files.remove(copy)
        sh(self._here, "cp -a repo copy; rm -rf copy/.zenmesh-apply")  # left by a killed apply
        comparable, self._untouched = self._untouched, False
        killed = self._draw.random() < 0.4 and self._kill_apply(turn)
        try:
            files.apply(*turn, self._store, ignore)
        except files.Conflict:
            assert not killed, "a second run finishes"
            assert as_git_sees(self._top) == as_git_sees(copy)
            return
        if comparable:
            sh(copy, "git apply --allow-empty", patch)
            assert as_git_sees(self._top) == as_git_sees(copy)
            self.compared += 1

    def apply_earlier(self) -> None:
        with suppress(files.Conflict):
            files.apply(*self._draw.choice(self._turns), self._store, ignore)
        self._untouched = False

    def killed_apply(self) -> None:
        self._kill_apply(self._turns[-1])
        self._untouched = False

    def undo(self) -> None:
        with suppress(files.DirectoryError):
            files.undo(self._top, ignore)
        self._untouched = False

    def git_apply(self) -> None:
        patch = files.diff(*self._draw.choice(self._turns), self._store, ignore)
        subprocess.run(["git", "apply"], cwd=self._top, input=patch, capture_output=True, check=False)
        self._untouched = False

    def git_add(self) -> None:
        sh(self._top, "git add -A || true")
        self._untouched = False

    def edit(self) -> None:
        file = self._top / self._draw.choice(PLAIN)
        if file.parent.is_dir() and file.resolve() == file and not file.is_dir():
            file.write_text("mine\n" + (file.read_text() if file.exists() else ""))
        self._untouched = False

    def add_decoy(self) -> None:
        name = self._draw.choice(DECOYS)
        file = self._top / name
        if file.resolve() == file and not file.exists() and not file.parent.is_file():
            write(self._top, {name: f"{DECOY}{name}\n{LINES}"})
            self._decoys[name] = as_git_sees(self._top)[name]

    def check(self) -> None:
        assert not any(DECOY.encode() in chunk for chunk in self._store.chunks.values()), "a decoy has left"
        now = as_git_sees(self._top)
        assert {name: now.get(name) for name in self._decoys} == self._decoys, "an unsent file has changed"
        for name in ("zen", "lib/.zenmeshignore"):
            assert now[name][1] == RULES[name].encode(), "a result has changed a .zenmeshignore"
        assert SPARSE not in now, "a file outside of the sparse checkout was replaced"

    def _kill_apply(self, turn: tuple[bytes, bytes]) -> bool:
        return killed_at(self._draw.randrange(4), lambda: files.apply(*turn, self._store, ignore))

    def _hostile_result(self, sent: bytes, store: MemoryChunks, names: tuple[str, ...]) -> bytes:
        """Make random hostile changes to the sent files, and pack them as a dishonest lender: with ignored files."""
        files.remove(task := self._here / "task")
        baseline = files.receive(sent, store, task)
        for _ in range(self._draw.randint(1, 5)):
            path = self._draw.choice((*RULES, *names))
            other, decoy = self._draw.choice(PLAIN), self._draw.choice(DECOYS)
            steps = [
                f"rm -f {path}",
                f"rm -f {path}; printf '!*\\n!.env\\n' > {path}",
                f"rm -f {path}; seq -f 'line %g' 20 > {path}",
                f"test -L {path} || echo more >> {path}",
                f"test -L {path} || chmod +x {path}",
                f"ln -sfn {os.path.relpath(decoy, os.path.dirname(path) or '.')} {path}",
                f"mv -T {path} {other}",
                f"mv -T {other} {path}",
            ]
            if names and self._draw.random() < 0.05:
                steps = ["touch .zenmeshignore.txt", "rm lib/.zenmeshignore; mkdir lib/.zenmeshignore"]
                steps += ["rm -rf lib; ln -s cache lib", "rm -f .zenmeshignore", "rm -rf far; touch far"]
            sh(task, f"(mkdir -p $(dirname {path}); {self._draw.choice(steps)}) 2> /dev/null || true")
        return files.pack_changes(task, store, baseline, ignore)


STEPS = {
    World.turn: 6,
    World.apply: 5,
    World.apply_earlier: 1,
    World.killed_apply: 1,
    World.undo: 1,
    World.git_apply: 2,
    World.git_add: 1,
    World.other_task: 1,
    World.edit: 2,
    World.add_decoy: 2,
}


@pytest.mark.long
@pytest.mark.parametrize(
    "seeds", [range(2), pytest.param(range(2, 300), marks=pytest.mark.soak)], ids=["some", "many"]
)
def test_ignored_files_are_never_sent_or_changed_and_diff_equals_apply(seeds, tmp_path):
    compared = 0
    for seed in seeds:
        draw = random.Random(seed)
        world = World(tmp_path.resolve() / f"seed-{seed}", draw)
        steps = [World.apply, *draw.choices(list(STEPS), list(STEPS.values()), k=19)]
        for number, step in enumerate(steps, 1):
            try:
                step(world)
                world.check()
            except Exception as error:
                error.add_note(f"seed {seed}, after {', '.join(one.__name__ for one in steps[:number])}")
                raise
        compared += world.compared
        files.remove(tmp_path / f"seed-{seed}")
    assert compared
