"""Runs the lender's own programs inside an image: the adapter, the bridge, and the coding agent.

The image provides the root filesystem. The lender's system directories are mounted under `SYSTEM_DIR`, and are not on
the PATH. Python is started with the lender's dynamic loader and libraries, and needs nothing from the image. A coding
agent cannot be started that way, because it spawns copies of itself. It therefore uses the image's C library, plus
any of the lender's libraries that the image lacks.
"""

from __future__ import annotations

import os
import platform
import re
import shutil
import subprocess
import sys
from collections.abc import Sequence
from contextlib import suppress
from functools import cache
from pathlib import Path

from lending.sandbox.images.root import Root
from lending.sandbox.sandbox import Mount, is_below
from lending.sandbox.system import PROGRAMS
from lending.sandbox.tools import interpreter_of

SYSTEM_DIR = "/run/lender"
LIBRARY_DIR = "/run/lender-libraries"

_LINKED = re.compile(r"(\S+) => (/(?:usr/(?:local/)?)?lib\S+) \(0x")  # a library of the system, as ldd prints it
_PLACES = ("/usr/lib", "/usr/lib64", "/usr/local/lib", "/lib", "/lib64")
_OF_NODE = "/usr/share/nodejs"  # Debian's libnode reads built-in modules there
_TOO_OLD = re.compile(r"version `(?:GLIBC|CXXABI)\S+' not found|error while loading shared libraries: [^:]+")


def inside(path: str) -> str:
    """Return where one of the lender's paths is mounted in an image-based sandbox."""
    real = os.path.realpath(path)
    return SYSTEM_DIR + real if is_below(Path(real), PROGRAMS) else path


def mounts(readable: Sequence[str]) -> list[Mount]:
    """Return the mounts for the lender's system, and for the other paths that the pool exposes."""
    paths = [path for path in (*PROGRAMS, "/nix/store", *readable) if os.path.exists(path)]
    targets = {Path(inside(path)): Path(os.path.realpath(path)) for path in paths}
    tops = [target for target in targets if is_below(target, [SYSTEM_DIR])]
    return [Mount(source, target) for target, source in targets.items() if not is_below(target.parent, tops)]


@cache
def python() -> tuple[str, ...]:
    """Return the command that starts this node's Python inside any image."""
    mapped = re.findall(r" (/.*)", Path("/proc/self/maps").read_text(errors="surrogateescape"))
    loader = next((path for path in mapped if re.match(r"ld(64)?[-.]", os.path.basename(path))), None)
    program = inside(os.path.realpath(sys.executable))
    if loader is None:  # it is linked statically
        return (program,)
    loader = loader.removesuffix(" (deleted)")  # after an update of the system
    libraries = (inside(path) for path in (os.path.realpath(f"{sys.base_prefix}/lib"), os.path.dirname(loader)))
    return inside(loader), "--library-path", ":".join(libraries), program


def agent(command: Sequence[str]) -> tuple[str, ...]:
    """Return a coding agent's command, adjusted to start from the lender's files rather than the image's."""
    given = shutil.which(command[0]) or command[0]
    words = [*interpreter_of(given), given, *command[1:]]
    program, arguments = shutil.which(words[0]) or words[0], words[1:]
    is_ours = os.path.realpath(program) == os.path.realpath(sys.executable)
    arguments = [inside(word) if os.path.isabs(word) and os.path.isfile(word) else word for word in arguments]
    return (*(python() if is_ours else [inside(program)]), *arguments)


def lacking_in(image: Root, command: Sequence[str]) -> list[Mount]:
    """Return mounts for the lender's system files that a coding agent needs and the image lacks."""
    program = agent(command)[0].removeprefix(SYSTEM_DIR)
    needed = _libraries(program, os.stat(program).st_mtime_ns)
    places = [place + below for place in _PLACES for below in (f"/{platform.machine()}-linux-gnu", "")]
    names = [name for name in needed if not any(image.has(f"{place}/{name}") for place in places)]
    found = [Mount(Path(needed[name]), Path(LIBRARY_DIR, name)) for name in names]
    if any(name.startswith("libnode.") for name in names) and not image.has(_OF_NODE):
        found.append(Mount(Path(_OF_NODE), Path(_OF_NODE)))
    return found


@cache
def _libraries(program: str, changed_ns: int) -> dict[str, str]:
    with suppress(OSError, subprocess.TimeoutExpired):
        listed = subprocess.run(["ldd", program], stdin=subprocess.DEVNULL, capture_output=True, timeout=10).stdout
        return dict(_LINKED.findall(os.fsdecode(listed)))
    return {}


def mismatch_in(log: str) -> str:
    """Return a hint for an error message if `log` shows that the image's libraries are incompatible, or "" if not."""
    found = _TOO_OLD.search(log)
    return (
        f". A program is incompatible with the image's libraries ({found[0][:200]}): use a newer image"
        if found
        else ""
    )
