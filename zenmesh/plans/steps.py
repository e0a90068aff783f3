"""Convert a plan file's steps for `plan/run`: resolve agent types, upload files, and insert merge steps."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from shlex import quote
from typing import TYPE_CHECKING, Any

from zenmesh.client.projects import find_project
from zenmesh.client.restrictions import has_coding_agent, within
from zenmesh.client.session import Session
from zenmesh.client.submission import TaskOptions, as_list, file_fields, place_fields, type_fields
from zenmesh.coding.images.choosing import with_image
from zenmesh.coding.project.project_file import project_fields
from zenmesh.common.checker import CHECKER
from zenmesh.common.policy import allowed_text
from zenmesh.common.settings import SETTINGS, Derived, inherit, offered_by
from zenmesh.errors import Rejected, UsageError
from zenmesh.plans.plan_file import PlanFile, Step, suggestion

if TYPE_CHECKING:
    from zenmesh.plans.base import Bases
    from zenmesh.results import Agents, PlanStepInfo

MAX_COMMAND = 4096  # the node's limit, in characters
# This prompt is part of the identity of a merge step. If it changed, a resumed plan would repeat its merges.
RESOLVE = "Resolve the merge conflicts in this repository, and mend what the merge broke. Keep every task's work."
_SETTINGS = {setting.spelling("plan"): setting.name for setting in offered_by("plan")}  # keyed by field name
_CONVERTED = ("repo", "exclude", "include", "history", "swarm", "needs")  # the rest is passed on unchanged


@dataclass(frozen=True)
class Merge(Step):
    """A plan step that merges the changes of parallel steps.

    It runs an agent only if there is a conflict or a check fails.
    """

    merged: tuple[Mapping[str, Any], ...] = ()  # the fields of every step in the file whose changes it includes


def with_merges(steps: Sequence[Step]) -> list[Step]:
    """Return `steps` with merge steps inserted, so that the changes to each repository end up in one final step.

    A step starts from the changes of its nearest dependencies in the same repository. These may be indirect
    dependencies, reached through steps in other repositories. If a step has more than one such dependency, a merge
    step is inserted before that step. The merge step uses the same agent type as the step that follows it.
    """
    result: list[Step] = []
    above: dict[str, set[str]] = {}  # for each step: its direct and indirect dependencies that have a repository
    repos: dict[str, Path | None] = {}
    merges: dict[frozenset[str], str] = {}
    names = {step.name for step in steps}

    def add(step: Step) -> None:
        result.append(step)
        repos[step.name] = step.repo
        above[step.name] = {one for need in step.needs for one in (need, *above[need]) if repos[one]}

    def joined(candidates: set[str], like: Step) -> list[str]:
        """Find or create a step that combines the changes of the steps named in `candidates`.

        Only candidates that use the same repository as the step `like` count. If none of them already includes the
        changes of all the others, a merge step is added.

        Returns a list that contains the resulting step's name, or an empty list if no candidate uses that repository.
        """
        own = {name for name in candidates if repos[name] == like.repo}
        newest = frozenset(own - {one for name in own for one in above[name]})
        if len(newest) > 1 and newest not in merges:
            free = (name for number in range(1, len(repos) + 2) if (name := f"merge-{number}") not in names)
            names.add(merges.setdefault(newest, next(free)))
            needs = tuple(name for name in repos if name in newest)
            merged = tuple(step.fields for step in steps if step.name in own)
            add(Merge(merges[newest], _merge_fields(like), needs, like.repo, merged))
        return [merges[newest]] if len(newest) > 1 else list(newest)

    for step in steps:
        earlier = {one for need in step.needs for one in (need, *above[need])}
        start = joined(earlier, step) if step.repo else []
        add(replace(step, needs=tuple(dict.fromkeys([*step.needs, *start]))))
    for last in {step.repo: step for step in steps if step.repo}.values():
        joined(set(repos), last)
    return result


def _merge_fields(like: Step) -> dict[str, Any]:
    """Return the fields of a merge step, which inherits its settings and agent type from the step `like`.

    The setup and check commands are added later, by `step_fields()`.
    """
    parent = {_SETTINGS[key]: value for key, value in like.fields.items() if key in _SETTINGS}
    inherited = inherit(Derived.MERGE, parent, {}, {})
    fields = {SETTINGS[name].spelling("plan"): value for name, value in inherited.items()}
    return fields | {"text": RESOLVE, "type": as_list(like.fields.get("type"))[:1]}


def _all_commands(merge: Merge, key: str, project: Mapping[str, object]) -> str:
    """Return one command that runs the setup or check commands of all merged steps. Raises UsageError.

    Each step's command runs in its own shell, so that `cd`, `exit` and variables do not affect later commands.
    """
    named = (str(fields.get(key, project.get(key, ""))) for fields in merge.merged)
    commands = [command for command in dict.fromkeys(named) if command.strip()]
    joined = commands[0] if len(commands) == 1 else "\n".join(f"sh -ec {quote(one)}" for one in commands)
    if len(joined) > MAX_COMMAND:
        why = f"the combined commands exceed {MAX_COMMAND:,} characters: move them into a script in the repository"
        raise UsageError(
            f"the merge of {', '.join(merge.needs)} runs the {key} command of every preceding step, but {why}"
        )
    return joined


def with_types(file: PlanFile, agents: Agents, last_run: Sequence[PlanStepInfo] = ()) -> list[Step]:
    """Return the plan's steps, with an agent type filled in for each step that does not specify one.

    If the step's swarm offers exactly one agent type, that type is used. Otherwise, the step's type from the plan's
    previous run is used, because a step that is already done does not need an available agent. Raises UsageError if
    neither applies.
    """
    before = {row["name"]: row for row in last_run}
    steps, offered = [], [(one["swarm"], one["type"]) for one in (*agents["offers"], *agents["agents"])]
    for step in file.steps:
        if "project" in step.fields:
            steps.append(_at_project(file, step, agents))
            continue
        swarms = step.fields.get("swarm", ())
        types = sorted({type_ for swarm, type_ in offered if swarm in swarms and type_ != CHECKER})
        if len(types) != 1 and (row := before.get(step.name)) and row["swarm"] in (None, *swarms):
            types = [row["type"]]
        if "type" not in step.fields and len(types) != 1:
            offers = (
                f"offers several agent types: set type to one of {', '.join(types)}"
                if types
                else "is not offering any agents"
            )
            others = "" if types else suggestion(swarms[0], sorted(dict(offered)))
            if not types and (allowed := agents.get("allowed_types")) is not None:
                others += f"; {allowed_text(allowed)}"
            file.fault(("steps", step.name, "swarm"), f"{' or '.join(swarms)} {offers}{others}")
        for key in ("repo", "setup", "check") if works_on(step, types, agents) else ():
            if key in step.fields:
                file.fault(
                    ("steps", step.name, key),
                    f"{key} cannot be used with an agent that works on its lender's project",
                )
        steps.append(
            step if "type" in step.fields or not types else replace(step, fields={**step.fields, "type": types[0]})
        )
    file.raise_faults()
    return steps


def _at_project(file: PlanFile, step: Step, agents: Agents) -> Step:
    """Return a copy of a step that specifies a `project`, with that project's agent type and swarm filled in."""
    try:
        project = find_project(step.fields["project"], agents["projects"])
    except (Rejected, UsageError) as error:
        file.fault(("steps", step.name, "project"), str(error))
        return step
    question = {} if project["takes_changes"] else {"read_only": True}
    return replace(step, fields={**step.fields, **question, "type": project["type"], "swarm": [project["owner"]]})


def with_restrictions(file: PlanFile, steps: Sequence[Step], agents: Agents, rules: Mapping[str, Any]) -> list[Step]:
    """Apply the restrictions from the user's settings file to the steps. Raises UsageError.

    The restrictions apply even to a step without a repository, if one of its dependencies has a repository. This is
    because a step receives the diffs of its dependencies.
    """
    rules, result, with_files = dict(rules), list[Step](), set[str]()
    if most := rules.pop("conversation_usd", None):  # a step is a conversation of one turn
        rules["max_usd"] = min(most, rules.get("max_usd", most))
    keys = {name: SETTINGS[name].spelling("plan") for name in rules}
    for step in steps:
        bound = {}
        if step.repo or not with_files.isdisjoint(step.needs):
            with_files.add(step.name)
        if step.name in with_files or has_coding_agent(agents, as_list(step.fields.get("type"))):
            try:
                bound = within(rules, {name: step.fields.get(key) for name, key in keys.items()}, strict=True)
            except Rejected as refusal:
                file.fault(("steps", step.name, "swarm"), str(refusal))
        result.append(replace(step, fields={**step.fields, **{keys[name]: one for name, one in bound.items()}}))
    file.raise_faults()
    return result


def works_on(step: Step, types: Sequence[str], agents: Agents) -> bool:
    """Return True if the step will work on a lender's own project, rather than on files that the user sends.

    That is the case if at least one agent matches the step, and every matching agent works on its lender's project.
    """
    types, swarms = as_list(step.fields.get("type")) or types, step.fields.get("swarm")
    rows = [one for one in (*agents["offers"], *agents["agents"]) if one["type"] in types]
    return {bool(one.get("works_on")) for one in rows if not swarms or one["swarm"] in swarms} == {True}


def step_fields(session: Session, steps: Sequence[Step], bases: Bases | None = None) -> list[dict[str, object]]:
    """Return the steps in the format of `plan/run`, uploading each repository once.

    `bases` may substitute the files from the plan's previous run.
    """
    sent: dict[str, Mapping[str, object]] = {}
    for repo in dict.fromkeys(step.repo for step in steps if step.repo):
        sent |= _send(session, repo, [step for step in steps if step.repo == repo], bases)
    rows = []
    for step in steps:
        fields: Mapping[str, Any] = step.fields
        plain = {key: value for key, value in fields.items() if key in _SETTINGS and key not in _CONVERTED}
        options = {**sent.get(step.name, {}), **plain}
        options |= type_fields(fields["type"])
        if isinstance(step, Merge):
            options |= {key: _all_commands(step, key, sent[step.name]) for key in ("setup", "check")}
        row = {"name": step.name, "text": fields["text"], "needs": step.needs, "merge": isinstance(step, Merge)}
        rows.append({**row, "options": options | ({"swarms": fields["swarm"]} if "swarm" in fields else {})})
    return rows


def _send(session: Session, repo: Path, steps: Sequence[Step], bases: Bases | None) -> dict[str, dict[str, object]]:
    """Upload a repository, and return the file-related request fields for each step that uses it."""
    first, names = steps[0].fields, [step.name for step in steps]
    files: TaskOptions = {"repo": repo, "history": first.get("history", False)}
    files |= {"exclude": first.get("exclude", ()), "include": first.get("include", ())}
    own_checks = all("check" in step.fields or isinstance(step, Merge) for step in steps)
    agents = [(one, step.fields.get("swarm", ())) for step in steps for one in as_list(step.fields.get("type"))]
    fields = project_fields(repo, session.warn, own_checks)
    fields = with_image(session, fields, repo, agents) | place_fields(repo)
    fields |= file_fields(session, files, None, session.chunks)
    chosen = bases.choose(repo, str(fields["origin"]), str(fields["files"]), names) if bases else {}
    return {name: {**fields, **chosen.get(name, {})} for name in names}
