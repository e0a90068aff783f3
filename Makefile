# Each target installs what it needs into a virtual environment. Run `make` to list the targets.
PYTHON ?= python3
VENV := .venv
BIN := $(VENV)/bin
INSTALL := $(BIN)/python packaging/install_locked.py
# A virtual environment's scripts contain its path, so it must be recreated if the clone is moved or copied.
INSTALLED := $(VENV)/.installed-$(firstword $(shell pwd -P | cksum))
SHIMS := $(wildcard ./packaging/*-shim)
READY := $(VENV)/.ready
JOBS ?= 2
DOCS := $(VENV)/docs
MUTANTS := $(VENV)/mutants
SEED ?= 1
SAMPLE ?= 150
MINUTES ?= 45
HANG_S ?= 900

# These tests cover every branch of wire/, crdt/ and consensus/.
CORE := $(addprefix tests/unit/,wire crdt sync consensus) tests/golden \
	$(patsubst %,tests/laws/test_%.py,directory_laws shared_laws sync_quiet transfer_laws wire_statements)
FEDERATIONS := tests/processes tests/simulation tests/web
# Only these files of FEDERATIONS contain short tests.
SMOKE = $(sort $(shell grep -rl --include='test_*.py' mark.smoke $(FEDERATIONS)))
AGENTS := tests/unit/lending/agents tests/runtime
INTEROP := tests/interop tests/model
PROTOCOL := tests/unit/protocol tests/unit/lending/protocol tests/unit/chaos
UNIT := tests $(addprefix --ignore=,$(CORE) $(PROTOCOL) $(FEDERATIONS) $(INTEROP) $(AGENTS) tests/code)
# Excludes the tests of the manual, and the unit tests that start many processes.
FAST := $(UNIT) $(addprefix --ignore=tests/,docs unit/cli unit/files unit/pulls)
ANY_USER := not (soak or root or netns)
SHORT := $(ANY_USER) and not long

# Ignore the developer's PYTHON* variables. For example, disabling bytecode would make each node recompile its modules.
unexport $(filter-out PYTHON,$(filter PYTHON%,$(.VARIABLES))) MYPYPATH

# .ci/run sets SEPARATE to the parts of test-all that it runs separately.
SEPARATE :=
# It runs the slow tests in two passes. ONLY is a pass's marker expression, and UNTIL is its deadline in Unix time.
ONLY :=
UNTIL :=
PASS := $(if $(ONLY),and $(ONLY))

STAGE := @$(BIN)/python -m tests.support.stages
TOGETHER := $(MAKE) --no-print-directory --keep-going --jobs=5
# A test that hangs prints its stack and ends its stage. By default, xdist would run it again in a new worker, and a
# stage would delete the temporary files of earlier stages.
PYTEST := $(BIN)/pytest -q -rN -o faulthandler_timeout=$(HANG_S) -o faulthandler_exit_on_timeout=true \
	--max-worker-restart 0 -o tmp_path_retention_count=8 \
	$(HYPOTHESIS_PROFILE:%=--hypothesis-profile %) $(SLOWEST:%=--durations %) $(UNTIL:%=--covered-until=%)
# Keep the file order from tests/conftest.py. By default, xdist runs files with a few slow tests last.
BY_FILE := --dist loadfile --no-loadscope-reorder

.PHONY: help run lint check test test-all test-fast test-nodes test-agents test-unit test-protocol test-code test-core \
	test-examples test-long test-root downloads interop bench bench-long targets pictures soak mutants docs wheels clean

help:
	@echo "make run        run the demo on this machine: three teams handle a refund, despite a migration and a crash"
	@echo "make check      run the linter, type checker, import contracts and fast tests (with fewer generated examples)"
	@echo "make test       run the unit tests, and smoke tests on real nodes"
	@echo "make test-all   run make test, the static checks and the long tests, and check the coverage of wire/, crdt/ and consensus/"
	@echo "make test-root  run the tests that require root (network namespaces, files owned by other users)"
	@echo "make interop    test against other programs: coding agents, MCP, Hive Mind, agent frameworks, Ray, a JavaScript peer, TLC, the previous release"
	@echo "make bench      run the benchmarks, relative to baselines measured in the same run; fails on a regression"
	@echo "make bench-long run the benchmarks that take minutes each: 100 nodes, long runs, the simulator"
	@echo "make targets    report whether a federation of real nodes meets the targets for speed, cost and size"
	@echo "make pictures   regenerate the manual's screenshots"
	@echo "make soak       run the tests with their full number of seeds and iterations"
	@echo "make mutants    run mutation tests on crdt/ and the replication code, and list the mutants that survive"
	@echo "make docs       build the manual as a searchable site in build/site; fails on a broken link"
	@echo "make wheels     build the release wheels in dist"
	@echo "make clean      remove the virtual environment, caches and build output"

# Reuse a working environment. Running `venv` over it with a different Python would mix the two versions.
# The import caches the adapter's bytecode. A sandbox cannot write that cache, so each agent would recompile it.
$(INSTALLED): requirements.lock pyproject.toml $(SHIMS:=/pyproject.toml)
	test -f $@ && $(BIN)/python -I -c 'import pip' 2>/dev/null || $(PYTHON) -I -m venv --clear $(VENV)
	$(INSTALL) --require-hashes -r requirements.lock
	$(INSTALL) $(SHIMS) -e .
	$(BIN)/python -c 'import lending.coding.acp.adapter'
	@touch $@

# Compile the source once. Otherwise each test stage would compile it, and so would each sandbox when it starts.
$(READY): $(INSTALLED) requirements-dev.lock
	$(INSTALL) --require-hashes -r requirements-dev.lock
	$(BIN)/python -m compileall -q -j $(JOBS) wire crdt consensus mesh lending bootstrap frontends chaos zenmesh
	@touch $@

run: $(INSTALLED)
	$(BIN)/zenmesh demo

lint: $(READY)
	$(STAGE) lint $(BIN)/ruff format --check .
	$(STAGE) lint $(BIN)/ruff check .
	$(STAGE) imports $(BIN)/lint-imports --no-logo
	$(STAGE) types $(BIN)/mypy

check: $(READY)
	$(STAGE) "make check" $(TOGETHER) lint test-core test-fast test-code HYPOTHESIS_PROFILE=quick

test-fast: $(READY)
	$(STAGE) fast $(PYTEST) -m "$(SHORT)" $(FAST)

test: $(READY)
	$(STAGE) "make test" $(TOGETHER) test-nodes test-unit test-protocol test-agents test-core \
		$(if $(filter test-all,$(MAKECMDGOALS)),$(filter-out $(SEPARATE),lint test-code) TRACE=test-all) test-examples
	@echo "Other targets: make check (static checks), make test-all (long tests), make test-root, make interop."

# Each stage runs in a single process, because every xdist worker would collect all the tests again. The stages that
# never wait for another process have a lower priority, so that they fill the idle time of those that do.
test-nodes: $(READY)
	$(STAGE) nodes $(PYTEST) -m "$(SHORT)" $(SMOKE)

test-unit: $(READY)
	$(STAGE) unit $(PYTEST) -m "$(SHORT)" $(UNIT)

test-agents: $(READY)
	$(STAGE) agents $(PYTEST) -m "$(SHORT)" $(AGENTS)

test-protocol: $(READY)
	$(STAGE) protocol nice $(PYTEST) -m "$(SHORT)" $(PROTOCOL)

# These tests check the source and its packaging, so they run together with the linter and the type checker.
test-code: $(READY)
	$(STAGE) code $(PYTEST) -m "$(SHORT) and not history" tests/code

# The example application is tested as a user would test it, with its own pytest.ini and without tests/conftest.py.
test-examples: $(READY)
	$(STAGE) examples $(PYTEST) -m "not long" examples

# Measuring coverage doubles the run time, so only `make test-all` does it. Hypothesis tests are not counted, because
# the branches that they reach vary between runs.
test-core: $(READY)
ifeq ($(TRACE),test-all)
	$(STAGE) core $(BIN)/coverage run $(PYTEST) -m "$(SHORT) and not hypothesis" $(CORE)
	$(STAGE) core $(PYTEST) -m "$(SHORT) and hypothesis" $(CORE)
else
	$(STAGE) core nice $(PYTEST) -m "$(SHORT)" $(CORE)
endif

test-all: test
	$(BIN)/coverage report --fail-under=100
	@$(MAKE) --no-print-directory test-long

# Tests of real nodes often wait for timers. The simulations use that idle time, at a lower priority so that they do
# not delay the nodes. The examples start when one of the first two stages has finished.
# .ci/run gives the SIMULATED tests only otherwise idle CPU time, so none of them may have a timeout in real time.
SIMULATED := tests/simulation $(filter-out tests/unit/chaos,$(PROTOCOL))
.PHONY: test-long-nodes test-long-simulated test-long-examples

test-long: $(READY)
	$(STAGE) "make test-long" $(MAKE) --no-print-directory --keep-going --jobs=2 \
		$(filter-out $(SEPARATE),test-long-nodes test-long-simulated test-long-examples)

test-long-nodes: $(READY)
	$(STAGE) nodes $(PYTEST) -n $$((2 * $(JOBS))) $(BY_FILE) -m "$(ANY_USER) and long $(PASS)" \
		tests $(addprefix --ignore=,$(INTEROP) $(SIMULATED))

test-long-simulated: $(READY)
	$(STAGE) simulated nice -n 5 $(PYTEST) -n $(JOBS) $(BY_FILE) -m "$(ANY_USER) and long $(PASS)" $(SIMULATED)

test-long-examples: $(READY)
	$(STAGE) examples $(PYTEST) -m long examples

test-root: $(READY)
	$(STAGE) "make test-root" $(PYTEST) -n $$((2 * $(JOBS))) --dist worksteal --no-skips \
		-m "(root or netns) and not soak $(PASS)" \
		$$(grep -rlE --include='test_*.py' --exclude-dir=interop 'mark\.(root|netns)' tests)

downloads: $(READY)
	$(BIN)/python -m tests.support.downloads

interop: $(READY)
	$(STAGE) "make interop" $(PYTEST) -n $$(($(JOBS) + 1)) $(BY_FILE) --no-skips -m "not soak $(PASS)" \
		$(INTEROP) $$(grep -rl --include='test_*.py' mark.history tests/code)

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
