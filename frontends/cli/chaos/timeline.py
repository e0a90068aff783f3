"""`zenmesh chaos timeline`: render the trace files of a user's own nodes."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

from frontends.cli.asking import Result, print_result
from frontends.cli.chaos.files import check_destination
from frontends.cli.console import facts
from frontends.cli.options import JsonOption, argument, between, option
from wire.errors import UsageError


def timeline(
    files: Annotated[list[Path], argument("TRACE…", "Trace files from `zenmesh run --trace FILE`.")],
    out: Annotated[Path, option("--out FILE", "The HTML file to write.")] = Path("timeline.html"),
    last: Annotated[str, option("--last DURATION", "Show only this much time at the end of the traces.")] = "10m",
    as_json: JsonOption = False,
) -> None:
    """Render your nodes' traces as an HTML timeline."""
    from chaos.live.user_traces import own_page, read_traces

    if any(out.resolve() == file.resolve() for file in files):
        raise UsageError(f"--out {out} is one of the input traces: choose another file")
    check_destination("--out", out)
    traced, offsets = read_traces(files, round(1000 * between("--last", last, "1s", "24h")))
    out.write_text(own_page(traced), "utf-8")
    nodes = [{"name": name, "records": len(lines), "clock_ahead_ms": offsets[name]} for name, lines in traced.items()]
    print_result({"nodes": nodes, "page": str(out)}, as_json, _show)


def _show(result: Result) -> None:
    shifted = [f"{one['name']} by {-one['clock_ahead_ms']:+} ms" for one in result["nodes"] if one["clock_ahead_ms"]]
    facts(
        {
            "nodes": ", ".join(f"{one['name']} ({one['records']:,} records)" for one in result["nodes"]),
            "shifted clocks": ", ".join(shifted) or None,
            "timeline": result["page"],
        }
    )
