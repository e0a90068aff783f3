"""`service.env` in the home: environment variables from the user's shell that the node needs as a service.

A service manager starts programs with a minimal PATH and without proxy settings or API keys. The file is read by
`sh`, so it works for both systemd and launchd. Sandboxes hide the home, so agents cannot read it.
"""

from __future__ import annotations

import os
import shlex
from pathlib import Path

from bootstrap.home.config import Config
from lending.gateway import own_settings
from mesh.storage.files import replace_file
from wire.errors import UsageError

FILE = "service.env"
_PROXIES = ("HTTP_PROXY", "HTTPS_PROXY", "ALL_PROXY", "NO_PROXY")
_NETWORK = ("SSL_CERT_FILE", "SSL_CERT_DIR", *_PROXIES, *map(str.lower, _PROXIES))
_IMAGES = ("REGISTRY_AUTH_FILE", "DOCKER_CONFIG", "CONTAINERS_REGISTRIES_CONF")  # skopeo's logins and mirrors
_EGRESS = (*_NETWORK, *own_settings.VARIABLES, *_IMAGES)
_ALWAYS = ("PATH", "LANG", *_EGRESS)
_HEAD = (
    "# Environment variables for the service, as NAME='value'. `zenmesh service install` updates them from your"
    " shell."
)


def named_by_pools(config: Config) -> list[str]:
    """Return the environment variables that the pools name in `key_env` and `environment`."""
    names = (name for pool in config.agents for name in (pool.key_env, *pool.environment))
    return list(dict.fromkeys(name for name in names if name.isascii() and name.isidentifier()))


def saved_names(home: Path) -> list[str]:
    return [_name(line) for line in _lines(home) if "=" in line and not line.startswith("#")]


def variables_differing_in_service(home: Path, key_env: str) -> list[str]:
    """Compare the service's environment with this process's, and return the model access variables that differ."""
    saved = {_name(line): line.partition("=")[2] for line in _lines(home)}
    names = filter(None, (*_NETWORK, key_env) if saved else ())
    return [
        name for name in names if _unquoted(saved.get(name, "")) != environment_with_absolute_paths().get(name, "")
    ]


def variables_of_service(home: Path) -> dict[str, str]:
    """Return this process's environment, with the proxy and package settings that the node's service uses.

    Those settings come from `service.env` in `home`. If the file is missing, the environment is returned unchanged.
    """
    saved = {_name(line): _unquoted(line.partition("=")[2]) for line in _lines(home)}
    if not saved:
        return dict(os.environ)
    own = {name: value for name, value in os.environ.items() if name not in _EGRESS}
    return own | {name: saved[name] for name in _EGRESS if name in saved}


def environment_with_absolute_paths() -> dict[str, str]:
    """Return this process's environment, with the paths of certificate and settings files made absolute.

    Relative paths would not work for a background node, whose working directory is /.
    """
    variables = dict(os.environ)
    for name in _EGRESS:
        if not name.upper().endswith("PROXY") and os.path.exists(variables.get(name, "")):
            variables[name] = os.path.abspath(variables[name])
    return variables


def _unquoted(text: str) -> str:
    try:
        return " ".join(shlex.split(text, comments=True))
    except ValueError:
        return text


def save_variables(home: Path, config: Config) -> None:
    """Write the environment variables that the service needs to `service.env`, using this process's values.

    Other lines in the file are preserved. Raises UsageError if a value contains a newline.
    """
    own = environment_with_absolute_paths()
    values = {name: own[name] for name in (*_ALWAYS, *named_by_pools(config)) if name in own}
    values["PATH"] = os.pathsep.join(dict.fromkeys(filter(os.path.isabs, os.get_exec_path())))
    for name, value in values.items():
        if "\n" in value:
            raise UsageError(f"${name} contains a newline, so it cannot be passed to a service: use a file instead")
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
