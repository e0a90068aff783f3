"""`lend --install`: fetch the tested version of a coding agent, and a Node.js if the machine's is too old.

Both lie in zenmesh's data directory, because sandboxes never show a home. Each version has a directory of its own, so
running agents keep their files. A directory counts only once it is complete.
"""

from __future__ import annotations

import fcntl
import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

from mesh.agents.presets import Preset
from mesh.agents.sandbox.tools import interpreter_of
from wire.errors import ZenmeshError
from zenmesh._directories import data_directory

NODE = 26  # the major version that the agents are tested with
RATTLER = "py-rattler==0.30.0"  # conda's own library. It is large, so it is fetched for this one use
FETCH_S = 1800
_ASK_S = 30
_COMPLETE = "complete"
_SHOWN_LINES = 6
# The library's threads can crash the interpreter as it exits, so the script does not wait for that.
_FETCH_NODE = """
import asyncio, os, sys
scratch, wanted, prefix = sys.argv[1:]
sys.path.insert(0, scratch + "/python")
import rattler
async def fetch():
    gateway, machine = rattler.Gateway(cache_dir=scratch + "/index"), rattler.VirtualPackage.detect()
    packages = await rattler.solve(["conda-forge"], [wanted], gateway=gateway, virtual_packages=machine)
    await rattler.install(packages, prefix, cache_dir=scratch + "/packages", show_progress=False)
try:
    asyncio.run(fetch())
except Exception as error:
    print(error, flush=True)
    os._exit(1)
os._exit(0)
"""

Tell = Callable[[str], None]


def install_agent(preset: Preset, tell: Tell) -> None:
    """Fetch what is missing of this agent and its Node.js. Raises ZenmeshError."""
    node = _node_for(preset)
    if node is None:
        tell(f"fetching Node.js {NODE} from conda-forge into {_node_directory()}")
        _make(_node_directory(), _fetch_node)
        node = _node_directory() / "bin" / "node"
    place = _agent_directory(preset)
    if not (place / _COMPLETE).exists():
        tell(f"fetching {preset.package}@{preset.version} from npm into {place}")
        _make(place, lambda place, scratch: _fetch_agent(preset, node, place, scratch))


def installed_command(preset: Preset) -> list[str] | None:
    """Return the command of an agent that `install_agent` has fetched, or None if it is missing or cannot run."""
    place = _agent_directory(preset)
    if not (place / _COMPLETE).exists():
        return None
    program = os.path.realpath(place / "node_modules" / ".bin" / preset.command[0])
    interpreter = interpreter_of(program)
    if interpreter[:1] != ["node"]:
        return [program, *preset.command[1:]]
    node = _node_for(preset)
    return None if node is None else [str(node), *interpreter[1:], program, *preset.command[1:]]


def _agent_directory(preset: Preset) -> Path:
    return data_directory() / "agents" / f"{preset.command[0]}-{preset.version}"


def _node_directory() -> Path:
    return data_directory() / f"node-{NODE}"


def _node_for(preset: Preset) -> Path | None:
    """Return the Node.js that zenmesh has fetched, else the one on the PATH if it is new enough and has npm."""
    if (_node_directory() / _COMPLETE).exists():
        return _node_directory() / "bin" / "node"
    found = shutil.which("node")
    if found is None or shutil.which("npm") is None:
        return None
    try:
        said = subprocess.run([found, "--version"], stdin=subprocess.DEVNULL, capture_output=True, timeout=_ASK_S)
    except (OSError, subprocess.TimeoutExpired):
        return None
    version = re.match(rb"v(\d+)\.", said.stdout)
    return Path(found).absolute() if version and int(version[1]) >= preset.node else None


def _make(place: Path, fill: Callable[[Path, Path], None]) -> None:
    """Call `fill(place, scratch)` unless `place` is complete. It is filled in place and never moved, because programs
    record their paths."""
    place.parent.mkdir(parents=True, exist_ok=True)
    with (data_directory() / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if (place / _COMPLETE).exists():
            return
        shutil.rmtree(place, ignore_errors=True)
        try:
            with tempfile.TemporaryDirectory(prefix="fetching-", dir=data_directory()) as scratch:
                place.mkdir()
                fill(place, Path(scratch))
        except BaseException:
            shutil.rmtree(place, ignore_errors=True)
            raise
        (place / _COMPLETE).touch()


def _fetch_node(place: Path, scratch: Path) -> None:
    uv = shutil.which("uv", path=os.pathsep.join([str(data_directory() / "uv" / "bin"), *os.get_exec_path()]))
    pip = [uv, "pip", "install", "--python", sys.executable] if uv else [sys.executable, "-I", "-m", "pip", "install"]
    failure = "Node.js was not fetched. You can install it yourself (with nvm: `nvm install --lts`) and try again"
    options = ["--quiet", "--no-cache-dir", "--only-binary", ":all:", "--target", str(scratch / "python")]
    _run([*pip, *options, RATTLER], scratch, failure)
    _run([sys.executable, "-I", "-c", _FETCH_NODE, str(scratch), f"nodejs={NODE}", str(place)], scratch, failure)
    _run([str(place / "bin" / "node"), "--version"], scratch, failure)


def _fetch_agent(preset: Preset, node: Path, place: Path, scratch: Path) -> None:
    """Install the agent with npm, and run only its own install script. That of opencode selects its binary."""
    variables = {
        "PATH": os.pathsep.join([str(node.parent), *os.get_exec_path()]),
        "npm_config_cache": str(scratch),
        "npm_config_update_notifier": "false",
    }
    failure = f"npm did not install {preset.package}"
    options = ["--prefix", str(place), "--no-audit", "--no-fund", "--ignore-scripts", "--include=optional"]
    _run(
        ["npm", "install", *options, "--save-exact", f"{preset.package}@{preset.version}"], place, failure, variables
    )
    package = place / "node_modules" / preset.package
    _run(["npm", "run", "--if-present", "postinstall"], package, failure, variables)


def _run(command: Sequence[str], directory: Path, failure: str, variables: Mapping[str, str] | None = None) -> None:
    try:
        ran = subprocess.run(
            command,
            cwd=directory,
            env={**os.environ, **(variables or {})},
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            timeout=FETCH_S,
        )
    except OSError as error:
        raise ZenmeshError(f"{failure}: {command[0]}: {error.strerror}") from None
    except subprocess.TimeoutExpired:
        raise ZenmeshError(f"{failure}: it took more than {FETCH_S // 60} minutes") from None
    if ran.returncode:
        lines = [line.strip() for line in ran.stdout.decode(errors="replace").splitlines() if line.strip()]
        raise ZenmeshError(f"{failure}: {' / '.join(lines[:_SHOWN_LINES]) or f'exit status {ran.returncode}'}")
