"""Installs into the environment of the Python that runs it. The Makefile calls it with arguments of `pip install`.

uv does that with a tenth of pip's CPU time. But it does not read pip's settings, so it is given the common ones. If
it fails, as with a setting that it was not given, pip installs the same locked files.
"""

from __future__ import annotations

import ast
import os
import subprocess
import sys
from pathlib import Path

PIP = (sys.executable, "-I", "-m", "pip", "--disable-pip-version-check")
UV = Path(sys.executable).with_name("uv")
UV_LOCK = Path(__file__).with_name("requirements-uv.lock")
VARIABLES = {"index-url": "UV_DEFAULT_INDEX", "cert": "SSL_CERT_FILE", "proxy": "ALL_PROXY"}  # by pip's setting


def pip_settings() -> dict[str, str]:
    """Return the settings that `pip install` takes from its files and variables."""
    listed = subprocess.check_output([*PIP, "config", "list"], text=True, env=os.environ | {"PIP_QUIET": "0"})
    pairs = [line.partition("=")[::2] for line in listed.splitlines()]
    return {
        name.removeprefix(section): ast.literal_eval(value)
        for section in ("global.", "install.", ":env:.")  # the last one counts
        for name, value in pairs
        if name.startswith(section)
    }


def uv_environment(settings: dict[str, str]) -> dict[str, str]:
    """Return this environment, with pip's settings in place of those of uv."""
    others = {name: value for name, value in os.environ.items() if not name.startswith("UV_")}
    return others | {variable: settings[name] for name, variable in VARIABLES.items() if settings.get(name)}


def with_pip(*arguments: str) -> bool:
    """Install with pip, and return whether that worked."""
    return subprocess.call([*PIP, "install", "--quiet", "--no-deps", "--no-compile", *arguments]) == 0


def with_uv(*arguments: str) -> bool:
    """Install with uv, which pip fetches first. Return whether that worked."""
    settings = pip_settings()
    if "no-index" in settings or not (UV.exists() or with_pip("--only-binary=uv", "-r", str(UV_LOCK))):
        return False
    options = "--quiet", "--no-deps", "--no-config", "--system-certs", "--python", sys.executable
    return subprocess.call([UV, "pip", "install", *options, *arguments], env=uv_environment(settings)) == 0


if __name__ == "__main__" and not with_uv(*sys.argv[1:]):
    sys.stderr.write("Installing with pip instead of uv. This takes longer.\n")
    sys.exit(not with_pip(*sys.argv[1:]))
