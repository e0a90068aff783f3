"""Extracts token counts and errors from a model's response as it is forwarded to the agent.

    API               input                                         output
    Anthropic         input_tokens + both cache_…_input_tokens      output_tokens
    OpenAI Responses  input_tokens (cached ones included)           output_tokens (reasoning included)
    OpenAI Chat       prompt_tokens (cached ones included)          completion_tokens (reasoning included)
    Gemini            promptTokenCount + toolUsePromptTokenCount    candidatesTokenCount + thoughtsTokenCount

Tokens that were read from or written to the cache are also counted separately, because they have their own prices.
Some servers, such as xAI's, include reasoning tokens only in `total_tokens`, so the output count is at least
`total_tokens` minus the input count.

In a stream, all counts are cumulative, so the last one applies. If a count is missing, because the response was
interrupted or the server reports none, it is estimated from the length of the text.
"""

from __future__ import annotations

import re
from typing import Any

import msgspec

from lending.gateway.endings import Ending
from lending.gateway.tiers import tier_in
from lending.protocol.costs.spending import MAX_TOKENS, NO_USAGE, Usage

BYTES_PER_TOKEN = 3  # code and English average 3 to 4 bytes per token, so estimates err on the high side
MEDIA = ("audio", "video", "image")  # their tokens cost up to 60 times as much as text
USUAL_IMAGE = 1600  # tokens

_INPUT = (
    ("input_tokens", "cache_creation_input_tokens", "cache_read_input_tokens"),
    ("prompt_tokens",),
    ("promptTokenCount", "toolUsePromptTokenCount"),
)
_OUTPUT = (("output_tokens",), ("completion_tokens",), ("candidatesTokenCount", "thoughtsTokenCount"))
_RESEARCH = ("completion_tokens", "citation_tokens", "reasoning_tokens")  # Perplexity's output counts add up
_CACHE_READ = ("cache_read_input_tokens", "cached_tokens", "prompt_cache_hit_tokens", "cachedContentTokenCount")
_CACHE_WRITE = ("cache_creation_input_tokens", "cache_write_tokens")
_INCLUDED = ("totalTokenCount", "prompt_cache_miss_tokens", "reasoning_tokens")  # other counts cover these
_KNOWN = frozenset(_INCLUDED).union(*_INPUT, *_OUTPUT, _RESEARCH, _CACHE_READ, _CACHE_WRITE)
_DETAILS = ("cache_creation", "input_tokens_details", "prompt_tokens_details")
_WRITE_DETAILS = ("cache_write_tokens_details", "cache_creation_token_details")  # of OpenAI, and of LiteLLM
_MODALITIES = {  # the usage fields that divide a count by media type, for each of the price table's names
    "input_{}_tokens": (*_DETAILS, "promptTokensDetails", "promptTokenDetails", "toolUsePromptTokensDetails"),
    "cache_{}_read_tokens": ("cacheTokensDetails",),
    "output_{}_tokens": ("completion_tokens_details", "output_tokens_details", "candidatesTokensDetails"),
}
_REPEATS = re.compile(r"response\.(.+\.done|completed|incomplete|failed)")  # events with the text of earlier ones
_EVENT_END = re.compile(rb"\r?\n\r?\n")
_GENERATED = re.compile(rb'"(?:inline_?[dD]ata":\s*\{[^{}]*"mime_?[tT]ype": ?"|url": ?"data:)(audio|video|image)/')
_TEXT = re.compile(
    rb'"(?:text|content|delta|thinking|reasoning(?:_content)?|partial_json|arguments)": ?"((?:[^"\\]++|\\.)*+)'
)


class Meter:
    """Counts the tokens of one response. If a 200 response contains an error object, it is stored in `error`."""

    def __init__(self, prompt_bytes: int, *, hide_usage: bool = False) -> None:
        self.streamed = False  # the answer consists of server-sent events
        self.error: dict[str, Any] = {}
        self.ending = Ending()
        self.tier: dict[str, str] = {}  # the price tier that served the request, if the answer reports it
        self.advice: list[tuple[str, Usage]] = []  # the usage of other models within this answer, by model name
        self.kinds: dict[str, int] = {}  # the tokens that may have their own price, by the price table's names
        self.as_text: dict[str, int] = {}  # the tokens that the server has counted as text, or as Gemini's thoughts
        self.generated: set[str] = set()  # the kinds of media that the answer contains
        self.uncounted: set[str] = set()  # the names of unknown kinds of tokens
        self._prompt_bytes = prompt_bytes
        self._hide_usage = hide_usage
        self._unread = bytearray()
        self._is_done = False  # the stream contained OpenAI's `[DONE]` event
        self._counts: dict[str, int] = {}
        self._text_bytes = 0
        self._uncounted_bytes = 0  # bytes of text received since the last token count

    def feed(self, part: bytes) -> bytes:
        """Process a chunk of the response, and return the bytes to forward to the agent now."""
        searched = max(0, len(self._unread) - 3)
        self._unread += part
        if not self.streamed:
            return part
        passed = bytearray()
        while end := _EVENT_END.search(self._unread, searched):
            passed += self._read_event(bytes(self._unread[: end.end()]))
            del self._unread[: end.end()]
            searched = 0
        return bytes(passed)

    def finish(self) -> bytes:
        """Process the remaining data at the end of a response.

        Return the bytes still to be forwarded to the agent.
        """
        rest, self._unread = bytes(self._unread), bytearray()
        if self.streamed:
            return self._read_event(rest)
        self._read(rest)
        return b""

    @property
    def is_incomplete(self) -> bool:
        """Whether the response is a stream that has reported neither its end nor an error."""
        return self.streamed and not (self._is_done or self.ending.reason or self.error)

    @property
    def has_counts(self) -> bool:
        """Whether the server has reported an input token count."""
        return self._sum(_INPUT) > 0

    @property
    def cached_for_an_hour(self) -> int:
        """Return the tokens that were written to Anthropic's more expensive one-hour cache."""
        return self._counts.get("ephemeral_1h_input_tokens", 0)

    @property
    def cached_for_12_hours(self) -> int:
        """Return the tokens that were written to OpenAI's more expensive 12-hour cache."""
        return self._counts.get("ttl_12h_tokens", 0)

    def usage(self, least_output: int = 0) -> Usage:
        """Return the request's token usage, with an output count of at least `least_output`.

        The usage is zero if the server returned an error before it sent any text or token counts.
        """
        if self.error and not (self.has_counts or self._text_bytes):
            return NO_USAGE
        read, written = self._sum(_INPUT) or _estimate(self._prompt_bytes), self._sum(_OUTPUT)
        if "citation_tokens" in self._counts:
            written = max(written, self._sum((_RESEARCH,)))
        if self.has_counts:
            written = max(written, self._sum((("total_tokens",),)) - read)
        written += _estimate(self._uncounted_bytes if written else self._text_bytes)
        from_cache, to_cache = (
            max(self._counts.get(name, 0) for name in names) for names in (_CACHE_READ, _CACHE_WRITE)
        )
        from_cache = min(from_cache, read)
        return Usage(read, max(written, least_output), from_cache, min(to_cache, read - from_cache))

    def _sum(self, spellings: tuple[tuple[str, ...], ...]) -> int:
        return min(MAX_TOKENS, max(sum(self._counts.get(name, 0) for name in names) for names in spellings))

    def _read_event(self, event: bytes) -> bytes:
        data = b"\n".join(line[5:] for line in event.splitlines() if line.startswith(b"data:"))
        self._is_done |= data.strip() == b"[DONE]"
        value = self._read(data)
        only_usage = isinstance(value, dict) and value.get("usage") and not value.get("choices")
        return b"" if self._hide_usage and only_usage else event

    def _read(self, data: bytes) -> object:
        try:
            value = msgspec.json.decode(data)
        except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError):
            value = None
        if not (self._text_bytes and _REPEATS.fullmatch(str(as_object(value).get("type")))):
            self.generated.update(media := [kind.decode() for kind in _GENERATED.findall(data)])
            text_bytes = sum(map(len, _TEXT.findall(data))) + media.count("image") * USUAL_IMAGE * BYTES_PER_TOKEN
            self._text_bytes += text_bytes
            self._uncounted_bytes += text_bytes
        for event in map(as_object, value if isinstance(value, list) else [value]):  # Gemini streams a list, too
            self.ending.read(event)
            answer = as_object(event.get("message")) or as_object(event.get("response")) or event
            # Moonshot reports the usage inside `choices`
            of_choices = (choice.get("usage") for choice in _objects(answer.get("choices")))
            usage = as_object(answer.get("usage") or answer.get("usageMetadata") or next(of_choices, None))
            details = [as_object(usage[name]) for name in _DETAILS if name in usage]
            writes = [as_object(one.get(name)) for one in details for name in _WRITE_DETAILS]
            for counts in (usage, *details, *writes):
                self._count(counts)
            self._count_premium_usage(usage)
            if "total_tokens" not in usage:
                self.uncounted |= {
                    one for one in usage.keys() - _KNOWN if "token" in one.lower() and _tokens(usage, one)
                }
            self.tier |= tier_in(answer) | tier_in(usage)
            if answer.get("error") or event.get("type") == "error":
                self.error = as_object(answer.get("error")) or {"message": answer.get("error"), **event}
        return value

    def _count(self, usage: dict[str, Any]) -> None:
        # Anthropic bills all `iterations`, and leaves those that compact the history out of the totals.
        steps = _objects(usage.get("iterations"))
        for name, count in usage.items():
            if type(count) is int:
                # Some servers first count the whole prompt as input, then subtract the cached part at the end.
                earlier = 0 if name == "input_tokens" and count > 0 else self._counts.get(name, 0)
                self._counts[name] = max(earlier, count, sum(_tokens(step, name) for step in steps))
                self._uncounted_bytes = 0

    def _count_premium_usage(self, usage: dict[str, Any]) -> None:
        if steps := [step for step in _objects(usage.get("iterations")) if step.get("type") == "advisor_message"]:
            self.advice = [(str(step.get("model")), _usage_of(step)) for step in steps]
        kinds = {
            name.format(kind): sum(_media_tokens(usage.get(field), kind) for field in fields)
            for name, fields in _MODALITIES.items()
            for kind in MEDIA
        }
        thoughts = (usage, as_object(usage.get("completion_tokens_details") or usage.get("output_tokens_details")))
        kinds["output_reasoning_tokens"] = max(_tokens(one, "reasoning_tokens") for one in thoughts)
        kinds["output_citation_tokens"] = _tokens(usage, "citation_tokens")
        kinds["audio_seconds"] = min(MAX_TOKENS, _tokens(usage, "prompt_audio_seconds"))  # Mistral bills by duration
        self.kinds |= {name: count for name, count in kinds.items() if count}
        for name, fields in _MODALITIES.items():
            if count := sum(_media_tokens(usage.get(field), "text") for field in fields):
                self.as_text[name.format("text")] = count
        if count := _tokens(usage, "thoughtsTokenCount"):
            self.as_text["thought_tokens"] = count


def as_object(value: object) -> dict[str, Any]:
    """Return `value` if it is a JSON object, or an empty dict if not."""
    return value if isinstance(value, dict) else {}


def _objects(value: object) -> list[dict[str, Any]]:
    return list(map(as_object, value)) if isinstance(value, list) else []


def _tokens(counts: dict[str, Any], name: str) -> int:
    return max(0, count) if type(count := counts.get(name)) is int else 0


def _media_tokens(details: object, kind: str) -> int:
    """Return the tokens of one media type in OpenAI's object of counts, or in Gemini's list of modalities."""
    modalities = ("IMAGE", "DOCUMENT") if kind == "image" else (kind.upper(),)  # a page is billed as an image
    listed = (_tokens(part, "tokenCount") for part in _objects(details) if part.get("modality") in modalities)
    return sum(listed) + _tokens(as_object(details), f"{kind}_tokens")


def _usage_of(step: dict[str, Any]) -> Usage:
    fresh, to_cache, from_cache = (_tokens(step, name) for name in _INPUT[0])
    return Usage(fresh + to_cache + from_cache, _tokens(step, "output_tokens"), from_cache, to_cache)


def _estimate(size: int) -> int:
    return -(-size // BYTES_PER_TOKEN)
