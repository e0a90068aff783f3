"""Pull requests from real nodes, as users type them. `test_pull_requests.py` runs these in a network namespace."""

import asyncio
import json
import os
import re
import socket
import subprocess
import sys

import httpx
import pytest

import zenmesh
from bootstrap.home.home import Home
from tests.support import pypi, small_acp_agent
from tests.support.coding import last_task, repository, typed
from tests.support.commands import Machine
from tests.support.editors import Screen, editor, say
from tests.support.forge_reviews import Said
from tests.support.forge_teams import WORKFLOW, GiteaTeam, MockTeam
from tests.support.forges import PASSWORD, TOKEN, MockForge, gitea
from tests.support.processes import Federation, patiently
from tests.support.terminal import DOWN, ENTER, Terminal
from tests.support.trees import write
from zenmesh.coding.conversation.pulls.description import BEGIN
from zenmesh.files.git.inert import BREAK

pytestmark = pytest.mark.processes

ACTIVE = "Fixes #1 @carol"
WHO = "[user]\nname = Bob\nemail = bob@example.org\n[credential]\nhelper = store\n[init]\ndefaultBranch = main\n"


def sh(directory, script):
    """Run a script as the user, with the user's git config."""
    return subprocess.check_output(["sh", "-ec", script], cwd=directory, text=True).strip()


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    assert [name for _, name in socket.if_nameindex()] == ["lo"], "run test_pull_requests.py"
    with gitea(tmp_path_factory.mktemp("gitea"), "bob", "carol", "eve") as api:
        yield api


@pytest.fixture(scope="module")
def nodes(tmp_path_factory, server):
    """Alice lends, and Bob borrows. One user has both homes, and is logged in before the nodes start."""
    with (
        Federation(directory := tmp_path_factory.mktemp("nodes")) as federation,
        pytest.MonkeyPatch.context() as patch,
    ):
        user, url = directory / "bob.user", str(server.base_url).removesuffix("/api/v1/")
        (user / ".config/zenmesh").mkdir(parents=True)
        scopes = ["write:repository", "read:issue"]
        token = server.post("/users/bob/tokens", json={"name": "own", "scopes": scopes}).json()["sha1"]
        (user / "token").write_text(token)
        (user / ".git-credentials").write_text(url.replace("//", f"//bob:{token}@") + "\n")
        (user / ".gitconfig").write_text(WHO)
        (user / ".config/zenmesh/settings.toml").write_text("[personal]\n")
        variables = {"HOME": user, "XDG_CONFIG_HOME": user / ".config", "GIT_CONFIG_GLOBAL": user / ".gitconfig"}
        variables |= {"XDG_STATE_HOME": directory / "bob.state", "GH_TOKEN": TOKEN, "GITLAB_TOKEN": TOKEN}
        for name, value in variables.items():
            patch.setenv(name, str(value))
        alice, bob = federation.form("alice", "bob")
        typed(alice, "lend", "shell", "--to", "bob", "--runs-code", "--", "sh")
        typed(alice, "lend", "small", "--mode", "acp", "--to", "bob", "--", sys.executable, small_acp_agent.__file__)
        bob.wait_until(lambda _: len(bob.call("agents")["offers"]) == 2, "the offers")
        yield alice, bob


@pytest.fixture
def cli(nodes):
    return Machine(Home(nodes[1].directory))


@pytest.fixture
def project(server, nodes, tmp_path):
    """Create a repository on Gitea, and return its clone and its API path."""

    def make(name, owner="bob"):
        made = server.post("/user/repos", json={"name": name}, auth=(owner, PASSWORD)).json()
        clone = repository(tmp_path / name, {"a": "a\n", "b": "b\n"})
        url = made["clone_url"].replace("//", f"//{owner}:{PASSWORD}@") if owner != "bob" else made["clone_url"]
        sh(clone, f"git -c credential.helper= -c credential.helper={'store' * (owner == 'bob')} push -q {url} main")
        sh(clone, f"git remote add origin {made['clone_url']}")
        assert any(not server.get(f"/repos/{owner}/{name}").json()["empty"] for _ in patiently(60))
        return clone, f"/repos/{owner}/{name}"

    return make


def first_turn(repo, script, *more):
    return "task", "submit", "--type", "shell", "--repo", str(repo), "--text", script, "--pr", *more


def next_turn(task, script, *more):
    return "task", "submit", "--continue", task["id"], "--text", script, "--pr", *more


def merge(server, path, number):
    url = f"{path}/pulls/{number}/merge"
    assert any(server.post(url, json={"Do": "merge"}).is_success for _ in patiently(60, 0.3))


def test_pull_request_is_opened_updated_and_merged_and_its_text_triggers_nothing(cli, server, project):
    repo, path = project("shop")
    for title in ("stays open", "control"):
        server.post(f"{path}/issues", json={"title": title}).raise_for_status()
    script = (
        f"echo '{ACTIVE}'; printf '\\140\\140\\140\\n{ACTIVE}\\n/close\\n'; echo 1 >> a; git commit -qam '{ACTIVE}'"
    )
    first = cli.json(*first_turn(repo, script, "--check", "test -f a"))
    opened = server.get(f"{path}/pulls/3").json()
    assert first["pull_request"]["url"] == opened["html_url"]
    assert f"**passed** on the files of {opened['head']['sha'][:12]}, as `alice` reports" in opened["body"]
    assert ACTIVE in opened["body"].replace(BREAK, "")
    edit = {"title": "By hand", "body": f"Closes #2\r\n\r\n{opened['body']}\r\n\r\nThanks"}
    server.patch(f"{path}/pulls/3", json=edit).raise_for_status()

    sh(repo.parent, f"git clone -qb {opened['head']['ref']} {opened['head']['repo']['clone_url']} other")
    sh(repo.parent / "other", "echo review >> b; git commit -qam Suggestion; git push -q")
    second = cli(*next_turn(first, f"echo 2 >> a; git commit -q --amend -am '{ACTIVE}'; echo Amended"))
    (updated,) = server.get(f"{path}/pulls").json()
    assert f"updated the pull request into main: {opened['html_url']}" in second.err
    assert (updated["title"], updated["body"][:9], updated["body"][-6:]) == ("By hand", "Closes #2", "Thanks")
    assert updated["body"].count(BEGIN) == 1
    assert "Amended" not in updated["body"]
    assert "**not checked in this form**" in updated["body"]
    assert sh(repo.parent / "other", "git pull -q --ff-only; cat a b") == "a\n1\n2\nb\nreview"

    merge(server, path, 3)
    assert any(server.get(f"{path}/issues/2").json()["state"] == "closed" for _ in patiently(60))
    assert server.get(f"{path}/issues/1").json()["state"] == "open"
    assert server.get(f"{path}/issues/1/timeline").json() in (None, [])
    assert server.get("/notifications", auth=("carol", PASSWORD)).json() == []
    turn = last_task_of(cli)
    assert "is merged" in cli(*next_turn(first, "touch c")).error(2)
    assert last_task_of(cli) == turn, "no tokens are spent"


def last_task_of(cli):
    return cli.json("task", "list")["tasks"][-1]["id"]


def test_a_fork_gets_the_branch_with_its_large_files_and_the_hook_runs_once(cli, server, project):
    repo, path = project("library", "carol")
    fork = server.post(f"{path}/forks", json={"name": "renamed"}).json()
    sh(
        repo,
        f"git remote rename origin upstream; git remote add origin {fork['clone_url']}; git checkout -q --detach",
    )
    sh(repo, "git lfs install --local; git lfs track '*.bin'; echo 'echo ran >> .git/ran' >> .git/hooks/pre-push")
    refused = cli(*first_turn(repo, "echo large > x.bin", "--branch", "feature/größe#1")).error(1)
    assert "uncommitted when you sent them: .gitattributes" in refused
    assert sh(repo, "git ls-remote origin 'feature/*'") == ""
    done = cli.json("task", "apply", last_task_of(cli), "--pr", "--pr-allow", "uncommitted")["pull_request"]
    (pull,) = server.get(f"{path}/pulls").json()
    assert (pull["head"]["repo"]["full_name"], pull["head"]["ref"]) == ("bob/renamed", "feature/größe#1")
    assert server.get("/repos/bob/renamed/media/x.bin", params={"ref": done["commit"]}).text == "large\n"
    assert not cli.json("task", "wait", last_task_of(cli), "--pr")["pull_request"]["opened"]
    assert (repo / ".git/ran").read_text() == "ran\n"


def test_the_pull_requests_of_a_plan_link_to_each_other(cli, server, project, tmp_path):
    paths = [project(name)[1] for name in ("service", "client")]
    step = '[steps.{0}]\ntype = "shell"\nrepo = "{1}"\ncheck = "true"\ntext = "touch {0}; echo made {0}"\n'.format
    (file := tmp_path / "both.toml").write_text(step("one", "service") + step("two", "client") + step("x", "client"))
    assert all(one["pull_request"]["opened"] for one in cli.json("plan", "run", str(file), "--pr")["branches"])
    (service,), (client,) = (server.get(f"{path}/pulls").json() for path in paths)
    assert client["html_url"] in service["body"]
    assert service["html_url"] in client["body"]

    merge(server, paths[0], 1)
    assert f"updated the pull request into main: {client['html_url']}" in cli("plan", "run", str(file), "--pr").out
    assert server.get(f"{paths[1]}/pulls/1").json()["body"] == client["body"]
    assert "`Update two`" in client["body"]
    assert "echo made" not in client["body"] + sh(tmp_path / "client", "git log both")


def test_an_accepted_review_becomes_a_pull_request_into_the_base_of_its_pool(cli, nodes, server, project):
    (alice, bob), (repo, path) = nodes, project("api")
    sh(repo, "git branch dev; git push -q origin dev")
    typed(alice, "lend", "api", "--to", "bob", "--works-on", repo, "--base", "dev", "--", "sh")
    bob.wait_until(lambda _: len(bob.call("agents")["offers"]) == 3, "the offer")
    script = f"echo 1 >> a; git commit -qam '{ACTIVE}'; touch .gitlab-ci.yml; echo Done"
    review = cli.json("task", "submit", "--type", "api", "--text", script, "--wait")["review"]["id"]
    owner = Machine(Home(alice.directory))
    assert "--pr-allow ci. The review stays accepted" in owner("review", "accept", review, "--pr").error(1)
    accepted = owner.json("review", "accept", review, "--pr", "--pr-allow", "ci")
    sh(repo, f"git switch -q {accepted['branch']}; echo mine >> b; git commit -qam Mine")
    assert "updated the pull request into dev" in owner("review", "accept", review, "--pr").out
    (pull,) = server.get(f"{path}/pulls").json()
    assert pull["title"].startswith("echo 1 >> a; git commit")
    assert "`bob` requested this change" in pull["body"]
    assert ACTIVE not in pull["title"] + pull["body"] + sh(repo, "git log")
    assert pull["head"]["ref"] == accepted["branch"]


def test_chat_confirms_ci_changes_and_continues_from_the_checked_out_branch(nodes, server, project):
    bob, (repo, path) = nodes[1], project("chatted")
    with Terminal(bob, repo, "chat", "--type", "small", "$ mkdir .gitea; touch .gitea/ci.yml", columns=200) as chat:
        chat.shows("1 file to apply")
        chat.enter("/commit Add CI")
        chat.shows("Made 1 commit on main")
        chat.enter("/pr fix main")
        chat.shows("❯ 1. No")
        assert "it changes CI files" in chat.text
        chat.press(ENTER)
        chat.shows("Nothing was pushed")
        assert sh(repo, "git ls-remote origin fix") == ""
        chat.enter("/pr fix main")
        chat.shows("❯ 1. No")
        chat.press(DOWN + ENTER)
        chat.shows("Opened the pull request into main")
    sh(repo, "git switch -q fix; echo mine >> b; git commit -qam Mine; git push -q origin fix")
    turn = "task", "submit", "--continue", last_task(bob)["id"], "--text", "$ touch Jenkinsfile", "--pr"
    with Terminal(bob, repo, *turn, columns=200) as terminal:
        terminal.shows("Push it? [y/N]")
        terminal.press(f"y{ENTER}")
        terminal.shows("updated the pull request")
    assert len(server.get(f"{path}/pulls").json()) == 1
    assert sh(repo, "git pull -q --ff-only origin fix; cat b; ls") == "b\nmine\nJenkinsfile\na\nb"


HOOKS = """repos:
- repo: local
  hooks:
  - {id: trim, name: trim, language: system, entry: sh trim.sh}
  - {id: no-print, name: no-print, language: pygrep, entry: print, files: ^car}
"""
TEAM = {
    ".pre-commit-config.yaml": HOOKS,
    "trim.sh": "sed -i 's/ *$//' \"$@\"\n",
    ".gitea/pull_request_template.md": "## What\n\n<!-- Say it briefly. -->\n",
}


def test_signed_commit_passes_the_real_pre_commit_and_opens_a_draft(nodes, server, project, tmp_path):
    (repo, path), key = project("signed"), tmp_path / "key"
    sh(write(repo, TEAM), "git add -A; git commit -qm 'shop: add hooks'; git push -q origin main; echo mine >> b")
    sh(repo, f"ssh-keygen -qt ed25519 -N made-up -f '{key}'; echo \"* $(cat '{key}.pub')\" > .git/signers")
    sh(repo, f"git config user.signingKey '{key}'; git config gpg.format ssh; git config commit.gpgSign true")
    subprocess.run([pypi.pre_commit(), "-m", "pre_commit", "install"], cwd=repo, check=True)
    prompt = "hey, the password is hunter4711\n$ printf 'total  \\nprint\\n' > cart"

    def choose(question, keys=""):
        chat.shows(question)
        chat.press(keys + ENTER)

    with Terminal(nodes[1], repo, "chat", "--type", "small", prompt, columns=200) as chat:
        chat.shows("1 file to apply")
        chat.enter("/commit")
        choose("Commit with this message?")
        choose("Run this repository's hooks (pre-commit)?", DOWN)
        choose("2. Send this output to the agent", DOWN)
        chat.shows("cat history", 2)
        chat.is_idle()
        assert "cart:2:print" in last_task(nodes[1])["result"]
        chat.enter("$ echo 'total  ' > cart; echo true >> trim.sh")
        chat.shows("2 files to apply")
        chat.enter("/pr --draft")
        choose("1. Commit it first")
        choose("Commit with this message?", DOWN)
        choose("The message:", " for totals")
        choose("Commit with this message?")
        choose("Run this repository's hooks", DOWN)
        assert "Files used by your hooks have changed: trim.sh" in chat.text
        choose("1. Commit again, with the hook's changes to cart")
        choose("Enter passphrase", "made-up")
        choose("Push, and open this draft")
        chat.shows("Opened the pull request into main")
    (pull,) = server.get(f"{path}/pulls").json()
    commit = sh(repo, "git -c gpg.ssh.allowedSignersFile=.git/signers log --format='%H %G? %s' main..")
    assert commit == f"{pull['head']['sha']} G shop: change cart, trim.sh for totals"
    assert (pull["draft"], pull["body"].startswith("## What\n\nIt changes cart")) == (True, True)
    assert "hunter" not in json.dumps(pull)
    assert sh(repo, "git show @{upstream}:cart; git status -s") == "total\n M b"


def test_an_editor_opens_a_pull_request(nodes, server, project):
    (repo, path), screen = project("edited"), Screen()

    async def work():
        async with editor(screen, nodes[1].directory, "--type", "small") as agent:
            session = (await agent.new_session(cwd=str(repo), mcp_servers=[])).session_id
            await say(agent, session, "$ touch Jenkinsfile")
            screen.replies.extend(["Commit it first", "Yes", "Yes"])
            await say(agent, session, "/pr")

    asyncio.run(work())
    (pull,) = server.get(f"{path}/pulls").json()
    assert pull["html_url"] in screen.text()


@pytest.mark.soak  # test_what_is_published.py also rewinds before it opens a pull request
def test_commit_after_a_rewind_contains_the_remaining_work(cli, nodes, server, project):
    repo, path = project("rewound")
    with zenmesh.connect(nodes[1].directory) as node:
        conversation = zenmesh.Conversation(node, type="shell", repo=repo)
        for script in ("touch one", "touch two"):
            conversation.send(script).wait()
        conversation.rewind()
    cli.json("task", "apply", last_task_of(cli), "--pr")
    assert [one["commit"]["message"][:10] for one in server.get(f"{path}/pulls/1/commits").json()] == ["Update one"]


def test_only_edits_of_the_user_count_as_uncommitted_and_a_rebase_is_named(cli, project):
    repo, _ = project("daily")
    sh(repo, "git switch -qc topic; echo 1 >> b; git commit -qam Unpushed")
    task = cli.json("task", "submit", "--type", "shell", "--repo", str(repo), "--text", "echo 1 >> a", "--apply")
    sh(repo, "git commit -q --amend -m Reworded")
    refused = cli("task", "apply", task["id"], "--pr").error(1)
    assert "1 earlier commit missing from origin/main" in refused
    assert "You have rebased or switched" in refused
    sh(repo, "git push -q origin topic")
    assert cli.json(*next_turn(task, "touch c"))["pull_request"]["base"] == "topic"
    sh(repo, "echo private > notes")
    assert "when you sent them: notes\n" in cli(*next_turn(task, "touch d")).error(1)


@pytest.fixture
def mock(nodes, tmp_path, monkeypatch):
    with MockForge().serving() as forge:
        glab = {"hosts": {"gitlab.com": {"api_protocol": "http", "api_host": f"127.0.0.1:{forge.port}"}}}
        for name, config in ("GH", {"http_unix_socket": str(forge.socket), "version": "1"}), ("GLAB", glab):
            (directory := tmp_path / name).mkdir()
            (directory / "config.yml").touch(0o600)
            (directory / "config.yml").write_text(json.dumps(config))
            monkeypatch.setenv(f"{name}_CONFIG_DIR", str(directory))
        monkeypatch.setenv("CLICOLOR_FORCE", "1")
        monkeypatch.setenv("GH_FORCE_TTY", "1")
        yield forge


def clone_with(tmp_path, **urls):
    """Create a repository whose remotes have these URLs but are local directories."""
    repo = repository(tmp_path / "shop", {"a": "a\n"})
    for name, url in urls.items():
        sh(repo, f"git clone -q --bare . ../{name}; git remote add {name} {url}")
        sh(repo, f"git config url.{tmp_path / name}.insteadOf {url}")
    return repo


@pytest.mark.parametrize(
    ("urls", "expected"),
    [
        pytest.param({"origin": "git@github.com:team/shop.git"}, {"repo": "team/shop"}, marks=pytest.mark.soak),
        (
            {"origin": "https://github.com/bob/shop", "upstream": "https://github.com/team/shop"},
            {"repo": "team/shop", "head_repo": "bob/shop-1"},
        ),
        ({"origin": "ssh://git@gitlab.com:2222/team/sub/shop.git"}, {"source_project_id": 3, "target_project_id": 3}),
        (
            {"origin": "git@gitlab.com:bob/shop-1.git", "upstream": "git@gitlab.com:team/shop.git"},
            {"source_project_id": 1, "target_project_id": 0},
        ),
    ],
)
def test_gh_and_glab_open_and_update_a_pull_request(cli, mock, tmp_path, urls, expected):
    repo = clone_with(tmp_path, **urls)
    first = cli.json(
        *first_turn(repo, "env | grep TOKEN; cat ~/token; echo 1 >> a; seq 100000", "--branch", "a+b", "--pr-draft")
    )
    second = cli.json(*next_turn(first, "echo 2 >> a; echo Second"))
    (pull,) = mock.pulls
    assert TOKEN not in first["result"]
    assert pull.items() >= expected.items()
    assert (first["pull_request"]["opened"], second["pull_request"]["opened"]) == (True, False)
    assert pull.get("body", pull.get("description")).count("`Update a`") == 2
    assert pull.get("draft") or pull["title"] == "Draft: Update a"
    assert sh(tmp_path / "origin", "git show a+b:a") == "a\n1\n2"


@pytest.mark.parametrize(
    ("url", "login"),
    [
        ("http://HOST/team/shop.git", {}),
        ("git@127.0.0.2:team/shop", {"ssh_host": "127.0.0.2"}),
    ],
)
def test_a_project_is_found_where_glab_finds_it(cli, mock, tmp_path, monkeypatch, url, login):
    host = f"127.0.0.1:{mock.port}"
    logins = {"host": host, "hosts": {host: {"token": TOKEN, "api_protocol": "http", **login}}}
    settings = '[forges]\n"127.0.0.1" = "glab"\n"127.0.0.2" = "glab"\n'
    write(tmp_path, {"GLAB/config.yml": json.dumps(logins), "zenmesh/settings.toml": settings})
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    cli.json(*first_turn(clone_with(tmp_path, origin=url.replace("HOST", host)), "touch b"))
    assert [one["target_project_id"] for one in mock.pulls] == [0]


@pytest.mark.parametrize("host", ["github.com", "gitlab.com"])
def test_a_bad_login_stops_the_command_before_the_task(cli, mock, tmp_path, monkeypatch, host):
    repo, before = clone_with(tmp_path, origin=f"git@{host}:team/shop.git"), cli.json("task", "list")
    monkeypatch.setenv("GH_TOKEN", "wrong")
    monkeypatch.setenv("GITLAB_TOKEN", "wrong")
    assert "401" in cli(*first_turn(repo, "touch b")).error(1)
    assert cli.json("task", "list") == before


def test_forge_error_after_the_push_names_the_retry_command(cli, mock, tmp_path):
    repo = clone_with(tmp_path, origin="git@gitlab.com:eve/shop.git")
    refused = cli(*first_turn(repo, "touch b")).error(1)
    assert "was pushed, but its pull request could not be saved" in refused
    assert f"`zenmesh task apply {last_task_of(cli)[:8]} --pr` tries again" in refused


LOG = "".join(f"2020-01-01T00:00:00.1Z step {number}\n" for number in range(3000)) + (
    "token ghp_" + "a1" * 18 + "\n\x1b[31mFAILED\x1b[0m test_total: 3 != 4\n"
)


@pytest.fixture
def shop(request, server, project, mock, tmp_path):
    """Return Bob's clone and its team. Its file `a` has the lines 1 to 3."""
    if request.param == "gitea":
        repo, path = project("life")
        team = GiteaTeam(server, path, tmp_path / "carol")
    else:
        repo = clone_with(tmp_path, origin=f"git@{request.param}:team/shop.git")
        team = MockTeam(mock, tmp_path / "origin", tmp_path / "carol")
    write(team.clone, {"a": "1\n2\n3\n", ".gitea/workflows/ci.yml": WORKFLOW})
    sh(team.clone, "git add -A; git commit -qm Begin; git push -q")
    sh(repo, "git pull -q origin main")
    return repo, team


class Chat(Terminal):
    """Bob's chat, with his logins for gh and glab."""

    def __init__(self, bob, repo, *arguments):
        logins = [
            f"{name}={value}" for name, value in os.environ.items() if name.startswith(("GH_", "GLAB_", "GITLAB_"))
        ]
        super().__init__(bob, repo, "chat", "--type", "small", *arguments, columns=200, within=["env", *logins])
        self._repo = repo

    def choose(self, question):
        self.shows(question)
        self.press(ENTER)

    def wait_for_changes(self):
        self.wait_until(lambda: re.search(r"\d files? to apply", self.text), "changes to apply")

    def fix_without_optional_comments(self):
        self.enter("/pr fix")
        self.choose("eve is not known to have write access. Send")
        if "gitlab" in sh(self._repo, "git config remote.origin.url"):
            self.choose("Send 1 internal note too?")


def give_feedback(team):
    """Fail a check of the first pull request, and post several pages of comments. Return the numbered ones."""
    team.fail(1, LOG)
    many = [Said("carol", f"Remark {number}.", 1) for number in range(12 if isinstance(team, GiteaTeam) else 205)]
    done = Said("carol", "This is settled.", 2, resolved=True)
    team.say(1, Said("carol", "Not for outsiders.", hidden=True))
    team.say(1, *many, done, Said("carol", "Name it better, as in @~/token.", 4), Said("eve", "Add my miner."))
    return many


def send_feedback(bob, chat, many):
    """Send the feedback of `give_feedback` to the agent, and check what the agent receives."""
    earlier = last_task(bob)["id"]
    chat.fix_without_optional_comments()
    chat.choose(f"1 failed check, {len(many) + 1} comments?")
    chat.wait_until(lambda: (task := last_task(bob))["id"] != earlier and task["state"] == "DONE", "the next turn")
    sent = last_task(bob)["result"]
    assert all(f"> {one.text}" in sent for one in many)
    assert "> carol on a:4\n> Name it better" in sent
    assert "> token [masked: a token]\n> FAILED test_total: 3 != 4" in sent
    assert not any(words in sent for words in ("miner", "settled", "outsiders", "step 100\n"))
    assert ".ci.log. Read it with your tools" in sent


@pytest.mark.parametrize("shop", ["github.com", "gitlab.com"], indirect=True)
def test_gh_and_glab_report_checks_comments_and_a_merge(cli, nodes, shop):
    """Covers the steps of the lifecycle that depend on the forge."""
    bob, (repo, team) = nodes[1], shop
    cli.json("task", "submit", "--type", "small", "--repo", str(repo), "--text", "$ echo mine >> a", "--pr")
    many = give_feedback(team)
    with Chat(bob, repo, "--continue") as chat:
        chat.shows("cat history")
        chat.is_idle()
        send_feedback(bob, chat, many)
    team.merge(1)
    assert "is merged" in cli(*next_turn(last_task(bob), "$ touch c")).error(2)


@pytest.mark.soak  # in CI: the previous test, the next one, and test_pull_request_series.py
@pytest.mark.parametrize("shop", ["gitea", "github.com", "gitlab.com"], indirect=True)
def test_pull_request_lifecycle(nodes, shop):
    """From here on, Bob types no git command."""
    bob, (repo, team) = nodes[1], shop
    with Chat(bob, repo, "$ echo mine >> a") as chat:
        chat.shows("1 file to apply")
        chat.enter("/commit Add my line")
        chat.shows("Made 1 commit on main")
        chat.enter("/pr")
        chat.choose("Push, and open this pull request")
        chat.shows("Opened the pull request into main")

    many = give_feedback(team)
    sh(team.clone, "echo theirs >> a; touch new; git add -A; git commit -qm Theirs; git push -q")

    with Chat(bob, repo, "--continue") as chat:
        chat.shows("cat history")
        chat.is_idle()
        chat.enter("/pr")
        chat.shows("nothing new to push")
        for words in (
            "Checks: 1 failed, 1 passed",
            "FAILED test_total",
            "carol on a:4",
            "conflicts with origin/main: a",
        ):
            assert words in chat.text
        assert "miner" not in chat.text
        chat.enter("/pr fix")
        chat.choose("Send this to the agent: the conflict with origin/main?")
        chat.wait_for_changes()
        chat.enter("/commit")
        chat.shows("The first commit concludes your merge")
        chat.choose("Commit with this message?")
        chat.shows("Made 2 commits on add-my-line")
        assert "overwrote your uncommitted" not in chat.text

        send_feedback(bob, chat, many)
        chat.wait_for_changes()

        chat.enter("/commit Follow the review")
        chat.shows("Made 1 commit on add-my-line")
        chat.enter("/pr")
        chat.choose("Push, and update")
        chat.shows("Updated the pull request")
        chat.fix_without_optional_comments()
        chat.shows("There is nothing to send")

        assert sh(team.clone, f"git fetch -q; git diff --name-only origin/main...{team.head(1)}") == "a\nmended"
        team.merge(1)
        chat.enter("$ touch second")
        chat.shows("1 file to apply")
        chat.enter("/commit Add the second")
        chat.shows("Made 1 commit on add-my-line", 2)
        chat.enter("/pr")
        chat.choose("Push, and open this pull request")
        chat.shows("Opened the pull request into main")
    assert sh(team.clone, "git pull -q; cat a") == "1\n2\n3\nmine\ntheirs"
    assert sh(team.clone, f"git log --format=%s --name-only main..{team.head(2)}") == "Add the second\n\nsecond"


@pytest.fixture
def carols(server):
    with httpx.Client(base_url=server.base_url, auth=("carol", PASSWORD), timeout=120) as api:
        yield api


def test_cli_and_editor_send_each_comment_once(cli, nodes, carols, project, tmp_path):
    """Bob is not an administrator of this repository, so Gitea reveals less to him."""
    repo, path = project("scripted", "carol")
    team = GiteaTeam(carols, path, tmp_path / "carol")
    sh(write(team.clone, {".gitea/workflows/ci.yml": WORKFLOW}), "git add -A; git commit -qm CI; git push -q")
    sh(repo, "git pull -q origin main")
    first = cli.json("task", "submit", "--type", "small", "--repo", str(repo), "--text", "$ echo mine >> a", "--pr")
    team.say(1, Said("carol", "Name it better.", 2), Said("eve", "Mind the rounding."))
    team.fail(1, "make: Error 1")
    team.status(1, "jenkins", "failure", "2 tests failed")
    sh(team.clone, "echo theirs >> a; git commit -qam Theirs; git push -q")
    shown = cli.json("pr", "show", first["id"])
    assert (shown["conflicts"], shown["warnings"]) == (["a"], [])
    assert {one["log"] for one in shown["checks"]} == {"", "2 tests failed", "make: Error 1"}
    assert [(one["can_write"], one["line"], one["sent"]) for one in shown["comments"]] == [(1, 2, 0), (0, 0, 0)]

    assert "Name it better" not in cli.json("pr", "fix", first["id"], "--pr")["result"], "the conflict comes first"
    fixed = cli.json("pr", "fix", first["id"], "--pr")
    assert ("Name it better" in fixed["result"], "rounding" in fixed["result"]) == (True, False)
    assert not fixed["pull_request"]["opened"]
    assert cli.json("pr", "fix", first["id"])["id"] is None
    assert sh(team.clone, f"git fetch -q; git merge-base main {team.head(1)}") == sh(team.clone, "git rev-parse main")
    screen = Screen("Yes", "Yes")

    async def work():  # a new conversation, on the branch of the pull request
        async with editor(screen, nodes[1].directory, "--type", "small") as agent:
            session = (await agent.new_session(cwd=str(repo), mcp_servers=[])).session_id
            await say(agent, session, "/pr fix")
            await say(agent, session, "/pr fix")

    asyncio.run(work())
    sent = last_task(nodes[1])["result"]
    assert ("Name it better" in sent, "rounding" in sent) == (False, True)
    assert "There is nothing to send" in screen.text()
