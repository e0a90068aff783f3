"""Writes the description of a pull request.

Text from an agent is made inert, so that it cannot mention users or close issues. The title and description are
written once, and people may edit them afterwards. zenmesh maintains one section, about the commits, the check and the
cost. That section is enclosed by two markers, and is replaced on each update.
"""

from __future__ import annotations

import re
import textwrap
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any, cast

from zenmesh.codes import without_label
from zenmesh.common.text import shortened
from zenmesh.files.git.commit_writer import plain_message
from zenmesh.files.git.inert import BREAK, inert

if TYPE_CHECKING:
    from zenmesh.coding.handover.masking import Secrets
    from zenmesh.results import ModelCost, ProjectCheck, Review, Tokens

# Existing pull requests contain these marks, so they must not change.
BEGIN, END = "<!-- zenmesh replaces the text from here -->", "<!-- zenmesh replaces the text up to here -->"

_MAX_TITLE = 200  # characters
_MAX_TEXT = 30_000  # GitHub allows 65,536, and people add their own text
_MAX_COMMITS = 30
_MAX_REQUEST = 4_000
_REQUEST_IN_TITLE = 80
_SHORTEST_TITLE = 20
_SENTENCE_END = re.compile(r"(?<!\b\w\.\w)[.?!](?:\s+|$)")  # not in "e.g."
_UNTITLED = "Requested change"
_GREETING = re.compile(r"(?:hi|hello|hey|dear)(?: +\w+)?[,:]?", re.IGNORECASE)
_POLITE = re.compile(r"^(?:(?:hi|hello)[,!]? +)?(?:(?:can|could|would) you +)?(?:please,? +)?", re.IGNORECASE)
_CLAUSE = re.compile(r"[:;] | \(|,? (?:so that|because|since|which) |, (?:so|and|for example|e\.g\.) ")
_COMMENT = re.compile(r"<!--.*?-->", re.DOTALL)
_EMBEDS = re.compile(r"<(?=[A-Za-z/!?])|!(?=\[)")  # HTML and images
_FENCE = re.compile(r"^ {0,3}(`{3,}(?!.*`)|~{3,})(.*)", re.MULTILINE)
_MAX_REMARKS = 3_000
_WIDTH = 100  # a forge does not wrap the lines of a code block
_MARKUP = re.compile(r"`(?=``)|<(?=!--\s+zenmesh)")  # these could end the code block, or imitate END


@dataclass(frozen=True, slots=True, kw_only=True)
class Facts:
    """The data for zenmesh's section of a pull request description: the agents, the check result and the cost."""

    agents: Sequence[str]
    check: ProjectCheck | None
    checker: str  # the swarm that reports the check
    remarks: Sequence[str]  # how the files differ from those that were checked
    usage: Tokens | None
    cost: ModelCost | None
    notes: Sequence[str] = ()  # Markdown
    turns: Sequence[str] = ()  # the IDs of the conversation's turns so far

    def with_cost_of(self, tasks: Sequence[Mapping[str, Any]]) -> Facts:
        """Return a copy of this object, with the token usage and cost of `tasks` added to its totals."""
        usage = _total([self.usage, *(task.get("usage") for task in tasks)])
        cost = _total([self.cost, *(task.get("cost") for task in tasks)])
        return replace(self, usage=cast("Tokens | None", usage), cost=cast("ModelCost | None", cost))


def description_of(text: str) -> str:
    """Sanitize a pull request description that an agent wrote.

    The result cannot trigger a forge action, load an external resource, or hide the text that follows it.
    """
    title, body = split(_plain(text))
    body, fence = shortened(_EMBEDS.sub(rf"\g<0>{BREAK}", inert(_COMMENT.sub("", body))), _MAX_TEXT), ""
    for marks, rest in _FENCE.findall(body):
        fence = "" if fence and marks.startswith(fence) and not rest.strip() else fence or marks
    return f"{inert(title)}\n\n{body}\n{fence}".strip()


def review_description(review: Review, secrets: Secrets) -> str:
    """Build the pull request description for a change that was accepted in a review.

    The title is the first sentence of the borrower's request. The body quotes the borrower's messages, followed by
    the agent's first reply and its reply for each revision. All replies are included, because a later reply only
    describes its own revision.
    """
    asked = [secrets.mask(one["text"]).strip() for one in review["requests"] if one["by"] == "borrower"]
    if not (asked := list(filter(None, asked))):
        return ""
    quoted = [textwrap.indent(shortened(text, _MAX_REQUEST), "> ", lambda _: True) for text in asked]
    parts = [title_of(asked[0]), "### Request", *quoted]
    for number, answer in enumerate([*review.get("earlier_answers", ()), review["answer"]]):
        if answer.strip():
            parts += f"### Revision {number}" if number else "### Answer", answer
    return "\n\n".join(parts)


def title_of(request: str) -> str:
    """Turn the first sentence of a request into a title. A greeting is skipped.

    If the sentence is too long, it is cut before a clause that gives details or a reason. If there is no such clause,
    the sentence is cut at a word boundary.
    """
    sentences = (one for line in request.splitlines() for one in _SENTENCE_END.split(line.lstrip("# ").strip()))
    sentence = next((one for one in sentences if re.search(r"\w", one) and not _GREETING.fullmatch(one)), _UNTITLED)
    title = _POLITE.sub("", sentence) or sentence
    if len(title) > _REQUEST_IN_TITLE:
        cuts = [
            found.start()
            for found in _CLAUSE.finditer(title)
            if _SHORTEST_TITLE <= found.start() <= _REQUEST_IN_TITLE
        ]
        title = title[: cuts[0]] if cuts else _between_words(title)
    return title if sentence.startswith(title[:1]) else title[:1].upper() + title[1:]


def _between_words(text: str) -> str:
    head = text[: _REQUEST_IN_TITLE - 1].rpartition(" ")[0]
    return f"{head}…" if len(head) >= _SHORTEST_TITLE else shortened(text, _REQUEST_IN_TITLE)


def split(description: str) -> tuple[str, str]:
    """Split a description into its title (the first line) and its body."""
    title, _, body = description.strip().partition("\n")
    return shortened(title.strip(), _MAX_TITLE), body.strip()


def text_of(
    facts: Facts, commit: str, remarks: Sequence[str], links: Sequence[str], subjects: Sequence[str] = ()
) -> str:
    """Return the section that zenmesh maintains in the pull request description, for the pushed `commit`.

    `remarks` lists notes on how that commit differs from the files that were checked.
    """
    parts = list(facts.notes)
    if subjects:
        more = [f"- and {len(subjects) - _MAX_COMMITS:,} more"] * (len(subjects) > _MAX_COMMITS)
        parts += "### Commits", "\n".join([*(f"- {code(one)}" for one in subjects[:_MAX_COMMITS]), *more])
    parts += "### Check", *_check(facts, commit, [*facts.remarks, *remarks])
    parts += "### Cost", _cost(facts)
    if links:
        parts += "### Other pull requests of this plan", "\n".join(f"- {link}" for link in links)
    return "\n\n".join([BEGIN, *parts, END])


def within(body: str, text: str) -> str:
    """Replace the maintained section of `body` with `text`, preserving what people have written around it."""
    before, has_begin, rest = body.partition(BEGIN)
    _, has_end, after = rest.partition(END)
    if has_begin and has_end:
        return before + text + after
    return f"{body.replace(BEGIN, '').rstrip()}\n\n{text}".lstrip()


def code(text: str) -> str:
    """Format a name or a command as a Markdown code span."""
    line = shortened(" ".join(_plain(text).split()), 300)
    marks = "``" if "`" in line else "`"
    line = re.sub(r"`(?=`)|<(?=!--)", rf"\g<0>{BREAK}", inert(line, in_code=True))
    return f"{marks} {line} {marks}" if "`" in line else f"`{line or ' '}`"


def _check(facts: Facts, commit: str, remarks: Sequence[str]) -> Iterator[str]:
    if (check := facts.check) is None:
        yield "No check ran."
        return
    command, by = code(check["command"]), f", as {code(facts.checker)} reports" * bool(facts.checker)
    remarks = [*remarks, *check.get("warnings", ())]
    if check["status"] == "not_run":
        yield f"{command} **did not run**."
    elif check["status"] == "failed":
        yield f"{command} **failed**{by}."
    elif not remarks:
        yield f"{command} **passed** on the files of {commit[:12]}{by}."
    else:
        yield f"{commit[:12]} was **not checked in this form**. {command} passed{by}, but:"
        yield _block("\n".join(f"- {without_label(one)}" for one in remarks), _MAX_REMARKS)


def _cost(facts: Facts) -> str:
    cost, usage, parts = facts.cost, facts.usage, []
    if cost and cost["usd"] is not None:
        unpriced = f", excluding {cost['unpriced_tokens']:,} tokens with no known price" * bool(
            cost["unpriced_tokens"]
        )
        parts.append(f"About ${cost['usd']:,.{2 if cost['usd'] >= 0.01 else 4}f} at list prices{unpriced}.")
    else:
        parts.append("The price is unknown.")
    if usage and (usage["input_tokens"] or usage["output_tokens"]):
        parts.append(f"Tokens: {usage['input_tokens']:,} in, {usage['output_tokens']:,} out.")
    if agents := list(dict.fromkeys(facts.agents))[:10]:
        parts.append(f"Written by {', '.join(map(code, agents))}, through zenmesh.")
    return " ".join(parts)


def _block(text: str, most: int) -> str:
    lines = "\n".join(_wrapped(_plain(text[: most + 1])))  # wrap first, because that creates new line starts
    safe = _MARKUP.sub(rf"\g<0>{BREAK}", inert(lines, in_code=True))
    return f"```text\n{shortened(safe, most)}\n```"


def _wrapped(text: str) -> Iterator[str]:
    """Yield the lines of `text` with prose wrapped. Fenced and indented code is left unchanged."""
    wrap = textwrap.TextWrapper(_WIDTH, break_long_words=False, break_on_hyphens=False).fill
    is_fenced = False
    for line in text.splitlines():
        is_fenced ^= line.lstrip().startswith(("```", "~~~"))
        yield line if is_fenced or line.startswith(("    ", "\t")) else wrap(line)


def _plain(text: str) -> str:
    return plain_message("\n".join(text.splitlines()).encode(errors="replace")) if text.strip() else ""


def _total(rows: Sequence[Mapping[str, Any] | None]) -> dict[str, Any] | None:
    """Sum token counts or costs. A field's total is None if no row has a value for that field."""
    known = [row for row in rows if row]
    columns = {name: [row[name] for row in known if row[name] is not None] for name in (known[0] if known else ())}
    return {name: sum(values) if values else None for name, values in columns.items()} or None
