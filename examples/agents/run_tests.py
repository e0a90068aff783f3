"""An agent that runs the test suite in the directory that the borrower sent. It is a plain program (mode = "once").

    zenmesh task submit --type tests --dir . --exclude .env --exclude __pycache__ --out report/ --wait
    zenmesh task submit --type tests --input '{"command": ["make", "check"]}' --repo . --wait

It executes the borrower's code, so its pool sets `runs_code = true`. The result says whether the tests passed and how
long they took, and includes the end of their output. The full output is returned as `test-output.txt`.
"""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
import time
from pathlib import Path

OUTPUT = Path("test-output.txt")
END_CHARS = 4000

# Marker files, and the test command for each. The first match is used.
COMMANDS = (
    ("package.json", ["npm", "test"]),
    ("Cargo.toml", ["cargo", "test"]),
    ("go.mod", ["go", "test", "./..."]),
    ("pytest.ini", [sys.executable, "-m", "pytest", "-q"]),
    ("conftest.py", [sys.executable, "-m", "pytest", "-q"]),
    ("Makefile", ["make", "test"]),
)
PLAIN = [sys.executable, "-m", "unittest", "discover", "-v"]


def main() -> None:
    """Run the tests, and print the result as JSON."""
    asked = json.load(sys.stdin) or {}
    if not isinstance(asked, dict):
        sys.exit('the input must be an object, such as {"command": ["make", "check"]}')
    found = next((command for file, command in COMMANDS if Path(file).exists() and shutil.which(command[0])), PLAIN)
    command = asked.get("command", found)
    if command is PLAIN and not any(Path().rglob("test*.py")):
        sys.exit('no tests found: specify the command with --input \'{"command": ["make", "check"]}\'')
    began = time.monotonic()
    with OUTPUT.open("wb") as output:
        streams = {"stdin": subprocess.DEVNULL, "stdout": output, "stderr": output}
        status = subprocess.run(command, **streams, env={**os.environ, "PYTHONDONTWRITEBYTECODE": "1"}).returncode
    said = OUTPUT.read_text(errors="replace")
    seconds = round(time.monotonic() - began, 1)
    result = {
        "passed": status == 0,
        "command": command,
        "status": status,
        "seconds": seconds,
        "end": said[-END_CHARS:],
    }
    print(json.dumps(result))


if __name__ == "__main__":
    main()
