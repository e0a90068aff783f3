"""The manual's way to install an extra works with the pip that comes with Python, which may be years old."""

from __future__ import annotations

import ensurepip
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.coding import repository
from tests.support.documents import ROOT

PROJECT = '[build-system]\nrequires = []\nbuild-backend = "backend"\nbackend-path = ["."]\n'
BACKEND = """
import zipfile

def build_wheel(directory, *args, name="zenmesh", **options):
    extra = 'Provides-Extra: ray\\nRequires-Dist: ray; extra == "ray"\\n' * (name == "zenmesh")
    with zipfile.ZipFile(f"{directory}/{name}-1-py3-none-any.whl", "w") as wheel:
        wheel.writestr(f"{name}-1.dist-info/METADATA", f"Metadata-Version: 2.1\\nName: {name}\\nVersion: 1\\n{extra}")
        wheel.writestr(f"{name}-1.dist-info/WHEEL", "Wheel-Version: 1.0\\n")
    return f"{name}-1-py3-none-any.whl"

if __name__ == "__main__":
    build_wheel(".", name="ray")
"""


@pytest.mark.long
def test_an_extra_is_installed_from_a_local_git_url(tmp_path: Path) -> None:
    source = repository(tmp_path / "source", {"pyproject.toml": PROJECT, "backend.py": BACKEND})
    subprocess.run([sys.executable, source / "backend.py"], cwd=tmp_path, check=True)
    (extra,) = re.findall(r'`"(zenmesh\[ray\].*?)"`', (ROOT / "docs/reference/installing.md").read_text())
    packages = [one.replace("<this repository>", source.as_uri()) for one in ("git+<this repository>", extra)]
    places = Path(ensurepip.__file__).with_name("_bundled"), Path("/usr/share/python-wheels")  # Debian moves it
    wheel = next(found for place in places for found in place.glob("pip-*.whl"))
    options = "--dry-run", "--ignore-installed", "--no-index", "--no-cache-dir", "--find-links", tmp_path
    ran = subprocess.run([sys.executable, wheel / "pip", "install", *options, *packages], capture_output=True)
    assert b"Would install ray-1 zenmesh-1" in ran.stdout, ran.stderr
