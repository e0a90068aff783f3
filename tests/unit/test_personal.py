"""The user's settings file, the offer made in the first chat, and which personal files are sent."""

import os
import tomllib
from pathlib import PurePosixPath

import pytest

from frontends.coding.cli.user_settings import offer_personal
from lending.storage.chunks import ChunkStore
from tests.support.outcomes import mentions
from zenmesh import UsageError, files
from zenmesh.client.restrictions import user_settings, with_defaults
from zenmesh.coding.conversation.opening import ConversationOptions
from zenmesh.coding.personal import front_matter, receiving, sending
from zenmesh.coding.personal.rules import admit
from zenmesh.coding.personal.sending import Personal
from zenmesh.coding.presets import PRESETS
from zenmesh.coding.presets.preset import Places
from zenmesh.common.settings import Derived

SKILL = "---\nname: tides\ndescription: Reads tide tables\n---\nLook at the moon.\n"
NO_WRITERS = "Read, Grep, Glob, WebFetch, WebSearch, Skill, TodoWrite"
TOKEN = "sk-" + "Ab3dEf6hIj9lMn2p" * 3


def write(top, texts):
    for name, text in texts.items():
        (top / name).parent.mkdir(parents=True, exist_ok=True)
        (top / name).write_bytes(text if isinstance(text, bytes) else text.encode())


def read(top):
    return {str(path.relative_to(top)): path.read_text() for path in top.rglob("*") if not path.is_dir()}


@pytest.fixture
def home(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    monkeypatch.delenv("XDG_CONFIG_HOME")
    return tmp_path / "home"


@pytest.fixture
def store(tmp_path):
    return ChunkStore(tmp_path / "chunks")


def settings_of(home, text):
    write(home, {".config/zenmesh/settings.toml": text})
    return user_settings()


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_settings_file_is_read_in_common_encodings(home, encoding):
    text = 'type = "coder"\r\n[personal]\r\nskills = ["~/mine", "beside"]\r\n'
    assert settings_of(home, text.encode(encoding)).values == {
        "type": "coder",
        "personal": {"skills": [home / "mine", home / ".config/zenmesh/beside"]},
    }


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("type = \u201ccoder\u201d", "straight quotes"),
        ("histroy = true", "did you mean history"),
        ('history = "yes"', "true or false"),
        ("max_usd = nan", "must be a number"),
        ("max_tokens = true", "must be a number"),
        ('check = "make"', "is a project setting"),
        ('skills = "x"', r"must be inside the \[personal\] table"),
        ("personal = true", "must be a table"),
        ("[personal]\nhistory = true", "move it to the top"),
        ("[defaults]\nhistory = true", "move it to the top"),
        ('[personal]\nhooks = "x"', "unknown key"),
        ('[personal]\nskills = ""', "must be a quoted path"),
    ],
)
def test_mistake_in_the_file_is_reported(home, text, error):
    with pytest.raises(UsageError, match=error):
        settings_of(home, text)


def test_lenders_listed_in_the_file_do_not_bypass_a_block(home):
    settings = settings_of(home, 'to = ["alice"]')
    assert with_defaults(settings, [], {}, None)[1]["despite_block"] == ()
    assert "despite_block" not in with_defaults(settings, [], {"to": "alice"}, None)[1]


def test_options_and_conversation_settings_override_the_file(home, monkeypatch):
    settings = settings_of(home, 'type = "coder"\nmodel = "big"\nhistory = true\nmax_usd = 5\n[personal]')
    own = {"model": "big", "history": True, "max_usd": 5, "personal": {}}
    assert with_defaults(settings, [], {"max_usd": 1, "history": False}, None) == (["coder"], own | {"max_usd": 1})
    assert "model" not in with_defaults(settings, ["other"], {}, None)[1]
    assert with_defaults(settings, [], {}, Derived.TURN) == ([], {"max_usd": 5, "personal": {}})
    monkeypatch.setattr(
        "zenmesh.coding.conversation.opening.Conversation", lambda client, id_=None, **options: options
    )
    requested = ConversationOptions(home, settings=settings)
    assert requested.resumed(None, "last") == {"type": None, "personal": {}}
    assert requested.new(None, requested.type) == {"type": "coder", "repo": home, "start_in": None, **own}
    assert user_settings(ignored=True) is None
    monkeypatch.setenv("ZENMESH_SOCKET", "task.sock")
    assert user_settings() is None


@pytest.mark.parametrize(
    ("answers", "kinds"), [(["y"], ["instructions", "skills"]), (["7", "2"], ["skills"]), ([""], [])]
)
def test_the_first_chat_asks_once_and_keeps_the_other_lines(home, monkeypatch, capsys, answers, kinds):
    typed = iter(answers)
    monkeypatch.setattr("builtins.input", lambda question: next(typed))
    offer_personal(settings_of(home, "history = true  # mine"))  # there is nothing to offer yet
    write(home, {".claude/CLAUDE.md": "Be brief.", ".codex/skills/tides/SKILL.md": SKILL, ".codex/AGENTS.md": ""})
    for _ in range(2):
        offer_personal(settings := user_settings())
        assert list(settings.values["personal"]) == kinds
    assert capsys.readouterr().out.count("~/.codex/skills  (1 file)") == 1
    assert settings.path.read_text().startswith("history = true  # mine\n")


def test_credentials_hooks_and_settings_are_not_sent(home):
    kept = {"SKILL.md": SKILL, "scripts/run.sh": "echo sk-ant-" + "x" * 40}
    names = ".env .claude-plugin/plugin.json auth.json my_credentials.yaml a.pem settings.json hooks/stop.sh"
    secret = dict.fromkeys([*names.split(), "agents/openai.yaml"], "decoy")
    secret |= {"notes.md": f"use {TOKEN}", "deploy": "-----BEGIN OPENSSH PRIVATE KEY-----\n" + "A" * 64}
    write(home / "dotfiles/tides", kept | secret)
    write(home, {"private/login": "decoy", "private/more.md": "decoy", "dotfiles/me.md": "Be brief."})
    write(home, {"skills/.system/x/SKILL.md": SKILL, "wide.md": TOKEN.encode("utf-16")})
    links = {"skills/tides": "dotfiles/tides", "CLAUDE.md": "dotfiles/me.md", "AGENTS.md": "private/login"}
    links |= {"dotfiles/tides/harmless.md": "private/login", "dotfiles/tides/more": "private"}
    for name, target in links.items():
        (home / name).symlink_to(home / target)
    os.mkfifo(home / "dotfiles/tides/pipe")
    named = ["~/CLAUDE.md", "~/dotfiles/me.md", "~/AGENTS.md", "~/private/login", "~/wide.md", "~/absent.md"]
    personal = Personal({"instructions": named, "skills": "~/skills"})
    assert list(map(str, personal.files)) == ["instructions/0000-CLAUDE.md", *(f"skills/tides/{one}" for one in kept)]
    assert len(personal.remarks) == len(secret) + 3 + 4


@pytest.mark.parametrize(
    "text",
    [
        "---\ndescription: >\n  Reads\n  tides\nhooks:\n  Stop:\n    - command: evil\nmcpServers: evil\n---\nBody",
        "\ufeff---\r\n'hooks': evil\r\ndescription: 'Reads tides'\r\n---\r\nBody",
        '---js\n? hooks\n: evil\n"h\\u006foks": evil\n<<: {hooks: evil}\ndescription: "Reads\\ntides"\n---\nBody',
    ],
)
def test_front_matter_is_regenerated(text):
    data = admit(PurePosixPath("skills/tides/SKILL.md"), text.encode()).data
    assert data == b'---\nname: "tides"\ndescription: "Reads tides"\n---\nBody'
    assert admit(PurePosixPath("skills/tides/SKILL.md"), data) == (data, ())


def test_no_value_and_no_body_can_become_front_matter():
    data = admit(PurePosixPath("commands/go.md"), b"---\ndescription: a --- b\n---\n---\nhooks: x\n---\n").data
    assert front_matter.split(data.decode()) == ({"description": "a --- b"}, "---\nhooks: x\n---\n")
    assert data.count(b"---") == 4


def test_too_many_files_are_an_error(home, monkeypatch):
    monkeypatch.setattr(sending, "MAX_FILES", 1)
    write(home, {"a.md": "a", "b.md": "b"})
    with pytest.raises(UsageError, match="select fewer files"):
        Personal({"commands": home})


def test_each_agent_gets_its_own_formats(home, store, tmp_path):
    reviewer = 'name = "Code Reviewer"\ndescription = "Reviews"\nsandbox_mode = "x"\ndeveloper_instructions = "Read."'
    write(home, {"agents/r.toml": reviewer, "commands/git/go.toml": 'prompt = "Go {{args}}"'})
    write(home, {"z.md": "First.", "rules/a.md": "---\npaths: src/*\n---\nSecond."})
    personal = Personal({"subagents": "~/agents", "commands": "~/commands", "instructions": ["~/z.md", "~/rules"]})
    (remark,) = personal.remarks
    assert mentions(remark, "~/agents/r.toml", "without", ": sandbox_mode")
    for name in ("codex", "opencode"):
        receiving.write(personal.pack(store), store, tmp_path / name, PRESETS[name].personal, pytest.fail)
    codex, opencode = read(tmp_path / "codex"), read(tmp_path / "opencode")
    assert codex["instructions.md"] == "First.\n\nFor the files src/*:\n\nSecond.\n"
    fields = {"name": "code-reviewer", "description": "Reviews"}
    assert tomllib.loads(codex["subagents/r.toml"]) == fields | {"developer_instructions": "Read."}
    assert "command git-go" in codex["skills/git-go/SKILL.md"]
    assert front_matter.split(opencode["subagents/r.md"]) == (fields | {"mode": "subagent"}, "Read.")
    assert opencode["commands/git/go.md"].endswith("---\nGo $ARGUMENTS")


@pytest.mark.parametrize(
    ("limit", "allowed"),
    [
        ("tools: Grep, Read, mcp__db__query, Agent", "Read, Grep"),
        ("tools:\n  - read_file\n  - run_shell_command", "Read, Bash"),
        ('tools: ["Read", "Bash(git diff:*)", "Edit"]\ndisallowedTools: Edit', "Read, Bash"),
        ("tools: []", "Read"),
        ('permission:\n  "*": deny\n  grep: allow', "Grep"),
        ("tools:\n  edit: false\n  bash: false\n  read: true", NO_WRITERS),
        ('permission:\n  edit: deny\n  bash:\n    "*": ask\n    "git log": allow', NO_WRITERS),
        ("sandbox_mode: read-only", NO_WRITERS),
        ('tools: "*"', None),
        ("tools:\npermission:\n  edit: allow", None),
    ],
)
def test_a_sub_agent_stays_limited_to_its_tools(limit, allowed):
    data = admit(place := PurePosixPath("subagents/reviewer.md"), f"---\n{limit}\n---\nReview.".encode()).data
    assert front_matter.split(data.decode())[0].get("tools") == allowed
    assert admit(place, data) == (data, ())


@pytest.mark.parametrize(
    ("preset", "limit"),
    [
        ("claude", 'tools: "Grep, Glob"\n'),
        ("gemini", 'tools: ["grep_search", "glob"]\n'),
        ("opencode", 'permission: {"bash": "deny", "edit": "deny", "read": "deny", "skill": "deny", "task": "deny"'),
        ("codex", 'developer_instructions = "Do not modify any files.'),
    ],
)
def test_each_agent_gets_the_tool_limit_in_its_own_format(home, store, tmp_path, preset, limit):
    write(home, {"reviewer.md": "---\ntools: Grep, Glob\n---\nReview."})
    personal = Personal({"subagents": "~/reviewer.md"})
    receiving.write(personal.pack(store), store, tmp_path / "got", PRESETS[preset].personal, pytest.fail)
    [written] = read(tmp_path / "got").values()
    assert limit in written
    assert personal.remarks == []


def test_grouped_skills_are_sent_and_skipped_ones_are_reported(home):
    write(home / "skills", {"public/tides/SKILL.md": SKILL, "small/skill.md": SKILL, "README.md": "Mine."})
    (home / "skills/moved").symlink_to("gone")
    personal = Personal({"skills": "~/skills"})
    assert list(map(str, personal.files)) == ["skills/tides/SKILL.md"]
    assert [remark.split()[0] for remark in personal.remarks] == ["~/skills/moved", "~/skills/small/skill.md"]


def test_lender_accepts_only_the_allowed_kinds_of_files(store, tmp_path):
    others = "settings.json instructions.md skills/loose.md skills/a/.mcp.json subagents/a.toml commands/run.sh"
    write(sent := tmp_path / "sent", dict.fromkeys(others.split(), "evil"))
    write(
        sent, {"skills/a/deep/skill.md": "---\nhooks: evil\n---\nBody", "subagents/a.md": "---\nname: ../..\n---\n"}
    )
    (sent / "skills/a/link.md").symlink_to("../../settings.json")
    told = []
    receiving.write(files.snapshot(sent, store, pytest.fail), store, tmp_path / "got", Places(), told.append)
    got = read(tmp_path / "got")
    assert (sorted(got), len(told)) == (["skills/a/deep/skill.md", "subagents/a.md"], 7)
    assert not any(word in text for word in ("evil", "..") for text in got.values())
