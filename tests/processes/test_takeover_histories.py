"""Random histories on real nodes: whatever a queen has acknowledged survives kills, pauses and partitions."""

import itertools
import random
import sys
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial

import pytest

from chaos.live.netns import Lan
from tests.support.forking import forked
from tests.support.processes import Federation, all_vote, patiently
from zenmesh import ZenmeshError

pytestmark = [pytest.mark.processes, pytest.mark.netns]

PATIENCE_S = 180
WORKER = """
from zenmesh.agent import agent

def pay(order):
    with open({ledger!r}, "a") as file:
        print(order, file=file)

@agent()
def refund(task):
    task.receive("due")
    task.once("pay", lambda: pay(task.input))
    return task.input

refund.run()
"""


class History:
    """A swarm on two machines, which users send refunds to. Two other members vote, and one runs the refunds."""

    def __init__(self, lan, federation, ledger):
        self.lan, self.tasks, self.stop = lan, {}, threading.Event()
        self.homes = [
            federation.home(name, partial(forked, netns=lan.names[at]))
            for at, name in enumerate(("shop", "spare", "bank", "third"))
        ]
        shop, spare, bank, third = self.homes
        self.pair, self.paused = (shop, spare), None
        (worker := ledger.with_name("refund.py")).write_text(WORKER.format(ledger=str(ledger)))
        for home in (bank, third, shop):
            home.init().configure(voting={"default": "approve"})
        bank.lend(type="refund", command=[sys.executable, str(worker)], mode="lines", closed=False)
        bank.create_federation()
        self.start(bank).wait_ready(PATIENCE_S)
        for home in (third, shop):
            home.join(bank.invite())
            self.start(home)
        shop.wait_ready(PATIENCE_S)
        shop.wait_until(lambda status: all_vote(status) and len(status["members"]) == 3, "three voters", PATIENCE_S)
        made = spare.cli("init", "--swarm", "shop", "--project", "demo", "--backup-of", shop.invite()).json
        self.start(spare.trust_all())
        shop.cli("backup", "add", made["request"])
        shop.wait_offered("refund")

    def start(self, home):
        return home.run(listen=[f"/ip4/{self.lan.ipv4(self.homes.index(home))}/tcp/4150"])

    def ask(self, operation, **fields):
        """Repeat a request at both machines until one of them acknowledges it."""
        for home, _ in zip(itertools.cycle(self.pair), patiently(PATIENCE_S, 0.1)):
            try:
                if home is not self.paused and home.status()["role"] == "queen":
                    return home.call(operation, fields)
            except (ZenmeshError, OSError) as error:
                if operation == "task/cancel" and getattr(error, "error_code", "") == "task_ended":
                    return None  # an earlier attempt has taken effect
        raise AssertionError(f"no queen has answered {operation}\n{self.pair[0].log()}\n{self.pair[1].log()}")

    def use(self):
        """Order refunds without a pause. Cancel every third one, and release the others."""
        for order in itertools.takewhile(lambda _: not self.stop.is_set(), itertools.count()):
            self.ask("memory/put", key=f"order-{order}", value=order)
            task = self.tasks[order] = self.ask("task/submit", type="refund", input=order, key=f"order-{order}")["id"]
            if order % 3:
                self.ask("task/send", task=task, name="due", value=True, key="due")
                self.ask("task/wait", task=task, wait_s=1)
            else:
                self.ask("task/cancel", task=task)

    def await_eligible(self):
        """Return the queen and its backup once that is eligible, and the users have made progress."""
        enough = len(self.tasks) + 2
        for _ in patiently(PATIENCE_S, 0.2):
            for queen, backup in (self.pair, self.pair[::-1]):
                with suppress(ZenmeshError, OSError):
                    status = queen.status()
                    rules = status.get("consensus", {}).get("protocol_version", 0)  # absent on a backup
                    is_ready = status["term"] > backup.status()["term"] and rules >= 9
                    if is_ready and queen.metrics()["node_backups_eligible"] and len(self.tasks) >= enough:
                        return queen, backup
        raise AssertionError(f"no eligible backup\n{self.pair[0].log()}\n{self.pair[1].log()}")

    def fail_queen(self, fault):
        """Return True if the backup has taken over. It may not, if it has lost its eligibility just before."""
        queen, backup = self.await_eligible()
        term = term_of(queen)
        if fault == "restart the backup, then kill":
            backup.kill()
            self.start(backup)
        if fault == "pause":
            self.paused = queen
            queen.pause()
        elif fault == "partition":
            self.lan.isolate(self.homes.index(queen))
        else:
            queen.kill()
        has_taken_over = any(term_of(backup) > term for _ in patiently(30, 0.2))
        if fault == "pause":
            queen.resume()
            self.paused = None
        elif fault == "partition":
            self.lan.heal()
        else:
            self.start(queen)
        return has_taken_over


def term_of(home):
    with suppress(ZenmeshError, OSError):
        return home.status()["term"]
    return 0


@pytest.mark.parametrize(
    ("seed", "takeovers"), [(5, 2), *(pytest.param(seed, 8, marks=pytest.mark.soak) for seed in (2, 3))]
)
def test_no_history_loses_an_acknowledged_change_or_pays_twice(tmp_path, seed, takeovers):
    faults = random.Random(seed).sample(["kill", "pause", "partition", "restart the backup, then kill"], 4)
    (ledger := tmp_path / "ledger").touch()
    with Lan(4) as lan, ThreadPoolExecutor() as pool, Federation(tmp_path) as federation:
        history = History(lan, federation, ledger)
        users = pool.submit(history.use)
        try:
            outcomes = map(history.fail_queen, itertools.islice(itertools.cycle(faults), 3 * takeovers))
            assert len(list(itertools.islice(filter(None, outcomes), takeovers))) == takeovers
        finally:
            history.stop.set()
        users.result()
        for order, task in history.tasks.items():
            # A lease that the lost queen had just received occupies the agent until it expires.
            rows = (history.ask("task/wait", task=task, wait_s=20) for _ in patiently(PATIENCE_S))
            ended = next(row for row in rows if row["state"] not in ("QUEUED", "RUNNING"))
            assert (order, ended["state"]) == (order, "DONE" if order % 3 else "CANCELLED")
            assert history.ask("memory/get", key=f"order-{order}")["values"] == {"shop": order}
        assert Counter(map(int, ledger.read_text().split())) == {order: 1 for order in history.tasks if order % 3}
