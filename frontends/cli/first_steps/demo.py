"""`zenmesh demo`: run an example federation on this machine, with each node in its own process."""

from __future__ import annotations

import signal
import sys
from typing import Annotated

from frontends.cli.asking import Result, print_json, print_result
from frontends.cli.options import JsonOption, option


def demo(
    swarms: Annotated[int, option("--swarms N", "The number of swarms.", min=2, max=16)] = 3,
    keep: Annotated[bool, option("--keep", "Keep the homes and leave the nodes running.")] = False,
    web: Annotated[bool, option("--web", "Watch a plan in the web UI and review its change.")] = False,
    as_json: JsonOption = False,
    coding: Annotated[bool, option("--coding", "Show a coding agent that fixes a failing test.")] = False,
) -> None:
    """Run a demo federation on this machine.

    Three teams handle a refund, while an agent migrates and a node is killed. No API key is required.
    """
    from frontends.demo.story import run_demo, run_web_demo

    def ready(result: Result) -> None:
        print_result(result, as_json, _show_links)
        sys.stdout.flush()

    if web:
        run_web_demo(swarms, keep, aloud=not as_json, ready=ready)
        return
    # The nodes run in their own process sessions, so the demo must stop them.
    for number in (signal.SIGTERM, signal.SIGHUP):
        if signal.getsignal(number) is signal.SIG_DFL:
            signal.signal(number, lambda number, _: sys.exit(128 + number))
    ended = run_demo(swarms, keep, aloud=not as_json, coding=coding)
    if as_json:
        print_json(ended)


def _show_links(result: Result) -> None:
    if "review_link" in result:
        print("\nOpen both login links. Each can be used once.")
        print(f"  As bob, watch the plan under Plans:        {result['link']}")
        print(f"  As alice, review the change under Reviews: {result['review_link']}")
    else:
        print(f"\nOpen this one-time login link: {result['link']}")
    print("Press Ctrl-C to stop the demo.")
