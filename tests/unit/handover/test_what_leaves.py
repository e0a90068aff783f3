"""`chat --from` finds the right conversation, masks its secrets, and sends nothing that the user has declined."""

from __future__ import annotations

import io
import json
import os
from unittest.mock import Mock

import pytest

from frontends.coding.cli import handover
from tests.support.coding import repository
from tests.support.outcomes import raises
from tests.support.transcripts import ID, OTHER, claude_file, codex_file, item, said
from zenmesh import Rejected, UsageError
from zenmesh.coding.conversation.offers import Offer
from zenmesh.coding.conversation.opening import ConversationOptions
from zenmesh.coding.handover.masking import Secrets
from zenmesh.coding.handover.outbound import prepare

KEY = "-----BEGIN PRIVATE KEY-----\n" + "Ab3" * 20 + "\nZz9=\n-----END PRIVATE KEY-----"


@pytest.fixture
def shop(tmp_path, monkeypatch):
    monkeypatch.setenv("CLAUDE_CONFIG_DIR", str(tmp_path / "claude"))
    return repository(tmp_path / "shop", {".gitignore": ".env\nprivate/\n", "api/sent.env": "NAME=Public-name\n"})


def talk(shop, *records, directory=None, name=ID):
    return claude_file(shop.with_name("claude"), *records, directory=directory or shop, name=name)


def leaving(shop, *arguments, **options):
    return [text for _, text in prepare("claude", shop, *arguments, **options).messages]


def test_the_values_of_unsent_files_are_masked_in_any_wording(shop):
    (shop / ".env").write_text(
        'export SHOP="two words here" # note\r\nMODE=development\nPIN=4711\nDEBUG_AUTH=true\n'
        "DB=postgres://bob:plum@db/shop\nLONG=a1b2c3d4e5f6g7h8i9j0\n"
    )
    (shop / "private").mkdir()
    (shop / "private/.env.production").write_text("API='Deep-value'\n")
    os.mkfifo(shop / "private/pipe.env")
    words = "`two words here`, development, true, 4711 not 147110, plum, a1b2c3d4e5f6g…, Deep-value, Public-name"
    talk(shop, said("assistant", f"{words} in {shop}/api"))
    assert leaving(shop) == [
        "`[masked: SHOP]`, development, true, [masked: PIN] not 147110, [masked: the password in DB], "
        "[masked: LONG]…, [masked: API], Public-name in ./api"
    ]
    assert "Public-name" not in leaving(shop, exclude=["api"])[0]
    assert "Deep-value" in leaving(shop, include=["private"])[0]


@pytest.mark.parametrize(
    ("read", "repeated", "expected"),
    [
        ("aws_secret_access_key = Wj4lr/Xu9", "It is Wj4lr/Xu9.", "It is [masked: a key or password]."),
        ('{"ä": 1, "apiToken": "Zq81Zq81"}', "Use Zq81Zq81", "Use [masked: a key or password]"),
        ('db_password   = "Zq81Zq81"', "Use Zq81Zq81", "Use [masked: a key or password]"),
        (f'curl -H "Authorization: Bearer {"Zq81" * 5}"', "Zq81" * 5, "[masked: a key or password]"),
        ('{"Authorization": "Basic Ym9iOnBsdW0xMjM0NQ=="}', "Ym9iOnBsdW0xMjM0NQ==", "[masked: a key or password]"),
        ("", f"npm_{'x' * 36} in npm_config_registry", "[masked: a token] in npm_config_registry"),
        ("token = base64_decode(x)", "Call base64_decode", "Call base64_decode"),
        (KEY, "It has " + "Ab3" * 20, "It has [masked: a private key]"),
        ("", f"See {KEY}!", "See [masked: a private key]!"),
        (
            "",
            f"ghp_{'x' * 30} or https://bob:plum@host",
            "[masked: a token] or https://bob:[masked: a password]@host",
        ),
    ],
)
def test_secrets_that_the_agent_has_read_elsewhere_are_masked(read, repeated, expected):
    secrets = Secrets()
    secrets.add_seen(json.dumps({"content": read}, ensure_ascii=False))
    assert secrets.mask(repeated) == expected


@pytest.mark.long
def test_import_uses_the_named_conversation_or_the_directorys_newest(shop, monkeypatch):
    with pytest.raises(UsageError, match="no Claude Code conversation"):
        leaving(shop)
    files = [
        talk(shop, said("user", "old")),
        talk(shop, said("user", "new"), name=OTHER),
        talk(shop, said("user", "below"), directory=shop / "api", name="b"),
        talk(shop, said("user", "<command-name>/clear</command-name>"), name="c"),
        talk(shop, said("user", "elsewhere"), directory=shop.parent, name="e"),
    ]
    for time, path in enumerate(files):
        os.utime(path, (time, time))
    assert [leaving(shop, id_) for id_ in ("", "aaaa1", "e")] == [["new"], ["old"], ["elsewhere"]]
    monkeypatch.chdir(shop / "api")
    assert leaving(shop) == ["below"]
    for id_, error in (
        ("aaaa", f'several .*{OTHER} "new"'),
        ("../x", 'no conversation with ID .* b "below"'),
        ("c", "no mess"),
    ):
        with pytest.raises(UsageError, match=error):
            leaving(shop, id_)


@pytest.mark.parametrize(
    ("source", "error"), [("gemini", "between claude and codex"), ("claude:", "the ID is missing")]
)
def test_a_wrong_source_is_refused(shop, source, error):
    with pytest.raises(UsageError, match=error):
        handover.prepared(source, ConversationOptions(shop))


def agreed(shop, monkeypatch, typed, *presets):
    talk(shop, said("user", "one"), said("assistant", "two\x1b[2J"))
    offers = [Offer(f"{preset}-coder", "alice", preset, (), (), ()) for preset in presets]
    monkeypatch.setattr(handover, "coding_offers", lambda *_: offers)
    monkeypatch.setattr("sys.stdin", io.StringIO(typed))
    handover.agreed(None, handover.prepared("claude", options := ConversationOptions(shop)), options, asks=True)
    return options


@pytest.mark.matrix
@pytest.mark.parametrize("typed", ["", "\n", "n\n", "v\n"])
def test_nothing_is_sent_without_confirmation(shop, monkeypatch, typed):
    assert agreed(shop, monkeypatch, typed, "claude").first == {}


def test_the_messages_can_be_read_first_and_go_to_one_conversation(shop, monkeypatch, capsys):
    options = agreed(shop, monkeypatch, "v\ny\n", "codex", "claude")
    assert "to claude-coder at alice? [y]es, [n]o, [v]iew them: > one\n\ntwo[2J\n" in capsys.readouterr().out
    assert ["handover" in options.new(None, options.type).options for _ in range(2)] == [True, False]


def test_messages_go_only_to_the_lenders_named_in_the_confirmation(shop, monkeypatch):
    options = agreed(shop, monkeypatch, "y\n", "claude")
    assert [options.new(None, options.type).options.get("to") for _ in range(2)] == [["alice"], None]


def test_a_rewind_to_before_the_first_turn_keeps_the_messages(shop, monkeypatch):
    options = agreed(shop, monkeypatch, "y\n", "claude")
    talk = options.new(client := Mock(), options.type)
    client.submit.return_value.info, client.task.return_value.info = {}, {"id": "1" * 32}
    talk.info = lambda: {"swarm": "alice", "last_turn": {"id": "1" * 32, "state": "DONE"}}
    talk.lineage = lambda: [{"id": "1" * 32}]
    talk.send("three")
    talk.rewind()
    talk.send("four")
    first, second = (call.kwargs for call in client.submit.call_args_list)
    assert (second["continues"], second["handover"]) == (None, first["handover"])


def test_codex_is_used_if_claude_is_not_available(shop, monkeypatch):
    assert agreed(shop, monkeypatch, "y\n", "gemini", "codex").first["handover"].preset == "codex"
    with raises(Rejected, "own files", "types: gemini-coder"):
        agreed(shop, monkeypatch, "y\n", "gemini")


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("secrets.yml", "host: shop.example\nsecret_key_base: horse-battery\n"),
        ("local_settings.py", "DB = {'HOST': 'shop.example', 'PASSWORD': 'horse-battery'}\n"),
        ("appsettings.Development.json", '{"Host": "shop.example", "ClientSecret": "horse-battery"}'),
        ("wp-config.php", "define('DB_PASSWORD', 'horse-battery');\n"),
        (".npmrc", "//shop.example/:_authToken=horse-battery\n"),
        (".netrc", "machine shop.example login bob password horse-battery\n"),
        ("prod.tfvars", 'db_password = "horse-battery"\n'),
        ("master.key", "horse-battery\n"),
        ("api_key.txt", "horse-battery\n"),
        ("secrets/database", "horse-battery\n"),
    ],
)
def test_the_keys_in_ignored_settings_are_masked_and_their_other_values_are_not(shop, name, text):
    (shop / "private" / name).parent.mkdir(parents=True)
    (shop / "private" / name).write_text(text)
    talk(shop, said("user", "At shop.example, try horse-battery"))
    assert leaving(shop)[0].startswith("At shop.example, try [masked: ")


def test_a_password_with_punctuation_is_masked_if_it_is_a_whole_file(shop):
    (shop / "private").mkdir()
    (shop / "private/db_password.txt").write_text("horse.bat!\n")
    talk(shop, said("user", "Try horse.bat!"))
    assert leaving(shop) == ["Try [masked: a secret from db_password.txt]"]


def test_a_line_separator_or_half_an_emoji_loses_no_message(shop):
    file = talk(shop, said("user", "one\u2028two"), said("assistant", "three\ud83d"))
    file.write_text(file.read_text().replace("\\u2028", "\u2028"))  # as JavaScript writes it
    assert leaving(shop) == ["one\u2028two", "three"]


def test_pasted_text_is_sent_and_each_withheld_record_is_shown(shop, capsys):
    paste = '<pasted_content id="7"><my-cart></pasted_content id="7"> is empty'
    talk(
        shop,
        said("user", "Before the gap."),
        said("user", [{"type": "image"}, {"type": "text", "text": paste}], parentUuid="lost"),
        said("user", "<bash-input>ls</bash-input>"),
    )
    assert leaving(shop) == ["<my-cart> is empty"]
    handover.show_all(prepare("claude", shop))
    shown = capsys.readouterr().out
    assert (
        "a prompt that precedes a missing section of the transcript (1), an image (1), text that the agent inserted"
        " in its own markup tags (1)" in shown
    )
    assert "Before the gap." in shown


@pytest.mark.parametrize(("heading", "typed"), [("## My request:", ["Round."]), ("## Another heading:", [])])
def test_editor_selection_is_withheld_under_any_heading(shop, monkeypatch, heading, typed):
    monkeypatch.setenv("CODEX_HOME", str(home := shop.with_name("codex")))
    prompt = f"# Context from my IDE setup:\nSALARIES\n{heading}\nRound."
    codex_file(home, item("UserMessage", prompt), item("AgentMessage", "Done."))
    outbound = prepare("codex", shop, ID)
    assert [text for _, text in outbound.messages] == [*typed, "Done."]
    assert [kind for kind, _ in outbound.kept] == ["an editor's context"]


def test_the_passwords_of_postgres_are_masked(shop, tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    (tmp_path / ".pgpass").write_text("# host:port:database:user:password\n\\:\\:1:5432:*:bob:ripe\\:plum\n")
    (shop / ".pgpass").write_text("db:*:shop:bob:apricot\r\n")
    talk(shop, said("assistant", "bob has a password: ripe:plum or apricot"))
    masked = "[masked: a password from .pgpass]"
    assert leaving(shop, exclude=[".pgpass"]) == [f"bob has a password: {masked} or {masked}"]
