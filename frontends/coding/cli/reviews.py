"""`zenmesh review`: accept or reject the changes that other members have requested in your project."""

from __future__ import annotations

import shlex
import sys
from typing import TYPE_CHECKING, Annotated

from frontends.cli.asking import Result, home_of, node_of, print_json, print_result, typed_text, warn
from frontends.cli.console import say
from frontends.cli.options import CredentialsOption, JsonOption, NodeOption, argument, option
from frontends.coding.cli import pull_requests as pulls
from frontends.coding.cli import review_text
from frontends.coding.cli.task_changes import show_patch
from zenmesh import Client, UsageError
from zenmesh.client.session import session_of, without_none
from zenmesh.client.target import is_home
from zenmesh.common.coded_rows import warning_fields, warnings_in

if TYPE_CHECKING:
    from zenmesh.coding.change_requests.proposal import Proposal

ReviewArgument = Annotated[str, argument("ID", "The review ID or the request ID, or a prefix of either.")]
CommentOption = Annotated[
    str | None, option("--comment -m TEXT", "Add a comment for the borrower. Use - to read standard input.")
]


def list_(
    all_: Annotated[bool, option("--all", "Include completed reviews.")] = False,
    home: NodeOption = None,
    credentials: CredentialsOption = None,
    as_json: JsonOption = False,
) -> None:
    """List the changes that are awaiting your review. This is the default subcommand of `zenmesh review`."""
    print_result(node_of(home, credentials).call("review/list", {"all": all_}), as_json, review_text.show_reviews)


def show(
    review: Annotated[
        str | None, argument("ID", "The review ID or the request ID. Default: the oldest pending review.")
    ] = None,
    patch: Annotated[bool, option("--patch", "Print only the diff, for `git apply`.")] = False,
    home: NodeOption = None,
    credentials: CredentialsOption = None,
    as_json: JsonOption = False,
    commits: Annotated[bool, option("--commits", "Print each of the agent's commits with its own diff.")] = False,
) -> None:
    """Show a review's request, check, cost, commits and diff."""
    from zenmesh.coding.change_requests.proposal import Proposal

    if commits and (patch or as_json):
        raise UsageError("--commits cannot be used with --patch or --json")
    node, notes = node_of(home, credentials), list[str]()
    row = node.call("review/show", {"review": _oldest_waiting(node) if review is None else review})
    proposal = Proposal.of_review(row, session_of(node).chunks(), notes.append)
    notes += proposal.unreadable() if proposal else []
    row |= warning_fields(dict.fromkeys([*warnings_in(row), *notes]))
    row["commits"] = [commit.message for commit in proposal.commits] if proposal else []
    if commits:
        _show_commits(row, proposal)
        return
    diff, is_cut = (proposal.diff(), False) if proposal else ((row["diff"] or "").encode(), row["diff_cut"])
    if patch and (is_cut or not diff):
        raise UsageError(f"review {row['id'][:8]} is {review_text.state_text(row)}, and its diff is no longer stored")
    if as_json:
        print_json({**row, "diff": diff.decode(errors="surrogateescape") or None, "diff_cut": is_cut})
    elif patch:
        show_patch(diff)
        for warning in row["warnings"]:
            warn(f"warning: {warning}")
    else:
        review_text.show_review(row)
        if diff:
            show_patch(diff, exact=False)
        sys.stdout.flush()
        for line in review_text.footer_lines(row, is_cut):
            warn(line)


def accept(
    review: ReviewArgument,
    branch: Annotated[
        str | None, option("--branch NAME", "The name of the new branch. Default: zenmesh/SWARM-ID.")
    ] = None,
    comment: CommentOption = None,
    home: NodeOption = None,
    credentials: CredentialsOption = None,
    as_json: JsonOption = False,
    pr: pulls.PrOption = False,
    pr_base: pulls.BaseOption = None,
    pr_allow: pulls.AllowOption = None,
    pr_draft: pulls.DraftOption = False,
) -> None:
    """Accept a change and create a branch for it. Your files and other branches are not modified."""
    if branch == "":
        raise UsageError("--branch must not be empty")
    fields = without_none(review=review, branch=branch, comment=comment and typed_text(comment))
    node = node_of(home, credentials)
    if not (publisher := pulls.Publisher.of(pr, branch, pr_base, pr_allow, pr_draft)):
        print_result(node.call("review/accept", fields), as_json, _show_accepted)
        return
    if credentials or not is_home(home):
        raise UsageError("--pr pushes from the project's repository, so it must be run on the node's machine")
    from bootstrap.daemon.pools_file import known_pools

    row = node.call("review/show", {"review": review})
    pool = next((pool for pool in known_pools(home_of(home)) if pool.type == row["type"]), None)
    base = pool.base if pool else ""
    publisher.check_review(row, base)
    if row["state"] == "accepted":  # the local branch exists, so --branch names only the remote branch
        fields.pop("branch", None)
    row = node.call("review/accept", {**fields, "inert": True})
    print_result({**row, "pull_request": publisher.review(row, base)}, as_json, _show_accepted)
    if pool and not (pool.follow or as_json):
        say(
            f"{pool.type} will see this change once it is merged and you have pulled it. To fetch merged changes"
            f" automatically, run `zenmesh lend {pool.type} --follow`"
        )


def reject(
    review: ReviewArgument,
    comment: CommentOption = None,
    home: NodeOption = None,
    credentials: CredentialsOption = None,
    as_json: JsonOption = False,
) -> None:
    """Reject a change. Tasks that depend on it will not start."""
    row = node_of(home, credentials).call(
        "review/reject", without_none(review=review, comment=comment and typed_text(comment))
    )
    print_result(row, as_json, lambda row: say(f"rejected review {row['id'][:8]} from {row['swarm']}"))


def send_back(
    review: ReviewArgument,
    comment: CommentOption = None,
    home: NodeOption = None,
    credentials: CredentialsOption = None,
    as_json: JsonOption = False,
) -> None:
    """Send a change back to the agent for more work. Your comment becomes the prompt for its next turn."""
    if not (comment and comment.strip()):
        raise UsageError('a comment is required: describe what to change with --comment "TEXT"')
    row = node_of(home, credentials).call("review/send-back", {"review": review, "comment": typed_text(comment)})
    print_result(row, as_json, _show_sent_back)


def _oldest_waiting(node: Client) -> str:
    for row in node.call("review/list", {"all": False})["reviews"]:
        if row["state"] == "waiting":
            return str(row["id"])
    raise UsageError("no changes are awaiting your review: run `zenmesh review --all` to list completed reviews")


def _show_commits(row: Result, proposal: Proposal | None) -> None:
    if proposal is None:
        raise UsageError(
            f"review {row['id'][:8]} is {review_text.state_text(row)}, and its commits are no longer stored"
        )
    if not proposal.commits:
        say("the branch will contain a single commit with the whole diff, instead of the agent's commits")
    for number, (message, diff) in enumerate(proposal.commit_diffs(), 1):
        review_text.show_commit(number, message)
        if diff:
            show_patch(diff, exact=False)


def _show_accepted(row: Result) -> None:
    say(f"accepted review {row['id'][:8]} from {row['swarm']}")
    say(f"created branch {row['branch']} ({row['commit'][:8]}) in {row['repo']}")
    for one in row.get("builds_on", ()):
        say(f"the branch includes {one['branch']} ({one['commit'][:8]}), which you accepted earlier")
    for warning in review_text.warnings_of(row):
        warn(f"warning: {warning}")
    if "pull_request" in row:
        pulls.show_pull_request(row["pull_request"])
    else:
        say("nothing was merged or pushed. Run your tests on the branch, then open a pull request or merge it:")
        say(f"  zenmesh review accept {row['id'][:8]} --pr")
        say(f"  {shlex.join(['git', '-C', row['repo'], 'merge', row['branch']])}")


def _show_sent_back(row: Result) -> None:
    say(f"sent review {row['id'][:8]} from {row['swarm']} back to the agent. The result will arrive as a new review")
    if row.get("note"):
        warn(row["note"])
