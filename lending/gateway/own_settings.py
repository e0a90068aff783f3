"""Reads the user's package manager configuration: indexes, proxy and CA certificates.

Each package manager has its own files and setting names, so every setting is normalized to a `Setting` with a common
name. Missing and malformed files are ignored. A value may contain a password: pass it through `without_login` before
using it in a sandbox, a config file or a message.
"""

from __future__ import annotations

import os
import re
import tomllib
from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple
from urllib.parse import urlsplit

from lending.gateway.mirrors.names import INDEX_HOSTS, public_hosts
from wire.errors import ZenmeshError

PROGRAMS = {
    "pypi": ("pip", "uv"),
    "npm": ("npm", "pnpm", "yarn"),
    "go": ("go",),
}  # the programs of each kind of index

_VARIABLES = {  # maps each variable to the program that reads it and the normalized setting name
    "PIP_INDEX_URL": ("pip", "index"),
    "PIP_EXTRA_INDEX_URL": ("pip", "extra"),
    "PIP_PROXY": ("pip", "proxy"),
    "PIP_CERT": ("pip", "certificates"),
    "UV_DEFAULT_INDEX": ("uv", "index"),
    "UV_INDEX_URL": ("uv", "index"),
    "NPM_CONFIG_REGISTRY": ("npm", "index"),
    "NPM_CONFIG_HTTPS_PROXY": ("npm", "proxy"),
    "NPM_CONFIG_PROXY": ("npm", "proxy"),
    "NPM_CONFIG_NOPROXY": ("npm", "no-proxy"),
    "NPM_CONFIG_CAFILE": ("npm", "certificates"),
    "YARN_REGISTRY": ("yarn", "index"),
    "YARN_NPM_REGISTRY_SERVER": ("yarn", "index"),
    "COREPACK_NPM_REGISTRY": ("yarn", "index"),
    "GOPROXY": ("go", "index"),
    "CONDA_CHANNEL_ALIAS": ("conda", "index"),
    "SSL_CERT_FILE": ("", "certificates"),
    "REQUESTS_CA_BUNDLE": ("", "certificates"),
    "CURL_CA_BUNDLE": ("", "certificates"),
    "NODE_EXTRA_CA_CERTS": ("", "certificates"),
    "GIT_SSL_CAINFO": ("", "certificates"),
    "CARGO_HTTP_CAINFO": ("", "certificates"),
    "DENO_CERT": ("", "certificates"),
}
_FILES = (  # per-user files come before system files
    ("pip", "$PIP_CONFIG_FILE"),
    ("uv", "$UV_CONFIG_FILE"),
    ("npm", "$NPM_CONFIG_USERCONFIG"),
    ("pip", "$XDG_CONFIG_HOME/pip/pip.conf"),
    ("pip", "~/.pip/pip.conf"),
    ("uv", "$XDG_CONFIG_HOME/uv/uv.toml"),
    ("npm", "~/.npmrc"),
    ("pnpm", "$XDG_CONFIG_HOME/pnpm/config.yaml"),
    ("pnpm", "$XDG_CONFIG_HOME/pnpm/rc"),
    ("yarn", "~/.yarnrc.yml"),
    ("yarn", "~/.yarnrc"),
    ("go", "$XDG_CONFIG_HOME/go/env"),
    ("conda", "~/.condarc"),
    ("pip", "/etc/pip.conf"),
    ("pip", "/etc/xdg/pip/pip.conf"),
    ("uv", "/etc/uv/uv.toml"),
    ("npm", "/etc/npmrc"),
    ("npm", "/usr/local/etc/npmrc"),
)
_NAMES = {  # the common name of each setting in a file
    **dict.fromkeys(("index-url", "registry", "npmRegistryServer", "GOPROXY", "channel-alias"), "index"),
    **dict.fromkeys(("proxy", "https-proxy", "httpsProxy"), "proxy"),
    **dict.fromkeys(("cert", "ca", "cafile", "httpsCaFilePath"), "certificates"),
    "extra-index-url": "extra",
    "noproxy": "no-proxy",
}
_LINE = re.compile(r"^(@[\w.-]+:registry|[\w-]+)(?:\[])?(?: *[=:] *| +)([^\s=:].*)", re.MULTILINE | re.ASCII)
_COMMENT = re.compile(r"\s[#;].*")
_URL = re.compile(r"(https?://)(?:[^/\s]*@)?([^\s,|?#\"']+)")
_SERVER = re.compile(r"([\w.-]+|\[[\w:.]+])(:\d+)?(/|$)")

_UPPER = (*_VARIABLES, "PIP_CONFIG_FILE", "UV_CONFIG_FILE", "NPM_CONFIG_USERCONFIG", "XDG_CONFIG_HOME")
# Every variable that this module reads.
VARIABLES = (*_UPPER, *(name.lower() for name in _UPPER if name.startswith("NPM_")))
INDEXES = {  # the variables that name an index of each kind
    kind: tuple(one for one, (program, name) in _VARIABLES.items() if program in programs and name == "index")
    for kind, programs in PROGRAMS.items()
}


class Setting(NamedTuple):
    """One setting. Its name is "index", "extra", "proxy", "no-proxy", "certificates" or npm's "@SCOPE:registry"."""

    program: str  # empty for a variable that many programs read
    name: str
    value: str


def own_settings() -> list[Setting]:
    """Return all settings, highest precedence first."""
    variables = {name.upper(): value for name in VARIABLES if (value := os.environ.get(name, "").strip())}
    found = [Setting(*meaning, variables[name]) for name, meaning in _VARIABLES.items() if name in variables]
    variables.setdefault("XDG_CONFIG_HOME", "~/.config")
    for program, place in _FILES:
        with suppress(KeyError, OSError, ValueError, RuntimeError):
            text = Path(_expanded(place, variables)).expanduser().read_text("utf-8-sig")
            for key, value in _pairs(program, text):
                if name := key if key.startswith("@") else _NAMES.get(key.replace("_", "-")):
                    found.append(Setting(program, name, os.path.expandvars(value)))
    return found


def values_of(name: str, *programs: str) -> list[str]:
    """Return a setting's values, highest precedence first. If no programs are given, all programs are searched."""
    return [one.value for one in own_settings() if one.name == name and (one.program in programs or not programs)]


def own_indexes() -> dict[str, str]:
    """Return the URLs of the user's non-public indexes, by kind, without passwords."""
    found = {}
    for kind, programs in PROGRAMS.items():
        urls = filter(None, map(without_login, values_of("index", *programs)))
        if own := [url for url in urls if url.split("/")[2] not in INDEX_HOSTS[kind]]:
            found[kind] = own[0]
    return found


def extra_indexes() -> list[str]:
    """Return the URLs of pip's extra indexes, without their passwords."""
    return list(map(without_login, " ".join(values_of("extra", "pip")[:1]).split()))


def scoped_indexes() -> dict[str, str]:
    """Return the URL of each npm "@SCOPE:registry" setting, without its password."""
    return {one.name: without_login(one.value) for one in reversed(own_settings()) if one.name.startswith("@")}


def has_proxy() -> bool:
    """Return True if the user has configured a proxy."""
    from urllib.request import getproxies_environment  # imported lazily: it costs 2 MB, and most nodes never get here

    return bool(getproxies_environment().keys() & {"http", "https", "all"} or values_of("proxy"))


def own_proxy(host: str) -> tuple[str, str]:
    """Return the proxy and no-proxy settings of the package manager that downloads from `host`."""
    for kind, programs in PROGRAMS.items():
        settings = [one for one in own_settings() if one.program in programs]
        proxies = [one.value for one in settings if one.name == "proxy" and one.value not in ("null", "false")]
        indexes = [without_login(url) for one in settings if one.name != "proxy" for url in one.value.split()]
        if proxies and host in (*_known_hosts(kind), *map(_host_of, indexes)):
            return proxies[0], ",".join(one.value for one in settings if one.name == "no-proxy")
    return "", ""


def _known_hosts(kind: str) -> tuple[str, ...]:
    with suppress(ZenmeshError):
        return public_hosts(kind)
    return INDEX_HOSTS[kind]


def without_login(url: str) -> str:
    """Return `url` with its credentials and query removed, or "" if it is not a valid web URL.

    A URL whose password contains a slash is treated as invalid, because parsers would mistake the credentials for the
    host and port.
    """
    found = _URL.match(url)
    return found[1] + found[2] if found and _SERVER.match(found[2]) else ""


def _host_of(url: str) -> str | None:
    with suppress(ValueError):
        return urlsplit(url).hostname
    return None


def _expanded(place: str, variables: Mapping[str, str]) -> str:
    """Expand the environment variable at the start of a path. Raises KeyError."""
    return re.sub(r"\$(\w+)", lambda name: variables[name[1]], place)


def _pairs(program: str, text: str) -> Iterator[tuple[str, str]]:
    """Parse `text`, a configuration file of `program`, and yield its (key, value) pairs. Raises ValueError."""
    if program == "pip":
        import configparser  # imported lazily: only a lender needs it

        parser = configparser.RawConfigParser()
        try:
            parser.read_string(text)
        except configparser.Error as error:
            raise ValueError(error) from None
        for section in filter(parser.has_section, ("install", "global")):
            yield from parser.items(section)
    elif program == "uv":
        table = tomllib.loads(text)
        places = table, table.get("pip", {})
        with suppress(TypeError, AttributeError):
            yield from (("index-url", str(one.get("url"))) for one in table.get("index", ()) if one.get("default"))
            yield from (("index-url", str(one["index-url"])) for one in places if "index-url" in one)
    else:
        for key, value in _LINE.findall(text):
            yield key, _COMMENT.sub("", value).strip().strip("\"'")
