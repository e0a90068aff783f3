"""Git commands run by zenmesh never execute a file that an agent wrote, unless the user allows hooks."""

import re
import shlex
import sys

import pytest

from tests.support.git_talk import Committer
from tests.support.outcomes import raises
from tests.support.trees import LINES, repository, sh, write
from zenmesh import files
from zenmesh.coding.conversation.hooks import Hooks
from zenmesh.coding.conversation.pulls.hook import has_hook
from zenmesh.coding.conversation.pulls.programs import Programs
from zenmesh.coding.conversation.pulls.remotes import Remotes
from zenmesh.coding.git.own_commit import OwnGit
from zenmesh.files.git import git

pytestmark = pytest.mark.long

EVENTS = "pre-commit commit-msg post-commit post-index-change reference-transaction post-checkout pre-push"
IN_CONFIG = f"git config hook.t.command ./tool; for e in {EVENTS}; do git config --add hook.t.event $e; done"


@pytest.fixture
def talk(tmp_path):
    home = repository(
        tmp_path / "home", {"a": LINES, "tool": "#!/bin/sh\ncat\n", ".gitattributes": "a diff=t filter=t\n"}
    )
    sh(home, "chmod +x tool; git commit -qam tool; git init -q --bare ../remote")
    return Committer(home)


def change_the_tool(talk):
    """Apply a turn after which the tool leaves a mark. Return that file."""
    mark = talk.home.parent / "mark"
    talk.work(f"printf '#!/bin/sh\\ntouch \"%s\"\\n' '{mark}' > tool; echo more >> a")
    talk.at_home("touch .gitattributes")  # `git diff` then writes the index
    return mark


def has_hooks_in_config(place):
    return tuple(map(int, re.findall(r"\d+", sh(place, "git --version"))[:2])) >= (2, 54)


@pytest.mark.parametrize(
    "setting",
    [
        IN_CONFIG,
        f"mkdir .git/h; for e in {EVENTS}; do ln -s ../../tool .git/h/$e; done; git config core.hooksPath .git/h",
        "git config core.fsmonitor ./tool; git config diff.t.textconv ./tool; git config diff.external ./tool",
    ],
    ids=["config", "directory", "drivers"],
)
def test_branch_commit_and_push_run_no_program_from_the_users_git_config(talk, setting):
    talk.at_home(setting)
    mark = change_the_tool(talk)
    talk.branch()
    git.run(talk.home, "diff", "HEAD")
    assert talk.commit() == ["the prompt"]
    git.run(talk.home, "log", "-Gmore")
    git.run(talk.home, "switch", "--create", "topic")
    Programs(talk.home, prompts=False).git("push", "../remote", "topic")
    assert not mark.exists()


def test_hooks_in_a_directory_are_listed(talk):
    talk.at_home("mkdir h; cp tool h/pre-commit; cp tool h/pre-push; git config core.hooksPath h")
    assert (Hooks(talk.home).names, has_hook(talk.home)) == (["pre-commit"], True)


def test_hooks_in_the_config_are_listed_if_git_runs_them_and_run_with_consent(talk):
    talk.at_home(f"{IN_CONFIG}; git config hook.off.command false; git config hook.off.event pre-commit")
    talk.at_home("git config hook.off.enabled false")
    runs = has_hooks_in_config(talk.home)
    assert (Hooks(talk.home).names, has_hook(talk.home)) == (["t"] if runs else [], runs)
    Hooks(talk.home).decide(True)
    mark = change_the_tool(talk)
    assert Hooks(talk.home).changed == (["tool"] if runs else [])
    talk.commit(own=OwnGit(hooks=True))
    assert mark.exists() == runs


@pytest.mark.parametrize("command", ["./tool", 'sh "$PWD/tool" %f', "$(git rev-parse --show-toplevel)/tool"])
def test_filter_is_disabled_while_its_script_has_uncommitted_changes(talk, command):
    talk.at_home(f"git config filter.t.clean '{command}'; git config filter.t.required true")
    talk.at_home("git config filter.t.smudge cat")
    mark = change_the_tool(talk)
    talk.turn("true")
    assert git.run(talk.home, "diff", "--name-only").stdout == b"a\ntool\n"
    for land in (talk.commit, talk.branch):
        with raises(files.DirectoryError, "filter.t.clean", "may cause git to run tool"):
            land()
    assert not mark.exists()


def test_changed_signing_or_login_program_is_not_run(talk):
    talk.at_home("git config gpg.program ./tool; git config commit.gpgSign true; git config core.sshCommand ./tool")
    mark = change_the_tool(talk)
    with raises(files.DirectoryError, "may cause git to run tool"):
        talk.commit()
    with pytest.raises(files.DirectoryError, match="may cause git to run"):
        Programs(talk.home, prompts=False).git("fetch", "localhost:shop")
    assert not mark.exists()


def test_filter_defined_by_the_agent_in_an_included_file_is_disabled(talk):
    talk.at_home("git config include.path ../settings")
    talk.work("git config -f settings filter.t.clean 'touch mark; cat'; echo more >> a")
    git.run(talk.home, "diff")
    assert not (talk.home / "mark").exists()


def test_a_filter_with_a_committed_script_converts_the_agents_files(talk):
    talk.at_home("echo 'tr a-z A-Z' > tool; git commit -qam upper; git config filter.t.clean 'sh tool'")
    talk.work("echo more >> a")
    talk.commit()
    assert talk.at_home("git show HEAD:a | tail -n1") == "MORE\n"


@pytest.mark.parametrize(
    ("command", "script", "path"),
    [
        ("sh lib/run.sh", '. "$PWD/tool"', "tool"),
        ("{python} lib/run.py", "import shlex", "lib/shlex.py"),
        ("{python} -m lib.run", "import shlex", "shlex.py"),
    ],
)
def test_filter_is_disabled_while_a_file_that_its_script_loads_has_changes(talk, command, script, path):
    write(talk.home, {"lib/run.sh": script, "lib/run.py": script})
    command = command.format(python=shlex.quote(sys.executable))
    talk.at_home(f"git add lib; git commit -qm lib; git config filter.t.clean {shlex.quote(command)}")
    code = 'open("mark", "w")' if path.endswith(".py") else "touch mark"
    talk.work(f"echo '{code}' > {path}; sed -i s/line/LINE/ a")
    with raises(files.DirectoryError, f"may cause git to run {path}"):
        talk.commit()
    git.run(talk.home, "diff")
    assert not (talk.home / "mark").exists()


def test_an_installed_filter_in_python_takes_no_module_from_the_working_tree(talk):
    command = shlex.join([sys.executable, "-m", "quopri"])
    talk.at_home(f"git config filter.t.clean {shlex.quote(command)}")
    talk.work("""echo 'open("mark", "w")' > binascii.py; cp binascii.py getopt.py; echo a=b >> a""")
    talk.commit()
    assert talk.at_home("git show HEAD:a | tail -n1; ls mark 2>/dev/null || true") == "a=3Db\n"


@pytest.mark.parametrize("setting", ["-C sub config filter.t.clean ./tool", "config filter.t.clean sub/tool"])
def test_changed_filter_in_a_submodule_is_disabled(talk, setting):
    talk.at_home('git clone -q . ../sub; git -c protocol.file.allow=always submodule -q add "$PWD/../sub" sub')
    talk.at_home(f"git commit -qm sub; git {setting}")
    mark = talk.home.parent / "mark"
    talk.work(f"printf '#!/bin/sh\\ntouch \"%s\"\\n' '{mark}' > sub/tool; sed -i s/line/LINE/ a sub/a")
    talk.turn("true")
    git.run(talk.home, "diff")
    git.run(talk.home, "-c", "user.name=a", "-c", "user.email=a", "commit", "-m", "nothing", codes=(1,))
    assert not mark.exists()


def test_a_changed_ssh_command_is_not_asked_about_an_alias(talk):
    talk.at_home("""git remote add origin work:shop; git config core.sshCommand "'$PWD/tool'" """)
    mark = change_the_tool(talk)
    with pytest.raises(files.DirectoryError, match=r"core\.sshcommand may cause git to run"):
        Remotes(Programs(talk.home, prompts=False), "main", ()).source()
    assert not mark.exists()
