"""A conversation about a repository without nodes, in which a shell is the agent and makes real commits."""

import contextlib
import json
import os
import sys
from pathlib import Path
from unittest import mock

from lending.agents.run import git_program
from tests.support.trees import MemoryChunks, as_git_sees, sh
from zenmesh import files
from zenmesh.coding.git import committing
from zenmesh.files.lender.git_lending import receive_git

_GIT_PROGRAM = git_program.__loader__.get_code(git_program.__name__)


def git_step(name, task):
    """Run the lender's git program in this process. A new Python would double its time."""
    with mock.patch.dict(os.environ), mock.patch.object(sys, "argv", ["", name, "."]), contextlib.chdir(task):
        exec(_GIT_PROGRAM, {"__name__": "__main__"})


class Talk:
    """A conversation about a repository, with the lender's git steps."""

    def __init__(self, home: Path, store=None):
        self.home, self.task, self.store = home, home.parent / "task", store or MemoryChunks()
        self.sent = self.result = None
        self.told = []

    def send(self, history=False, **rules):
        last = self.sent and (self.sent, self.result)
        if last:
            root = files.send_next_turn(*last, self.store, self.told.append, **rules)
        else:
            root = files.send_repository(self.home, self.store, self.told.append, **rules)
        history = history or bool(last and files.has_history(self.sent, self.store))
        self.sent = files.add_git(root, self.store, self.told.append, history=history, last_turn=last)

    def turn(self, script, *, collect=True, forge=None, **options):
        self.send(**options)
        files.remove(self.task)
        baseline = files.receive(self.sent, self.store, self.task, repo=True)
        if receive_git(self.sent, None, self.store, self.task):
            self.step("restore")
        said = sh(self.task, script)
        if collect:
            self.step("collect")
        if forge:
            forge(work := json.loads((file := self.task / ".git/zenmesh/work.json").read_text()))
            file.write_text(json.dumps(work))
        self.result = files.pack_changes(self.task, self.store, baseline, self.told.append)
        return said

    def step(self, name):
        git_step(name, self.task)

    def branch(self, name="fix", conversation="first", **options):
        made = files.make_branch(
            self.sent,
            self.result,
            self.store,
            self.told.append,
            name,
            conversation=conversation,
            subject="rest",
            **options,
        )
        assert (
            sh(self.home, "git -c core.fsmonitor= fsck --strict --no-dangling 2>&1 | grep -v ^notice || true") == ""
        )
        return [subject for _, subject in made.commits]

    def apply(self):
        return [one.path for one in files.apply(self.sent, self.result, self.store, self.told.append)]

    def at_home(self, script):
        return sh(self.home, script)

    def heard(self, words):
        return any(words in sentence for sentence in self.told)


class Committer(Talk):
    """A conversation whose turns are applied and committed."""

    def __init__(self, home):
        super().__init__(home)
        self.turns = []

    def work(self, script, prompt="the prompt", **options):
        said = self.turn(script, **options)
        self.turns.append(committing.Turn(self.sent, self.result, prompt))
        self.apply()
        return said

    def commit(self, message="", own=None, **options):
        before = as_git_sees(self.home)
        made = committing.Commits(self.turns, self.store, self.told.append, **options).make(message, own)
        assert as_git_sees(self.home) == before
        return [subject for _, subject in made.commits]

    def changed(self, command):
        return [
            line
            for line in self.at_home(f"git {command} -U0").splitlines()
            if line[:1] in "+-" and line[1] not in "+-"
        ]
