"""What the chat makes of the user's input: dropped files, files after an @, and completions."""

from __future__ import annotations

import shlex

import pytest
from prompt_toolkit.completion import CompleteEvent
from prompt_toolkit.document import Document

from frontends.chat.completions import Completions
from tests.support.coding import repository
from zenmesh import Client, Conversation
from zenmesh.conversation.mentions import include_instructions, missing_files, named_files

NAMES = "src/shop/Cart.py", "docs/to do.md", ".claude/commands/db/reset.md", "CLAUDE.local.md", "scan.png", "a.log"


@pytest.fixture(scope="module")
def shop(tmp_path_factory):
    files = dict.fromkeys(NAMES, "text") | {".gitignore": "*.local.md\n*.log\n"}
    return repository(tmp_path_factory.mktemp("shop"), files)


def test_a_dropped_file_is_found_as_each_terminal_writes_it(tmp_path):
    (shot := tmp_path / "Shot at 9.41\u202fAM.PNG").touch()
    for dropped in (shlex.quote(str(shot)), f'"{shot}"', str(shot).replace(" ", "\\ "), shot.as_uri()):
        assert list(named_files(f"What's in {dropped}?", tmp_path)) == [(shot, True)]
    assert not list(named_files(f"Mail bob@a.log about {__file__}, @{'x' * 5000} or @\0", tmp_path))


def test_only_a_screenshot_from_elsewhere_leaves_unasked(shop, tmp_path):
    (shot := tmp_path / "shot.png").touch()
    conversation = Conversation(Client(tmp_path), exclude="*.png")
    found = missing_files(conversation, shop, f"@src/shop/Cart.py, @a.log, '{shot}' and '{shop}/scan.png'")
    assert found == {shop / "a.log": True, shot: False, shop / "scan.png": True}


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
