"""Text from agents triggers nothing on a forge, and a pull request's description is accurate and within limits."""

import re

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from zenmesh.coding.conversation.pulls.description import (
    BEGIN,
    END,
    Facts,
    code,
    description_of,
    review_description,
    split,
    text_of,
    within,
)
from zenmesh.coding.handover.masking import Secrets
from zenmesh.files.git.inert import BREAK, inert

ACTIVE = [
    "@alice",
    "thanks (@team/core)",
    "_@alice_",
    "é@alice",
    "&#64;alice",
    "&commat;alice",
    "Fixes #12",
    "closes team/shop#12",
    "see !3",
    "see &4",
    "Resolves GH-12",
    "Closes [issue:12]",
    "Implementing: SHOP-12",
    "https://github.com/team/shop/issues/12",
    "https://gitlab.com/team/shop/-/work_items/12",
    "fixes https://git.example.org/team/shop/%69ssues/12",
    "words\n/merge",
    " /ok-to-test",
    "[skip ci]",
    "[CI SKIP]",
    "[no ci]",
    "x\n\nskip-checks: true",
]
PASSED = {"command": "make test", "status": "passed", "exit_status": 0, "output": "", "rounds": 0}


def facts(**fields):
    usual = {"agents": ["coder at alice"], "check": None, "checker": "alice", "remarks": ()}
    return Facts(**{**usual, "usage": None, "cost": None, **fields})


@pytest.mark.parametrize("text", ACTIVE)
def test_trigger_pattern_is_neutralised_once_and_looks_unchanged(text):
    assert inert(inert(text)) == inert(text) != text == inert(text).replace(BREAK, "")


@pytest.mark.parametrize(
    "text",
    ["bob@example.org", "# Title", "a != b && c", "Read UTF-8", "Fix a/b.py", "a &amp; b", '/bin/sh "$@" 2>&1'],
)
def test_ordinary_text_is_unchanged(text):
    assert inert(text) == text


@given(
    st.lists(st.sampled_from([*ACTIVE, "```", "`", "\r", "\n", "\0", "\u2028", "@", "#", "1", END, " ", "x" * 99]))
)
@example(["x" * 99, END])  # a line is wrapped inside of the mark
def test_text_cannot_escape_its_block_or_stay_active(parts):
    text = "x" + "".join(parts)
    body = text_of(facts(agents=[text], check=PASSED | {"command": text}), "c" * 40, [text], (), [text])
    assert (body.count("```"), body.count("<!--")) == (2, 2)
    for one in (body, description_of(text)):
        assert not re.search(r"(?<![A-Za-z0-9])@\w|#\d|^/[a-z-]+(\s|$)|\bfixes\s+http|\r|\0", one, re.MULTILINE)
    assert not re.search(r"/issues/\d", description_of(text))


def test_a_description_loads_nothing_and_hides_nothing():
    text = description_of("Title\n## Why <!-- hint -->\n![x](http://a/b) <img src=x> <!--\n\n````\n```\ncode")
    assert text.replace(BREAK, "") == "Title\n\n## Why \n![x](http://a/b) <img src=x> <!--\n\n````\n```\ncode\n````"
    assert not re.search(r"<[a-z!]|!\[", text)


def test_closing_keyword_is_neutralised_even_if_its_url_wraps():
    remark = f"{'x' * 90} Closes https://forge/a/b/issues/1"
    assert f"Closes{BREAK}\nhttps" in text_of(facts(check=PASSED), "c", [remark], ())


def test_a_wrapped_line_does_not_begin_with_a_quick_action():
    assert f"\n{BREAK}/merge" in text_of(facts(check=PASSED), "c", [f"{'x' * 97} /merge"], ())


def test_command_cannot_close_its_code_span():
    assert code("a `` b") == f"`` a `{BREAK}` b ``"


def test_the_text_fits_on_github():
    long = "@a #1 " * 6_000
    title, body = split(description_of(f"{long}\n{long}"))
    assert len(body + text_of(facts(check=PASSED | {"command": long}), "c", [long], (), [long[:600]] * 500)) < 50_000
    assert len(title) < 255


def test_a_check_has_passed_only_on_the_files_that_are_pushed():
    def told(remarks=(), **check):
        return text_of(facts(check=PASSED | check), "c" * 40, remarks, ())

    assert "`make test` **passed** on the files of cccccccccccc, as `alice` reports" in told()
    assert "**failed**" in told(status="failed")
    assert "**did not run**" in told(status="not_run")
    for body in (told(["it ran with a"]), told(warnings=["it ran with a"])):
        assert "**passed**" not in body
        assert "- it ran with a" in body


def test_cost_summary_names_models_without_a_price():
    spent = facts(cost={"usd": 1.234, "unpriced_tokens": 1000}, usage={"input_tokens": 2000, "output_tokens": 3})
    told = "About $1.23 at list prices, excluding 1,000 tokens with no known price. Tokens: 2,000 in, 3 out."
    assert told in text_of(spent, "c", (), ())


def test_text_added_by_people_is_preserved():
    old, new = f"{BEGIN}old{END}", f"{BEGIN}new{END}"
    assert within(f"a\r\n{old}\r\nb", new) == f"a\r\n{new}\r\nb"
    assert within(within(f"{BEGIN}mine", old), new) == f"mine\n\n{new}"
    assert within("", new) == new


def test_the_pull_request_of_a_review_has_the_request_in_its_title_and_text():
    asked = [
        ("borrower", "Add a field `vat`\r\n\nThe key is ghp_" + "a1" * 18),
        ("owner", "Private"),
        ("borrower", "@all"),
    ]
    review = {"requests": [{"by": by, "text": text} for by, text in asked], "answer": "Done."}
    assert description_of(review_description(review, Secrets())).replace(BREAK, "|").split("\n\n") == [
        "Add a field `vat`",
        "### Request",
        "> Add a field `vat`\n> \n> The key is [masked: a token]",
        "> @|all",
        "### Answer",
        "Done.",
    ]


@pytest.mark.parametrize(
    ("request_text", "title"),
    [
        ("Could you please add a currency to orders? The shop needs it.", "Add a currency to orders"),
        ("Hi Alice,\nplease add a currency.", "Add a currency"),
        ("Hello! Add a currency.", "Add a currency"),
        ("---\nAdd a currency.", "Add a currency"),
        ("?", "Requested change"),
        ("Add a code, e.g. EUR, to orders.py. Thanks", "Add a code, e.g. EUR, to orders.py"),
        ("Add a currency to each order, so that " + "the shop can show it " * 5, "Add a currency to each order"),
        ("Add " + "field " * 20, "Add " + "field " * 11 + "field…"),
    ],
)
def test_the_pull_request_of_a_revised_change_has_a_short_title_and_every_answer(request_text, title):
    review = {
        "requests": [{"by": "borrower", "text": request_text}],
        "earlier_answers": ["Added."],
        "answer": "Renamed.",
    }
    parts = review_description(review, Secrets()).split("\n\n")
    assert [parts[0], *parts[3:]] == [title, "### Answer", "Added.", "### Revision 1", "Renamed."]
