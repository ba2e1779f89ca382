# All commands for developers; `make help` lists them. package.json has only what npm needs to build and pack.

.DEFAULT_GOAL := help

# Vitest would color every dot in a log file too.
ifndef MAKE_TERMOUT
export NO_COLOR := 1
endif

.PHONY: $(shell sed -n 's/^\([a-z0-9-]*\):.*/\1/p' $(MAKEFILE_LIST))

RUN := node --import tsx
QUICK_TESTS := BALSA_SOAK= BALSA_SEED= BALSA_REPORTER=dot NODE_EXTRA_CA_CERTS= VITEST_MAX_WORKERS=3 BALSA_QUICK=1 npx vitest run

# Whether node_modules has all packages of the lock file, by npm's own list. Optional ones may be for other platforms.
IS_INSTALLED := const read = (path) => JSON.parse(fs.readFileSync(path, "utf8")).packages; \
  const installed = read("node_modules/.package-lock.json"); \
  const isMissing = ([path, { version, optional }]) => path && !optional && installed[path]?.version !== version; \
  process.exit(Object.entries(read("package-lock.json")).some(isMissing) ? 1 : 0)

help: ## show this list
	@awk -F ':.*## ' '/^[a-z0-9-]+:.*## / { printf "make %-15s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

install: ## install the dependencies if some are missing
	@node -e '$(IS_INSTALLED)' 2>/dev/null || { \
	  echo "installing; SQLite may have to be compiled, which takes a few minutes" && npm ci; }

build: install ## compile src/ to dist/
	npm run --silent build

format: install ## format all files
	@npx biome check --write .

check: static ## formatter, linter, types, dead code and house rules
	@npx vitest run test/tidy.test.ts

# The quick tests include the house rules.
static: install
	@npx biome check --error-on-warnings .
	@npx buf lint proto
	@$(RUN) proto/generator/main.ts --check
	@npx tsc -p test/tsconfig.json
	@npx tsc -p src/console/web
	@npx knip --strict --no-progress

test: build static ## check, quick unit tests, simulator and failovers, in three to five minutes: for every change
	@$(QUICK_TESTS)

e2e: build ## end-to-end tests, slow unit tests and short soaks with fixed seeds, in 25 to 40 minutes: SHARD=1/3 for a third
	@BALSA_SOAK= BALSA_SEED= npx vitest run .slow. test/e2e/ test/soak/ $(if $(SHARD),--shard $(SHARD))

soak: build ## the slowest tests, and the randomized ones with more cases and a new seed, within two hours: SEED=7 repeats or resumes a run
	@test/soak/run.sh $(SEED)

coverage: build ## lines of src/ that `make test` executes in its own processes; details in build/coverage/index.html
	@$(QUICK_TESTS) --coverage

sim: install ## simulator: SEEDS=200 FROM=1 for many seeds, SEED=123 repeats one, SHRINK=1 shortens its faults
	@$(RUN) test/sim/main.ts $(if $(SEED),--seed $(SEED),--seeds $(or $(SEEDS),200)) $(if $(FROM),--from $(FROM)) \
	  $(if $(WITHOUT),--without $(WITHOUT)) $(if $(ONLY),--only $(ONLY)) $(if $(ENGINE),--engine $(ENGINE)) $(if $(SHRINK),--shrink) $(ARGS)

mutants: install ## mutation tests: ONLY=A3,D9 for some guards
	@$(RUN) test/soak/mutants/main.ts $(if $(ONLY),--only $(ONLY))

determinism: install ## random requests on a leader and its followers: RUNS=500 SEED=1, REPRODUCE=7 shortens run 7
	@$(RUN) test/soak/determinism/main.ts $(if $(REPRODUCE),--reproduce $(REPRODUCE),--runs $(or $(RUNS),500) --seed $(or $(SEED),1)) $(ARGS)

differential: build ## random requests on Balsa and plain SQLite: RUNS=400 SEED=1, CLUSTER=1 on three nodes, REPRODUCE=7 shortens run 7
	@$(RUN) test/soak/differential/main.ts $(if $(REPRODUCE),--reproduce $(REPRODUCE),--runs $(or $(RUNS),400) --seed $(or $(SEED),1)) \
	  $(if $(CLUSTER),--cluster) $(ARGS)

hostile: build ## send hostile SQL to a cluster: ARGS="--minutes 60 --seed 1"
	@$(RUN) test/soak/hostile/main.ts $(ARGS)

interaction: install ## run a Raft interaction script: ARGS=FILE, or ARGS="--compare FILE"
	@$(RUN) test/raft/interaction.ts $(ARGS)

bench: build ## measure a cluster on this machine: METRIC=write for one figure, METRIC=longWrites ARGS="--rows 3000000" with an option
	@$(RUN) cluster/bench/main.ts $(if $(METRIC),--metric $(METRIC)) $(ARGS)

grown: build ## migrate, import, replace nodes, back up and restore 3 GB under load: SIZE=300MB, ONLY=index,damage for some steps
	@$(RUN) test/grown/main.ts $(if $(SIZE),--size $(SIZE)) $(if $(ONLY),--only $(ONLY))

production: build ## follow the production guide on machines with systemd, as root: ARGS=--manual only boots them
	@$(RUN) test/production/main.ts $(ARGS)

containers: build ## follow the guides for Docker and Kubernetes, as root: ONLY=docker for one, ARGS=--manual only starts them
	@$(RUN) test/containers/main.ts $(if $(ONLY),--only $(ONLY)) $(ARGS)

rehearsal: install ## release the last commit to registries on loopback, and use it, as root: ARGS=--keep leaves them running
	@$(RUN) test/rehearsal/main.ts $(ARGS)

compat: build ## run applications and other languages' clients: ONLY=Prisma for one, SUITES=DIR adds other projects' test suites
	@$(RUN) test/compat/main.ts "$(SUITES)" $(if $(ONLY),"$(ONLY)")

demo: build ## kill the leader of three nodes while they store 135,233 cities: ONLY=PT,ES for some countries
	@$(RUN) cluster/demo/failover.ts $(ONLY)

demo-restore: build ## delete the data and all three nodes, and restore the second before from the archive
	@$(RUN) cluster/demo/restore.ts

demo-shards: build ## spread the cities over two clusters, add a third under load, and kill a leader
	@$(RUN) cluster/demo/shards.ts

demo-tiles: build ## render an image with background jobs while workers and the leader are killed
	@$(RUN) cluster/examples/tiles/main.ts

cluster: build ## development cluster of three nodes; Ctrl-C stops it
	@node dist/cli/main.js cluster --dir cluster/data

generate: install ## write src/wire/generated/ from proto/
	@$(RUN) proto/generator/main.ts

api: install ## write docs/reference/ from the docstrings and the table of options, and check the examples
	@$(RUN) docs/generator/main.ts $(ARGS)

monitoring: install ## write the alert rules and the dashboard
	@$(RUN) cluster/deploy/monitoring/generate.ts

bench-docs: install ## write the benchmark's chart and tables from the recorded results
	@$(RUN) cluster/bench/service/docs-main.ts

screenshot: build ## record the README's picture of the console
	@$(RUN) test/e2e/console/screenshot.ts

record-release: build ## store this version's data for the tests of later builds
	@$(RUN) test/releases/record-data.ts
	@npx biome format --write test/releases/data

# The site has its own packages, so that no other command installs them.
SITE := docs/.vitepress

site: ## build the manual into build/site/, and check its links: SITE_BASE=/balsa/ if it is served below that path
	@cd $(SITE) && { node -e '$(IS_INSTALLED)' 2>/dev/null || npm ci; } && npm run --silent build

docs: site ## serve the manual on this machine, with its search; Ctrl-C stops it
	@cd $(SITE) && npm run --silent serve

clean: ## remove dist/ and the data of the development cluster
	rm -rf dist cluster/data
