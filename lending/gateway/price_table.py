"""Selects the copy of `genai-prices` that a process uses: a downloaded one, or the one installed with zenmesh.

`genai-prices` stores its price table as Python code, so a process can load only one copy. To test a different copy,
`rates_in` runs a child process.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Sequence

from wire.errors import ZenmeshError
from zenmesh.common import launch

PACKAGE = "genai-prices"
TRIAL_S = 120

Rates = list[float] | None  # dollars for a million tokens of input, output, cache reads and cache writes


def use_table(directory: str = "") -> None:
    """Use the price table in `directory`, if one is given. Call this before `prices` is imported."""
    if directory and (path := os.path.expanduser(directory)) not in sys.path:
        sys.path.insert(0, path)


def version_in(directory: str) -> str:
    """Return the version of the price table in `directory`, or "" if there is none.

    If `directory` is an empty string, return the version that is installed with zenmesh.
    """
    from importlib.metadata import distributions

    fetched = [path for path in sys.path if os.path.basename(path).startswith(PACKAGE)]
    paths = [os.path.expanduser(directory)] if directory else [path for path in sys.path if path not in fetched]
    return next((one.version for one in distributions(name=PACKAGE, path=paths)), "")


def rates_in(directory: str, models: Sequence[tuple[str, str]]) -> list[Rates]:
    """Return the rates for each (server URL, model) pair, using the price table in `directory`.

    Raises ZenmeshError if the gateway cannot use that table.
    """
    command, asked = launch.command(__name__, directory), json.dumps(models).encode()
    try:
        ran = subprocess.run(command, input=asked, capture_output=True, timeout=TRIAL_S)
    except subprocess.TimeoutExpired:
        raise ZenmeshError("failed to load the price table") from None
    if ran.returncode:
        why = ran.stderr.decode(errors="replace").strip().rpartition("\n")[2]
        raise ZenmeshError(f"this version of zenmesh cannot use the price table: {why}")
    return list(json.loads(ran.stdout))


def _print_rates() -> None:
    from lending.gateway.prices import Prices, priced
    from lending.protocol.costs.spending import Usage

    few = 10_000  # tokens; a long prompt has other rates
    samples = Usage(few), Usage(0, few), Usage(few, cache_read_tokens=few), Usage(few, cache_write_tokens=few)

    def rates(url: str, model: str, *named: str) -> Rates:
        price = Prices(url, named).of(model)
        return None if price is None else [priced(usage, price).micro_usd / few for usage in samples]

    if rates("", "sample", "sample=2,8,1,3") != [2, 8, 1, 3] or not rates("", "gpt-4o"):
        sys.exit("it computes incorrect costs")
    json.dump([rates(url, model) for url, model in json.load(sys.stdin)], sys.stdout)


if __name__ == "__main__":
    use_table(sys.argv[1])
    _print_rates()
