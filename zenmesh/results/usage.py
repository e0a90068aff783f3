"""Spending, and the runs of a lender's agents."""

from typing import Literal, NotRequired, TypedDict

from zenmesh.results.tasks import ModelCost, Tokens

RunState = Literal["running", "done", "failed", "lost", "stopped", "moved", "suspended"]


class Spent(TypedDict):
    """The token usage for one day, swarm and agent type."""

    day_ms: int
    """The start of the day, in UTC."""
    swarm: str
    """The borrower in `lent`, or the lender in `borrowed`."""
    type: str
    """The agent type."""
    input_tokens: int
    """The number of tokens sent to the model, including cached tokens."""
    output_tokens: int
    """The number of tokens that the model generated."""
    tokens_per_day: int | None
    """In `lent`: the borrower's daily token quota; null if there is none."""
    cost: ModelCost
    """The estimated model cost."""
    usd_per_day: float | None
    """The borrower's daily quota in US dollars; null if there is none."""
    unpriced_tokens_per_day: int | None
    """The borrower's daily token quota for models with no known price; null if there is none."""
    own: NotRequired[bool]
    """In `borrowed`: whether the work ran on your own agents. If so, it is also listed in `lent`."""


class Spending(TypedDict):
    """Token usage, both on this node's agents (as a lender) and by this node's tasks (as a borrower)."""

    lent: list[Spent]
    """Daily usage on this node's agents."""
    borrowed: list[Spent]
    """Daily usage by the tasks that this node submitted."""


class MonthAmount(Tokens):
    """A month's total usage for one group.

    Of `swarm`, `type` and `model`, only the fields used for grouping are present.
    """

    swarm: NotRequired[str | None]
    """The borrower in `lent`, or the lender in `borrowed`."""
    type: NotRequired[str]
    """The agent type."""
    model: NotRequired[str | None]
    """The model's name; null if unknown, which is always the case in `borrowed`."""
    cost: ModelCost
    """The estimated model cost."""


class MonthTotals(TypedDict):
    """A month's usage as a lender or as a borrower.

    Each list is a breakdown of `total`, sorted with the highest cost first.
    """

    total: MonthAmount
    """The total for the month."""
    by_swarm: list[MonthAmount]
    """One total for each swarm."""
    by_type: list[MonthAmount]
    """One total for each agent type."""
    by_model: list[MonthAmount]
    """One total for each model."""
    rows: list[MonthAmount]
    """One total for each combination of swarm, agent type and model."""


class MonthSpending(TypedDict):
    """The token usage in one calendar month (UTC)."""

    month: str
    """The reported month, such as `2026-03`."""
    months: list[str]
    """All months that have totals, oldest first."""
    lent: MonthTotals
    """Usage on this node's agents, including this swarm's own tasks."""
    borrowed: MonthTotals
    """Usage on other swarms' agents."""


class LentCounts(TypedDict):
    """Counts of a run's commands, files and hosts.

    They remain accurate even if the detailed lists are truncated or deleted.
    """

    commands: int
    """The number of commands that were run."""
    files: int
    """The number of changed files."""
    hosts: int
    """The number of hosts that the run connected to."""
    refused_hosts: int
    """The number of hosts that the run was denied access to."""


class LentProgress(TypedDict):
    """The progress of a run on this node's agents. The counts include only the edits that the agent has reported."""

    branch: str | None
    """The pool's base branch, if the agent works on your project; otherwise null."""
    files_changed: int
    """The number of changed files."""
    added: int
    """The number of lines added."""
    removed: int
    """The number of lines removed."""
    checking: bool
    """Whether the project's check is running."""


class LentRun(TypedDict):
    """One attempt at a task by one of this node's agents."""

    task: str
    """The task ID, which the borrower chose."""
    borrower: str
    """The swarm that submitted the task."""
    type: str
    """The agent type."""
    agent: str
    """The agent's name on this node."""
    summary: str
    """The beginning of the task's input."""
    started_ms: int
    """When the run started."""
    ended_ms: int | None
    """When the run ended; null while it is running."""
    state: RunState
    """`running`, or how the run ended."""
    error: str | None
    """Why the run did not succeed; otherwise null."""
    models: list[str]
    """The models that the run used."""
    hosts: list[str]
    """The hosts that the run connected to through the gateway, as `HOST:PORT`."""
    usage: Tokens | None
    """The model tokens used; null if there were none."""
    cost: ModelCost | None
    """The estimated model cost; null if no tokens were used."""
    refused_hosts: list[str]
    """The hosts that the run was denied access to."""
    counts: LentCounts
    """Totals of the run's commands, files and hosts."""
    deleted: bool
    """Whether the details were deleted because the borrower removed the task or left the federation."""
    progress: NotRequired[LentProgress]
    """The work so far. Only present while the task is running."""
    commands: NotRequired[list[str]]
    """From `lent/show`: the first 500 commands that were run."""
    files: NotRequired[list[str]]
    """From `lent/show`: the first 500 changed files."""
    read_only: bool
    """Whether the task is a question, which changes no files."""
    question: NotRequired[str]
    """From `lent/show`: the full text of a question, up to 16,000 bytes."""


class LentRuns(TypedDict):
    """The runs on this node's agents."""

    runs: list[LentRun]
    """The matching runs, newest last."""
    next: int | None
    """The cursor to pass as `before` for older runs; null on the last page."""
