"""What the chat makes of the user's input: dropped files, files after an @, and completions."""

from __future__ import annotations

import re
import shlex

import pytest
from prompt_toolkit.completion import CompleteEvent
from prompt_toolkit.document import Document

from frontends.coding.chat.completions import Completions
from tests.support.coding import repository
from zenmesh import Client, Conversation
from zenmesh.coding.conversation.mentions import file_named, include_instructions, missing_files, named_files

NAMES = "src/shop/Cart.py", "docs/to do.md", ".claude/commands/db/reset.md", "CLAUDE.local.md", "scan.png", "a.log"


@pytest.fixture(scope="module")
def shop(tmp_path_factory):
    files = dict.fromkeys(NAMES, "text") | {".gitignore": "*.local.md\n*.log\n"}
    return repository(tmp_path_factory.mktemp("shop"), files)


@pytest.mark.parametrize("name", ["Shot at 9.41\u202fAM.PNG", "Bob's dog (1).png"])
def test_dropped_file_is_recognised_in_each_terminals_format(tmp_path, name):
    (shot := tmp_path / name).touch()
    quoted, url = shlex.quote(str(shot)), shot.as_uri()
    for_shells = quoted, quoted.replace('"\'"', "\\'"), f'"{shot}"', re.sub("[ '()]", r"\\\g<0>", str(shot))
    for dropped in (str(shot), *for_shells, url, url.replace("://", "://localhost")):
        assert list(named_files(f"What's /health in {dropped}?", tmp_path)) == [(shot, True)]
        assert file_named(dropped, tmp_path) == shot
    assert list(named_files(f"Compare:{quoted}{quoted}", tmp_path)) == [(shot, True)] * 2
    assert not list(named_files(f'{shot}.bak, host:{shot} and <img src="{shot}">', tmp_path))


def test_at_mention_of_a_file_is_recognised_among_punctuation(shop):
    for text in ("@a.log:12", "@a.log#L1-3", "@a.log's end", "`@a.log`", '"see @a.log."', "看@a.log。"):
        assert list(named_files(text, shop)) == [(shop / "a.log", False)]
    assert not list(named_files(f"Mail bob@a.log about '{__file__}', @a.log.1, @{'x' * 5000} or @~\0", shop))


def test_files_are_attached_in_prompt_order(shop):
    found = named_files(f"Explain '{shop}/scan.png' and @a.log", shop)
    assert [path.name for path, _ in found] == ["scan.png", "a.log"]


def test_tab_quotes_a_name_with_a_space(shop):
    [found] = Completions(shop).get_completions(Document("@docs/t"), CompleteEvent())
    assert (found.text, found.start_position) == ('"docs/to do.md"', -len("docs/t"))


def test_only_an_outside_screenshot_is_sent_without_confirmation(shop, tmp_path):
    (shot := tmp_path / "shot.png").touch()
    conversation = Conversation(Client(tmp_path), exclude="*.png")
    found = missing_files(conversation, shop, f"@src/shop/Cart.py, @a.log, '{shot}' and '{shop}/scan.png'")
    assert found == {shop / "a.log": True, shot: False, shop / "scan.png": True}
    log = f"can't open {shot}"
    assert missing_files(conversation, shop, f"Why? {log}", [log]) == {shot: True}
    assert missing_files(conversation, shop, f"See '{shot}'", [log, f"'{shot}' "]) == {shot: False}


@pytest.mark.matrix
@pytest.mark.parametrize(("option", "asked"), [("to", ["CLAUDE.local.md"]), ("exclude", []), ("include", [])])
def test_ignored_instructions_are_offered_unless_a_rule_decides(shop, tmp_path, option, asked):
    assert include_instructions(Conversation(Client(tmp_path), **{option: "*.md"}), shop) == asked


@pytest.mark.parametrize(
    ("typed", "completed"),
    [
        ("@cart", "@shop/Cart.py"),
        ("@do.m", '@"../docs/to do.md"'),
        ("/apply @cart", "/apply @src/shop/Cart.py"),
        ("/db", "/db:reset"),
    ],
)
def test_tab_completes_parts_of_names_and_the_commands_of_the_repository(shop, typed, completed):
    [found] = Completions(shop, lambda: shop / "src").get_completions(Document(typed), CompleteEvent())
    assert typed[: len(typed) + found.start_position] + found.text == completed
