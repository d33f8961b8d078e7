# The commands of this repository. `make` lists them.
#
# scripts/tools installs the tools that a target needs and the machine lacks: once per machine, at a pinned version,
# into a cache directory outside the tree.

# macOS has make 3.81, which ignores .SHELLFLAGS, and bash 3.2.
SHELL := /bin/bash -euo pipefail
.DEFAULT_GOAL := help
.NOTPARALLEL:

CARGO ?= cargo
REDLOCK_CACHE ?= $(HOME)/.cache/redlock-proxy
export REDLOCK_CACHE

# The tests and `demo` find these through PATH: valkey-server, a python3 with redis-py, and a node with ioredis. The
# tests prefer the pinned versions; `demo` prefers those that the user has installed.
cached_tools := $(REDLOCK_CACHE)/bin
test_environment = PATH="$(REDLOCK_CACHE)/python/bin:$(cached_tools):$$PATH" NODE_PATH="$(REDLOCK_CACHE)/node/node_modules"
maven := MAVEN_OPTS="-XX:TieredStopAtLevel=1 $${MAVEN_OPTS:-}" mvn --batch-mode --no-transfer-progress --file clients/java

.PHONY: help
help: ## list the targets
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  make %-11s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

.PHONY: demo
demo: ## try it: three local primaries and the proxy on 127.0.0.1:6379, until Ctrl-C
	@scripts/tools compilers any-server
	@scripts/build $(CARGO) build --locked
	@PATH="$$PATH:$(cached_tools)" $(CARGO) run --locked --quiet -- dev

.PHONY: setup
setup: ## install what `test` needs, without root: redis-server, valkey-server, redis-py, ioredis
	@scripts/tools test

.PHONY: setup-linux
setup-linux: linux ## also what `test-linux` needs: libfaketime, iproute2, prometheus, haproxy, lsof, chromium
	@scripts/tools test linux

.PHONY: linux root
linux:
	@[ "$$(uname -s)" = Linux ] || { echo "make $(MAKECMDGOALS) needs Linux; make test runs here" >&2; exit 1; }
root: linux
	@[ "$$(id -u)" = 0 ] || { echo "make $(MAKECMDGOALS) needs root; make test test-long worlds does not" >&2; exit 1; }

.PHONY: clippy
clippy: ## check the formatting, and run clippy
	$(CARGO) fmt --all --check
	$(CARGO) clippy --locked --workspace --all-targets -- -D warnings

cross := scripts/cross aarch64-apple-darwin aarch64-unknown-linux-gnu

.PHONY: cross
cross: ## run clippy on the workspace and its tests for macOS and for Linux on ARM (12 min cold)
	@scripts/tools cross
	$(cross)

# The targets share one build of these packages, since another selection would compile other features. `test-long` has
# the remaining packages.
tools := bench interop model torture
quick := $(CARGO) test --locked --no-fail-fast --workspace $(tools:%=--exclude %)
# For the tests that keep a proxy busy.
optimized := $(quick) --config profile.test.package.redlock-proxy.opt-level=1
long := $(shell grep '^[a-z_]' tests/long.txt)
# The simulation's long tests, which `worlds` runs.
long_worlds := directed:: worlds_with_rare_interleavings swarm::worlds_with_a_full swarm::routine_worlds
linux := $(shell grep '^[a-z_]' tests/linux.txt)
portable := $(linux:%=--skip %)
# A user's limit is often 256 or 1,024, too few for concurrent tests.
more_descriptors := ulimit -Sn hard
# The long tests and those for Linux are skipped, unless ONLY names them.
skipped := $(foreach test,$(long) $(long_worlds) $(linux),$(if $(findstring $(test),$(ONLY)),,--skip $(test)))
few_worlds := REDLOCK_SEEDS=10

.PHONY: check
check: $(if $(CRATE),,clippy) ## the inner loop, without servers: `clippy`, unit tests, the fuzz corpus, a few simulated worlds; CRATE=redlock-core selects one
ifdef CRATE
	$(CARGO) fmt --package $(CRATE) --check
	$(CARGO) clippy --locked --package $(CRATE) --all-targets -- -D warnings
	@$(few_worlds) $(CARGO) test --locked --package $(CRATE) --lib -- --skip on_real_servers $(skipped)
else
	@$(few_worlds) $(quick) --lib -- --skip on_real_servers $(skipped)
endif

.PHONY: test
# Tests with real processes mostly wait. The simulated ones would take the cores from them, so they run first.
test: real_threads := $(or $(RUST_TEST_THREADS),10)
test: setup ## unit tests, the simulation, and real servers (5 min, once built); ONLY="refill:: grace::" selects tests by prefix
	@status=0; $(more_descriptors); export $(test_environment) $(few_worlds); \
	$(if $(ONLY),,$(quick) --test suite -- ::simulated $(skipped) || status=1;) \
	$(quick) --tests -- --test-threads $(real_threads) $(or $(ONLY),--skip ::simulated) $(skipped) || status=1; \
	exit $$status

.PHONY: test-long
test-long: export RUST_TEST_THREADS ?= 8
test-long: setup ## the long tests, the models, and the tests of the benchmark and the torture
	@status=0; $(more_descriptors); export $(test_environment); \
	$(quick) --lib -- $(long) on_real_servers $(portable) || status=1; \
	$(quick) --doc || status=1; \
	$(CARGO) test --locked --no-fail-fast $(tools:%=--package %) || status=1; \
	$(optimized) --test suite -- $(long) $(portable) || status=1; \
	REDLOCK_SHARING=1 $(optimized) --test suite -- relay:: $(portable) || status=1; \
	exit $$status

.PHONY: test-linux
test-linux: export RUST_TEST_THREADS ?= 8
test-linux: root setup-linux ## the tests that need root, namespaces, Linux or its packages: tests/linux.txt
	@status=0; $(more_descriptors); export $(test_environment); \
	$(quick) --lib -- $(linux) || status=1; \
	$(optimized) --test suite -- $(linux) || status=1; \
	REDLOCK_SHARING=1 $(optimized) --test suite -- $(filter relay::%,$(linux)) || status=1; \
	exit $$status

.PHONY: worlds
worlds: setup ## the directed worlds, and 1,000 random ones or REDLOCK_SEEDS= (25 min, once built)
	$(test_environment) $(quick) --lib -- random_worlds $(long_worlds)

.PHONY: test-real
test-real: export RUST_TEST_THREADS ?= 8
test-real: setup ## the suite's simulated tests, on real processes instead
	@$(more_descriptors); $(test_environment) REDLOCK_REAL=1 $(optimized) --test suite -- ::simulated $(portable)

.PHONY: test-servers
test-servers: root test test-long test-linux test-real ## `test`, `test-long`, `test-linux` and `test-real`, to be repeated for each REDLOCK_TEST_SERVER (needs root)

.PHONY: test-all
test-all: test-servers worlds cross package chart interop ## what a release must pass, beside CI (needs root)

# The Rust example calls cargo, which would inherit the variables of `cargo run`. Since ring's build script watches
# those, ring and all its dependents would be rebuilt, and then once more by the next build.
.PHONY: interop
interop: linux setup ## clients, Redlock libraries and examples in their languages; ONLY=name selects some (15 min)
	@scripts/tools interop
	$(CARGO) build --locked --bin redlock-proxy
	$(CARGO) build --locked --package interop --bin interop
	$(test_environment) RSLOCK_PROFILE=dev "$${CARGO_TARGET_DIR:-target}/debug/interop" $(ONLY)

.PHONY: conformance
conformance: linux setup ## `run`, the packages and the examples' helpers against faults and a rival; ONLY="go node" selects some (20 min)
	@scripts/tools interop
	$(CARGO) build --locked --bin redlock-proxy --example holder --example driver
	$(test_environment) $(CARGO) run --locked --package interop --bin conformance -- $(ONLY)

.PHONY: outage
outage: setup ## job queues during Redis outages, directly and through the proxy; ONLY="sidekiq killed" selects some; SHARING=1 (3 min)
	@scripts/tools sidekiq go
	$(CARGO) build --locked --bin redlock-proxy
	$(test_environment) $(SHARING:%=REDLOCK_SHARING=%) $(CARGO) run --locked --package interop --bin outage -- $(ONLY)

.PHONY: fuzz
fuzz: SECONDS ?= 5
fuzz: ## each fuzz target for SECONDS=5; ONLY=name selects some (6 min cold)
	@scripts/tools cargo-fuzz
	scripts/fuzz $(SECONDS) $(ONLY)

.PHONY: upgrade
upgrade: ## the upgrade tests against the previous release, built from its commit (8 min cold)
	@scripts/tools redis valkey
	former=$$(scripts/former) && source=$$(scripts/former source) && \
	  $(test_environment) REDLOCK_FORMER=$$former REDLOCK_FORMER_SOURCE=$$source $(optimized) --test suite -- upgrade

.PHONY: torture
torture: linux ## random fault injection under load for MINUTES=30; SEED=, SERVER=valkey, ONLY=routine|cluster|…, FAILOVERS=, LOAD=, ROUND=, FORMER=, SET=key=value
	@scripts/tools redis valkey haproxy python node go java
	$(CARGO) build --locked --example driver
	$(CARGO) build --locked --release --bin redlock-proxy
	$(test_environment) $(CARGO) run --locked --release --package torture -- --minutes $(or $(MINUTES),30) \
	  $(SEED:%=--seed %) $(SERVER:%=--server %) $(ONLY:%=--only %) $(FORMER:%=--former-proxy %) \
	  $(FAILOVERS:%=--failovers %) $(LOCKS:%=--locks %) $(LOAD:%=--load %) $(ROUND:%=--round %) $(SET:%=--set %)

.PHONY: bench
bench: linux ## benchmark locks and the relay against baselines, Redlock libraries and etcd (under an hour); QUICK=1 is a smoke test (3 min)
	@scripts/tools redis valkey node go java etcd
	$(test_environment) $(CARGO) run --locked --release --package bench -- \
	  $(if $(QUICK),--rounds 1 --seconds 0.3 --failures 1 --print-only)

.PHONY: dist
dist: static_target = $(shell uname -m)-unknown-linux-musl
dist: linux ## a .deb, and an archive with a static binary for any Linux, in target/dist, both profile-guided (80 min of one core)
	@scripts/tools redis musl cargo-deb
	export CARGO="$(CARGO)" PATH="$(cached_tools):$$PATH" \
	  && dynamic=$$(scripts/optimize) \
	  && static=$$(TARGET_CC=musl-gcc scripts/optimize $(static_target)) \
	  && scripts/dist "$$dynamic" "$$static"

.PHONY: package
package: root ## test the .deb in a clean Debian, and the archive in an empty root: of the debug build, or with DIST=1 those of `dist` (needs root)
	@scripts/tools redis ip dnsmasq cargo-deb clean-root
ifndef DIST
	$(CARGO) build --locked --bin redlock-proxy
	scripts/dist "$${CARGO_TARGET_DIR:-target}/debug/redlock-proxy"
endif
	scripts/try-package
	scripts/try-archive $(if $(DIST),,--with-libraries)

.PHONY: chart
chart: root ## render and validate the Helm chart, and run its pods and the sidecar's as local processes (needs root)
	@scripts/tools redis ip linters helm
	$(CARGO) build --locked --bin redlock-proxy
	$(test_environment) unshare --net --mount --pid --fork --kill-child --mount-proc \
	  $(REDLOCK_CACHE)/linters/bin/python -B tests/deploy/main.py "$${CARGO_TARGET_DIR:-target}/debug/redlock-proxy" $(ONLY)

.PHONY: doc
doc: ## build the API documentation; warnings are errors
	RUSTDOCFLAGS="-D warnings" $(CARGO) doc --locked --workspace --no-deps --document-private-items
	@scripts/tools java
	$(maven) javadoc:javadoc

.PHONY: book
book: ## render the manual with mdBook, and check its links
	@scripts/tools mdbook
	scripts/book

.PHONY: deny
deny: ## check licences, banned and duplicate crates, and sources; works offline once cargo-deny is installed
	@scripts/tools cargo-deny
	$(CARGO) fetch --locked --quiet
	$(cached_tools)/cargo-deny --offline --locked check licenses bans sources

.PHONY: lint
lint: ## lint the Java package, the Lua scripts, the Dockerfile, the workflows, the Helm chart, the benchmark's Go and the YAML files, and validate the Kubernetes manifests
	@scripts/tools linters helm actionlint go luacheck java
	$(maven) -Dmaven.compiler.failOnWarning compile checkstyle:check
	luacheck --quiet src/locks/primary/scripts src/adopt
	cd bench/etcd && export PATH="$(cached_tools):$$PATH" && ! gofmt -l . | grep . && go vet ./...
	PATH="$(cached_tools):$$PATH" actionlint .github/workflows/*.yaml
	PATH="$(cached_tools):$$PATH" helm lint --strict --quiet deploy/helm/redlock-proxy --set dragonfly.enabled=true
	$(REDLOCK_CACHE)/linters/bin/hadolint Dockerfile
	$(REDLOCK_CACHE)/linters/bin/yamllint --strict --config-file .ci/yamllint.yaml docker-compose.yml .ci .github $(wildcard config) deploy examples/sidecar
	$(REDLOCK_CACHE)/linters/bin/kubernetes-validate --strict --quiet deploy/kubernetes/*.yaml

.PHONY: ci
ci: root ## everything that CI runs, with a timeout for each step
	@.ci/steps

.PHONY: fmt
fmt: ## format the Rust code
	$(CARGO) fmt --all
