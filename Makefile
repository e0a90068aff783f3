# zenmesh: every target sets up what it needs (venv, locked dependencies). `make` alone lists them.
PYTHON ?= python3
VENV := .venv
BIN := $(VENV)/bin
INSTALL := $(BIN)/python packaging/install_locked.py
# An environment has its path in its scripts, so a moved or copied clone needs a new one.
INSTALLED := $(VENV)/.installed-$(firstword $(shell pwd -P | cksum))
SHIMS := $(wildcard ./packaging/*-shim)
READY := $(VENV)/.ready
JOBS ?= 2
DOCS := $(VENV)/docs
MUTANTS := $(VENV)/mutants
SEED ?= 1
SAMPLE ?= 150
MINUTES ?= 45

# These tests take every branch of wire/, crdt/ and consensus/.
CORE := $(addprefix tests/unit/,wire crdt crdt_types sync consensus) tests/golden \
	$(patsubst %,tests/laws/test_%.py,directory_laws shared_laws sync_quiet transfer_laws wire_statements)
# These wait for processes and sockets. Of the tests of whole federations, only files with a smoke test are collected.
REAL_TIME = $(sort $(shell grep -rl --include='test_*.py' mark.smoke $(FEDERATIONS))) tests/unit/agents tests/runtime
FEDERATIONS := tests/processes tests/simulation tests/web
INTEROP := tests/interop tests/model
PROTOCOL := tests/unit/protocol tests/unit/chaos
UNIT := tests $(addprefix --ignore=,$(CORE) $(PROTOCOL) $(FEDERATIONS) $(INTEROP) tests/unit/agents tests/runtime tests/code)
# Without the unit tests that start processes or simulate whole federations.
FAST := tests/unit tests/laws tests/golden tests/code $(addprefix --ignore=tests/unit/,agents chaos cli files protocol pulls)
ANY_USER := not (soak or root or netns)
SHORT := $(ANY_USER) and not long

# Python's settings are for the developer's own programs. Without byte code, each node would compile its modules again.
unexport $(filter-out PYTHON,$(filter PYTHON%,$(.VARIABLES))) MYPYPATH

STAGE := @$(BIN)/python -m tests.support.stages
TOGETHER := $(MAKE) --no-print-directory --keep-going --jobs=4
# A test that hangs prints its stack and fails.
PYTEST := $(BIN)/pytest -q -rN -o faulthandler_timeout=900 -o faulthandler_exit_on_timeout=true
# The order of files is that of tests/conftest.py: xdist would run those with few, slow tests last.
BY_FILE := --dist loadfile --no-loadscope-reorder

.PHONY: help run lint check test test-all test-fast test-nodes test-unit test-protocol test-code test-core test-long \
	test-root downloads interop bench bench-long targets pictures soak mutants docs wheels clean

help:
	@echo "make run        the main job on this machine: a failing test goes to a lent coding agent, and a branch comes back"
	@echo "make check      lint, types, import contract, and the fast tests with few examples"
	@echo "make test       lint, types, import contract, unit tests, and each feature on real nodes"
	@echo "make test-all   the same, then long simulations, matrices of kills, and the coverage of wire/, crdt/ and consensus/"
	@echo "make test-root  the tests that need root: network namespaces, files of other users"
	@echo "make interop    tests against other programs: coding agents, MCP, Hive Mind, LangGraph, Ray, a peer in JavaScript, TLC, old nodes"
	@echo "make bench      speed, as ratios against baselines of the same run; fails on a regression"
	@echo "make bench-long the benchmarks that take minutes each: a hundred nodes, long runs, the simulator"
	@echo "make targets    one table: does a federation of real nodes meet its targets for speed, cost and size?"
	@echo "make pictures   makes the pictures of the manual anew"
	@echo "make soak       the tests with their full counts"
	@echo "make mutants    small changes to crdt/ and the machines that replicate it: which of them does no test notice?"
	@echo "make docs       the manual as a site with search, in build/site; fails on a broken link"
	@echo "make wheels     the wheels of a release, in dist"
	@echo "make clean      removes what the other targets made"

# An environment that works keeps its Python: `venv` of another Python would leave a mix of both.
# The import saves the adapter's byte code. A sandbox cannot, so each agent would compile it again.
$(INSTALLED): requirements.lock pyproject.toml $(SHIMS:=/pyproject.toml)
	test -f $@ && $(BIN)/python -I -c 'import pip' 2>/dev/null || $(PYTHON) -I -m venv --clear $(VENV)
	$(INSTALL) --require-hashes -r requirements.lock
	$(INSTALL) $(SHIMS) -e .
	$(BIN)/python -c 'import mesh.agents.acp.adapter'
	@touch $@

# The stages of a test run would each compile the source, and a sandbox at each start.
$(READY): $(INSTALLED) requirements-dev.lock
	$(INSTALL) --require-hashes -r requirements-dev.lock
	$(BIN)/python -m compileall -q -j $(JOBS) wire crdt consensus mesh bootstrap frontends chaos zenmesh
	@touch $@

run: $(INSTALLED)
	$(BIN)/zenmesh demo

lint: $(READY)
	$(STAGE) lint $(BIN)/ruff format --check .
	$(STAGE) lint $(BIN)/ruff check .
	$(STAGE) imports $(BIN)/lint-imports --no-logo
	$(STAGE) types $(BIN)/mypy

check: $(READY)
	$(STAGE) "make check" $(TOGETHER) lint test-fast

test-fast: $(READY)
	$(STAGE) fast $(PYTEST) -n $(JOBS) --dist worksteal --hypothesis-profile quick -m "$(SHORT) and not history" $(FAST)

test: $(READY)
	$(STAGE) "make test" $(TOGETHER) test-nodes test-unit test-protocol lint test-core test-code \
		TRACE=$(filter test-all,$(MAKECMDGOALS))
	@echo "Not in this run: long tests (make test-all), root's (make test-root), those of other programs (make interop)."

# Collecting once fills the caches of byte code, which each worker would otherwise compute again.
test-nodes: $(READY)
	@$(PYTEST) --collect-only $(REAL_TIME) >/dev/null || true
	$(STAGE) nodes $(PYTEST) -n $$(($(JOBS) + 1)) $(BY_FILE) -m "$(SHORT)" $(REAL_TIME)

# The other stages are one process each, because every worker of xdist collects all tests again.
test-unit: $(READY)
	$(STAGE) unit $(PYTEST) -m "$(SHORT)" $(UNIT)

test-protocol: $(READY)
	$(STAGE) protocol $(PYTEST) -m "$(SHORT)" $(PROTOCOL)

test-code: $(READY)
	$(STAGE) code $(PYTEST) -m "$(SHORT) and not history" tests/code

# Tracing doubles a test's time, so only `make test-all` does it. Tests with random examples take branches by luck.
test-core: $(READY)
ifeq ($(TRACE),test-all)
	$(STAGE) core $(BIN)/coverage run $(PYTEST) -m "$(SHORT) and not hypothesis" $(CORE)
	$(STAGE) core $(PYTEST) -m "$(SHORT) and hypothesis" $(CORE)
else
	$(STAGE) core $(PYTEST) -m "$(SHORT)" $(CORE)
endif

test-all: test
	$(BIN)/coverage report --fail-under=100
	@$(MAKE) --no-print-directory test-long

test-long: $(READY)
	$(STAGE) "make test-long" $(PYTEST) -n $$((2 * $(JOBS))) $(BY_FILE) -m "$(ANY_USER) and long" \
		tests $(addprefix --ignore=,$(INTEROP))

test-root: $(READY)
	$(STAGE) "make test-root" $(PYTEST) -n $$((2 * $(JOBS))) --dist worksteal --no-skips \
		-m "(root or netns) and not soak" $$(grep -rlE --include='test_*.py' --exclude-dir=interop 'mark\.(root|netns)' tests)

downloads: $(READY)
	$(BIN)/python -m tests.support.downloads

# Fifteen nodes that watch each other need both cores, so they run alone.
interop: $(READY)
	$(STAGE) "make interop" $(PYTEST) -n $$(($(JOBS) + 1)) $(BY_FILE) --no-skips -m "not soak" \
		$(INTEROP) --ignore=tests/interop/test_old_nodes.py
	$(STAGE) "old nodes" $(PYTEST) --no-skips -m "history and not soak" tests/interop/test_old_nodes.py tests/code

bench: $(READY)
	$(BIN)/python -m benchmarks

bench-long: $(READY)
	$(BIN)/python -m benchmarks long

targets: $(READY)
	$(BIN)/python -m benchmarks targets

pictures: $(READY)
	$(BIN)/pytest -q --no-skips tests/interop/pictures.py

soak: $(READY)
	ZENMESH_SOAK=1 $(BIN)/pytest -q -n $(JOBS) --dist loadfile tests $(addprefix --ignore=,$(INTEROP))
	ZENMESH_SOAK=1 $(BIN)/pytest -q -n $(JOBS) --dist loadfile -m soak $(INTEROP)

$(MUTANTS)/.ready: Makefile
	$(PYTHON) -m venv $(MUTANTS)
	$(MUTANTS)/bin/python -m pip install --quiet --disable-pip-version-check cosmic-ray==8.7.0
	@touch $@

mutants: $(READY) $(MUTANTS)/.ready
	$(MUTANTS)/bin/python -m tests.support.mutants --python $(abspath $(BIN))/python --seed $(SEED) --count $(SAMPLE) --minutes $(MINUTES)

# The documentation tools have their own virtual environment, so that other targets do not install them.
$(DOCS)/.ready: packaging/requirements-docs.lock $(INSTALLED)
	$(BIN)/python -I -m venv --clear $(DOCS)
	$(DOCS)/bin/python packaging/install_locked.py --require-hashes -r $<
	@touch $@

docs: $(DOCS)/.ready
	$(DOCS)/bin/mkdocs build --config-file packaging/mkdocs.yml
	@echo "To read and search it: python3 -m http.server --bind 127.0.0.1 --directory build/site"

wheels: $(INSTALLED)
	rm -rf dist
	$(BIN)/python -I -m pip wheel --quiet --disable-pip-version-check --no-deps --wheel-dir dist . $(SHIMS)

clean:
	rm -rf $(VENV) .mypy_cache .ruff_cache .pytest_cache .hypothesis .coverage* htmlcov build dist
	find . -name __pycache__ -type d -prune -exec rm -rf {} +
