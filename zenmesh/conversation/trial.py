"""Submits a project's set-up and check without an agent: to the own sandbox, or to a lender's."""

from __future__ import annotations

import zenmesh._conversation_list as listing
from zenmesh._checker import CHECKER
from zenmesh._project import NEEDS
from zenmesh._session import Session
from zenmesh._settings import TaskOptions
from zenmesh._submission import data_fields, new_key, option_fields
from zenmesh._task import Task
from zenmesh._version import node_too_old
from zenmesh.conversation.project import Project
from zenmesh.conversation.settings import restricted


def submit_trial(session: Session, type_: str, title: str, options: TaskOptions) -> Task:
    """Have a pool of this type try the project in `options["repo"]`. Raises UsageError and Rejected."""
    fields = {"key": new_key(), "type": type_} | data_fields(session, title)
    options = restricted(session, [type_], options)
    if type_ == CHECKER:
        options.pop("to", None)  # her settings may name the lenders that she trusts
    elif session.has(NEEDS):
        fields["trial"] = True
    else:
        raise node_too_old("a check at a lender")
    fields |= Project(session, [type_], options).fields | option_fields(session, options)
    return Task(session, listing.submit(session, fields))
