"""Derives request URLs, the API key header and the cloud provider from a model server's address.

The rules for each cloud follow the vendors' Python libraries: `anthropic/_cloud_clients` and `openai/lib/azure.py`.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from contextlib import suppress
from ipaddress import ip_address
from urllib.parse import urlsplit

from lending.gateway.apis import APIS

WEB_PORTS = (80, 443)  # the ports that an entry without a port allows
MAX_REFUSED = 8  # the maximum number of refused hosts reported per run or pool

_BEARER, _AZURE_KEY = ("authorization", "Bearer "), ("api-key", "")
_AZURE = re.compile(
    r".+\.(openai|cognitiveservices|services\.ai)\.azure\.(com|us|cn)|.+\.api\.cognitive\.microsoft\.com"
)
_PROJECT = re.compile(r"/api/projects/[^/]+")  # the path of a Foundry project
_BEDROCK = re.compile(r"bedrock-(mantle|runtime)\.[\w-]+\.(api\.aws|amazonaws\.com)")
_VERSION = re.compile(r"/v\d\w*(/|$)")
_ENDPOINT = re.compile(r"/(messages|chat/completions|responses)$")
_OF_AZURE = re.compile(r"(?P<root>.*/openai)(/deployments/(?P<deployment>[^/]+))?")
_DEPLOYMENT = re.compile(r"\w[\w.-]*", re.ASCII)
_QUERIES = ("alt=sse", "beta=true")


def is_loopback(entry: str) -> bool:
    """Return True if an `allow_hosts` entry is a loopback address or `localhost`."""
    host = urlsplit(f"//{entry}").hostname or ""
    with suppress(ValueError):
        return ip_address(host).is_loopback
    return host == "localhost"


def is_address(host: str) -> bool:
    """Return True if `host` is an IP address rather than a name."""
    with suppress(ValueError):
        return bool(ip_address(host))
    return False


def joined(host: str, port: int) -> str:
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def names_for(port: int, allowed: Iterable[str]) -> set[str | None]:
    """Return the hosts that may be reached on `port`, according to the `allow_hosts` entries in `allowed`."""
    entries = [urlsplit(f"//{entry}") for entry in allowed]
    return {entry.hostname for entry in entries if port in ((entry.port,) if entry.port else WEB_PORTS)}


def allows_url(url: str, allowed: Iterable[str]) -> bool:
    """Return True if the host and port of `url` match one of the `allow_hosts` entries in `allowed`."""
    with suppress(ValueError):
        place = urlsplit(url)
        return place.hostname in names_for(place.port or (80 if place.scheme == "http" else 443), allowed)
    return False


def is_bedrock(url: str) -> bool:
    """Return True if `url` points to Amazon Bedrock."""
    return _BEDROCK.fullmatch(urlsplit(url).hostname or "") is not None


def lacks_betas(url: str) -> bool:
    """Return True if `url` looks like Bedrock or Foundry, which reject Anthropic's newer beta features."""
    return "anthropic" in _base("anthropic", url).split("/")


def key_headers(api: str, url: str) -> tuple[tuple[str, str], ...]:
    """Return the candidate headers for the API key as (name, value prefix) pairs, most likely first."""
    own = APIS[api].key_header, APIS[api].key_prefix
    if api == "anthropic" and not APIS[api].is_vendor(url):
        return (_BEARER, own) if is_bedrock(url) else (own, _BEARER)  # vLLM and Ollama read only a Bearer
    if api == "openai" and urlsplit(url).query:
        return _AZURE_KEY, own
    if api == "openai" and "openai" in _base(api, url).split("/"):  # Azure, or its API Management
        return own, _AZURE_KEY
    return (own,)


def request_url(api: str, url: str, target: str, model: str) -> str:
    """Return the upstream URL for the request path `target`. Raises ValueError if `model` is unsafe in a URL.

    If the base URL already contains an API version, the version in `target` is dropped. For OpenAI, the version may
    appear anywhere in the base URL, as in /v1beta/openai. For other APIs, it must be at the end, because a version in
    the middle of the path is part of a proxy's address. The only query parameter allowed in a base URL is Azure's
    `api-version`.
    """
    server, base = urlsplit(url), _base(api, url)
    path, _, query = target.partition("?")
    is_dated = api == "openai" and bool(server.query)
    if api == "openai" and (azure := _OF_AZURE.fullmatch(base)):
        if is_dated and path.endswith(("/chat/completions", "/embeddings")):
            if not (azure["deployment"] or _DEPLOYMENT.fullmatch(model)):
                raise ValueError("the model must be the name of an Azure deployment")
            base = f"{azure['root']}/deployments/{azure['deployment'] or model}"
        else:
            base = azure["root"]
    if is_dated or _VERSION.search(base if api == "openai" else base[base.rfind("/") :]):
        path = _VERSION.sub("/", path, count=1)
    kept = "&".join(filter(None, (server.query, *(word for word in _QUERIES if word in query.split("&")))))
    return f"{server.scheme}://{server.netloc}{base}{path}" + (f"?{kept}" if kept else "")


def _base(api: str, url: str) -> str:
    """Return the base path that precedes the API's own paths.

    The configured `url` may be a full endpoint URL, a bare host or an Azure project URL.
    """
    server = urlsplit(url)
    base, at_azure = _ENDPOINT.sub("", server.path.rstrip("/")), _AZURE.fullmatch(server.hostname or "")
    if base and not (at_azure and _PROJECT.fullmatch(base)):
        return base
    return f"/{api}" if at_azure or server.query or (api == "anthropic" and is_bedrock(url)) else ""
