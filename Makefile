# Balsa's commands. Everything runs through npm scripts (package.json); `make help` lists the targets.

.DEFAULT_GOAL := help

# Vitest would color every dot in a log file too.
ifndef MAKE_TERMOUT
export NO_COLOR := 1
endif

.PHONY: help install build check test e2e soak coverage sim determinism differential mutants bench grown production containers rehearsal demo demo-restore demo-shards demo-tiles compat cluster site docs clean

# Whether node_modules has all packages of the lock file, by npm's own list. Optional ones may be for other platforms.
IS_INSTALLED := const read = (path) => JSON.parse(fs.readFileSync(path, "utf8")).packages; \
  const installed = read("node_modules/.package-lock.json"); \
  const isMissing = ([path, { version, optional }]) => path && !optional && installed[path]?.version !== version; \
  process.exit(Object.entries(read("package-lock.json")).some(isMissing) ? 1 : 0)

help: ## show this list
	@awk -F ':.*## ' '/^[a-z0-9-]+:.*## / { printf "make %-13s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

install: ## install the dependencies if some are missing
	@node -e '$(IS_INSTALLED)' 2>/dev/null || { \
	  echo "installing; SQLite may have to be compiled, which takes a few minutes" && npm ci; }

build: install ## compile src/ to dist/
	npm run --silent build

check: install ## formatter, linter, types, dead code and house rules
	npm run --silent check
	npm run --silent tidy

test: build ## check, quick unit tests, simulator and failovers, in three to five minutes: for every change
	@npm run --silent check
	@npm run --silent test

e2e: build ## end-to-end tests, slow unit tests and short soaks with fixed seeds, in 25 to 40 minutes: SHARD=1/3 for a third
	@npm run --silent test:e2e -- $(if $(SHARD),--shard $(SHARD))

soak: build ## the slowest tests, and the randomized ones with more cases and a new seed, within two hours: SEED=7 repeats or resumes a run
	@test/soak/run.sh $(SEED)

coverage: build ## lines of src/ that `make test` executes in its own processes; details in build/coverage/index.html
	@npm run --silent test -- --coverage

sim: install ## simulator: SEEDS=200 FROM=1 for many seeds, SEED=123 repeats one, SHRINK=1 shortens its faults
	@npm run --silent sim -- $(if $(SEED),--seed $(SEED),--seeds $(or $(SEEDS),200)) $(if $(FROM),--from $(FROM)) \
	  $(if $(WITHOUT),--without $(WITHOUT)) $(if $(ONLY),--only $(ONLY)) $(if $(ENGINE),--engine $(ENGINE)) $(if $(SHRINK),--shrink)

mutants: install ## mutation tests: ONLY=A3,D9 for some guards
	@npm run --silent mutants -- $(if $(ONLY),--only $(ONLY))

determinism: install ## random requests on a leader and its followers: RUNS=500 SEED=1
	npm run --silent determinism -- --runs $(or $(RUNS),500) --seed $(or $(SEED),1)

differential: build ## random requests on Balsa and plain SQLite: RUNS=400 SEED=1, CLUSTER=1 on three nodes, REPRODUCE=7 shortens run 7
	@npm run --silent differential -- $(if $(REPRODUCE),--reproduce $(REPRODUCE),--runs $(or $(RUNS),400) --seed $(or $(SEED),1)) \
	  $(if $(CLUSTER),--cluster)

bench: build ## measure a cluster on this machine: METRIC=write for one figure
	@npm run --silent bench -- $(if $(METRIC),--metric $(METRIC)) $(ARGS)

grown: build ## migrate, import, replace nodes, back up and restore 3 GB under load: SIZE=300MB, ONLY=index,damage for some steps
	@npm run --silent grown -- $(if $(SIZE),--size $(SIZE)) $(if $(ONLY),--only $(ONLY))

production: build ## follow the production guide on machines with systemd, as root: ARGS=--manual only boots them
	@npm run --silent production -- $(ARGS)

containers: build ## follow the guides for Docker and Kubernetes, as root: ONLY=docker for one, ARGS=--manual only starts them
	@npm run --silent containers -- $(if $(ONLY),--only $(ONLY)) $(ARGS)

rehearsal: install ## release the last commit to registries on loopback, and use it, as root: ARGS=--keep leaves them running
	@npm run --silent rehearsal -- $(ARGS)

compat: build ## run applications and other languages' clients: ONLY=Prisma for one, SUITES=DIR adds other projects' test suites
	@npm run --silent compat -- "$(SUITES)" $(if $(ONLY),"$(ONLY)")

demo: build ## kill the leader of three nodes while they store 135,233 cities: ONLY=PT,ES for some countries
	@node --import tsx cluster/demo/failover.ts $(ONLY)

demo-restore: build ## delete the data and all three nodes, and restore the second before from the archive
	@node --import tsx cluster/demo/restore.ts

demo-shards: build ## spread the cities over two clusters, add a third under load, and kill a leader
	@npm run --silent demo-shards

demo-tiles: build ## render an image with background jobs while workers and the leader are killed
	@npm run --silent demo-tiles

cluster: build ## development cluster of three nodes; Ctrl-C stops it
	@node dist/cli/main.js cluster --dir cluster/data

# The site has its own packages, so that no other command installs them.
SITE := docs/.vitepress

site: ## build the manual into build/site/, and check its links: SITE_BASE=/balsa/ if it is served below that path
	@cd $(SITE) && { node -e '$(IS_INSTALLED)' 2>/dev/null || npm ci; } && npm run --silent build

docs: site ## serve the manual on this machine, with its search; Ctrl-C stops it
	@cd $(SITE) && npm run --silent serve

clean: ## remove dist/ and the data of the development cluster
	rm -rf dist cluster/data
