"""Decide which code each pool runs, and test new code before it replaces the code that is serving."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, nullcontext
from dataclasses import replace

from bootstrap.daemon.releases.release_check import Replaced, refusal_of
from bootstrap.daemon.releases.startup import (
    Outcome,
    add_startup_hint,
    declared_concurrency,
    declared_hosting,
    declared_revision,
    declared_schema,
    startup_problem,
)
from bootstrap.daemon.releases.store import Release, ReleaseStore, has_same_content
from bootstrap.daemon.worker_code import code_version, function_of
from bootstrap.home.config import concurrency_conflict
from lending.agents.pool import without_terms
from lending.agents.shared.process import UNSUPPORTED
from lending.protocol.effects.agent_io import Engine, Hold, Mode, Pool
from lending.sandbox.sandbox import Sandbox
from mesh.runtime.reporting import LOGGER
from wire.errors import UsageError, ZenmeshError


class Deployment:
    """One change of the code that a node's pools run. All methods block.

    `running` lists the pools that are serving. When `is_cancelled` returns True, the current test fails.
    `start_early` is tried first for a new pool: see `early_start.py`. `check_release` receives each tested pool,
    `check_ordinary` each pool that may have stopped being hosted, and `check_hosting` each pool whose agent's
    declaration of hosting is known. All three may raise ZenmeshError. Without `check_release`, the node checks the
    new code when it starts.
    """

    def __init__(
        self,
        store: ReleaseStore,
        sandbox: Sandbox,
        running: Sequence[Pool] = (),
        is_cancelled: Callable[[], bool] = lambda: False,
        start_early: Callable[[Pool], Outcome | None] = lambda pool: None,
        check_release: Callable[[Pool, Outcome, Replaced, Sandbox], None] | None = None,
        check_ordinary: Callable[[Pool], None] = lambda pool: None,
        check_hosting: Callable[[Pool], None] = lambda pool: None,
    ) -> None:
        self._check_hosting = check_hosting
        self._check_ordinary = check_ordinary
        self._check_release = check_release
        self._start_early = start_early
        self._store = store
        self._sandbox = sandbox
        self._running = {pool.type: pool for pool in running if not pool.hold}
        self._is_cancelled = is_cancelled
        self._releases: dict[str, Release] = {}
        self._checked: set[str] = set()  # the types that have passed `check_release`

    def resume(self, pools: Sequence[Pool]) -> tuple[Pool, ...]:
        """Return the pools of a starting node, each with the release that it ran before.

        A pool that has no matching release, for example because config.toml was edited, gets a new one. If it cannot
        be created, the node starts regardless. A pool is put on hold if its code differs from the last checked one.
        """

        def resumed(pool: Pool) -> Pool:
            try:
                new = self._with_code(pool, is_deployed=False)
            except ZenmeshError as error:
                LOGGER.error("agents of type %s have no release: %s", pool.type, error)
                return pool
            checked = self._store.checked().get(pool.type) if new.release else None
            if checked and not has_same_content(new.code_version, checked[:1]):
                return replace(pool.with_hosting(new.hosted), hold=Hold.UNCHECKED)
            return new

        with self._changing(pools):
            return tuple(map(resumed, pools))

    def deploy(self, pools: Sequence[Pool], types: Sequence[str] | None) -> tuple[Pool, ...]:
        """Return the pools, with new code for `types`, or for all types if it is None. Raises ZenmeshError.

        The new releases become current together, and only if all of them start.
        """
        with self._changing(pools):
            pools = tuple(self._with_code(pool, is_deployed=types is None or pool.type in types) for pool in pools)
            return tuple(self._test(pool) if self._needs_test(pool, types) else self._check(pool) for pool in pools)

    def deploy_one(self, pool: Pool, copies_code: bool = True) -> Pool:
        """Return a pool that is not serving yet, with a new release or else its current one. Raises ZenmeshError."""
        if not function_of(pool.command)[0]:
            return self._check(self._with_code(pool, is_deployed=True))
        with self._store.locked():
            pool = self._test(self._with_code(pool, is_deployed=copies_code))
            self._store.set_current(self._store.current() | self._releases, self._checked)
        return pool

    @contextmanager
    def _changing(self, pools: Sequence[Pool]) -> Iterator[None]:
        has_releases = self._store.exists() or any(function_of(pool.command)[0] for pool in pools)
        with self._store.locked() if has_releases else nullcontext():
            yield
            self._store.set_current(self._releases, self._checked)

    def _with_code(self, pool: Pool, *, is_deployed: bool) -> Pool:
        before, release = self._running.get(pool.type), self._store.current().get(pool.type)
        if pool.hold:  # its last release never runs, but tells whether its callers expect it to be hosted
            self._releases |= {pool.type: release} if release else {}
            return pool.with_hosting(release.hosted if release else None)
        is_function = bool(function_of(pool.command)[0])
        is_unchanged = before is not None and without_terms(settings_of(before)) == without_terms(pool)
        if before and is_unchanged and not (is_deployed or before.release or release):
            return replace(pool, code_version=before.code_version)
        if not is_function:
            return replace(pool, code_version=code_version(pool))
        if is_deployed or release is None or not release.fits(pool):
            release = self._store.create(pool, self._sandbox.hidden)
        self._releases[pool.type] = release
        return release.applied_to(pool)

    def _needs_test(self, pool: Pool, types: Sequence[str] | None) -> bool:
        if pool.hold:
            return False
        before = self._running.get(pool.type)
        restarts = before is None or without_terms(before) != without_terms(pool)
        if function_of(pool.command)[0]:
            return restarts or pool.type in (types or ())
        # `lend` tests other programs itself. Outside a closed sandbox, a test could modify the user's files.
        return types is None and before is not None and restarts and pool.mode is Mode.LINES and pool.confined

    def _check(self, pool: Pool) -> Pool:
        """Check the settings of a pool whose agents are not started for a test, and return the pool."""
        before = self._running.get(pool.type)
        if (before.hosted if before else pool.declared) and not (pool.hosted or pool.hold):
            self._check_ordinary(pool)
        if function_of(pool.command)[0] and not pool.hold:
            self._check_hosting(pool)
        return pool

    def _test(self, pool: Pool) -> Pool:
        """Start one of the pool's agents, and return the pool with the settings that its function declares."""
        if pool.engine is not Engine.LOCAL:
            return self._check(pool)
        outcome = (pool.type not in self._running and self._start_early(pool)) or self._start_apart(pool)
        self._raise_if_cancelled(pool)
        if problem := outcome.problem:
            function, _ = function_of(pool.command)
            what = f"failed to import {function}" if function else "the program failed to start"
            problem = add_startup_hint(problem, is_confined=pool.confined, is_declared=pool.declared)
            raise UsageError(refusal_of(pool, f"{what}: {problem}"))
        if (release := self._releases.get(pool.type)) is not None:
            release.record_hosted(outcome.hosted)
        pool = self._with_concurrency(pool, outcome.concurrency)
        declared = pool.with_hosting(outcome.hosted)
        if not declared.hosted:
            self._check_ordinary(pool)
        self._check_hosting(declared)
        if self._check_release is not None:
            self._check_release(declared, outcome, self._find_replaced(pool), self._sandbox)
            self._raise_if_cancelled(pool)
            self._checked.add(pool.type)
        return pool

    def _raise_if_cancelled(self, pool: Pool) -> None:
        if self._is_cancelled():
            raise UsageError(
                f"{pool.type} was not deployed, because another reload started while it was being tested"
            )

    def _find_replaced(self, pool: Pool) -> Replaced:
        ids, old = self._store.checked().get(pool.type, []), self._running.get(pool.type)
        if old is None and ids and (release := self._store.find(ids[0])) and release.fits(pool):
            old = release.applied_to(pool)
        return Replaced(old, ids)

    def _start_apart(self, pool: Pool) -> Outcome:
        outputs: list[str] = []
        problem = startup_problem(pool, self._sandbox, self._is_cancelled, outputs.append)
        output = "".join(outputs)
        declared = declared_schema(output), declared_hosting(output), declared_revision(output)
        return Outcome(problem, declared_concurrency(output), *declared)

    def _with_concurrency(self, pool: Pool, declared: int) -> Pool:
        release = self._releases.get(pool.type)
        if pool.sets_concurrency and pool.concurrency > 1 and not declared:
            raise UsageError(refusal_of(pool, UNSUPPORTED))
        if release is None:
            return pool
        if not pool.sets_concurrency and (conflict := concurrency_conflict(replace(pool, concurrency=declared))):
            hint = "To override the decorator, lend it with a lower concurrency"
            raise UsageError(refusal_of(pool, f"concurrency={declared}: {conflict}. {hint}"))
        release.record_concurrency(max(1, declared))
        return release.applied_to(pool)


def settings_of(pool: Pool) -> Pool:
    """Return `pool` without the fields that identify its code."""
    pool = replace(pool, concurrency=pool.concurrency if pool.sets_concurrency else 1)
    return replace(pool, code_version="", release="", released=(), libraries=())
