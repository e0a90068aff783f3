"""Two real nodes and a repository for tests of clients: alpha borrows, beta lends a few plain programs."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.support.processes import Federation, Home, all_vote
from tests.support.trees import write

POOLS = {
    "count": ["wc", "-w"],
    "cat": ["cat"],
    "shell": ["sh"],  # runs its input
    "coder": ["sh", "-c", 'echo "# $(cat)" >> app.py; rm -f unused.py; echo changed app.py'],
}


@contextmanager
def borrower(directory: Path, **shell: object) -> Iterator[Home]:
    """Start both nodes, and yield alpha once it knows beta's agents. `shell` has more fields for the pool `shell`."""
    with Federation(directory) as federation:
        alpha, beta = (
            federation.home(name).init().configure(voting={"default": "approve"}) for name in ("alpha", "beta")
        )
        shell["uses_model"] = False  # so that its tasks can have spending limits
        for type_, command in POOLS.items():
            beta.lend(type=type_, command=command, count=2, **(shell if type_ == "shell" else {}))
        alpha.create_federation()
        alpha.run().wait_ready(60)
        beta.join(alpha.invite())
        beta.run().wait_ready(60)
        alpha.wait_until(lambda _: len(alpha.call("agents")["offers"]) == len(POOLS), "beta's offers", 60)
        alpha.wait_until(all_vote, "both vote", 60)
        yield alpha


def repository(path: Path) -> Path:
    """Make a small git repository with an ignored secret."""
    subprocess.run(["git", "init", "-q", path], check=True)
    return write(path, {"app.py": "x = 1\n", "unused.py": "y = 2\n", ".gitignore": ".env\n", ".env": "KEY=1\n"})
