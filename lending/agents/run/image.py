"""Switches a run's agent to its project's image, and reports the pull's progress to the borrower."""

from __future__ import annotations

import math
from collections.abc import Callable

import trio

from lending.agents.context import AgentContext
from lending.protocol.effects.agent_io import RunProgress, RunTask
from lending.sandbox.images.manifests import BadImage, ImageUnavailable
from zenmesh.coding.images.names import parse

LINE_S = 10.0  # the minimum interval between output lines about one stage of a pull


async def enter_image(context: AgentContext, order: RunTask, name: str, say: Callable[[str], None]) -> None:
    """Pull the container image `name` if needed, and run the agent's future processes in it.

    Every update from the pull is reported as the task's progress. To keep the task's output short, only some updates
    are also passed to `say`. Raises ZenmeshError and OSError.
    """
    short, stage, said = parse(name).tagged, "", -math.inf

    def tell(progress: str) -> None:
        nonlocal stage, said
        context.report(RunProgress(run=order.run, permille=0, note=f"pulling its image: {progress}"))
        if not (stage and progress.startswith(stage)) or trio.current_time() - said >= LINE_S:
            stage, said = progress.partition(",")[0], trio.current_time()
            say(f"pulling the image {short}: {progress}")

    try:
        await context.use_image(name, tell)
    except (BadImage, ImageUnavailable) as error:
        raise type(error)(f"cannot use the image {short}: {error}") from None
    finally:
        if stage:
            context.report(RunProgress(run=order.run, permille=0))
