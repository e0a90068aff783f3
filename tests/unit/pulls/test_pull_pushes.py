"""Where a pull request goes, and what its push replaces. Remotes are directories, and the forge is a script."""

import json
import os
from dataclasses import replace
from unittest.mock import Mock

import pytest

from frontends.coding.cli.pull_requests import Publisher, explained
from tests.support.git_talk import Talk
from tests.support.outcomes import raises
from tests.support.trees import repository, sh
from zenmesh import OperationFailed, UsageError
from zenmesh.coding.conversation.pulls.description import Facts
from zenmesh.coding.conversation.pulls.destination import Destination, PullRequestOptions
from zenmesh.coding.conversation.pulls.programs import Programs
from zenmesh.coding.conversation.pulls.pull import Pull, publish
from zenmesh.coding.conversation.pulls.remotes import Remotes, parse_url
from zenmesh.coding.conversation.pulls.work import Work
from zenmesh.files.git.inert import BREAK

FACTS = Facts(agents=(), check=None, checker="", remarks=(), usage=None, cost=None)
FORGE = """#!/bin/sh
if grep -q '"save"'; then
  echo '{"number": 1, "url": "http://forge/1", "state": "open", "base": "main", "title": "", "body": ""}' > "$0.json"
fi
cat "$0.json" 2>/dev/null || true
"""


def program(path, text):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)
    path.chmod(0o755)
    return path


@pytest.fixture
def settings(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    forge = program(tmp_path / "forge", FORGE)
    return program(tmp_path / "zenmesh/settings.toml", f"forges.localhost = \"'{forge}'\"")


@pytest.fixture
def repo(tmp_path, settings):
    top = repository(tmp_path / "shop", {"a": "a\n", "b": "b\n"})
    sh(top, "git branch -M main; git clone -q --bare . ../origin; git remote add origin ../origin")
    return top


def destination(repo, start="main", **options):
    return Destination(repo, "talk", start, "fix", PullRequestOptions(**options))


def prepared(repo, script, start="main"):
    """Commit what `script` changes on the local branch, as the agent's work."""
    made = sh(repo, f"git switch -qC fix {start}; {script}; git add -A; git commit -qm work; git rev-list main..")
    return Pull(destination(repo), Work(made.split()[0], made.split(), (), FACTS))


def others_push(repo, script):
    sh(repo.parent, f"rm -rf other; git clone -qb fix origin other; cd other; {script}; git push -qf")


def pushed(repo):
    return sh(repo.parent / "origin", "git show fix:a fix:b").split()


@pytest.mark.long
def test_own_commits_are_replaced_and_those_of_others_are_kept(repo):
    publish([prepared(repo, "echo 1 >> a")])
    publish([second := prepared(repo, "echo 2 >> a")])
    assert second.news()[0].startswith("this replaces 1 commit")
    others_push(repo, "echo theirs >> b; git commit -qam theirs")
    for word in "34":  # the second time, the remote's last commit is zenmesh's own merge
        publish([pull := prepared(repo, f"echo {word} >> a")])
        assert (pushed(repo), pull.concerns) == (["a", word, "b", "theirs"], [])


@pytest.mark.long
@pytest.mark.parametrize(
    ("script", "words"),
    [("echo 3 > a; git commit -qam theirs", "conflicts with"), ("git commit -q --amend -m theirs", "would replace")],
)
def test_work_that_cannot_join_the_commits_of_others_is_refused(repo, script, words):
    publish([prepared(repo, "echo 1 >> a")])
    others_push(repo, script)
    with pytest.raises(OperationFailed, match=words):
        prepared(repo, "echo 2 >> a")


@pytest.mark.long
def test_others_commits_keep_their_authors_after_work_is_built_on_them(repo):
    publish([prepared(repo, "echo 1 >> a")])
    others_push(repo, "echo theirs >> b; git commit -qam theirs")
    sh(repo, "git fetch -q")
    publish([prepared(repo, "echo 2 >> a", "origin/fix")])
    with pytest.raises(OperationFailed, match="would replace"):
        prepared(repo, "echo 3 >> a")


@pytest.mark.long
@pytest.mark.parametrize("is_user_branch", [False, True])
def test_commit_that_a_force_push_removed_is_a_concern(repo, is_user_branch):
    def concerns(script):
        made = sh(repo, f"{script}; git rev-list main..").split()
        pull = Pull(destination(repo), Work(made[0], made, (), FACTS, is_user_branch=is_user_branch))
        return [(kind, text.split()[-1]) for kind, text in pull.concerns]

    publish([prepared(repo, "echo 1 >> a; git commit -qam wanted; echo 2 >> b")])
    others_push(repo, "git reset -q --hard HEAD^")
    assert concerns("echo 3 >> a; git commit -qam next") == [("removed", "work")]
    assert concerns("git reset -q --hard HEAD^; git commit -q --amend -m copy") == [("removed", "copy")]
    assert concerns("git reset -q --hard HEAD^; echo 3 >> a; git commit -qam next") == []


@pytest.mark.long
def test_concurrent_push_by_others_is_not_overwritten(repo):
    publish([prepared(repo, "echo 1 >> a")])
    pull = prepared(repo, "echo 2 >> a")
    others_push(repo, "echo theirs >> b; git commit -qam theirs")
    sh(repo, "git fetch -q")  # as an editor does in the background
    with pytest.raises(OperationFailed, match="has just pushed"):
        publish([pull])
    assert pushed(repo) == ["a", "1", "b", "theirs"]


@pytest.mark.long
def test_a_shallow_clone_of_one_branch_can_replace_its_push(repo, tmp_path):
    sh(repo, "git commit -qm two --allow-empty; git push -q origin main")
    sh(repo, f"git clone -q --depth 1 {tmp_path.as_uri()}/origin ../ci")
    sh(repo, "git commit -qm three --allow-empty; git push -q origin main")
    for word in "12":
        publish([pull := prepared(tmp_path / "ci", f"echo {word} >> a")])
    assert (pushed(repo), pull.concerns) == (["a", "2", "b"], [])


@pytest.mark.long
def test_a_branch_of_others_is_never_taken_over(repo):
    sh(repo, "git push -q origin main:fix")
    with pytest.raises(UsageError, match="unrelated work"):
        destination(repo)
    with pytest.raises(UsageError, match="unrelated work"):
        prepared(repo, "echo 1 >> a")
    with pytest.raises(UsageError, match="a branch of its own"):
        destination(repo, branch="main")


def test_closed_pull_request_rejects_pushes_but_an_unrelated_old_one_is_ignored(repo, tmp_path):
    closed = {"number": 1, "url": "http://forge/1", "state": "closed", "base": "main", "title": "", "body": None}
    (tmp_path / "forge.json").write_text(json.dumps(closed))
    assert publish([prepared(repo, "echo 1 >> a")])[0]["opened"]
    (tmp_path / "forge.json").write_text(json.dumps(closed))
    with pytest.raises(UsageError, match=r"is closed.* with --branch NAME$"), explained():
        destination(repo)


@pytest.mark.long
def test_a_refusal_names_a_command_that_shows_the_commits(repo, capsys):
    pull = prepared(repo, "echo new job > Jenkinsfile")
    with pytest.raises(OperationFailed, match="--pr-allow ci"):
        Publisher(PullRequestOptions(), frozenset())._publish([pull])
    assert "+new job" in sh(repo.parent, capsys.readouterr().err.partition("to review the branch, run: ")[2])


@pytest.mark.long
def test_another_turn_is_advised_only_if_the_user_can_send_one(repo):
    sh(repo, "git branch other; git commit -qm unpushed --allow-empty")
    work = prepared(repo, "echo 1 >> a")._work
    sh(repo, "git switch -q other")
    of_task, of_review = (Pull(destination(repo), one).concerns[0] for one in (work, replace(work, is_final=True)))
    assert "another turn" in of_task.text
    assert of_review.text.endswith(" unpushed")


@pytest.mark.long
def test_ci_files_are_reported_even_if_a_later_commit_reverts_them(repo):
    script = "mkdir -p .github/w; touch .github/w/ü.yml; git add -A; git commit -qm 'Fix #1'; rm -r .github"
    ci, messages = prepared(repo, script).concerns
    assert (ci.kind, messages.kind) == ("ci", "messages")
    assert ci.text.endswith(": .github/w/ü.yml")


SCANNER = """#!/bin/sh
read -r _ commit _
if git grep -q secret "$commit"; then echo found a secret; exit 1; fi
"""


@pytest.mark.long
@pytest.mark.parametrize("hooks", [".git/hooks", "../own hooks"])
def test_pre_push_hook_stops_the_push_and_can_be_bypassed(repo, hooks):
    program(repo / hooks / "pre-push", SCANNER)
    sh(repo, f"git config core.hooksPath '{hooks}'")
    publish([prepared(repo, "echo 1 >> a")])
    with pytest.raises(OperationFailed, match="found a secret") as refused:
        publish([pull := prepared(repo, "echo secret >> a")])
    assert (pushed(repo), pull.news()[-1]) == (["a", "1", "b"], "your pre-push hook runs first")
    sh(repo, str(refused.value).split("`")[1])
    publish([prepared(repo, "echo 2 >> a")])  # commits that the user pushed by hand still count as zenmesh's
    assert pushed(repo) == ["a", "2", "b"]


@pytest.mark.long
def test_a_hook_needs_consent_only_if_the_working_tree_has_files_of_the_agent(repo):
    work = prepared(repo, "echo 1 >> a; touch new")._work
    sh(repo, "git switch -q main; echo mine >> b")
    hook = program(repo / ".git/hooks/pre-push", SCANNER)
    assert Pull(destination(repo), work).concerns == []
    sh(repo, "git diff main fix | git apply")
    (concern,) = Pull(destination(repo), work).concerns
    assert (concern.kind, concern.text.rpartition(": ")[2]) == ("hook", "a, new")
    hook.write_text('#!/bin/sh\ncommand -v git-lfs >/dev/null || exit 2\ngit lfs pre-push "$@"\n')
    assert Pull(destination(repo), work).concerns == []


@pytest.mark.long
def test_users_own_changes_need_no_consent_for_the_hook(repo):
    program(repo / ".git/hooks/pre-push", SCANNER)
    sh(repo, "echo unpushed >> a; git commit -qam unpushed")
    work = prepared(repo, "echo mine >> b; git commit -qam hers; echo 1 >> a")._work
    sh(repo, "git switch -q main; echo mine >> b")
    pull = Pull(destination(repo), Work(work.tip, work.made, {"b"}, FACTS))
    assert [one.kind for one in pull.concerns] == ["uncommitted", "unpushed"]


@pytest.mark.long
def test_reverting_commit_says_so(repo):
    talk = Talk(repo)
    talk.turn("echo 1 >> a")
    talk.branch()
    first = talk.sent, talk.result
    talk.turn("touch c")
    talk.branch()
    sh(repo, "git push -q origin fix")
    talk.sent, talk.result = first
    assert talk.branch()[-1] == f"Revert the changes since {sh(repo, 'git rev-parse fix~2')[:12]}"


def user_pull(repo, script):
    made = sh(repo, f"{script}; git rev-list main..").split()
    return Pull(destination(repo), Work(made[0], made, (), FACTS, is_user_branch=True))


@pytest.mark.long
def test_users_branch_replaces_only_commits_that_it_once_contained(repo):
    publish([user_pull(repo, "git switch -qc fix; echo 1 >> a; git commit -qam one; git push -q origin fix")])
    publish([amended := user_pull(repo, "echo 2 >> a; git commit -q --amend -am two")])
    assert [one.text for one in amended.concerns] == ["it replaces 1 commit on the remote branch"]
    others_push(repo, "echo theirs >> b; git commit -qam theirs")
    with raises(OperationFailed, "origin/fix", "`git pull --rebase origin fix`") as refused:
        user_pull(repo, "git fetch -q; echo 3 >> a; git commit -qam three")
    publish([user_pull(repo, f"{str(refused.value).split('`')[1]} >&2")])
    assert pushed(repo) == ["a", "1", "2", "3", "b", "theirs"]


@pytest.mark.long
def test_a_secret_that_a_later_commit_removes_is_named(repo):
    key = f"-----BEGIN {'PRIVATE'} KEY-----{'A' * 70}"
    script = f"echo x > .env; echo {key} > deploy; git add -A; git commit -qm oops; rm .env; : > deploy"
    (text,) = (one.text for one in prepared(repo, script).concerns if one.kind == "private")
    assert text.endswith(": .env, deploy")


@pytest.mark.long
def test_secrets_and_lost_lines_of_any_commit_are_named(repo):
    script = f"echo x | tee copy > prod.env; git add -A; git commit -qm ghp_{'a1' * 18}; rm copy"
    file, lost, message = prepared(repo, script).concerns
    assert (file.text.split()[-1], lost.text.split()[-1], message.kind) == ("prod.env", "copy", "private")


@pytest.mark.long
@pytest.mark.parametrize(
    "path",
    [
        ".github/PULL_REQUEST_TEMPLATE.md",
        ".github/PULL_REQUEST_TEMPLATE/only.md",
        "docs/pull_request_template.md",
        "pull_request_template.txt",
        ".gitlab/merge_request_templates/Default.md",
    ],
)
def test_the_template_comes_from_the_base(repo, path):
    program(repo / path, "## Why\r\n")
    sh(repo, "git add -A; git commit -qm template; git push -q origin main")
    assert prepared(repo, f"echo planted > {path}").draft() == "work\n\n## Why"


@pytest.mark.long
def test_a_template_in_another_encoding_is_named_in_the_draft(repo):
    (repo / "pull_request_template.md").write_text("## Why", "utf-16")
    sh(repo, "git add -A; git commit -qm template; git push -q origin main")
    assert "pull_request_template.md is not UTF-8 text" in prepared(repo, "echo 1 >> a").draft()


@pytest.mark.long
def test_only_the_branch_is_pushed(repo):
    sh(repo, "git config push.followTags true; git tag -am private v1")
    publish([prepared(repo, "echo 1 >> a")])
    assert sh(repo, "git -C ../origin for-each-ref --format='%(refname:short)'").split() == ["fix", "main"]


@pytest.mark.long
def test_the_base_is_the_first_branch_that_the_remote_has(repo):
    sh(repo, "git push -q origin main:dev main:pushed; git branch -q --track topic origin/dev")
    assert [destination(repo, start).base for start in ("pushed", "topic", "")] == ["pushed", "dev", "main"]
    assert destination(repo, base="origin/dev").base == "dev"
    with pytest.raises(UsageError, match="origin has no branch topic"):
        destination(repo, base="topic")


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("names", "config", "expected"),
    [
        ("🐙", "", "🐙 🐙"),
        ("origin wiki", "", "origin origin"),
        ("origin upstream", "", "origin upstream"),
        ("origin upstream", "branch.main.remote upstream", "origin upstream"),
        ("origin upstream", "remote.origin.gh-resolved base", "origin origin"),
        ("origin upstream", "remote.upstream.url https://gitlab.com/team/shop", "origin origin"),
        ("origin fork", "remote.pushDefault fork", "fork origin"),
        ("origin private", "branch.main.remote private", "private private"),
    ],
)
def test_source_and_target_remotes_are_selected(tmp_path, names, config, expected):
    added = "".join(f"git remote add {name} https://github.com/{name}/shop;" for name in names.split())
    sh(tmp_path, f"git init -q --template=; {added} git config {config or 'a.b c'}")
    remotes = Remotes(Programs(tmp_path, prompts=False), "main", {"github.com", "gitlab.com"})
    assert f"{remotes.source().name} {remotes.target(remotes.source()).name}" == expected


@pytest.mark.parametrize(
    "url",
    ["git@Host:a/b/c.git", "ssh://git@host:1234/a/b/c", "https://bob:secret@host:8443/a/b/c.git/", "host:/a/b/c"],
)
def test_a_url_names_a_host_and_a_path(url):
    assert parse_url(url)[:2] == ("host", "a/b/c")


@pytest.mark.long
def test_an_alias_of_ssh_counts_only_if_the_host_itself_is_unknown(repo, tmp_path, monkeypatch):
    program(tmp_path / "bin/ssh", "#!/bin/sh\necho hostname ssh.github.com")
    monkeypatch.setenv("PATH", f"{tmp_path / 'bin'}:{os.environ['PATH']}")
    sh(repo, "git remote set-url origin git@work:team/shop")
    programs = Programs(repo, prompts=False)
    assert Remotes(programs, "", {"github.com"}).source().host == "github.com"
    assert Remotes(programs, "", {"github.com", "work"}).source().host == "work"


@pytest.mark.long
def test_no_file_of_the_repository_chooses_a_program(repo, settings, monkeypatch):
    planted, chosen = program(repo / ".venv/bin/planted", FORGE), settings.read_text()
    monkeypatch.setenv("PATH", f"{planted.parent}:.venv/bin:{os.environ['PATH']}")
    monkeypatch.chdir(repo)
    for command in ("planted", f"'{planted}'", f"sh '{planted}'", ".venv/bin/planted"):
        settings.write_text(f'forges.localhost = "{command}"')
        with pytest.raises(UsageError, match=r"the repository|full path"):
            destination(repo)
    settings.unlink()
    settings.symlink_to(program(repo / "dotfile", chosen))
    with pytest.raises(UsageError, match="configures the forge command"):
        destination(repo)
    sh(repo, "git config -f shared core.sshCommand planted; git config include.path ../shared")
    with pytest.raises(UsageError, match=r"sets git's core\.sshcommand"):
        destination(repo)


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("", "cannot determine the forge type"),
        ('forges."host:22" = "gh"', "without a port"),
        ('[forges]\ngit.example.org = "gh"', "must be a quoted host name"),
        ('forges.localhost = "a \'b"', "must be a quoted host name"),
        ('forges.localhost = "echo done"', "did not print valid pull request JSON"),
        ('forges.localhost = "false"', "false failed"),
        ('forges.localhost = "/no/such/forge"', "is not a file"),
    ],
)
def test_a_wrong_setting_is_explained(repo, settings, text, words):
    settings.write_text(text)
    with pytest.raises((UsageError, OperationFailed), match=words):
        destination(repo)


def test_a_command_that_is_not_executable_is_explained(repo, tmp_path):
    (tmp_path / "forge").chmod(0o644)
    with pytest.raises(UsageError, match="forge, which is not executable"):
        destination(repo)


def test_agent_cannot_open_a_pull_request(repo, monkeypatch):
    monkeypatch.setenv("ZENMESH_SOCKET", "socket")
    with pytest.raises(UsageError, match="only the user's own command"):
        destination(repo)


@pytest.mark.long
def test_the_messages_of_a_branch_are_inert_and_a_later_turn_keeps_its_commits(repo):
    talk = Talk(repo)
    talk.turn("echo 1 >> a; git commit -qam 'Fix #1' -m 'Signed-off-by: Carol'")
    assert talk.branch(inert=True) == [f"Fix #{BREAK}1"]
    first = sh(repo, "git log -1 --format=%H%B fix")
    talk.turn("echo 2 >> a")
    talk.branch(inert=True)
    assert sh(repo, "git log -1 --format=%H%B fix~") == first
    assert "\n> Signed-off-by" in first


@pytest.mark.long
def test_the_cost_has_the_draft_of_its_own_text_once(repo):
    task = Mock(info={"cost": {"usd": 0.25, "unpriced_tokens": 0}})
    drafts = Mock(asked=[task], pull_request=lambda *_: drafts.asked.append(task) or "Title")
    drafts.files.sent.prefix = b""
    facts = replace(FACTS, cost={"usd": 1, "unpriced_tokens": 0})  # with the earlier draft
    pull = Pull(destination(repo), replace(prepared(repo, "echo 1 >> a")._work, facts=facts, drafts=drafts))
    pull.draft()
    assert "About $1.25" in pull.facts()
