"""`zenmesh demo`: the whole story on this machine, with real nodes in real processes."""

from __future__ import annotations

import sys
from typing import Annotated

import typer

from bootstrap.cli.asking import Result, hand_over, print_json
from bootstrap.cli.options import JsonOption


def demo(
    swarms: Annotated[int, typer.Option("--swarms", min=2, max=16, metavar="N", help="How many swarms.")] = 3,
    keep: Annotated[bool, typer.Option("--keep", help="Keep the homes, and leave the nodes running.")] = False,
    web: Annotated[bool, typer.Option("--web", help="Keep the swarms at work, and show them in a browser.")] = False,
    as_json: JsonOption = False,
) -> None:
    """See a failing test become a branch, on real nodes. It needs no API key."""
    from bootstrap.demo.story import run_demo, run_web_demo

    def ready(result: Result) -> None:
        invitation = f"\nOpen this link. It logs you in once: {result['link']}\nCtrl-C ends the demo."
        hand_over(result, as_json, lambda _: print(invitation))
        sys.stdout.flush()

    if web:
        run_web_demo(swarms, keep, aloud=not as_json, ready=ready)
        return
    ended = run_demo(swarms, keep, aloud=not as_json)
    if as_json:
        print_json(ended)
