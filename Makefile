VENV ?= .venv
BIN = $(VENV)/bin

.PHONY: help
help:  ## show this list
	@grep -hE '^[a-z-]+:.*##' $(MAKEFILE_LIST) | sed -E 's/^([a-z-]+):.*## */\1\t/' | expand -t 18

.PHONY: quickstart
quickstart:  ## start a cluster on this machine, and watch a service survive the loss of the leader
	@./deploy/quickstart

.PHONY: venv
venv:  ## create .venv with this checkout and the tools for tests and checks
	@"$$(./deploy/python)" deploy/environment.py --dev --venv $(VENV)

.PHONY: test
test:  ## run the quick tests, which need no root: [ARGS="tests/unit -k raft"]
	@./tests/run $(ARGS)

.PHONY: lint
lint: venv docs  ## check formatting, style, types, import rules and documentation
	$(BIN)/ruff format --check .
	$(BIN)/ruff check .
	$(BIN)/pyright --pythonpath $(BIN)/python
	$(BIN)/lint-imports --no-cache
	@$(BIN)/python tools/commands_page.py --check
	@$(BIN)/python tools/metrics_page.py --check
	@$(BIN)/python tools/ui/vendor.py --check

.PHONY: docs
docs: venv  ## build the documentation site in .state/site, and fail if a link is broken
	$(BIN)/zensical build --strict --clean

.PHONY: pictures
pictures: venv  ## record the pictures of the README and the docs from real runs (needs root, takes five minutes)
	$(BIN)/python -m tools.pictures

.PHONY: commands
commands: venv  ## write docs/reference/commands from the help texts
	$(BIN)/python tools/commands_page.py

.PHONY: metrics
metrics: venv  ## write docs/reference/metrics.md from the definitions in the code
	$(BIN)/python tools/metrics_page.py

.PHONY: ui-vendor
ui-vendor: venv  ## copy the dashboard's libraries from their lock file, and format its JavaScript
	$(BIN)/python tools/ui/vendor.py

.PHONY: test-networks
test-networks:  ## run the network tests at full size, as root (45 minutes): [ARGS="-k churn"]
	@SWARM_TEST_FULL_SIZE=1 ./tests/run --timeout 1800 tests/e2e/networks tests/extended/networks tests/extended/network_setup $(ARGS)

# With machines, this needs no root. Without, tests/extended/readme types the same command on stand-ins.
.PHONY: test-readme
test-readme:  ## follow the README on three throw-away machines: [MACHINES="ssh://root@n1 ..." DOMAIN=name BUCKET=s3:URL]
ifeq ($(MACHINES)$(BUCKET),)
	.ci/extended readme
else
	@"$$(./deploy/python)" deploy/environment.py --venv $(VENV)
	@$(BIN)/python -m tests.support.readme $(MACHINES) --domain '$(DOMAIN)' --bucket '$(BUCKET)' --keys $(or $(KEYS),~/keys.env) $(ARGS)
endif

.PHONY: protos-check
protos-check: venv  ## check that the generated code in swarm/api/v1 matches protos/
	@$(BIN)/python tools/protos.py --check

.PHONY: check
check: lint protos-check test  ## run lint and the quick tests, which need no root

.PHONY: release
release: protos-check  ## check the tree, and build the wheel, its source and their checksums in dist/
	@$(BIN)/python tools/release.py

.PHONY: upgrade-data
upgrade-data: venv  ## keep a state folder and a backup of this version in tests/upgrades, as root
	$(BIN)/python -m tests.support.upgrades.write

.PHONY: lock
lock:  ## regenerate requirements*.txt from pyproject.toml, with hashes for all platforms (needs uv): [ARGS=--upgrade]
	$(LOCK) --extra=dev pyproject.toml --output-file=requirements-dev.txt
	$(LOCK) --extra=test --constraints=requirements-dev.txt pyproject.toml --output-file=requirements-test.txt
	$(LOCK) --constraints=requirements-dev.txt pyproject.toml --output-file=requirements.txt
	$(LOCK) tools/wheel/requirements.in --output-file=tools/wheel/requirements.txt
	$(LOCK) tools/audit/requirements.in --output-file=tools/audit/requirements.txt
	$(LOCK) --constraints=requirements-dev.txt deploy/certificates/requirements.in --output-file=deploy/certificates/requirements.txt

# Renovate repeats the command in each file's header. It knows only a few options, in their long form with "=".
# It regenerates requirements-dev.txt first, so the other files take their versions from that one.
LOCK = uv pip compile --quiet $(ARGS) --universal --python-version=3.11 --generate-hashes

# The result changes without a commit, so this is no part of the gate.
.PHONY: audit
audit:  ## check all lock files against published advisories (needs the internet and npm)
	"$$(./deploy/python)" -m venv --clear .venv-audit
	.venv-audit/bin/pip install --quiet --require-hashes --no-deps --only-binary=:all: -r tools/audit/requirements.txt
	@status=0; for file in requirements*.txt deploy/*/requirements.txt tools/*/requirements.txt; do \
	  echo "$$file"; .venv-audit/bin/pip-audit --strict --disable-pip -r "$$file" || status=1; \
	done; \
	echo tools/ui/package-lock.json; npm audit --prefix tools/ui --package-lock-only && exit $$status

.PHONY: protos
protos:  ## generate swarm/api/v1 from protos/
	$(BIN)/python tools/protos.py

SIMULATION = $(BIN)/python -m simulator $(if $(MUTANT),--mutant '$(MUTANT)') \
  $(if $(FAULTS),--faults '$(FAULTS)') $(if $(WORKLOADS),--workloads '$(WORKLOADS)') \
  $(if $(JOBS),--jobs '$(JOBS)')

.PHONY: sim-venv
sim-venv:
	@"$$(./deploy/python)" deploy/environment.py --venv $(VENV)

.PHONY: sim
sim: sim-venv  ## simulate the whole cluster: [SEEDS=100] [SEED_START=0] [MUTANT=name] [FAULTS=a,b] [WORKLOADS=a,b] [JOBS=n]
	@$(SIMULATION) --seeds '$(or $(SEEDS),100)' --first '$(or $(SEED_START),0)'

.PHONY: sim-replay
sim-replay: sim-venv  ## print the trace of one seed and its SHA-256: SEED=S [MUTANT=name] [FAULTS=a,b] [WORKLOADS=a,b]
	@$(SIMULATION) --replay '$(SEED)'

.PHONY: sim-hashes
sim-hashes: sim-venv  ## print the SHA-256 of each seed's trace, to compare two commits: [SEEDS=10]
	@for seed in $$(seq 0 $$(($(or $(SEEDS),10) - 1))); do \
	  echo "seed $$seed $$($(SIMULATION) --replay $$seed | tail -n 1)"; \
	done

.PHONY: hunt
hunt: venv  ## try new seeds, and list the branches of the cores that none reached: [MINUTES=8] [SEED_START=S] [SEEDS=N] [JOBS=n]
	@echo "commit $$(git describe --always --dirty --exclude '*' 2>/dev/null || echo unknown)"
	@$(SIMULATION) --hunt '$(or $(MINUTES),8)' --seeds '$(or $(SEEDS),1000000)' \
	  --first "$(or $(SEED_START),$$(date +%s)000)"

.PHONY: mutate
mutate: venv  ## list small bugs that no test notices: [IN=folder] [SINCE=branch] [COUNT=100] [SEED=0] [ARGS=--help]
	@SWARM_TEST_FULL_SIZE=1 $(BIN)/python -m tools.mutate $(IN) $(if $(SINCE),--since '$(SINCE)') \
	  $(if $(COUNT),--count '$(COUNT)') $(if $(SEED),--seed '$(SEED)') $(ARGS)

.PHONY: torture
torture: venv  ## kill real managers, cut them off and fill their disks, as root: [MANAGERS=5] [MINUTES=10] [SEED=S] [FAULTS=a,b] [OUT=folder]
	@$(BIN)/python -m tests.support.torture --managers $(or $(MANAGERS),3) --minutes $(or $(MINUTES),10) \
	  $(if $(SEED),--seed $(SEED)) $(if $(FAULTS),--faults $(FAULTS)) $(if $(OUT),--out $(OUT))

.PHONY: bench
bench:  ## compare every feature's speed with Docker's, as root: [ARGS="--parts streams --seed 7"]
	$(BIN)/python -m benchmarks.suite $(ARGS)
