"""Builds the command that starts a pool's agent in the sandbox, adding the ACP adapter and the bridge if needed."""

from __future__ import annotations

import json
import os
import site
import sys
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from string import Template

from lending.coding.presets import variables_of
from lending.gateway.apis import APIS
from lending.gateway.control import has_open_gateway, uses_gateway, uses_proxy
from lending.gateway.messages import SOCKET
from lending.protocol.effects.agent_io import Mode, Pool
from lending.sandbox.endpoints import endpoints_of
from lending.sandbox.images import lender
from zenmesh.coding.presets import PRESETS

GATEWAY_DIR = "/run/gateway"
GATEWAY_PORT = 14150  # on the sandbox's own loopback interface
GATEWAY_URL = f"http://127.0.0.1:{GATEWAY_PORT}"
KNOWS_DIR = "/knows"

_LENDING = Path(__file__).resolve().parents[1]  # the package `lending`
_BRIDGE = _LENDING / "gateway" / "bridge.py"
# Python runs isolated: the working directory and the home hold the borrower's files.
_PYTHON = (os.path.realpath(sys.executable), "-I", "-S")
_ADAPTER = (
    "import sys; root, *libraries = {!r}; sys.path.append(root); import lending; sys.path += libraries; "
    "from lending.coding.acp.vendor import preload; preloaded = preload(); "
    "from lending.coding.acp.library import import_acp_lean; import_acp_lean(); "
    "from lending.coding.acp.adapter import main; main(preloaded)"
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Launch:
    """A command, its additional environment variables, and the paths that it must be able to read."""

    command: tuple[str, ...]
    environment: dict[str, str]
    readable: tuple[str, ...]


def launch_of(pool: Pool, *, on_image: bool = False) -> Launch:
    """Return the command that starts an agent of `pool`.

    Set `on_image` if the agent runs in a container image. A coding agent is always started from the lender's own
    installation, even in an image. Any other kind of program must be installed in the image.
    """
    command, environment = pool.command, _environment(pool)
    python, seen = ((*lender.python(), *_PYTHON[1:]), lender.inside) if on_image else (_PYTHON, str)
    readable: list[str] = []
    if pool.mode is Mode.ACP:
        libraries = [*site.getsitepackages(), *([site.getusersitepackages()] if site.ENABLE_USER_SITE else [])]
        libraries = [path for path in sys.path if path in libraries]
        adapter = _ADAPTER.format([seen(path) for path in (str(_LENDING.parent), *libraries)])
        command = (*python, "-c", adapter, *_options(pool), *(lender.agent(command) if on_image else command))
        readable += [*libraries, str(_LENDING), str(_LENDING.parent / "zenmesh")]
    if uses_gateway(pool):
        command = (*python, seen(str(_BRIDGE)), *_bridge_arguments(pool), *command)
        readable.append(str(_BRIDGE))
    if readable:
        readable = [*_python_files(), *readable]
    return Launch(command=command, environment=environment, readable=tuple(dict.fromkeys(readable)))


def _bridge_arguments(pool: Pool) -> tuple[str, ...]:
    if has_open_gateway(pool):
        return "--open", GATEWAY_URL, APIS[pool.model_api].key_variable, SOCKET
    ports = ",".join([str(GATEWAY_PORT), *map(str, endpoints_of(pool))])
    return ports, f"{GATEWAY_DIR}/{SOCKET}"


def proxy_options(pool: Pool, environment: Mapping[str, str]) -> dict[str, str]:
    """Return MAVEN_OPTS and GRADLE_OPTS from `environment`, with the gateway added as their proxy.

    Maven and Gradle ignore the standard proxy environment variables.
    """
    if not uses_proxy(pool):
        return {}
    options = [f"-D{scheme}.proxyHost=127.0.0.1 -D{scheme}.proxyPort={GATEWAY_PORT}" for scheme in ("http", "https")]
    options.append("-Daether.connector.http.useSystemProperties=true")  # since Maven 3.9
    return {name: " ".join([environment.get(name, ""), *options]).strip() for name in ("MAVEN_OPTS", "GRADLE_OPTS")}


def proxy_exemption(pool: Pool, environment: Mapping[str, str]) -> dict[str, str]:
    """Return NO_PROXY with an open gateway's address added, if the pool passes a proxy to its agents."""
    if not has_open_gateway(pool) or not any(name.lower() in ("http_proxy", "all_proxy") for name in environment):
        return {}
    exempt = environment.get("no_proxy") or environment.get("NO_PROXY", "")
    return dict.fromkeys(("no_proxy", "NO_PROXY"), exempt if exempt == "*" else f"{exempt},127.0.0.1".lstrip(","))


def _options(pool: Pool) -> list[str]:
    """Return the command-line options for the ACP adapter.

    `--name` identifies the kind of coding agent. A conversation can be continued only by an agent with the same name.
    """
    mode = PRESETS[pool.preset].mode if pool.preset else ""
    knows = KNOWS_DIR if pool.knows else ""
    variables = variables_of(PRESETS[pool.preset], pool) if pool.preset else {}
    of_model = {
        name: Template(text).safe_substitute(url=GATEWAY_URL) for name, text in variables.items() if "$model" in text
    }
    options = {"name": pool.preset or pool.type, "preset": pool.preset, "mode": mode, "knows": knows}
    return [
        *(f"--{name}={value}" for name, value in options.items()),
        f"--model-variables={json.dumps(of_model)}",
        "--",
    ]


def _python_files() -> list[str]:
    """Return the paths of the Python interpreter and its libraries.

    The installation prefix is not returned as a whole, because it could be a shared directory such as ~/.local.
    """
    base = os.path.realpath(sys.base_prefix)
    copied = [f"{sys.prefix}/pyvenv.cfg"] if Path(_PYTHON[0]).is_relative_to(sys.prefix) else []
    return [path for path in (_PYTHON[0], f"{base}/lib", f"{base}/{sys.platlibdir}", *copied) if os.path.exists(path)]


def _environment(pool: Pool) -> dict[str, str]:
    templates: dict[str, str] = {}
    if pool.model_api:
        templates |= {"ZENMESH_MODEL_URL": "$url", "ZENMESH_MODEL": "$model", **APIS[pool.model_api].environment}
    if pool.preset:
        templates |= variables_of(PRESETS[pool.preset], pool)
    if uses_proxy(pool):  # even with no allowed hosts, so that the gateway can report which host was requested
        proxy = {"http_proxy": "$url", "https_proxy": "$url", "no_proxy": "127.0.0.1,localhost,::1,0.0.0.0"}
        templates |= proxy | {name.upper(): value for name, value in proxy.items()}
        templates |= {"YARN_HTTP_PROXY": "$url", "YARN_HTTPS_PROXY": "$url"}  # Yarn 2 and later read only these
        templates["NODE_USE_ENV_PROXY"] = "1"  # for the `fetch` of Node.js, which Corepack uses
    if pool.knows:
        templates["ZENMESH_KNOWS"] = KNOWS_DIR
    model = pool.models[0] if pool.models else ""
    return {name: Template(text).substitute(url=GATEWAY_URL, model=model) for name, text in templates.items()}
