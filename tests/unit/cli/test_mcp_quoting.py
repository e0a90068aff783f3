"""MCP results pass no invisible text from other swarms to the model."""

from zenmesh.common.quoting import quoted


def test_invisible_characters_are_shown():
    assert quoted("ä\x1b\u200b\U000e0041\U000e0141\ufe01\t好").splitlines()[2] == "ä?????\t好"
