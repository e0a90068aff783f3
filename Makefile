# zenmesh: every target sets up what it needs (venv, locked dependencies). `make` alone lists them.
PYTHON ?= python3
VENV := .venv
BIN := $(VENV)/bin
PIP := $(BIN)/python -m pip install --quiet --disable-pip-version-check --no-deps
INSTALLED := $(VENV)/.installed
READY := $(VENV)/.ready
JOBS ?= 2
# Without the unit tests that start processes or simulate whole federations.
FAST := tests/unit tests/laws tests/golden tests/code $(addprefix --ignore=tests/unit/,agents chaos cli files protocol)
# To trace branches doubles the time of a test. Tests with random examples are not traced: they take branches by luck.
UNTRACED := untraced or hypothesis
CORE := $(addprefix tests/unit/,wire crdt crdt_types sync consensus) tests/golden \
	$(patsubst %,tests/laws/test_%.py,directory_laws shared_laws sync_quiet transfer_laws wire_statements)
# The other tests that need no real time.
PURE := tests/unit/protocol tests/unit/chaos \
	$(filter-out $(CORE) %/test_same_history.py,$(wildcard tests/laws/test_*.py tests/simulation/test_*.py))
REAL_TIME := tests $(addprefix --ignore=,$(CORE) $(PURE) tests/interop tests/model)
MUTANTS := $(VENV)/mutants
SEED ?= 1
SAMPLE ?= 150
MINUTES ?= 45

# Modules are compiled when they are first used, and each node would do that again.
unexport PYTHONDONTWRITEBYTECODE

# `make check` and `make test` run two things at once, so the output of a failure may be far from the end. Each failed
# test (tests/conftest.py) and each failed `step` adds a line to a list, which `together` prints last.
FAILURES := $(abspath $(VENV))/failures
step = echo "$(1)"; $(1) || { echo "FAILED $(1)" >>"$${ZENMESH_FAILURES:-/dev/null}"; exit 1; }
together = : >"$(FAILURES)"; ZENMESH_FAILURES="$(FAILURES)" $(MAKE) --no-print-directory --keep-going --jobs=2 $(1) \
	|| { echo; sort -u "$(FAILURES)"; exit 1; }

.PHONY: help run test test-fast test-real-time test-rest test-core test-pure test-root downloads interop check lint bench bench-long targets soak mutants clean

help:
	@echo "make run      the main job on this machine: a failing test goes to a lent coding agent, and a branch comes back"
	@echo "make check    lint, types, import contract, and the fast tests with few examples"
	@echo "make test     lint, types, import contract and every test; those of wire/, crdt/ and consensus/ take every branch there"
	@echo "make test-root  the tests that need root: network namespaces, files of other users"
	@echo "make interop  tests against other programs: coding agents, MCP, Hive Mind, LangGraph, Ray, a peer in JavaScript, TLC, old nodes"
	@echo "make bench    speed, as ratios against baselines of the same run; fails on a regression"
	@echo "make bench-long  the benchmarks that take minutes each: a hundred nodes, long runs, the simulator"
	@echo "make targets  one table: does a federation of real nodes meet its targets for speed, cost and size?"
	@echo "make soak     the tests with their full counts"
	@echo "make mutants  small changes to crdt/ and the machines that replicate it: which of them does no test notice?"
	@echo "make clean    removes what the other targets made"

$(INSTALLED): requirements.lock pyproject.toml packaging/fastecdsa-shim/pyproject.toml
	$(PYTHON) -m venv $(VENV)
	$(PIP) --no-compile --require-hashes -r requirements.lock
	$(PIP) ./packaging/fastecdsa-shim -e .
	@touch $@

$(READY): $(INSTALLED) requirements-dev.lock
	$(PIP) --no-compile --require-hashes -r requirements-dev.lock
	@touch $@

run: $(INSTALLED)
	$(BIN)/zenmesh demo

lint: $(READY)
	@$(call step,$(BIN)/ruff format --check .)
	@$(call step,$(BIN)/ruff check .)
	@$(call step,$(BIN)/mypy)
	@$(call step,$(BIN)/lint-imports)

check: $(READY)
	@$(call together,lint test-fast)

test-fast: $(READY)
	$(BIN)/pytest -q -n $(JOBS) --dist worksteal --hypothesis-profile quick -m "not history" $(FAST)

# Tests in real time mostly wait, so all that only computes runs beside them, at a lower priority.
test: $(READY)
	@$(call together,test-real-time test-rest)

# The order of files is that of tests/conftest.py: xdist would run those with few, slow tests last.
# Collecting once fills the caches of byte code, which each worker would otherwise compute again.
test-real-time: $(READY)
	$(BIN)/pytest -qqq --collect-only $(REAL_TIME) >/dev/null || true
	$(BIN)/pytest -q -n $$((2 * $(JOBS))) --dist loadfile --no-loadscope-reorder --durations=15 -m "not history" $(REAL_TIME)

# Its output comes in one piece, at its end.
test-rest: $(READY)
	@said=$$(nice $(MAKE) --no-print-directory lint test-core test-pure 2>&1); code=$$?; \
		printf '\n%s\n' "$$said"; exit $$code

test-core: $(READY)
	$(BIN)/coverage erase
	$(BIN)/coverage run -m pytest -q -n $(JOBS) --dist worksteal --durations=5 -m "not ($(UNTRACED))" $(CORE)
	$(BIN)/coverage combine --quiet
	@$(call step,$(BIN)/coverage report --fail-under=100)
	$(BIN)/pytest -q --durations=5 -m "$(UNTRACED)" $(CORE)

test-pure: $(READY)
	$(BIN)/pytest -q -n $(JOBS) --dist worksteal --durations=10 $(PURE)

# `make test` skips these for an ordinary user.
test-root: $(READY)
	$(BIN)/pytest -q -n $$((2 * $(JOBS))) --dist loadfile --no-skips -m "(root or netns) and not soak" \
		tests --ignore=tests/interop

downloads: $(READY)
	$(BIN)/python -m tests.support.downloads

# Fifteen nodes that watch each other need both cores, so they run alone.
interop: $(READY)
	$(BIN)/pytest -q -n $(JOBS) --dist loadfile --no-skips tests/interop tests/model --ignore=tests/interop/test_old_nodes.py
	$(BIN)/pytest -q --no-skips -m history tests/interop/test_old_nodes.py tests/code

bench: $(READY)
	$(BIN)/python -m benchmarks

bench-long: $(READY)
	$(BIN)/python -m benchmarks long

targets: $(READY)
	$(BIN)/python -m benchmarks targets

soak: $(READY)
	ZENMESH_SOAK=1 $(BIN)/pytest -q -n $(JOBS) --dist loadfile tests --ignore=tests/interop

$(MUTANTS)/.ready: Makefile
	$(PYTHON) -m venv $(MUTANTS)
	$(MUTANTS)/bin/python -m pip install --quiet --disable-pip-version-check cosmic-ray==8.7.0
	@touch $@

mutants: $(READY) $(MUTANTS)/.ready
	$(MUTANTS)/bin/python -m tests.support.mutants --python $(abspath $(BIN))/python --seed $(SEED) --count $(SAMPLE) --minutes $(MINUTES)

clean:
	rm -rf $(VENV) .mypy_cache .ruff_cache .pytest_cache .hypothesis .coverage* htmlcov build dist
	find . -name __pycache__ -type d -prune -exec rm -rf {} +
