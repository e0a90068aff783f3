"""An ordinary user runs the warranty claims of examples/support in closed sandboxes, with Postgres and llama.cpp."""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from tests.support import npm, pypi, small_model
from tests.support.claims_site import ADDRESS, NAME, postgres_programs
from tests.support.documents import ROOT
from tests.support.loopback import QUIET, loopback_only
from tests.support.ordinary_user import readable_by_all

pytestmark = [pytest.mark.netns, pytest.mark.processes, pytest.mark.sandbox]

EXAMPLE = ROOT / "examples" / "support"
STORY = Path(__file__).with_name("frameworks") / "claims_story.py"
IMPORTS = "import openai.resources.chat, psycopg_pool, pytest, run"
TIMEOUT_S = 900


@pytest.mark.skipif(not postgres_programs(), reason="Postgres is not installed (on Debian: apt install postgresql)")
def test_claims_are_handled_with_a_real_database_and_model(tmp_path: Path) -> None:
    python, modules = pypi.frameworks(), {"PYTHONPATH": f"{ROOT}:{EXAMPLE}"}
    small_model.weights()
    # Cache the libraries' bytecode, which neither the ordinary user nor a sandbox can write.
    subprocess.run(loopback_only([python, "-c", IMPORTS], home=tmp_path, environment=modules), check=True)
    with tempfile.TemporaryDirectory(prefix="claims-") as home:  # only root may enter `tmp_path`
        (hosts := Path(home, "hosts")).write_text(f"127.0.0.1 localhost\n{ADDRESS} {NAME}\n")
        command = [
            *("unshare", "--pid", "--kill-child", "--mount-proc"),
            *("bwrap", "--dev-bind", "/", "/", "--unshare-net", "--ro-bind", hosts, "/etc/hosts", *readable_by_all()),
            *(sys.executable, "-m", "tests.support.claims_site", home),
            *(
                python,
                "-m",
                "pytest",
                "-q",
                "--tb=short",
                "--noconftest",
                "-c",
                os.devnull,
                "-pno:cacheprovider",
                STORY,
            ),
        ]
        environment = {**QUIET, **modules, "HOME": home, "TMPDIR": home, "PATH": os.environ["PATH"]}
        environment["ZENMESH_INTEROP_CACHE"] = str(npm.CACHE)
        assert subprocess.run(command, cwd=home, env=environment, timeout=TIMEOUT_S).returncode == 0
