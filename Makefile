# On a fresh machine, `make demo` requires only make, Python 3.11 or later, and internet access.

UV ?= $(or $(shell command -v uv),.uv/bin/uv)
RUN := $(UV) run --frozen
STUBS := memberflow/etcd/stubs/kv.proto memberflow/etcd/stubs/rpc.proto

# If this were set, every process that the tests start would recompile all modules.
unexport PYTHONDONTWRITEBYTECODE

.PHONY: demo test install test-programs test-all test-python test-workflows test-replay test-again test-deploy model-check mutants check format stubs histories screenshots reference bench chaos frozen versions scale dist sbom verify-pins clean

demo: $(UV)
	@$(RUN) memberflow demo $(if $(KEEP),--keep)
	@echo 'To keep the demo running from this checkout, use `make demo KEEP=1`.'

# Run the guarantees' tests, plus all tests that need no cluster. N can exceed the number of cores: a test process
# uses about a third of a core and otherwise waits for etcd and Temporal.
N ?= 4
PYTEST = $(SAVE_EXIT_CODE)$(RUN) pytest -n $(N) --dist loadfile --no-loadscope-reorder --durations=15
# make exits with code 2 after any failure, so .ci/run reads pytest's own exit code from EXIT_CODE_FILE.
SAVE_EXIT_CODE = $(if $(EXIT_CODE_FILE),trap 'echo $$? >$(EXIT_CODE_FILE)' EXIT; )
# Fetch the programs up front, where the progress is visible and no test timeout applies.
FETCH = $(RUN) memberflow fetch temporal && $(RUN) memberflow fetch etcd
FIRST := tests/guarantees tests/cli/test_json_output.py tests/contract tests/unit
test: $(UV)
	@$(FETCH)
	$(PYTEST) $(FIRST)

# Install the CLI for all users as PREFIX/bin/memberflow. DEV_SERVER=no omits the Temporal CLI. This does not depend on
# $(UV), because root must not write to the checkout.
PREFIX ?= /usr/local
install:
	@UV=$(UV) deploy/install.sh $(PREFIX)

# Fetch or build every program that `make test-all` needs, so that no compiler competes with the tests for the CPU.
test-programs: $(UV)
	@$(FETCH)
	@PYTHONPATH=tests $(RUN) python -m tools.build_programs

# Run the product tests that `make test` skips, except those in tests/deploy.
test-all: N = 5
test-all: test-programs
	$(PYTEST) $(addprefix --ignore ,$(FIRST) tests/deploy)

# Run the tests that depend most on the Python version: the unit tests, and those that use TLS. Set UV_PYTHON to choose
# the version.
TLS := $(addprefix tests/etcd/test_,auth.py certificate_chains.py connection_diagnostics.py peer_port.py)
test-python: $(UV)
	@$(FETCH)
	$(PYTEST) tests/unit $(TLS) tests/cluster/test_secure_cluster.py

# Run every step under every fault, the tests of the workflows, which include the replay, and those of the etcd client.
# The pull request workflow runs this, so it must not need root.
test-workflows: test-programs
	$(PYTEST) tests/sweep tests/temporal tests/etcd

# Replay the recorded workflow histories, which shows that running changes survive an upgrade to this code.
test-replay: $(UV)
	$(RUN) pytest tests/temporal/test_workflows.py tests/temporal/test_payload_compatibility.py -k replays

# Test the examples, packages, documentation and image. This takes 20 to 65 minutes, and longer on the first run,
# which builds kubeadm and the production Temporal server. Releases depend on all of these tests, so a missing tool
# fails the test instead of skipping it, as in CI.
test-deploy: $(UV)
	@$(FETCH)
	export CI=true; $(PYTEST) tests/deploy

# Check the rules against every small cluster with up to FAULTS simultaneous faults, including lost evidence.
FAULTS ?= 3
model-check: $(UV)
	@PYTHONPATH=tests $(RUN) python -m tools.model_check --faults $(FAULTS)

# Delete each entry of the guards and of the preflight's lists in turn, and check that a unit test then fails.
mutants: $(UV)
	@PYTHONPATH=tests $(RUN) python -m tools.mutants

# Re-run the tests that failed in the last run, serially.
test-again: $(UV)
	$(RUN) pytest --last-failed --last-failed-no-failures none --durations=5

check: $(UV)
	$(RUN) ruff format --check .
	$(RUN) ruff check .
	$(RUN) mypy

format: $(UV)
	$(RUN) ruff check --fix .
	$(RUN) ruff format .

stubs: $(UV)
	$(RUN) python -m grpc_tools.protoc -I. --python_out=. --pyi_out=. --grpc_python_out=. $(STUBS)

# Record one workflow history per scenario and release for the replay test. Existing histories are not overwritten.
histories: $(UV)
	PYTHONPATH=tests $(RUN) python -m tools.record_histories

# Take screenshots of changes in the Temporal UI. Requires chromium on PATH.
screenshots: $(UV)
	PYTHONPATH=tests $(RUN) --with playwright==1.55 python tests/tools/record_screenshot.py

# Regenerate docs/schema, docs/public-interface.txt and the tables in docs/ from the CLI, the models, the rules and the
# list of known etcd bugs. They quote the help of --force, so that comes first.
reference: $(UV)
	PYTHONPATH=tests $(RUN) python tests/tools/write_reference.py --force-help
	PYTHONPATH=tests $(RUN) python tests/tools/write_reference.py

# Measure what clients see during a replacement (which redraws docs/write-latency.png), the delay that an outdated
# endpoint causes, and the cost of a join. Run this after adding a status check or a request. SECTIONS, RUNS and ROWS
# are described in tests/tools/bench/__main__.py.
bench: $(UV)
	@PYTHONPATH=tests $(RUN) --with matplotlib==3.11.2 python -m tools.bench \
		$(if $(SECTIONS),--sections $(SECTIONS)) $(if $(RUNS),--runs $(RUNS)) $(if $(ROWS),--rows '$(ROWS)')

# Measure the resource usage of waiting joins: JOINS on separate clusters, and QUEUED joins on a single cluster.
# Then measure the duration of `memberflow status` with 100 clusters.
JOINS ?= 300
QUEUED ?= 100
WARMUP ?= 30
scale: $(UV)
	@PYTHONPATH=tests $(RUN) python -m tools.scale --joins $(JOINS) --queued $(QUEUED) --warmup $(WARMUP)

# Run random changes under random faults, and terminate, reset or pause some of them in Temporal. Prints one row per
# change and exits with code 1 if a guarantee was violated.
SEED ?= 1
CHANGES ?= 20
chaos: $(UV)
	@PYTHONPATH=tests $(RUN) python -m tools.chaos --seed $(SEED) --changes $(CHANGES)

# Freeze members while a request is in their socket buffer. Runs each scenario RUNS times and prints a results table.
FROZEN ?= .frozen.xml
frozen: RUNS ?= 20
frozen: $(UV)
	RUNS=$(RUNS) $(RUN) pytest -n $(N) --junitxml $(FROZEN) tests/cluster/test_frozen_recipients.py; \
		code=$$?; PYTHONPATH=tests $(RUN) python -m tools.frozen_table $(FROZEN); exit $$code

# Run every operation against each supported etcd version and against clusters that mix two adjacent versions. Prints
# one row per run, with its duration. Then run the everyday commands against the old patch releases.
versions: $(UV)
	@PYTHONPATH=tests $(RUN) python -m tools.versions
	$(RUN) pytest -n $(N) tests/tools/versions/old_releases.py

clean:
	rm -rf .venv .uv .mypy_cache .ruff_cache .pytest_cache .hypothesis

# The dependency versions that the tests use. The release wheel pins them.
deploy/constraints.txt: uv.lock $(UV)
	$(UV) export --quiet --frozen --no-dev --no-emit-project --no-hashes --no-annotate --no-header --output-file $@

# Build the release artifacts into dist/: wheel, self-contained executable, alerting rules, SBOM and checksums.
dist: $(UV)
	UV=$(UV) deploy/dist.sh dist

sbom: $(UV)
	@$(RUN) python deploy/sbom.py >sbom.cdx.json

# Compare the pinned digests of the Temporal CLI and etcd with the checksum files of their releases.
verify-pins: $(UV)
	PYTHONPATH=tests $(RUN) python -m tools.verify_pins

# The first interpreter that can install uv. On RHEL 9 and Ubuntu 22.04, python3 is too old, and a newer one has only
# its versioned name. uv looks for those names by itself.
BOOTSTRAP_PYTHON = $(shell for python in python3 python3.14 python3.13 python3.12 python3.11; do \
	$$python -c 'import sys, ensurepip, venv; sys.exit(sys.version_info < (3, 11))' 2>/dev/null && echo $$python && break; \
	done)

# If uv is not on PATH, install it from PyPI into this checkout.
.uv/bin/uv: deploy/uv.txt
	@test -n "$(BOOTSTRAP_PYTHON)" || { printf '%s\n' \
		"Error: installing uv requires Python 3.11 or later with venv and pip. To install it, run:" \
		"  Debian, Ubuntu:  apt-get install python3 python3-venv ca-certificates" \
		"  Ubuntu 22.04:    apt-get install python3.11-venv ca-certificates" \
		"  RHEL 9:          dnf install python3.11" >&2; exit 1; }
	$(BOOTSTRAP_PYTHON) -m venv --clear .uv
	.uv/bin/python -m pip install --quiet --disable-pip-version-check --require-hashes --requirement deploy/uv.txt
