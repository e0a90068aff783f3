"""Run a project's setup and check without an agent, in the local sandbox or a lender's."""

from __future__ import annotations

from zenmesh.client.restrictions import restricted
from zenmesh.client.session import Session
from zenmesh.client.submission import data_fields, new_key_fields, option_fields, send_task
from zenmesh.client.task import Task
from zenmesh.coding.conversation.project import Project
from zenmesh.common.checker import CHECKER
from zenmesh.common.settings import TaskOptions


def submit_trial(session: Session, type_: str, title: str, options: TaskOptions) -> Task:
    """Submit a task that runs a project's setup and check commands without starting an agent.

    The project is `options["repo"]`, and the task runs in a pool of type `type_`. Raises UsageError or Rejected.
    """
    fields = new_key_fields() | {"type": type_} | data_fields(session, title)
    options = restricted(session, [type_], options)
    if type_ == CHECKER:
        options.pop("to", None)  # the settings file may list trusted lenders, but this runs locally
    else:
        fields["trial"] = True
    fields |= Project(session, [type_], options).fields | option_fields(session, options)
    return Task(session, send_task(session, fields))
