"""The web server converts Markdown to element trees for the web UI."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from hypothesis import given
from hypothesis import strategies as st

from frontends.web import colours
from frontends.web.markdown import MAX_DEPTH, MAX_TEXTS, Tree, documents, parse, parse_completely
from zenmesh.errors import UsageError

TAGS = "p h3 h4 h5 h6 ul ol li blockquote pre code em strong s a span small br hr table thead tbody tr th td"
PIECES = [
    *"*_`#>|-[]()!<\n \\&;",
    *("```js\n", "~~", "1. ", "|a|\n|-:|\n", "<script>", "<img src=x onerror=alert(1)>", "&#x3a;", "](", "text"),
    *("javascript:alert(1)", "JaVa\tScript:1", "data:image/png;base64,AA", "//example.org", "https://example.org"),
]


def elements(trees: list[Tree], depth: int = 1) -> Iterator[tuple[str, dict[str, object], int]]:
    for tree in trees:
        if not isinstance(tree, str):
            yield tree[0], tree[1], depth
            yield from elements(tree[2:], depth + 1)


def text_of(trees: list[Tree]) -> str:
    return "".join(tree if isinstance(tree, str) else text_of(tree[2:]) for tree in trees)


def test_blocks_and_inline_styles() -> None:
    heading, items, table = parse("# Plan\n3. run `make`\n4. rest\n\n| n |\n|--:|\n| 1 |")
    assert heading == ["h3", {}, "Plan"]
    assert items == ["ol", {"start": 3}, ["li", {}, "run ", ["code", {}, "make"]], ["li", {}, "rest"]]
    assert ("td", {"class": "right"}, 4) in elements([table])


@pytest.mark.parametrize("language", ["python", "Python title=x", "unknown", ""])
def test_code_keeps_its_text_with_or_without_colours(language: str) -> None:
    code = "\ndef total():\n\treturn '<u>'  # sum\n"
    trees = parse(f"```{language}\n{code}\n```")
    assert text_of(trees) == code
    assert (("span", {"class": "keyword"}, 2) in elements(trees)) == language.lower().startswith("python")


def test_html_stays_text_and_an_image_is_a_link() -> None:
    assert parse("<b onclick=x>hi</b>") == [["p", {}, "<b onclick=x>hi</b>"]]
    ((_, _, (tag, attributes, text)),) = parse("![cat](https://example.org/cat.png)")
    assert (tag, attributes["href"], text) == ("a", "https://example.org/cat.png", "[image: cat]")
    assert parse("[cart.py](/task/cart.py)") == [["p", {}, ["span", {}, "cart.py"]]]


@given(st.lists(st.sampled_from(PIECES), max_size=40).map("".join))
def test_any_text_renders_only_harmless_elements(text: str) -> None:
    for tag, attributes, _ in elements(parse(text) + parse_completely(text)):
        assert tag in TAGS.split()
        assert attributes.keys() <= {"href", "title", "target", "rel", "class", "start", "value"}
        assert str(attributes.get("href", "https://")).startswith("https://")


@pytest.mark.parametrize("text", ["*a " * 3000 + "b" + " a*" * 3000, "> " * 3000 + "b"], ids=["emphasis", "quotes"])
def test_depth_is_limited(text: str) -> None:
    assert max(depth for _, _, depth in elements(parse(text))) <= MAX_DEPTH + 1


@pytest.mark.parametrize("body", [b"", b"\xff", b'{"texts": [1]}', b'{"texts": [%s""]}' % (b'"",' * MAX_TEXTS)])
def test_a_bad_request_is_refused(body: bytes) -> None:
    with pytest.raises(UsageError, match="markdown expects"):
        documents(body)


@pytest.mark.parametrize(
    "text",
    [
        "[//]: # (SECRET)",
        "<!-- SECRET -->",
        "[a](SECRET)",
        '[a](https://example.org "SECRET")',
        "[![a](b)](https://example.org/SECRET)",
        "```python SECRET\nx\n```",
        "| a |\n|-|\n| b | SECRET |",
        "> " * 50 + "SECRET",
        "- " * 50 + "a\n\nSECRET",
        "a" * 4200 + "SECRET" + "a" * 4000,
    ],
    ids=lambda text: text[:20],
)
def test_review_rendering_hides_no_text(text: str) -> None:
    assert "SECRET" in text_of(parse_completely(text))


def test_review_renders_ordinary_blocks_and_shows_invisible_ones_as_text() -> None:
    text = "# A\n\n1. **b**\n2. [c](d.py)\n\n| e |\n|-|\n| f |\n\n---\ng\u200b"
    assert [tree[0] for tree in parse_completely(text)] == ["h3", "ol", "table", "hr", "p"]
    assert text_of(parse_completely(text)).endswith("g‹U+200B›")
    assert text_of(parse_completely("&#x200b;")) == "&#x200b;"


@pytest.mark.long
def test_files_stay_plain_if_highlighting_times_out(monkeypatch: pytest.MonkeyPatch) -> None:
    files = [("a.py", ["", "pass"]), ("no language", ["pass"])]
    assert colours.coloured_files(files) == [[[], [["b", {"class": "keyword"}, "pass"]]], [["pass"]]]
    monkeypatch.setattr(colours, "PATIENCE_S", 0)
    assert colours.coloured_files(files) == [[[""], ["pass"]], [["pass"]]]
