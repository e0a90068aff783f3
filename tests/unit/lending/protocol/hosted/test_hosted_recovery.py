"""A request to a hosted agent ends, also where its owner has a backup or its messages cross."""

from lending.protocol.commands import TaskWait
from tests.support.backed import SPARE, backed, swap_roles
from tests.support.borrower import submit
from tests.support.hosting import hosted
from tests.support.lenders import ask
from wire.time import SECOND


def test_a_busy_owner_does_not_send_a_request_to_its_backups_pool():
    sim, agents = backed(**dict.fromkeys(("alpha", SPARE), (hosted(),)))
    swap_roles(sim)
    agents.takes = SECOND
    tasks = [submit(sim, "beta") for _ in range(3)]
    assert [ask(sim, "beta", TaskWait(task=task["id"], wait_s=60))["state"] for task in tasks] == ["DONE"] * 3
    assert [run.host for run in agents.runs] == [SPARE] * 3
