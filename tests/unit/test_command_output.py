"""The output of a command leaves without secrets, terminal codes and the user's paths, and only its end."""

from __future__ import annotations

from tests.support.trees import repository
from zenmesh.coding.conversation.command_output import SENT, attachment_of


def test_output_is_masked_and_has_no_control_characters(tmp_path):
    shop = repository(tmp_path / "shop", {".gitignore": ".env\n"})
    (shop / ".env").write_text("DB_PASSWORD=plumtree\n")
    output = f"10%\r100%\r\n\x1b[31mE\x1b[0m {shop}/db.py: plum\x1b[1mtree is refused \xff\n".encode("latin-1")
    text, masked, is_cut = attachment_of("login plumtree", output, "exit status 1", shop)
    assert text.splitlines() == [
        "$ login [masked: DB_PASSWORD]",
        "100%",
        "E ./db.py: [masked: DB_PASSWORD] is refused \ufffd",
        "[exit status 1]",
    ]
    assert (masked, is_cut) == (2, False)


def test_a_long_output_keeps_its_end_and_no_part_of_a_secret(tmp_path):
    shop = repository(tmp_path / "shop", {"a": "a\n"})
    output = b"first\napi_key=abcd1234efgh5678\n" + b"." * (SENT - 14) + b"\nlast"
    text, _, is_cut = attachment_of("make", output, "exit status 0", shop)
    assert is_cut
    assert text.endswith("\nlast\n[exit status 0]\n")
    assert not any(word in text for word in ("first", "5678"))
