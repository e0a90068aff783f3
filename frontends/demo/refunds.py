"""The demo's main scenario: a typed agent streams, migrates, survives a crash, and calls another team's agent.

Files in the working directory stand in for a warehouse and a payment service. The agents run without a sandbox, so
the scenario is the same on every machine.
"""

from __future__ import annotations

import contextlib
import shutil
import signal
from collections.abc import Iterator
from pathlib import Path

from chaos.live.swarm import Swarm
from frontends.demo import billing as billing_agent
from frontends.demo import support
from frontends.demo.stage import Story, shop_of, until

TEAMS = ("shop", "billing", "search", "warehouse", "ads", "legal", "sales", "design")
_OPEN = "--open --env DEMO_SERVICES"
_SUBMIT = """zenmesh task submit --type support --input '{"order": 7}' --user ada --subtask-depth 1 --wait"""


def play(story: Story, swarms: list[Swarm]) -> None:
    """Run the scenario. The killed node is restarted before the end."""
    shop, billing = swarms[:2]
    first, second = swarms[:3][-2:]  # with two swarms, the shop lends first, because its node must not be killed
    for module in (support, billing_agent):
        source = Path(str(module.__file__))
        shutil.copyfile(source, shop_of(shop) / source.name)
    with story.step("billing offers a hosted agent: its steps and approvals stay on billing's node"):
        _lend(story, billing, shop, "refund", "-- billing:refund")
    with story.step(f"{first.name} lends spare capacity to the shop's support agent, a typed Python function"):
        _lend(story, first, shop, "support", "--no-hosted -- support:support")
    with contextlib.closing(story.start(shop, _SUBMIT)) as output:
        with story.step("the shop submits a ticket, and the agent streams its progress"):
            _show_until(story, output, support.WAITING)
        with story.step(f"in the middle of the task, the agent migrates to {second.name}"):
            _lend(story, second, shop, "support", "--no-hosted -- support:support")
            story.type(first, f"zenmesh migrate support-1 --to {second.name} --wait")
        _crash(story, shop, second)
        _approve(story, shop, billing)
        with story.step("the shop's command was running all along"):
            _show_until(story, output, None)
    with story.step("billing has its own record, and the payment has happened once"):
        story.type(billing, f"zenmesh task show {_first_task(billing)}")
        story.say("billing$ cat payments.txt", bold=True)
        story.say((shop_of(billing) / "payments.txt").read_text().rstrip())


def _lend(story: Story, lender: Swarm, shop: Swarm, type_: str, options: str) -> None:
    def is_free() -> bool:
        seen = shop.ask("agents")
        rows = seen.get("agents" if lender is shop else "offers", ())
        pools = (row for row in rows if (row["swarm"], row["type"]) == (lender.name, type_))
        return any(row.get("free") or row.get("state") == "free" for row in pools)

    story.type(lender, f"zenmesh lend {type_} --to shop --count 1 {_OPEN} {options}", quiet=True)
    until(is_free, f"{lender.name}'s agent is free")  # a task waits for an agent to start, but a migration would fail


def _show_until(story: Story, output: Iterator[str], last: str | None) -> None:
    for text in output:
        story.say(text)
        if last is not None and last in text:
            return


def _crash(story: Story, shop: Swarm, lender: Swarm) -> None:
    def is_elsewhere() -> bool:
        task = shop.call("task/list")["tasks"][0]
        return bool(task["state"] == "RUNNING" and task["swarm"] != lender.name)

    with story.step(f"{lender.name}'s node is killed (kill -9), and the task resumes from its stored steps"):
        assert lender.process is not None, "the node is running"
        story.say(f"{lender.name}$ kill -9 {lender.process.pid}", bold=True)
        lender.end(signal.SIGKILL)
        until(is_elsewhere, "the task has resumed")
        story.type(shop, f"zenmesh task show {_first_task(shop)}")
        lender.start()


def _approve(story: Story, shop: Swarm, billing: Swarm) -> None:
    with story.step("the parcel arrives, so the agent calls billing. Only billing sees the approval"):
        (shop_of(shop) / "returned-7").touch()
        until(lambda: billing.ask("question/list").get("questions"), "billing has a question")
        story.type(shop, "zenmesh task questions")
        story.type(billing, "zenmesh task questions")
        story.type(billing, f"zenmesh task answer {_first_task(billing)} yes", quiet=True)


def _first_task(swarm: Swarm) -> str:
    return str(swarm.call("task/list")["tasks"][0]["id"][:8])
