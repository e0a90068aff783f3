"""`service.env` in the home: the variables of the user's shell that a node needs as a service, too.

A service manager starts programs with a short PATH, and without proxies or API keys. The file is read by `sh`, so it
serves systemd and launchd alike. Sandboxes hide the home, so no agent reads it.
"""

from __future__ import annotations

import os
import shlex
from pathlib import Path

from bootstrap.home.config import Config
from mesh.agents.gateway import own_settings
from mesh.storage.files import replace_file
from wire.errors import UsageError

FILE = "service.env"
_PROXIES = ("HTTP_PROXY", "HTTPS_PROXY", "ALL_PROXY", "NO_PROXY")
_NETWORK = ("SSL_CERT_FILE", "SSL_CERT_DIR", *_PROXIES, *map(str.lower, _PROXIES))
_IMAGES = ("REGISTRY_AUTH_FILE", "DOCKER_CONFIG", "CONTAINERS_REGISTRIES_CONF")  # skopeo's logins and mirrors
_WAY_OUT = (*_NETWORK, *own_settings.VARIABLES, *_IMAGES)
_ALWAYS = ("PATH", "LANG", *_WAY_OUT)
_HEAD = "# Variables for the service, as NAME='value'. `zenmesh service install` updates those that your shell has."


def named_by_pools(config: Config) -> list[str]:
    """Return the environment variables that the pools name in `key_env` and `environment`."""
    names = (name for pool in config.agents for name in (pool.key_env, *pool.environment))
    return list(dict.fromkeys(name for name in names if name.isascii() and name.isidentifier()))


def saved_names(home: Path) -> list[str]:
    return [_name(line) for line in _lines(home) if "=" in line and not line.startswith("#")]


def other_in_service(home: Path, key_env: str) -> list[str]:
    """Name the variables by which a gateway of the service reaches its model otherwise than one of this process."""
    saved = {_name(line): line.partition("=")[2] for line in _lines(home)}
    names = filter(None, (*_NETWORK, key_env) if saved else ())
    return [name for name in names if _unquoted(saved.get(name, "")) != for_any_directory().get(name, "")]


def variables_of_service(home: Path) -> dict[str, str]:
    """Return this process's variables, but with the service's proxy and package settings if the home has those."""
    saved = {_name(line): _unquoted(line.partition("=")[2]) for line in _lines(home)}
    if not saved:
        return dict(os.environ)
    own = {name: value for name, value in os.environ.items() if name not in _WAY_OUT}
    return own | {name: saved[name] for name in _WAY_OUT if name in saved}


def for_any_directory() -> dict[str, str]:
    """Return this process's variables, with absolute paths of certificates and settings. A node runs in /."""
    variables = dict(os.environ)
    for name in _WAY_OUT:
        if not name.upper().endswith("PROXY") and os.path.exists(variables.get(name, "")):
            variables[name] = os.path.abspath(variables[name])
    return variables


def _unquoted(text: str) -> str:
    try:
        return " ".join(shlex.split(text, comments=True))
    except ValueError:
        return text


def save_variables(home: Path, config: Config) -> None:
    """Write this process's values of the needed variables to `service.env`; keep other lines. Raises UsageError."""
    own = for_any_directory()
    values = {name: own[name] for name in (*_ALWAYS, *named_by_pools(config)) if name in own}
    values["PATH"] = os.pathsep.join(dict.fromkeys(filter(os.path.isabs, os.get_exec_path())))
    for name, value in values.items():
        if "\n" in value:
            raise UsageError(f"${name} has more than one line, so a service cannot get it: use a file")
    kept = [line for line in _lines(home) or [_HEAD] if _name(line) not in values]
    lines = [*kept, *(f"{name}={shlex.quote(value)}" for name, value in values.items())]
    replace_file(home / FILE, [os.fsencode(f"{line}\n") for line in lines])


def _lines(home: Path) -> list[str]:
    try:
        return [os.fsdecode(line) for line in (home / FILE).read_bytes().removesuffix(b"\n").split(b"\n")]
    except FileNotFoundError:
        return []


def _name(line: str) -> str:
    return line.partition("=")[0].removeprefix("export ").strip()
