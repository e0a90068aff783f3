"""`zenmesh demo`: shows a federation at work on this machine, with real nodes in real processes."""

from __future__ import annotations

import signal
import sys
from typing import Annotated

import typer

from frontends.cli.asking import Result, hand_over, print_json
from frontends.cli.options import JsonOption


def demo(
    swarms: Annotated[int, typer.Option("--swarms", min=2, max=16, metavar="N", help="How many swarms.")] = 3,
    keep: Annotated[bool, typer.Option("--keep", help="Keep the homes, and leave the nodes running.")] = False,
    web: Annotated[bool, typer.Option("--web", help="Watch a plan in a browser, and review its change.")] = False,
    as_json: JsonOption = False,
) -> None:
    """See a failing test become a branch, on real nodes. It needs no API key."""
    from frontends.demo.story import run_demo, run_web_demo

    def ready(result: Result) -> None:
        hand_over(result, as_json, _show_links)
        sys.stdout.flush()

    if web:
        run_web_demo(swarms, keep, aloud=not as_json, ready=ready)
        return
    for number in (signal.SIGTERM, signal.SIGHUP):  # the nodes have their own sessions, so the demo must stop them
        if signal.getsignal(number) is signal.SIG_DFL:
            signal.signal(number, lambda number, _: sys.exit(128 + number))
    ended = run_demo(swarms, keep, aloud=not as_json)
    if as_json:
        print_json(ended)


def _show_links(result: Result) -> None:
    if "review_link" in result:
        print("\nOpen both links. Each logs you in once.")
        print(f"  As bob, watch the plan under Plans:       {result['link']}")
        print(f"  As alice, decide on it under Reviews:     {result['review_link']}")
    else:
        print(f"\nOpen this link. It logs you in once: {result['link']}")
    print("Ctrl-C ends the demo.")
