"""Validates an agent's inference request, and builds the request that is sent to the model server.

The body is decoded and re-encoded, so the server receives exactly what was validated. Field names are compared
ignoring case and underscores, because Gemini accepts both `fileData` and `file_data`, and Ollama accepts `MODEL`.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from itertools import filterfalse
from typing import Any

import h11
import msgspec

from lending.gateway.addresses import key_headers, request_url
from lending.gateway.apis import APIS
from lending.gateway.connection import Refused
from lending.gateway.messages import Access
from lending.gateway.omissions import Omission
from lending.gateway.reservations import Size, longest_answer, size_of
from lending.gateway.tiers import premium_tier_in, remove_premium_tiers

MAX_VALUES = 1_000_000  # the maximum number of JSON values in a body; each uses about 100 bytes when decoded
MAX_SHOWN = 200  # characters of a refused path or tool that the error message quotes

Json = dict[str, Any]
OnOmitted = Callable[[Omission, str], None]

_HEADERS = (b"accept", b"user-agent", b"anthropic-version", b"anthropic-beta", b"openai-beta")
# The headers of the vendors' APIs, without those that only identify the client.
_OF_A_VENDOR = re.compile(rb"(anthropic|openai|x-goog)-(?!api-key$|api-client$|dangerous-direct-browser-access$).+")

# Request fields that use data stored in the lender's account, choose other models, or avoid the token count.
_ACCOUNT = ("previousresponseid", "conversation", "prompt", "cachedcontent", "container", "thread", "resumption")
_STORED = ("fileid", "fileids", "vectorstoreids", "filesearchstorenames", "containerid", "skillid")  # at any depth
_UPLOADED = re.compile(r"(^|/v1\w*/)files/")  # the URI of a file stored at Gemini
_UNCOUNTED = ("background", "models", "fallbacks")
# Proxies such as LiteLLM and OpenRouter use these fields to rewrite the request after the gateway has checked it.
_OF_A_PROXY = re.compile(
    r"extra(body|headers|query)|headers|api(key|base)|baseurl|userconfig|modellist|customllmprovider|preset"
    r"|litellm.*|.+fallbacks"
)
_VENDOR_TOOLS = ("mcpservers", "websearchoptions", "searchparameters", "plugins")
_CHOICES = ("n", "ncmpl", "bestof", "candidatecount")
_LINKS = ("url", "imageurl", "fileurl", "videourl", "audiourl", "documenturl", "fileuri")
# Schemas, arguments and results of the agent's own tools. The server does not act on their fields.
_OPAQUE = frozenset(
    {"inputschema", "inputexamples", "parameters", "parametersjsonschema", "schema", "outputschema", "jsonschema"}
    | {"responseschema", "responsejsonschema", "args", "arguments", "response", "metadata"}
)
_NO_VENDOR_TOOLS = "the lender does not allow tools that run on the vendor's servers, such as web search"
_LOCAL_TOOL = re.compile(
    r"function|custom|namespace|local_shell|apply_patch|computer|computer_use_preview"
    r"|(bash|text_editor|memory|wait|computer|computer_toolset|browser_toolset)_\d+"
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Upstream:
    """A validated request for the model server.

    `most_tokens` is the maximum number of tokens that the request can be billed for. It is 0 for a request to a
    token-counting endpoint.
    """

    url: str
    headers: dict[bytes, bytes]
    body: bytes
    most_tokens: int
    hide_usage: bool  # the gateway requested a final usage event that the agent does not expect
    model: str = ""
    offers_tools: bool = False  # the model may call the agent's own tools, and answers in free text
    size: Size = field(default_factory=Size)
    tier: dict[str, str] = field(default_factory=dict)
    other_headers: dict[bytes, bytes] | None = None  # like `headers`, but with the API key in the alternative header
    key: str = field(default="", repr=False)  # the API key in `headers`; it may be replaced before the next request
    is_embedding: bool = False


def check_request(
    request: h11.Request, content: bytes, access: Access, on_omitted: OnOmitted = lambda kind, name: None
) -> Upstream:
    """Validate an agent's request, and return the request to send upstream. Raises Refused."""
    if not access.api:
        raise Refused("no model is configured for this agent", 404)
    api = APIS[access.api]
    path, _, query = request.target.decode().partition("?")
    counting = re.fullmatch(api.counting, path)
    embedding = re.fullmatch(api.embedding, path)
    route = counting or embedding or re.fullmatch(api.inference, path)
    if request.method != b"POST" or route is None:
        if request.method == b"POST":  # agents use other methods only to probe for features
            on_omitted(Omission.PATH, path)
        refused = f"the gateway does not forward {request.method.decode()} {path[:MAX_SHOWN]}"
        raise Refused(f"{refused}: only inference requests to the {access.api} API are allowed", 404)
    body = _decode(content)
    model = route.groupdict().get("model", body.get("model"))
    if embedding:
        _check_embedding_models(model, body)
    elif access.preset and access.models and model not in access.models:
        model, path = access.models[0], _with_model(access.models[0], route, body)
    _check_model(model, access)
    fields = _check_options(body, access, on_omitted)
    answer = 0 if embedding else longest_answer(path, body, fields, at_vendor=api.is_vendor(access.url))
    _check_content(body, access, on_omitted)
    if not access.premium_tiers:
        for tier in remove_premium_tiers(body):
            if access.is_worker:
                raise Refused(f"the field {tier} may increase the price: remove it, or lend with --premium-tiers")
            on_omitted(Omission.TIER, tier)
    hide_usage = False
    if path.endswith("/chat/completions") and _fields(body).get("stream"):
        options = body.get("stream_options")
        hide_usage = not (isinstance(options, dict) and options.get("include_usage"))
        body["stream_options"] = {"include_usage": True}
    if path.endswith("/responses") or "store" in body:
        body["store"] = False  # the borrower's code stays out of the lender's account
    _fields(body)  # raises if the body has another spelling of a field that was just set
    headers = {name: value for name, value in request.headers if name in _HEADERS}
    headers |= {b"content-type": b"application/json", b"accept-encoding": b"identity"}
    likely, *others = (headers | lenders for lenders in _lenders_headers(access))
    for name, _ in request.headers:
        if name not in likely and _OF_A_VENDOR.fullmatch(name):
            on_omitted(Omission.HEADER, name.decode())
    try:
        url = request_url(access.api, access.url, f"{path}?{query}", str(model or ""))
    except ValueError as error:
        raise Refused(str(error)) from None
    encoded = msgspec.json.encode(body)
    searches = access.vendor_tools and _offers_vendor_tools(body)
    size = size_of(_objects(body), len(encoded), answer, vendor_tools=searches)
    return Upstream(
        url=url,
        headers=likely,
        other_headers=others[0] if others else None,
        body=encoded,
        most_tokens=0 if counting else size.prompt + size.answer,
        size=size,
        tier=premium_tier_in(body),
        hide_usage=hide_usage,
        model=str(model or ""),
        offers_tools=_offers_tools(body),
        key=access.key,
        is_embedding=bool(embedding),
    )


def _with_model(model: str, route: re.Match[str], body: Json) -> str:
    """Rewrite a request so that it uses `model`, and return the request's new path.

    Agents select other models for sub-agents and summaries, and may switch to a newer version of the configured
    model. An agent cannot be reliably configured to use only one model, so the gateway enforces the model.
    """
    if "model" not in route.groupdict():
        body["model"] = model
        return route.string
    thinking = _fields(body.get("generationConfig")).get("thinkingconfig")
    if isinstance(thinking, dict):  # each Gemini generation rejects some thinking settings of the other generations
        thinking.pop("thinkingLevel", None)
        thinking.pop("thinkingBudget", None)
    return route.string[: route.start("model")] + model + route.string[route.end("model") :]


def _lenders_headers(access: Access) -> list[dict[bytes, bytes]]:
    """Return the alternative sets of HTTP headers to try with the model server, most likely first.

    Each set contains the lender's configured headers, plus the API key in one of the headers where the server may
    expect it. The key is never sent in two headers of one request, because AWS rejects that.
    """
    lines = (header.encode().partition(b":") for header in access.headers)
    named = {name.lower(): value.strip() for name, _, value in lines}
    places = key_headers(access.api, access.url) if access.key else ()
    keys = {name.encode(): (prefix + access.key).encode() for name, prefix in places}
    return [named | {name: key} for name, key in keys.items() if name not in named] or [named]


def _offers_tools(body: Json) -> bool:
    items = body["input"] if isinstance(body.get("input"), list) else []  # Codex lists its tools in an input item
    offers = [part.get("tools") for part in (body, *items) if isinstance(part, dict)]
    has_tools = any(any(map(_runs_at_the_agent, tools)) for tools in offers if isinstance(tools, list))
    return has_tools and _fields(_fields(body.get("text")).get("format")).get("type") != "json_schema"


def _offers_vendor_tools(body: Json) -> bool:
    offers = (fields["tools"] for fields in _objects(body) if isinstance(fields.get("tools"), list))
    return any(map(_fields(body).__contains__, _VENDOR_TOOLS)) or not all(
        _runs_at_the_agent(tool) for tools in offers for tool in tools
    )


def _decode(content: bytes) -> Json:
    if sum(map(content.count, (b",", b"[", b"{"))) > MAX_VALUES:
        raise Refused(f"the request exceeds the limit of {MAX_VALUES:,} values", 413)
    try:
        return msgspec.json.decode(content, type=Json)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError):
        raise Refused("the body must be a JSON object") from None


def _plain(name: str) -> str:
    return name.casefold().replace("_", "")


def _fields(value: object) -> Json:
    """Return an object's fields, with names lowercased and underscores removed. Raises Refused on duplicates."""
    if not isinstance(value, dict):
        return {}
    fields = {_plain(name): inner for name, inner in value.items()}
    if len(fields) < len(value):
        raise Refused("the request contains a duplicate field")
    return fields


def _check_options(body: Json, access: Access, on_omitted: OnOmitted) -> Json:
    """Validate a request's top-level fields. Raises Refused.

    Return those fields merged with the fields of Gemini's `generationConfig`. The names are lowercased, with
    underscores removed.
    """
    forbidden = (*_ACCOUNT, *_UNCOUNTED, *(() if access.vendor_tools else _VENDOR_TOOLS))
    for name, value in body.items():
        if (_plain(name) in forbidden or _OF_A_PROXY.fullmatch(_plain(name))) and (value or value == {}):
            on_omitted(Omission.FIELD, name)
            raise Refused(f"the lender does not allow the field {name}")
    fields = _fields(body)
    options = [*fields.items(), *_fields(fields.get("generationconfig")).items()]
    if any(name in _CHOICES and value not in (None, 1) for name, value in options):
        raise Refused("only one completion per request is allowed")
    return dict(options)


def _check_content(body: Json, access: Access, on_omitted: OnOmitted) -> None:
    """Reject a request that would make the model server fetch content.

    Vendor-hosted tools are removed, because coding agents always offer some. A worker's request is rejected instead.
    """
    for fields in _objects(body):
        if _names_stored(fields):
            raise Refused("access to files and items stored in the lender's account is not allowed")
        if access.vendor_tools:
            listed = fields["tools"] if isinstance(fields.get("tools"), list) else []
            for tool in map(_fields, (*listed, fields.get("definition"))):
                if "model" in tool:
                    _check_model(tool["model"], access)
            continue
        if _has_link(fields):
            raise Refused("the model server is not allowed to fetch URLs; send the content inline")
        if fields.get("type") == "tool_definition" and not _runs_at_the_agent(fields.get("definition")):
            raise Refused(_NO_VENDOR_TOOLS)
        if tools := fields.get("tools"):
            for tool in filterfalse(_runs_at_the_agent, map(_fields, tools if isinstance(tools, list) else ())):
                name = str(tool.get("type") or ", ".join(tool))[:MAX_SHOWN]
                if access.is_worker:
                    raise Refused(f"the tool {name} may run at the vendor: remove it, or lend with --vendor-tools")
                on_omitted(Omission.TOOL, name)
            if not isinstance(tools, list) or not any(map(_runs_at_the_agent, tools)):
                raise Refused(_NO_VENDOR_TOOLS)
            tools[:] = filter(_runs_at_the_agent, tools)


def _has_link(fields: Json) -> bool:
    """Return True if an object refers to content by URL. Audio is either a URL or base64, which has no colon."""
    links = [fields.get(name) for name in _LINKS]
    audio = fields.get("inputaudio")
    links += [one for one in (audio, _fields(audio).get("data")) if isinstance(one, str) and ":" in one]
    return any(isinstance(link, str) and not link.startswith("data:") for link in links)


def _check_model(model: object, access: Access) -> None:
    if access.models and model not in access.models:
        raise Refused("the lender does not offer this model; use " + " or ".join(access.models))
    if not (access.models or access.vendor_tools) and "online" in str(model).split(":")[1:]:  # OpenRouter's search
        raise Refused(_NO_VENDOR_TOOLS)


def _check_embedding_models(model: object, body: Json) -> None:
    """Reject a request that names more than one model. Gemini repeats the model for each input of a batch."""
    named = {str(fields["model"]).removeprefix("models/") for fields in _objects(body) if "model" in fields}
    if named - {str(model).removeprefix("models/")}:
        raise Refused("all inputs of an embedding request must use the same model")


def _names_stored(fields: Json) -> bool:
    """Return True if this JSON object in a request refers to data that is stored in the lender's vendor account.

    An example is the ID of an uploaded file.
    """
    return (
        any(map(fields.get, _STORED))
        or fields.get("type") == "item_reference"
        or [name for name in fields if fields[name] is not None] == ["id"]
        or isinstance(fields.get("container"), str)
        or (isinstance(link := fields.get("fileuri"), str) and _UPLOADED.search(link) is not None)
    )


def _objects(body: Json) -> Iterator[Json]:
    """Yield the fields of each JSON object in a request body, parents before children.

    Free-form data that the model server does not interpret, such as tool schemas and tool arguments, is skipped.
    """
    waiting: list[object] = [body]
    while waiting:
        value = waiting.pop()
        if isinstance(value, list):
            waiting += value
        elif fields := _fields(value):
            yield fields
            if fields.get("type") == "tool_use" and value is not body:
                fields.pop("input", None)
            waiting += (inner for name, inner in fields.items() if name not in _OPAQUE)


def _runs_at_the_agent(tool: object) -> bool:
    fields = _fields(tool)
    if fields.get("type") is None:  # Anthropic's and Gemini's functions
        return "inputschema" in fields or fields.keys() <= {"functiondeclarations", "computeruse"}
    if fields["type"] == "shell":
        return fields.get("environment") is None or _fields(fields["environment"]).get("type") == "local"
    if fields["type"] in ("tool_search", "video_read"):
        return fields.get("execution") == "client"
    return _LOCAL_TOOL.fullmatch(str(fields["type"])) is not None
