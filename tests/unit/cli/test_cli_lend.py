"""`zenmesh lend` on a home whose node does not run: its changes and its refusals."""

from __future__ import annotations

import os
import shutil
import sys

import pytest

from bootstrap.home.config_edit import editing
from frontends.cli.lending.lend_quota import DEFAULT_QUOTA, default_quota_notice, with_quota
from lending.coding.projects.knows import update_copy
from lending.gateway.mirrors.names import PYPI
from lending.protocol.effects.agent_io import Pool
from tests.support.coding import repository
from tests.support.commands import command, conforms, machine
from tests.support.outcomes import mentions
from tests.support.scripted_model import ScriptedModel
from tests.support.trees import sh, write
from wire.errors import UsageError

URL = "http://127.0.0.1:1"
BY_HAND = """\
swarm = "alice"  # mine
project = "shop"

# the first
[[agents]]
type = "a"
command = ['cat']  # simple
count = 2  # cores

# the second
[[agents]]
type = "b"
command = ["cat"]
# the end"""


@pytest.fixture
def home(tmp_path, monkeypatch):
    home = machine(tmp_path, "alice").home
    monkeypatch.setenv("ZENMESH_HOME", str(home.path))
    monkeypatch.chdir(tmp_path)
    (tmp_path / "key").write_text("made-up\n")
    return home


def lend(*arguments):
    ran = command("lend", "--json", *arguments)
    assert ran.code == 0, ran
    conforms(ran.json, "lend")
    return ran.json


def script(path, text):
    path.write_text(f"#!{text}\n")
    path.chmod(0o755)


@pytest.mark.sandbox
def test_new_pool_is_closed_and_later_commands_change_only_given_options(home):
    lend("count", "--to", "bob", "--available", "Mon-Fri 19:00-07:00", "--max-duration", "5m", "--", "wc", "-w")
    lend("count", "--count", "3", "--available", "", "--disk-mib", "10")
    [pool] = home.config().agents
    assert (pool.closed, pool.command, pool.lend_to) == (True, (shutil.which("wc"), "-w"), ("bob",))
    assert (pool.count, pool.available, pool.max_duration_s, pool.disk_mib) == (3, "", 300, 10)
    assert lend("count", "--to", "")["pool"]["lend_to"] == []
    assert "all your files" in lend("count", "--open")["warnings"][0]
    assert (lend("count", "--stop")["pool"], home.config().agents) == (None, ())


@pytest.mark.long
def test_an_open_pool_can_use_a_model_after_a_warning(home):
    with ScriptedModel() as model:
        options = "--model-url", model.url, "--key-file", "key", "--model", "small", "--try"
        lent = lend("ask", "--open", *options, "--", "cat")
    assert lent["trial"].startswith("the model responded")
    assert [text for text in lent["warnings"] if "hostile worker could read the model's API key" in text]
    assert not home.config().agents[0].closed


@pytest.mark.long
@pytest.mark.parametrize("end", ["\n", "\r\n"])
def test_config_comments_and_symlinks_are_preserved(home, tmp_path, end):
    (kept := tmp_path / "dotfile").write_bytes(BY_HAND.replace("\n", end).encode("utf-8-sig"))
    home.config_file.unlink()
    home.config_file.symlink_to(kept)
    lend("a", "--count", "4")
    assert kept.read_bytes().decode() == BY_HAND.replace("= 2", "= 4").replace("\n", end)
    lend("b", "--count", "5")
    lend("c", "--open", "--", "cat")
    lend("a", "--stop")
    assert [(pool.type, pool.count) for pool in home.config().agents] == [("b", 5), ("c", 1)]
    assert all(comment in kept.read_text() for comment in ("# mine", "# the first", "# the second", "# the end"))


@pytest.mark.parametrize(
    "pools",
    [
        'agents = [{type = "a", command = ["cat"]}]',
        '[[agents]]\ntype = "a"\ncommand = ["cat"]\n[limits]\nmax_links = 9',
        '[[agents]]  # why\ntype = "a"\ncommand = ["cat"]',
    ],
)
def test_alternative_toml_syntax_can_be_edited(home, pools):
    home.config_file.write_text(f'swarm = "alice"\nproject = "shop"\n{pools}')
    with editing(home.config_file) as file:
        file.set_pool("b", {"type": "b", "command": ["cat"]})
        file.set_pool("b", {"type": "b", "command": ["echo", 'a "\\\n\x1b\u2028'], "count": 2})
        file.set_pool("a", {})
        assert [(pool.command[1], pool.count) for pool in file.checked().agents] == [('a "\\\n\x1b\u2028', 2)]
        file.set_pool("b", {})
        file.set_pool("c", {"type": "c", "command": ["cat"]})
        assert [pool.type for pool in file.checked().agents] == ["c"]


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("line", "said"),
    [
        ("x", "--preset claude|codex|gemini|opencode, or a command"),
        ("X! -- cat", "TYPE: expected 1 to 56"),
        ("x --stop", "no agents of type x"),
        ("x --stop --to bob", "cannot be used with other options"),
        ("x --preset clod", "--preset: expected one of: claude"),
        ("x --preset claude", "--key-file: the agent requires an API key"),
        ("x --preset claude --key-file key --open", "--open: coding agents"),
        ("x --preset claude --key-file key --to *", "--to: agents that execute"),
        ("x --preset claude --key-file key --model-api openai", "only supports anthropic"),
        ("x --preset opencode --key-file key", "--model: opencode has no default"),
        ("x --preset claude --key-file key --model sonnet", "use the vendor's model ID"),
        ("x --preset claude --key-file key --effort extreme", "--effort: claude only supports low"),
        ("x --preset gemini --key-file key --effort low", "--effort: gemini does not support effort"),
        ("x --preset gemini --key-file key --context-window 9000", "--context-window: only supported by the presets"),
        ("x --preset codex --key-file key --context-window 32", "--context-window: expected a token count"),
        ("x --preset codex --key-file key --model-header team", '--model-header: expected "name: value"'),
        ("x --preset codex --key-file key --model-header Host:a", "Host header is set by the gateway"),
        ("x --try --open -- cat", "do not use a model"),
        ("x --key-file key -- cat", "--model-api: this field is required when other model settings"),
        (f"x --key-file lost --model-url {URL} -- cat", "lost cannot be read"),
        (f"x --key-env KEY --env KEY --model-url {URL} -- cat", "only the gateway may access"),
        (f"x --env OPENAI_BASE_URL=u --model-url {URL} -- cat", "--env: zenmesh sets OPENAI_BASE_URL"),
        (f"x --env HTTPS_PROXY=u --model-url {URL} -- cat", "--env: zenmesh sets HTTPS_PROXY"),
        ("x --env ZENMESH_TYPE=y -- cat", "--env: "),
        ("x --model-url localhost:11434 -- cat", "--model-url: expected a URL"),
        ("x --index pypi=https://ada:password@packages.test/simple -- cat", "without a password"),
        ("x --index https://packages.test/simple -- cat", "--index: expected KIND=URL"),
        ("x --tool no-such-tool -- cat", "--tool no-such-tool: not found on your PATH"),
        ("x --allow-host https://packages.test -- cat", "--allow-host: "),
        ("x --available never -- cat", "--available: "),
        ("x --knows . -- cat", "git"),
        ("x --read lost -- cat", "no such file"),
        ("x --read alice/keys -- cat", "inside the node's home"),
        ("x -- no-such-program", "program 'no-such-program' not found"),
        ("x -- python3 lost.py", "file not found: lost.py"),
        pytest.param("x --mode lines -- cat", "exited before writing", marks=pytest.mark.sandbox),
        pytest.param('x -- echo {"op":"ready"}', "add --mode lines", marks=pytest.mark.sandbox),
    ],
)
def test_invalid_option_is_reported_and_changes_nothing(home, line, said):
    before = home.config_file.read_bytes()
    assert said in command("lend", *line.split()).error(2)
    assert home.config_file.read_bytes() == before


@pytest.mark.long
def test_missing_requirement_is_reported_with_its_fix(home, tmp_path, monkeypatch):
    cat = shutil.which("cat")
    monkeypatch.setenv("PATH", str(tmp_path))
    claude = ("lend", "coder", "--preset", "claude", "--key-file", "key")
    assert mentions(command(*claude).error(2), "Node.js 22", "not installed")
    script(tmp_path / "node", "/bin/sh\necho v20.1.0")
    assert mentions(command(*claude).error(2), "v20.1.0 is installed", "nvm")
    script(tmp_path / "node", "/bin/sh\necho v24.1.0")
    assert mentions(command(*claude).error(2), "PATH", "`npm install -g @agentclientprotocol/claude-agent-acp@")
    assert "install bubblewrap" in command("lend", "x", "--", cat).err


@pytest.mark.long
@pytest.mark.sandbox
@pytest.mark.skipif(" " in sys.executable, reason="a #! line cannot name a path with a space")
def test_script_gets_its_interpreter_but_not_sibling_files(home, tmp_path):
    script(tmp_path / "my agent", f"{sys.executable}\nimport msgspec, helper")
    (tmp_path / "helper.py").touch()
    assert mentions(command("lend", "x", "--", "./my agent").error(2), "No module named 'helper'", "--read PATH")
    assert lend("x", "--read", "helper.py", "--", "./my agent")["warnings"] == []


@pytest.mark.long
@pytest.mark.sandbox
def test_empty_read_option_clears_paths_except_the_programs_own(home, tmp_path):
    (tmp_path / "agent.py").touch()
    needed = lend("x", "--", sys.executable, "agent.py")["pool"]["readable"]
    assert lend("x", "--read", "key")["pool"]["readable"] == [*needed, str(tmp_path / "key")]
    assert lend("x", "--read", "")["pool"]["readable"] == needed


@pytest.mark.long
@pytest.mark.parametrize(
    ("given", "names", "values"),
    [
        (["B=3"], ("NAME",), {"A": "1", "B": "3"}),
        (["OTHER", "B"], ("B", "OTHER"), {"A": "1"}),
        (["", "B=3"], (), {"B": "3"}),
        ([""], (), {}),
    ],
)
def test_setting_a_variable_keeps_the_others(home, given, names, values):
    lend("x", "--open", "--env", "NAME", "--env", "A=1", "--env", "B=2", "--", "cat")
    lend("x", *(f"--env={entry}" for entry in given))
    (pool,) = home.config().agents
    assert (pool.environment, dict(pool.variables)) == (names, values)


@pytest.mark.long
@pytest.mark.sandbox
def test_key_is_not_reused_for_another_server(home, tmp_path):
    lend("x", "--key-file", "key", "--model-api", "anthropic", "--", "cat")
    unset = "--key-env", "", "--model-url", ""
    assert lend("x", "--model", "small", *unset)["pool"]["key_file"] == str(tmp_path / "key")
    assert "key_file" not in lend("x", "--model-url", URL)["pool"]


@pytest.mark.long
def test_the_known_copy_follows_the_project_and_has_no_secrets(tmp_path):
    names = ("a", "b/c", "d/secret", "e", "model.key", "home/keys/root.key", ".env")
    project = repository(tmp_path / "shop", {**dict.fromkeys(names, "old"), ".gitignore": ".env"})
    (copy := tmp_path / "copy").mkdir()

    def updated():
        update_copy(project, copy, [project / "model.key", project / "home"])
        return {os.path.relpath(f"{top}/{name}", copy) for top, _, files in os.walk(copy) for name in files}

    assert updated() == {".gitignore", "a", "b/c", "d/secret", "e"}
    (project / "a").write_text("newer")
    (project / "e").unlink()
    shutil.rmtree(project / "b")
    (project / "b").write_text("now a file")
    (project / "d").symlink_to((project / "d").rename(tmp_path / "private"))
    assert updated() == updated() == {".gitignore", "a", "b"}
    assert (copy / "a").read_text() == "newer"


@pytest.mark.long
def test_known_copy_omits_files_that_a_task_would_not_send(tmp_path):
    project = repository(tmp_path / "shop", dict.fromkeys(("a", "salaries", "settings", "vault"), "old"))
    update_copy(project, copy := tmp_path / "copy")
    sh(project, "echo salaries > .zenmeshignore; git update-index --skip-worktree settings")
    sh(project, "echo password | tee settings .env")
    sh(project, "git config filter.git-crypt.clean cat; echo 'vault filter=git-crypt' > .gitattributes")
    update_copy(project, copy)
    assert sorted(os.listdir(copy)) == [".gitattributes", ".zenmeshignore", "a"]


@pytest.mark.long
def test_the_known_copy_follows_the_excludes_of_the_settings(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    project = repository(tmp_path / "shop", dict.fromkeys(("a", "hr/salaries.csv"), ""))
    update_copy(project, copy := tmp_path / "copy")
    write(tmp_path, {"zenmesh/settings.toml": 'exclude = "*.csv"'})
    update_copy(project, copy)
    assert os.listdir(copy) == ["a"]
    write(tmp_path, {"zenmesh/settings.toml": "exclude = *.csv"})
    with pytest.raises(UsageError, match=r"settings\.toml"):
        update_copy(project, copy)
    assert os.listdir(copy) == ["a"]


@pytest.mark.long
@pytest.mark.sandbox
def test_new_closed_pool_has_limits_and_prints_them(home):
    assert "4,096 MiB of memory, 10,240 MiB of disk, 512 processes" in command("lend", "a", "--", "cat").out
    lend("a", "--memory-mib", "0")
    lend("a", "--count", "2")
    lend("b", "--open", "--", "cat")
    limits = [(pool.memory_mib, pool.disk_mib, pool.max_processes) for pool in home.config().agents]
    assert limits == [(0, 10240, 512), (0, 0, 0)]


@pytest.mark.long
@pytest.mark.sandbox
def test_a_tool_is_tried_before_it_is_lent(home, tmp_path):
    script(tmp_path / "helper", "/bin/sh\necho 1.0")
    script(tmp_path / "tool", f"/bin/sh\nexec {tmp_path}/helper")
    refused = command("lend", "x", "--tool", "./tool", "--", "cat")
    assert mentions(refused.err, "--tool tool", "does not work")
    assert home.config().agents == ()
    lent = lend("x", "--tool", "./tool", "--tool", "./helper", "--allow-host", "localhost", "--", "cat")
    assert lent["pool"]["tools"] == [f"{tmp_path}/tool", f"{tmp_path}/helper"]
    (warning,) = lent["warnings"]
    assert warning.startswith("agents can reach localhost")
    assert "tools" not in lend("x", "--tool", "")["pool"]


@pytest.mark.long
@pytest.mark.sandbox
def test_lending_a_key_to_others_points_to_the_vendors_terms(home):
    model = "--model-url", URL, "--model", "mine", "--to", "bob"
    assert "terms" not in command("lend", "a", *model, "--", "cat").out
    assert "coding/start.md#whom-you-may-lend-to" in command("lend", "a", "--key-env", "KEY").out


@pytest.mark.parametrize("query", ["?key=secret", "?api-version=1&key=secret"])
def test_address_allows_no_query_except_the_azure_api_version(home, query):
    assert mentions(
        command("lend", "a", "--model-url", URL + query, "--", "cat").error(2),
        "--model-url",
        "api-version",
        "only query parameter",
    )


@pytest.mark.sandbox
def test_azure_address_keeps_its_api_version(home):
    url = "https://shop.openai.azure.com/openai/responses?api-version=2025-04-01-preview"
    assert lend("a", "--model-url", url, "--", "cat")["pool"]["model_url"] == url


def quota_of(home):
    [pool] = home.config().agents
    return pool.usd_per_day, pool.unpriced_quota, pool.tokens_per_day


@pytest.mark.long
@pytest.mark.sandbox
def test_new_pool_defaults_to_a_ten_dollar_limit(home):
    ran = command("lend", "a", "--model-url", URL, "--model", "mine", "--", "cat")
    assert "$10.00 per borrower per day; 2,000,000 tokens for models with no known price" in ran.out
    assert mentions(ran.err, "no price", "mine"), quota_of(home) == (True, (10, 2_000_000, 0))
    assert "--price mine=INPUT,OUTPUT" in command("lend", "a", "--usd-per-day", "3").error(2)
    lend("a", "--usd-per-day", "3", "--price", "mine=1,2")
    assert quota_of(home) == (3, 0, 0)
    moved = command("lend", "a", "--model-url", "http://127.0.0.1:2")  # the price applied to the previous server
    assert (moved.code, "no price is known" in moved.err) == (2, True)


@pytest.mark.parametrize(
    ("before", "given", "after"),
    [
        ({}, {"preset": "claude", "tokens_per_day": 5}, {"tokens_per_day": 5}),
        ({"preset": "claude"}, {"count": 2}, {}),
        ({"preset": "claude", **DEFAULT_QUOTA}, {"count": 2}, DEFAULT_QUOTA),
        ({"preset": "claude", **DEFAULT_QUOTA}, {"tokens_per_day": 0}, {"tokens_per_day": 0}),
        ({"command": ["cat"]}, {"model_url": URL}, DEFAULT_QUOTA),
        ({}, {"command": ["cat"]}, {}),
    ],
)
def test_existing_pools_and_token_limits_keep_their_meaning(before, given, after):
    table = with_quota(before | given, before, given)
    assert {name: value for name, value in table.items() if name.endswith(("per_day", "quota"))} == after
    pool = Pool(type="coder", command=("cat",), **after)
    notices = list(default_quota_notice(pool, before, given))
    assert [mentions(text, "$10.00", "usd_per_day") for text in notices] == [True] * ("model_url" in given)


@pytest.mark.long
@pytest.mark.sandbox
def test_the_lenders_own_index_is_suggested_without_its_password(home, monkeypatch):
    monkeypatch.setenv("PIP_INDEX_URL", "https://ada:made-up@packages.test/simple")
    [hint] = lend("x", "--allow-host", PYPI, "--", "cat")["warnings"]
    assert "made-up" not in hint
    assert lend(*hint.split("`")[1].split()[2:], "--allow-host", "")["warnings"] == []
    assert home.config().agents[0].allow_hosts == ("packages.test",)


@pytest.mark.long
def test_borrowers_can_be_added_and_removed_and_lost_access_is_reported(home):
    home.config_file.write_text(BY_HAND)
    lend("a", "--to", "*")
    assert "lent to every member" in command("lend", "a", "--remove", "bob").error(2)
    assert lend("a", "--to", "bob")["lost"] == ["*"]
    assert lend("a", "--add", "eli-vm", "--add", "bob")["pool"]["lend_to"] == ["bob", "eli-vm"]
    assert "did you mean eli-vm?" in command("lend", "a", "--remove", "eli").error(2)
    assert mentions(command("lend", "a", "--to", "bob", "--add", "fay").error(2), "--to", "cannot be used", "--add")
    assert "lend a --add bob --add eli-vm" in command("lend", "a", "--to", "fay").err
    assert (lend("a", "--remove", "fay")["lost"], home.config().agents[0].lend_to) == (["fay"], ())


@pytest.mark.long
@pytest.mark.sandbox
def test_a_borrower_is_removed_although_the_agent_is_broken(home, tmp_path):
    script(tmp_path / "agent", "/bin/sh\ntrue")
    lend("a", "--to", "bob", "--", "./agent")
    script(tmp_path / "agent", "/bin/sh\nexit 127")
    assert mentions(command("lend", "a", "--count", "2").error(2), "not work", "its sandbox")
    assert lend("a", "--remove", "bob")["lost"] == ["bob"]


@pytest.mark.long
def test_block_applies_to_every_pool_and_leaves_no_trace(home):
    home.config_file.write_text(BY_HAND)
    for type_ in "ab":
        lend(type_, "--to", "*")
    before = home.config()
    conforms(command("lent", "block", "bob", "--json").json, "lent-block")
    assert [pool.blocked for pool in home.config().agents] == [("bob",)] * 2
    assert "bob is blocked" in lend("a", "--to", "*", "--to", "bob")["warnings"][-1]
    lend("a", "--to", "*")
    assert "your own swarm" in command("lent", "block", "alice").error(2)
    assert "currently blocked: bob" in command("lent", "unblock", "bobb").error(2)
    assert command("lent", "block", "*").code != 0
    assert "can borrow a, b" in command("lent", "unblock", "bob").out
    assert (home.config(), "blocked" in home.config_file.read_text()) == (before, False)


@pytest.mark.sandbox
@pytest.mark.long
def test_a_key_in_a_directory_that_another_pool_reads_gets_a_warning(home, tmp_path):
    (tmp_path / "data").mkdir()
    key = shutil.copy("key", tmp_path / "data")
    assert "replaces the file" not in str(lend("x", "--model-url", URL, "--key-file", key, "--", "cat")["warnings"])
    assert mentions(str(lend("y", "--read", "data", "--", "cat")["warnings"]), f"{key} is in", "agents can read")
