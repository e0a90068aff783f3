"""`lend --works-on` and `--knows`: validate the repository, and report what borrowers will be able to read."""

from __future__ import annotations

import shlex
from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from frontends.cli.node.notify import notify_command
from lending.coding.projects.knows import known_files
from lending.coding.projects.works_on import project_in
from lending.protocol.effects.agent_io import Pool
from lending.sandbox.sandbox import Sandbox
from wire.errors import UsageError
from zenmesh.client.restrictions import own_excludes
from zenmesh.coding.change_requests.commit_packing import file_of, rows_of
from zenmesh.coding.change_requests.own_repository import OwnRepository
from zenmesh.coding.project.project_file import FILE
from zenmesh.common.manifest import Kind, shown
from zenmesh.files import DirectoryError
from zenmesh.files.borrower.survey import DirectoryScan
from zenmesh.files.git.rules import Rules
from zenmesh.files.trees.errors import some
from zenmesh.files.trees.paths import IGNORE_FILE


def project_fields(table: Mapping[str, Any], given: Mapping[str, Any]) -> dict[str, Any]:
    """Compute the `base` and `notify` settings to save in a pool's config.toml table.

    If the pool needs a base branch and has none, the repository's current default branch is saved. The pool then
    keeps using that branch even if the repository's default changes.
    """
    fields: dict[str, Any] = {}
    source = "works_on" if table.get("works_on") else "knows" if table.get("follow") else ""
    if table.get(source) and not table.get("base"):
        try:
            fields["base"] = OwnRepository(Path(table[source]).expanduser()).default_branch()
        except DirectoryError as error:
            raise UsageError(f"--{source.replace('_', '-')}: {error}") from None
    if words := given.get("notify"):
        fields["notify"] = notify_command("--notify", shlex.join(words))
    return fields


def _base(pool: Pool, repository: OwnRepository) -> tuple[str, str]:
    """Return the name and latest commit of the branch that a pool's agents read. Raises DirectoryError."""
    ref = pool.start_ref(branch := pool.base or repository.default_branch())
    if pool.follow and not repository.commit_of(ref):  # the node handles later fetches
        repository.fetch(branch, ref)
    return branch, repository.tip(ref)


def knows_warnings(pool: Pool, sandbox: Sandbox) -> list[str]:
    """Return the warnings for a pool with `knows`. Raises UsageError if its repository cannot be used."""
    top, allowed = Path(pool.knows).expanduser(), "that your ignore rules do not exclude"
    try:
        if pool.works_on or not pool.follow:
            count = len(known_files(top, sandbox.hidden))
            return [f"borrowers can read every file in {pool.knows} {allowed} (currently {count:,})"]
        branch, commit = _base(pool, repository := OwnRepository(top))
        rows_of(repository, commit, sandbox.hidden)  # raises the same errors that every task would hit
    except DirectoryError as error:
        raise UsageError(f"--knows: {error}") from None
    return [f"borrowers can read every file pushed to {branch} {allowed}"]


def project_warnings(pool: Pool, sandbox: Sandbox) -> list[str]:
    """Return the warnings for a pool with `works_on`. Raises UsageError if its repository cannot be used."""
    warnings: list[str] = []
    try:
        repository = OwnRepository(Path(pool.works_on).expanduser())
        branch, commit = _base(pool, repository)
        rows, withheld = rows_of(repository, commit, sandbox.hidden)
        project = project_in(file_of(repository, commit, FILE), warnings.append)
    except (DirectoryError, UsageError) as error:
        raise UsageError(f"--works-on: {error}") from None
    paths = [row.path for row in rows if row.kind is not Kind.DIRECTORY]
    warnings.append(
        f"borrowers can read every file committed on {branch} in {pool.works_on} (currently {len(paths):,}), but not"
        " the history, other branches or uncommitted files"
    )
    if pool.follow:
        warnings.append(f"anyone who can push to {branch} can change those files, the setup command and the check")
    if names := _excluded_on_disk(repository.top, paths):
        warnings.append(f"borrowers can also read {names} until you commit your {IGNORE_FILE} on {branch}")
    if names := some([shown(path) for path in filter(Rules(own_excludes()).exclusion(), paths)]):
        warnings.append(
            f"borrowers can also read {names}, although your settings exclude them: commit a {IGNORE_FILE} on"
            f" {branch}"
        )
    if withheld:
        warnings.append(
            f"submodules and files that contain keys are not sent to agents: {some(list(map(shown, withheld)))}"
        )
    if not project.check:
        warnings.append(
            f'changes will not be checked: commit a {FILE} on {branch} with a line such as check = "make test"'
        )
    return warnings


def name_warnings(pool: Pool, pools: Iterable[Pool]) -> list[str]:
    """Warn if a pool for a different repository or branch has the same project name as this pool.

    Borrowers would find only one of the two projects.
    """
    return [
        f"{other.type} also uses the project name {pool.project}: choose a different name with --project NAME"
        for other in pools
        if other.project == pool.project != ""
        and ((other.works_on or other.knows) != (pool.works_on or pool.knows) or "" != other.base != pool.base != "")
    ]


def _excluded_on_disk(top: Path, paths: list[bytes]) -> str:
    """Format an abbreviated list of the `paths` that are excluded by ignore files in the working tree.

    The list is used in a warning, because the owner may assume that these paths are private. In fact, borrowers can
    read them: a pool applies only the ignore files that are committed on its base branch.
    """
    with suppress(DirectoryError, OSError):  # a bare repository has no working tree
        is_excluded = DirectoryScan(top.resolve(), repo=True, note=False).rules.exclusion()
        return some([shown(path) for path in paths if is_excluded(path)])
    return ""
