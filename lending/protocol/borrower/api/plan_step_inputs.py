"""Decides whether a rerun of a plan can reuse a step's earlier task. It can if all the step's inputs are unchanged.

The earlier task is looked up by the step's key. Some inputs are not stored in the task in their original form, so the
key is a hash of those inputs. The remaining inputs are compared with the stored task's fields.

Limits do not count as inputs, because they can stop a task but cannot change its result.
"""

from __future__ import annotations

from msgspec.structs import replace

from lending.protocol.borrower.records.task import Task
from lending.protocol.common import agent_options
from lending.protocol.effects.agent_io import Project
from wire import cbor
from wire.ids import sha256


def step_key(task: Task, text: bytes) -> str:
    """Return the task key for a plan step. A later run of the plan uses this key to find the step's task."""
    if task.merges:  # the name and the agent type of a merge depend on other steps
        return f"plan/{sha256(cbor.encode([task.in_plan, task.origin, task.after])).hex()}"
    asked = task.in_plan, task.name, task.type, text, task.origin, task.after, task.model, task.effort
    attempts = [task.comparison.best_of, task.comparison.types] if task.comparison else []
    check = task.project.check if task.project else ""
    return f"plan/{sha256(cbor.encode([*asked, task.swarms, check, *attempts])).hex()}"


def changed_inputs(old: Task, new: Task) -> list[str]:
    """Return the names of the inputs that differ between a step's old and new task. Dependencies are not compared."""
    was, now = old.project or Project(), new.project or Project()
    differs = {
        "files": new.repo and old.files != new.files,
        "history": old.history != new.history,
        "setup": (was.setup, was.setup_files) != (now.setup, now.setup_files),
        "check": was.check != now.check,
        "services": was.services != now.services,
        "env": was.env != now.env,
        "image": was.image.partition("@")[0] != now.image.partition("@")[0],  # a moved tag does not rerun a step
        "read_only": old.read_only != new.read_only,
        "before_acceptance": old.before_acceptance != new.before_acceptance,
    }
    differs |= {name: getattr(old.options, name) != getattr(new.options, name) for name in agent_options.NAMES}
    if old.key != new.key and not new.merges:
        as_old = replace(new, type=_types(old)[0])  # the digest covers type and text
        as_old.describe()
        differs |= {
            "text": as_old.digest != old.digest,
            "type": _types(old) != _types(new),
            "swarm": old.swarms != new.swarms and not old.works_on,  # such a task records its lender in `swarms`
            "repository": old.origin != new.origin,
            "model": old.model != new.model,
            "effort": old.effort != new.effort,
            "best_of": _attempts(old) != _attempts(new),
        }
    return [name for name, has_changed in differs.items() if has_changed]


def _types(task: Task) -> tuple[str, ...]:
    return task.comparison.types if task.comparison else (task.type,)


def _attempts(task: Task) -> int:
    return task.comparison.best_of if task.comparison else 1
