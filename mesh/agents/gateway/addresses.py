"""Derives request URLs, the API key header and the cloud provider from a model server's address.

The rules for each cloud follow the vendors' Python libraries: `anthropic/_cloud_clients` and `openai/lib/azure.py`.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from contextlib import suppress
from ipaddress import ip_address
from urllib.parse import urlsplit

from mesh.agents.gateway.apis import APIS

WEB_PORTS = (80, 443)  # the ports that an entry without a port allows
MAX_REFUSED = 8  # the most refused hosts that are reported for a run or a pool

_BEARER, _AZURE_KEY = ("authorization", "Bearer "), ("api-key", "")
_AZURE = re.compile(
    r".+\.(openai|cognitiveservices|services\.ai)\.azure\.(com|us|cn)|.+\.api\.cognitive\.microsoft\.com"
)
_PROJECT = re.compile(r"/api/projects/[^/]+")  # of Foundry
_BEDROCK = re.compile(r"bedrock-(mantle|runtime)\.[\w-]+\.(api\.aws|amazonaws\.com)")
_VERSION = re.compile(r"/v\d\w*(/|$)")
_ENDPOINT = re.compile(r"/(messages|chat/completions|responses)$")
_OF_AZURE = re.compile(r"(?P<root>.*/openai)(/deployments/(?P<deployment>[^/]+))?")
_DEPLOYMENT = re.compile(r"\w[\w.-]*", re.ASCII)
_QUERIES = ("alt=sse", "beta=true")


def is_loopback(entry: str) -> bool:
    """Return True if an entry of `allow_hosts` names the lender's own machine."""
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
    """Return the hosts for which the entries of `allow_hosts` allow this port."""
    entries = [urlsplit(f"//{entry}") for entry in allowed]
    return {entry.hostname for entry in entries if port in ((entry.port,) if entry.port else WEB_PORTS)}


def allows_url(url: str, allowed: Iterable[str]) -> bool:
    """Return True if the entries of `allow_hosts` allow the host and the port of `url`."""
    with suppress(ValueError):
        place = urlsplit(url)
        return place.hostname in names_for(place.port or (80 if place.scheme == "http" else 443), allowed)
    return False


def is_bedrock(url: str) -> bool:
    """Return True if `url` is a server of Amazon Bedrock."""
    return _BEDROCK.fullmatch(urlsplit(url).hostname or "") is not None


def lacks_betas(url: str) -> bool:
    """Return True for an address of the form that Bedrock and Foundry have. They refuse Anthropic's newer betas."""
    return "anthropic" in _base("anthropic", url).split("/")


def key_headers(api: str, url: str) -> tuple[tuple[str, str], ...]:
    """Return the headers in which the server may look for the key, each with its prefix, the likely one first."""
    own = APIS[api].key_header, APIS[api].key_prefix
    if api == "anthropic" and not APIS[api].is_vendor(url):
        return (_BEARER, own) if is_bedrock(url) else (own, _BEARER)  # vLLM and Ollama read only a Bearer
    if api == "openai" and urlsplit(url).query:
        return _AZURE_KEY, own
    if api == "openai" and "openai" in _base(api, url).split("/"):  # Azure, or its API Management
        return own, _AZURE_KEY
    return (own,)


def request_url(api: str, url: str, target: str, model: str) -> str:
    """Return the upstream URL for `target`. Raises ValueError if `model` cannot be part of a URL.

    An address for OpenAI's libraries may have its version anywhere, as in /v1beta/openai. For the other APIs, a
    version in the middle belongs to a proxy. The only query parameter allowed in an address is Azure's `api-version`.
    """
    server, base = urlsplit(url), _base(api, url)
    path, _, query = target.partition("?")
    is_dated = api == "openai" and bool(server.query)
    if api == "openai" and (azure := _OF_AZURE.fullmatch(base)):
        if is_dated and path.endswith("/chat/completions"):
            if not (azure["deployment"] or _DEPLOYMENT.fullmatch(model)):
                raise ValueError("the model must be the name of a deployment")
            base = f"{azure['root']}/deployments/{azure['deployment'] or model}"
        else:
            base = azure["root"]
    if is_dated or _VERSION.search(base if api == "openai" else base[base.rfind("/") :]):
        path = _VERSION.sub("/", path, count=1)
    kept = "&".join(filter(None, (server.query, *(word for word in _QUERIES if word in query.split("&")))))
    return f"{server.scheme}://{server.netloc}{base}{path}" + (f"?{kept}" if kept else "")


def _base(api: str, url: str) -> str:
    """Return the base path that precedes the API's own paths.

    Users may paste a full endpoint, or just a host or project.
    """
    server = urlsplit(url)
    base, at_azure = _ENDPOINT.sub("", server.path.rstrip("/")), _AZURE.fullmatch(server.hostname or "")
    if base and not (at_azure and _PROJECT.fullmatch(base)):
        return base
    return f"/{api}" if at_azure or server.query or (api == "anthropic" and is_bedrock(url)) else ""
