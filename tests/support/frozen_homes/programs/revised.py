"""A worker with a revision, whose input has an unset field and a file. See `durable.py`."""

import pydantic
from durable import record

from zenmesh.agent import agent


class Change(pydantic.BaseModel):
    label: str
    address: str = ""


@agent(revision=2)
def work(task, change: Change):
    task.step("pay", record, change.label, "pay", once=True)
    task.ask("Approve?", answer_type=bool, to="caller")
    return [task.revision, sorted(change.model_fields_set), (task.dir / "note").read_text()]
