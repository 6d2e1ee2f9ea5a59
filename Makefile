# All tasks of the project; `make` lists them. Every target works on a new machine with Rust, git, make and a C++
# compiler. It installs missing tools with a message, and builds RocksDB once into a cache.

SHELL := /usr/bin/env bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help
MAKEFLAGS += --no-builtin-rules

export CARGO_TARGET_DIR ?= $(CURDIR)/target
# Companies often have an authority of their own for their package cache. By default, uv would not trust it.
export UV_SYSTEM_CERTS ?= true
# Tests and the demo use this binary.
debug_binary := $(CARGO_TARGET_DIR)/debug/tidemill
release_binary := $(CARGO_TARGET_DIR)/release/tidemill
demo_binary := $(CARGO_TARGET_DIR)/demo/tidemill
# `make dist` builds for these processors, into this folder.
PROCESSORS := x86_64 aarch64
packages := $(CARGO_TARGET_DIR)/dist/packages

# `tidemill cluster status` shows the commit of a release. Other builds do without it, or each commit would link them again.
commit = $(shell git describe --always --dirty --exclude='*' --abbrev=10 2> /dev/null)

# With huge pages, rustc needs about a sixth less time. Only builds get the variables, because Tidemill reads them too.
huge_pages := MALLOC_CONF=thp:always,metadata_thp:always GLIBC_TUNABLES=glibc.malloc.hugetlb=1
build := $(huge_pages) cargo build

# Tests use the dev profile: debug assertions check our own code and openraft, and dependencies are optimised. The
# benchmarks measure speed, so they use the release profile. .cargo/config.toml tells cargo where RocksDB is, so
# `make` and a plain `cargo` share one build.

.PHONY: help
help: ## List the targets (this text)
	@echo "Tidemill: a durable flow engine. Targets:"
	@grep -hE '^[a-z-]+:.*## ' $(MAKEFILE_LIST) | sed -E 's/^([a-z-]+):.*## (.*)/  \1\t\2/' | expand -t 14
	@echo
	@echo "First use: make demo (a three-node cluster that loses its leader), or make test."
	@echo "RocksDB is built once into $${TIDEMILL_CACHE:-~/.cache/tidemill} (4 minutes on 2 cores)."

.PHONY: deps
deps: ## Install missing build tools with apt, and build RocksDB once
	@.ci/deps.sh
	@.ci/rocksdb.sh > /dev/null

.PHONY: release-deps
release-deps:
	@.ci/deps.sh
	@.ci/rocksdb.sh release > /dev/null

.PHONY: console
console: ## Build the web console, if it has changed; the other builds do this too
	@.ci/console.sh

.PHONY: build
build: deps console ## Build everything for development
	@echo "== build (dev profile) into $(CARGO_TARGET_DIR)"
	@$(build) --workspace --bins --examples

.PHONY: release
release: release-deps console ## Build the tidemill binary for release
	@echo "== build (release profile) into $(CARGO_TARGET_DIR)"
	@TIDEMILL_COMMIT=$(commit) $(build) --release -p tidemill
	@echo "built $(release_binary)"

.PHONY: dist
dist: console ## Build and try all files of a release: wheels, npm and Debian packages, archives (PROCESSORS=x86_64)
	@.ci/deps.sh dist $(PROCESSORS)
	@# Compiling takes long, so everything that can fail without it comes first.
	@test -f console/dist/index.html || { echo "a release needs the web console: see above" >&2; exit 1; }
	@sdk/typescript/check.sh build
	@cluster/package/pack.py --check
	@for processor in $(PROCESSORS); do TIDEMILL_COMMIT=$(commit) cluster/package/compile.sh $$processor; done
	@rm -rf $(packages)
	@cluster/package/pack.py $(packages) $(PROCESSORS:%=$(CARGO_TARGET_DIR)/%-unknown-linux-gnu/dist)
	@$(if $(filter $(shell uname -m),$(PROCESSORS)),cluster/package/test.py $(packages),echo "the files cannot be tried here")
	@echo "built $(packages)"

.PHONY: package
package: release-deps console ## Build only a Debian package, for machines like this one
	@echo "== build (dist profile) into $(CARGO_TARGET_DIR)"
	@TIDEMILL_COMMIT=$(commit) $(build) --profile dist -p tidemill
	@echo "built $$(cluster/package/build.sh $(CARGO_TARGET_DIR)/dist/tidemill $(CARGO_TARGET_DIR)/package)"

.PHONY: test
test: deps console ## Build and run all tests and doctests (PACKAGE=tidemill-core for one crate)
	@.ci/deps.sh test
	@echo "== build for tests into $(CARGO_TARGET_DIR)"
	@# Bins and tests in one call: the black-box tests start the binary, and one call unifies
	@# the dependencies' features, so that nothing is compiled twice.
	@$(build) --workspace --bins --tests --examples
	@echo "== tests"
	@TIDEMILL_BIN=$(debug_binary) .ci/test.sh $(if $(PACKAGE),-p $(PACKAGE))

.PHONY: pages
pages: build ## Test the pages of the web console in Chromium, with recorded data and with servers
	@.ci/deps.sh pages
	@.ci/console.sh pages
	@TIDEMILL_BIN=$(debug_binary) .ci/console.sh server

.PHONY: screenshots
screenshots: build ## Take the pictures in docs/console again, from a server with sample data
	@.ci/deps.sh pages
	@TIDEMILL_BIN=$(debug_binary) .ci/console.sh screenshots

.PHONY: lint
lint: deps ## Check formatting, clippy, docs, licences and scripts; changes no files
	@$(huge_pages) .ci/lint.sh

.PHONY: verify
verify: lint test ## Run all checks of CI; changes no files

.PHONY: fix
fix: deps ## Format the code and apply clippy's fixes (changes files)
	@cargo clippy --workspace --all-targets --fix --allow-dirty --allow-staged --quiet
	@cargo fmt --all
	@if [ -d console/node_modules ]; then .ci/console.sh format; fi

.PHONY: demo
demo: ## Run 1,000 executions on three local nodes, kill the leader, and verify the journal
	@.ci/deps.sh
	@# The console and the crates wait mostly for downloads, so they come beside RocksDB.
	@{ .ci/console.sh; cargo fetch --quiet --target "$$(rustc --print host-tuple)" || true; } & \
		failed=0; .ci/rocksdb.sh demo > /dev/null || failed=$$?; wait $$!; exit $$failed
	@echo "== build (demo profile) into $(CARGO_TARGET_DIR)"
	@# lz4 would optimise itself whatever the profile says. The demo needs no warnings, and no cryptography for AVX-512.
	@eval "$$(.ci/rocksdb.sh demo)"; CFLAGS="$${CFLAGS:-} -O0" AWS_LC_SYS_SMALL=1 \
		$(build) --profile demo --config 'build.rustflags=["--cap-lints=allow"]' --no-default-features \
		-p tidemill -p tidemill-test-servers --bin tidemill --bin demo_apis
	@TIDEMILL_BIN="$(demo_binary)" cluster/demo.sh

.PHONY: bench
bench: release ## Run the load test's standard table in less than 15 minutes (ARGS="bench --repeat 3", ARGS="run steps1 ...")
	@$(build) --release -p tidemill-loadtest
	@TIDEMILL_BIN=$(release_binary) $(CARGO_TARGET_DIR)/release/tidemill-loadtest $(if $(ARGS),$(ARGS),bench)

.PHONY: bench-peers
bench-peers: release ## Compare Tidemill with Restate and etcd (ARGS=--install downloads them; see loadtest/peers)
	@$(build) --release -p tidemill-loadtest
	@TIDEMILL_BIN=$(release_binary) TIDEMILL_LOADTEST=$(CARGO_TARGET_DIR)/release/tidemill-loadtest \
		loadtest/peers/run.sh $(ARGS)

# MINUTES: total duration. SECONDS: duration of the faults for each seed. SEED: run only this seed, once. NODES: 3 or 5.
# OLD: binary of an older release; nodes are upgraded and go back. TIDEMILL_CAMPAIGN_PLAIN=1: nodes without certificates
# and tokens.
.PHONY: torture
torture: ## Test a cluster with faults: kills, pauses, broken and slow networks, clocks, disks (MINUTES=5 NODES=3 SEED= OLD=)
	@.ci/deps.sh campaign
	@.ci/rocksdb.sh > /dev/null
	@$(build) -p tidemill -p tidemill-tests --bins
	@TIDEMILL_BIN=$${TIDEMILL_BIN:-$(debug_binary)} $(CARGO_TARGET_DIR)/debug/torture --minutes $(or $(MINUTES),5) \
		--seconds $(or $(SECONDS),60) --nodes $(or $(NODES),3) $(if $(SEED),--seed $(SEED)) $(if $(FROM),--from $(FROM)) \
		$(if $(OLD),--old $(OLD))

# SEEDS is a range, such as 0..1000. An open range (0..) runs until a seed fails.
.PHONY: simulate
simulate: deps ## Simulate whole nodes until a seed fails (SEEDS=0.. NODES=3; MOVES=1 moves replicas between nine nodes)
	@cargo run -p tidemill-simulation --bin simulate-nodes -- --seeds $(or $(SEEDS),0..) $(if $(NODES),--nodes $(NODES)) $(if $(MOVES),--moves)

.PHONY: fuzz
fuzz: deps ## Fuzz the parsers of external and stored data, one minute for each (FUZZ_SECONDS=n)
	@.ci/fuzz.sh

.PHONY: overload
overload: release ## Load a node with five times its capacity: rejections, throughput, fairness and recovery
	@$(build) --release -p tidemill-tests --bin overload
	@TIDEMILL_BIN=$${TIDEMILL_BIN:-$(release_binary)} $(CARGO_TARGET_DIR)/release/overload $(ARGS)

.PHONY: clean
clean: ## Remove build results and the data of local clusters (keeps RocksDB's cache)
	@cargo clean
	@if [ -x cluster/cluster.sh ]; then cluster/cluster.sh wipe; fi
	@rm -f .rocksdb
