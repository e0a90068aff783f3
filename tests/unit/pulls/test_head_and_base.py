"""The choice of head and base, and the contents of the next pull request. Plain git is the oracle."""

import re
from types import SimpleNamespace

import pytest

from tests.support.small_forge import SmallForge
from tests.support.trees import repository, sh, write
from zenmesh import OperationFailed, UsageError
from zenmesh.coding.conversation.pulls.description import Facts
from zenmesh.coding.conversation.pulls.destination import Destination, PullRequestOptions
from zenmesh.coding.conversation.pulls.finding import Finder, find_pull_request
from zenmesh.coding.conversation.pulls.programs import Programs
from zenmesh.coding.conversation.pulls.pull import NothingNew, Pull, publish
from zenmesh.coding.conversation.pulls.remotes import Remotes
from zenmesh.coding.conversation.pulls.sources import task_facts
from zenmesh.coding.conversation.pulls.work import Work
from zenmesh.coding.handover.masking import Secrets

pytestmark = pytest.mark.long

FACTS = Facts(agents=(), check=None, checker="", remarks=(), usage=None, cost=None)
EVE = "git commit -q --allow-empty -m theirs --author 'Eve <eve>'"
MINE = "echo mine >> b; git commit -qam Mine"
FIRST = "sed -i s/^2$/first/ a; echo new > c; git add -A; git commit -qm First"
SECOND = "sed -i s/^9$/second/ a; git commit -qam Second"


@pytest.fixture
def repo(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    top = repository(tmp_path / "shop", {"a": "".join(f"{line}\n" for line in range(20)), "b": "b\n"})
    sh(top, "git config user.name bob; git config user.email bob; git branch -M main")
    sh(top, "git clone -q --bare . ../origin; git remote add origin ../origin; git fetch -q")
    return top


@pytest.fixture
def forge(repo):
    return SmallForge(repo.parent)


def found(repo, owner="talk", **options):
    return Finder(repo, owner, Secrets(), PullRequestOptions(**options)).for_push()


def user_pull(repo, script="true", owner="talk"):
    sh(repo, script)
    return Pull(found(repo, owner), Work(sh(repo, "git rev-parse HEAD").strip(), (), (), FACTS, is_user_branch=True))


def built(repo, script, branch, start="main"):
    """Rebuild the commits from main, as `--pr` does."""
    made = sh(repo, f"git switch -qC {branch} main; {script}; git rev-list main..; git switch -q {start}").split()
    to = Destination(repo, "talk", start, branch, PullRequestOptions(branch))
    return Pull(to, Work(made[0], made, (), FACTS, is_built=True))


def changes(forge):
    """Return the subjects and the changed lines of the last pull request."""
    return forge.reviewer("git log --format=%s base..pull; git diff base...pull | grep '^[-+][a-z0-9]'").split()


@pytest.mark.parametrize(
    ("script", "expected"),
    [
        ("git push -qu origin work", "work main"),
        (f"{EVE}; git push -qu origin work", "mine work"),
        ("git push -q ../origin work", "mine work"),  # somebody else has made it, and it has no commit yet
        (
            f"{EVE}; git push -q origin work:develop; git commit -qm own --allow-empty; git push -q origin work",
            "work main",
        ),
    ],
)
def test_a_branch_that_others_share_is_the_base(repo, forge, script, expected):
    sh(repo, f"git switch -qc work; {script}; {MINE}")
    to = found(repo)
    assert f"{to.branch} {to.base}" == expected


def test_a_merged_branch_is_not_chosen_again_for_the_same_commit(repo, forge):
    commit = sh(repo, f"git branch first; git switch -qd; {FIRST}; git log -1 --format=%h").strip()
    (saved,) = publish([user_pull(repo, f"git switch -qc first-{commit}")])
    forge.merge("squash")
    to = found(repo)
    assert to.branch != saved["branch"]
    assert [one.url for one in to.earlier if one.merged_in] == [saved["url"]]


def test_shared_branch_is_never_the_head(repo, forge):
    sh(repo, f"git switch -qc develop; {EVE}; git push -qu origin develop; {MINE}")
    with pytest.raises(UsageError, match="develop is shared"):
        found(repo, branch="develop")
    forge.add(repository="../origin", head_repository="../origin", branch="develop", base="main")
    assert found(repo).base == "develop"


def test_users_branch_remains_the_head_after_a_reviewer_commits_to_it(repo, forge):
    publish([user_pull(repo, f"git switch -qc fix; {FIRST}")])
    forge.teammate(EVE, "fix")
    sh(repo, "git pull -q --ff-only origin fix")
    assert found(repo, "later").open.number == 1


@pytest.mark.parametrize("start", ["main", "own"])
def test_the_pull_request_of_a_task_is_found_from_the_branch_it_began_on(repo, forge, start):
    sh(repo, "git branch own")
    publish([built(repo, FIRST, "one", start)])
    assert find_pull_request(repo, "talk").open.number == 1


@pytest.mark.parametrize("remote", ["../fork", "carol"])
def test_commits_for_a_contributors_pull_request_are_pushed_to_the_fork(repo, forge, remote):
    sh(repo, f"git clone -q --bare . ../fork; git switch -qc fix; {EVE}; git push -q ../fork fix")
    sh(repo, "git remote add carol ../fork" if remote == "carol" else "git branch -m carol/fix")
    name = sh(repo, "git branch --show-current").strip()
    sh(repo, f"git config branch.{name}.remote {remote}; git config branch.{name}.merge refs/heads/fix")
    forge.add(repository="../origin", head_repository="../fork", branch="fix", base="main")
    (saved,) = publish([user_pull(repo, MINE)])
    assert (saved["number"], saved["opened"]) == (1, False)
    assert sh(repo, "git -C ../fork rev-parse fix") == sh(repo, "git rev-parse HEAD")
    assert sh(repo, "git -C ../origin branch") == "* main\n"


def test_pull_request_from_a_read_only_fork_is_not_duplicated(repo, forge):
    sh(repo, f"git switch -qc fix; {EVE}; git config branch.fix.remote origin")
    sh(repo, "git config branch.fix.merge refs/pull/7/head")
    with pytest.raises(UsageError, match="a fork that you cannot push to"):
        found(repo)


def test_push_destination_is_resolved_by_git_and_the_users_ssh(repo, tmp_path):
    ssh = write(
        tmp_path, {"ssh": '[ "$1 $2" = "--work -G" ] && echo "$*" | grep -q "2222 git@work" && echo hostname real'}
    )
    sh(
        repo,
        f"git config core.sshCommand \"sh '{ssh / 'ssh'}' --work\"; git config branch.main.pushRemote short:shop",
    )
    sh(repo, "git config url.ssh://git@work:2222/team/.pushInsteadOf short:")
    source = Remotes(Programs(repo, prompts=False), "main", {"real"}).source()
    assert (source.host, source.path, source.for_push) == ("real", "team/shop", "short:shop")


@pytest.mark.parametrize(
    "way", ["squash", *(pytest.param(way, marks=pytest.mark.soak) for way in ("merge", "rebase"))]
)
def test_the_next_pull_request_of_a_task_has_only_the_new_work_and_an_update_adds_to_it(repo, forge, way):
    publish([built(repo, FIRST, "one")])
    forge.merge(way)
    again = f"export GIT_AUTHOR_DATE='@1 +0000' GIT_COMMITTER_DATE='@1 +0000'; {FIRST}; {SECOND}"
    with pytest.raises(NothingNew):
        built(repo, again.removesuffix(f"; {SECOND}"), "two")
    publish([built(repo, again, "two")])
    assert changes(forge) == ["Second", "-9", "+second"]
    forge.teammate("echo theirs > d; git add d; git commit -qm theirs")
    publish([update := built(repo, f"{again}; {MINE}", "two")])
    assert not any("replaces" in text for text in update.news())
    assert changes(forge) == ["Mine", "Second", "-9", "+second", "+mine"]


def test_a_line_that_a_reviewer_has_changed_before_the_squash_stays_changed(repo, forge):
    publish([user_pull(repo, f"git switch -qc fix; {FIRST}")])
    forge.teammate("sed -i s/first/better/ a; git commit -qam suggestion", "fix")
    forge.merge("squash", delete=False)
    publish([user_pull(repo, SECOND)])
    assert (changes(forge), forge.pulls[-1]["base"]) == (["Second", "-9", "+second"], "main")


def test_manually_squashed_work_is_detected_without_a_record(repo, forge):
    sh(repo, f"git switch -qc fix; {FIRST}; git push -q origin fix")
    forge.add(repository="../origin", head_repository="../origin", branch="fix", base="main")
    forge.merge("squash", delete=False)
    publish([user_pull(repo, SECOND)])
    assert changes(forge) == ["Second", "-9", "+second"]
    assert (forge.pulls[-1]["branch"], forge.pulls[-1]["base"]) == ("second", "main")


def test_work_that_lacks_the_merged_work_does_not_revert_it(repo, forge):
    publish([built(repo, FIRST, "one")])
    forge.merge("squash")
    publish([built(repo, SECOND, "two")])
    assert changes(forge) == ["Second", "-9", "+second"]


def test_a_push_that_a_hook_has_stopped_does_not_count_as_merged(repo, forge):
    publish([user_pull(repo, f"git switch -qc fix; {FIRST}")])
    sh(repo, "mkdir -p .git/hooks; ln -s /bin/false .git/hooks/pre-push")
    with pytest.raises(OperationFailed, match="pre-push hook"):
        publish([user_pull(repo, SECOND)])
    forge.merge("squash")
    publish([user_pull(repo, "rm .git/hooks/pre-push")])
    assert changes(forge) == ["Second", "-9", "+second"]


def test_copied_commits_are_signed(repo, forge):
    publish([user_pull(repo, f"git switch -qc fix; {FIRST}")])
    forge.merge("squash")
    signer = "#!/bin/sh\ncat >/dev/null; echo '\n[GNUPG:] SIG_CREATED ' >&2; echo made-up signature"
    (write(repo.parent, {"signer": signer}) / "signer").chmod(0o755)
    publish(
        [user_pull(repo, f"{SECOND}; git config commit.gpgSign true; git config gpg.program '{repo.parent}/signer'")]
    )
    assert "gpgsig made-up signature" in forge.reviewer("git cat-file commit pull")


def test_new_work_that_conflicts_with_later_commits_is_based_on_the_squash(repo, forge):
    publish([user_pull(repo, f"git switch -qc fix; {FIRST}")])
    forge.merge("squash")
    forge.teammate("sed -i s/^9$/theirs/ a; git commit -qam theirs")
    publish([user_pull(repo, SECOND)])
    assert changes(forge) == ["Second", "-9", "+second"]


def test_the_earlier_pull_requests_of_a_conversation_keep_their_order(repo, forge):
    publish([user_pull(repo, f"git switch -qc one; {FIRST}")])
    publish([user_pull(repo, f"git switch -qc two main; {SECOND}")])
    assert [one.url for one in found(repo, branch="three").earlier] == [one["url"] for one in forge.pulls]


def test_each_pull_request_shows_its_own_cost_across_conversations(repo, forge):
    def publish_turns(owner, script, *dollars):
        """Publish as a conversation whose turns had these costs, and return the total in the description."""
        turns = [
            {"id": f"{owner}{usd}", "state": "FAILED", "swarm": "", "cost": {"usd": usd, "unpriced_tokens": 0}}
            for usd in dollars
        ]
        shown = {"turns": turns, "usage": None, "cost": {"usd": sum(dollars), "unpriced_tokens": 0}}
        session = SimpleNamespace(retry=lambda *_: shown)
        task = SimpleNamespace(id=turns[-1]["id"], info={"state": "DONE", "swarm": ""}, _session=session)
        tip = sh(repo, f"{script}; git rev-parse HEAD").strip()
        to = found(repo, owner)
        publish([Pull(to, Work(tip, (), (), task_facts(task, (), to)[0], is_user_branch=True))])
        return re.findall(r"About \$(\d+)", forge.pulls[-1]["body"])

    assert publish_turns("one", f"git switch -qc fix; {FIRST}", 1, 2) == ["3"]
    assert publish_turns("two", MINE, 40) == ["43"]
    forge.merge("squash")
    assert publish_turns("one", SECOND, 1, 2, 500) == ["500"]
