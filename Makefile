# Run `make` to list the targets. Each target downloads its own dependencies: hash-locked Python packages into .venv,
# and third-party programs such as etcd into .tools.
#
#   PYTHON                    the interpreter for .venv (3.11 or newer; default: search PATH)
#   ETCD_DR_TOOLS_DIR         a replacement for .tools, which several clones can share
#   ETCD_DR_TEST_ETCD_DIRS    colon-separated directories with your own etcd, etcdctl and etcdutl
#   KUBEBUILDER_ASSETS        a directory with your own kube-apiserver, kube-controller-manager and kube-scheduler
#   SUITE                     a test suite from tests/suites.toml (default: quick)
#   JOBS, PYTEST_ARGS         pytest options, for example: make test JOBS=0 PYTEST_ARGS='-k pages --maxfail=1'

define NOT_LINUX
The demo and the tests require Linux. To run them in a container, use this command:

  docker run --rm -it -v "$$PWD:/src:ro" python:3.13 sh -c 'cp -r /src /etcd-dr && make -C /etcd-dr $(MAKECMDGOALS)'

No files were changed
endef
ifneq ($(filter demo test% tools%,$(MAKECMDGOALS)),)
ifneq ($(shell uname -s),Linux)
$(error $(NOT_LINUX))
endif
endif

VENV ?= .venv
BIN := $(VENV)/bin
LOCK := tests/requirements.lock
VENV_STAMP := $(VENV)/.made-from-lock
# If .venv is not built yet, the demo uses a smaller environment without the test dependencies, so it starts sooner.
DEMO_VENV := $(if $(wildcard $(VENV_STAMP)),$(VENV),.demo)
SUITE ?= quick
SUITES ?=
JOBS ?= auto
CPUS = $(shell nproc 2>/dev/null || echo 1)
PYTEST_ARGS ?=
export ETCD_DR_TOOLS_DIR ?= $(CURDIR)/.tools
# CI images often set this variable. Without cached bytecode, every worker and tested command recompiles all modules.
unexport PYTHONDONTWRITEBYTECODE

# A new user's `make test` skips the tests whose programs are missing. Every other suite fails instead.
ifneq ($(SUITE),quick)
export ETCD_DR_TEST_REQUIRE_TOOLS ?= 1
endif

# `loadfile` runs the tests of a file on one worker, so that they can share servers. The exceptions have few, long files.
DISTRIBUTION := $(if $(filter crashes fuzz model,$(SUITE)),worksteal,loadfile)
# Without reordering, the short unit tests come last, so the workers finish at about the same time.
PYTEST = $(BIN)/python -m pytest -n $(JOBS) --dist $(DISTRIBUTION) --no-loadscope-reorder --suite=$(SUITE)
TOOLS := $(BIN)/python -m tools

.DEFAULT_GOAL := help
.PHONY: help demo test-unit test test-all test-status robustness mutate check docs format tools chart pages bench release lock stubs clean

help: ## List the targets
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  make %-11s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

demo: $(DEMO_VENV)/.made-from-lock ## Back up, break and recover a local three-member etcd cluster (under a minute)
	@$(DEMO_VENV)/bin/python -m tools
	@$(DEMO_VENV)/bin/etcd-dr demo

# The tests of the adapters are omitted, because they use real sockets, shells and timeouts. The other tests do not wait,
# so additional workers would only add startup time.
test-unit: JOBS = $(CPUS)
test-unit: $(VENV_STAMP) tools ## Run the unit tests of everything except the adapters (about a minute)
	$(PYTEST) -q tests/unit --ignore tests/unit/adapters $(PYTEST_ARGS)

test: tools ## Run the quick tests, including some against real etcd and S3, or another suite with SUITE=NAME
	$(PYTEST) $(PYTEST_ARGS)

test-all: $(VENV_STAMP) ## Run the suites that have not passed with their current inputs (many hours), or only SUITES='NAME ...'
	@$(BIN)/python -m tools.all_suites $(SUITES)

test-status: $(VENV_STAMP) ## List what `make test-all` would run, and how long it took last time
	@$(BIN)/python -m tools.all_suites --status $(SUITES)

SEED ?= 1
ROUNDS ?= 20
ROUND ?=
ROBUSTNESS_ARGS ?=

robustness: JOBS = $(shell expr $(CPUS) + 2)
robustness: $(VENV_STAMP) tools ## Recover real etcd from random disasters, with SEED=n ROUNDS=n (see tests/robustness/README.md)
	@PYTHONPATH=tests:. $(BIN)/python -m robustness --seed $(SEED) --rounds $(ROUNDS) --jobs $(JOBS) $(if $(ROUND),--round $(ROUND)) $(ROBUSTNESS_ARGS)

MUTATE_TESTS ?= tests/unit tests/scenarios tests/contract tests/model/test_journal_sequences.py tests/model/test_lock_interleavings.py
MUTATE_ARGS ?=

mutate: $(VENV_STAMP) tools ## Check that the tests catch faults in retention and recovery (see tests/mutation/README.md)
	$(BIN)/python -m pytest -q --tb=native -p tools.mutation.plugin --suite=quick $(MUTATE_TESTS) $(MUTATE_ARGS)

check: $(VENV_STAMP) docs ## Check style, types, import contracts and documentation links
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .
	$(BIN)/mypy
	$(BIN)/lint-imports
	$(BIN)/python -m tools.check_links
	@test ! -e operator/__init__.py || { \
	  echo 'operator/__init__.py must not exist: it would shadow the standard library module "operator"' >&2; exit 1; }

docs: $(VENV_STAMP) ## Build the documentation site in site/ (to preview it, run .venv/bin/zensical serve)
	$(BIN)/zensical build --clean --strict
	$(BIN)/python -m tools.check_site

format: $(VENV_STAMP) ## Format the code and apply ruff's automatic fixes
	$(BIN)/ruff check --fix .
	$(BIN)/ruff format .

tools: $(VENV_STAMP) ## Install the programs for the quick tests, or for other suites with SUITE='NAME ...'
	@$(TOOLS) $(SUITE)

chart: $(VENV_STAMP) tools ## Regenerate the chart's schema, data files, README, plain manifests and golden rendering
	@for module in chart_schema chart_files chart_values_page chart_renderings; do $(BIN)/python -m tools.$$module || exit; done

pages: $(VENV_STAMP) ## Regenerate the reference pages in docs/
	@for module in configuration_page findings_page metrics_page commands_page renamed_page errors_page json_output_page records_page alerts_page; do $(BIN)/python -m tools.$$module || exit; done

bench: $(VENV_STAMP) tools ## Run the benchmarks against etcdctl, etcdutl and other standard tools
	@$(TOOLS) --program rclone --program kube-apiserver
	@for script in tests/bench/bench_*.py; do \
	  test -e "$$script" || { echo 'no benchmarks were found in tests/bench' >&2; exit 1; }; \
	  echo "== $$script"; PYTHONPATH=tests:. $(BIN)/python "$$script" || exit; \
	done

# REGISTRY is the part of the image name before `/etcd-dr`. SIGN_KEY is the SSH key that signs the checksums.
REGISTRY ?= registry.invalid/etcd-dr
SIGN_KEY ?=

release: $(VENV_STAMP) tools ## Build the release in dist/ and sign it with SIGN_KEY=FILE (requires Go; see docs/development/releasing.md)
	@$(BIN)/python -m tools.release --registry '$(REGISTRY)' $(if $(SIGN_KEY),--sign-key '$(SIGN_KEY)')

lock: ## Update the lock files, keeping versions that still fit (requires a package index)
	@sh tools/lock.sh $(LOCK) $(UPGRADE)

stubs: ## Regenerate the gRPC stubs from the .proto files
	@PYTHON='$(PYTHON)' sh tools/stubs.sh

clean: ## Remove the virtual environments, downloaded programs, build output and caches
	rm -rf $(VENV) .demo .tools .bench .cache .passed-suites build dist site .pytest_cache .mypy_cache .ruff_cache .import_linter_cache .hypothesis
	find operator tests tools -name __pycache__ -type d -prune -exec rm -rf {} +

# The package is installed in editable mode. Its entry points are in pyproject.toml, so a change requires a reinstall.
$(VENV_STAMP): $(LOCK) pyproject.toml
	@PYTHON='$(PYTHON)' sh tools/venv.sh $(VENV) $(LOCK) $(VENV_STAMP)

.demo/.made-from-lock: deploy/image/requirements.lock pyproject.toml
	@PYTHON='$(PYTHON)' sh tools/venv.sh .demo $< $@ deploy/image/build.lock
