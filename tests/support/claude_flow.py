"""The real claude-flow 2 and ruflo, installed in the interop cache with working native addons.

Their install scripts download binaries from outside of npm, so they do not run. Two addons are compiled here instead,
once, and sharp is replaced by its next version, whose binaries are on npm. ReasoningBank needs all three.
"""

from __future__ import annotations

import fcntl
import os
import shutil
import subprocess
from functools import cache
from pathlib import Path

from tests.support import npm

PROGRAMS = {"claude-flow": ("claude-flow-2", "claude-flow@2.7.47"), "ruflo": ("ruflo", "ruflo@3.42.5")}


@cache
def install(program: str) -> str:
    """Install `claude-flow` or `ruflo`. Return a PATH that finds it."""
    name, package = PROGRAMS[program]
    path = npm.install(name, package)
    modules = npm.CACHE / name / "node_modules"
    for copy in (modules / "better-sqlite3", *modules.glob("*/node_modules/better-sqlite3")):
        _link(copy / "build", _compiled("better-sqlite3", "12.11.1", "better_sqlite3.node"))
    if program == "claude-flow":
        _link(modules / "hnswlib-node/build", _compiled("hnswlib-node", "3.0.0", "addon.node"))
        npm.install("sharp", "sharp@0.33.5")
        _link(modules / "sharp", npm.CACHE / "sharp/node_modules/sharp")
    return path


@cache
def _compiled(package: str, version: str, addon: str) -> Path:
    """Compile an addon with the headers of the local Node.js. Return its directory `build`."""
    node = npm.node_directory()
    abi = subprocess.check_output([node / "node", "-p", "process.versions.modules"], text=True).strip()
    name = f"{package}-abi{abi}"
    path = npm.install(name, f"{package}@{version}")
    source = npm.CACHE / name / "node_modules" / package
    with (npm.CACHE / name / "building").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (source / "build/Release" / addon).exists():
            # node-gyp prefers npm's settings to its own options, and these may name the headers of another Node.js.
            headers = dict.fromkeys(("npm_config_nodedir", "npm_package_config_node_gyp_nodedir"), str(node.parent))
            options = {"PATH": path, "CFLAGS": "-O0", "CXXFLAGS": "-O0", **headers}
            command = ["npm", "exec", "--offline", "-c", "node-gyp rebuild --release"]
            ran = subprocess.run(command, cwd=source, env=os.environ | options, capture_output=True, text=True)
            assert ran.returncode == 0, f"{package} needs make, g++ and the headers of Node.js\n{ran.stderr}"
    return source / "build"


def _link(place: Path, target: Path) -> None:
    if place.resolve() != target.resolve():
        shutil.rmtree(place, ignore_errors=True)
        place.unlink(missing_ok=True)
        place.symlink_to(target)
