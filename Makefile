# Everything here works on a fresh Debian machine with rustup's cargo and root or sudo: system packages are installed when missing.
SHELL := /bin/bash
.ONESHELL:
.SHELLFLAGS := -euo pipefail -c

# macOS has make 3.81, which ignores the two lines above. Only the recipes of these targets work without them.
ifeq ($(filter oneshell,$(.FEATURES)),)
ifneq ($(filter-out demo build,$(or $(MAKECMDGOALS),help)),)
$(error make $(MAKE_VERSION) can run only `make demo` and `make build`. For other targets, `brew install make` and run `gmake`)
endif
endif

# A parallel sub-make must not offer its job server to cargo, which could not use it and would warn.
ifneq ($(MAKELEVEL),0)
unexport MAKEFLAGS MFLAGS
endif

DATA ?=
KEEP ?=
# A directory with docent and docent-chaos, which `make dist` then packs instead of building them.
BINARIES ?=
# The architecture of `make build`, `make dist` and `make image`. On amd64, ARCH=arm64 cross-compiles (decision 0156).
HOST_ARCH := $(subst x86_64,amd64,$(subst aarch64,arm64,$(shell uname -m)))
ARCH ?= $(HOST_ARCH)
ARM_TARGET := aarch64-unknown-linux-gnu
ARM_CARGO := CARGO_BUILD_TARGET=$(ARM_TARGET) .ci/cross $(ARM_TARGET) cargo
# Empty for a native build. Make reports the error only for the targets that use this variable.
CROSS_ARCH = $(if $(filter-out $(HOST_ARCH) arm64,$(ARCH)),$(error ARCH is $(ARCH), but this machine builds only for: $(sort $(HOST_ARCH) arm64)),$(filter-out $(HOST_ARCH),$(ARCH)))
DIST_DIR = $(or $(CARGO_TARGET_DIR),target)/$(if $(CROSS_ARCH),$(ARM_TARGET)/)dist
# The build that `make sabotage` uses. `dev` shares most of its dependencies with `make test`.
PROFILE ?= dev
PROFILE_DIR := target/$(if $(filter dev,$(PROFILE)),debug,$(PROFILE))

# An incremental build splits each crate into 256 units, between which small functions stay calls. Building crates as
# a whole gives faster tests (decision 0053), but slow rebuilds. So `make test-unit` and `make check` are incremental,
# and other targets only with INCREMENTAL=1.
export INCREMENTAL ?= $(if $(filter test-unit check,$(MAKECMDGOALS)),1,0)
ifeq ($(INCREMENTAL),0)
export CARGO_PROFILE_DEV_INCREMENTAL := false
export CARGO_PROFILE_DEV_CODEGEN_UNITS := 1
endif

# Lets rustc's allocator use huge pages and keep freed memory, which spares it most page faults (decision 0099).
export MALLOC_CONF ?= thp:always,metadata_thp:always,dirty_decay_ms:-1,narenas:1

# Returns the entries of the section $(1) in the list of long tests.
long-tests = $(shell awk '/^\[/ { section = $$0 } section == "[$(1)]" && /^[a-z]/' .config/long-tests.txt)
SLOW_TESTS := $(call long-tests,test)
LONG_TESTS := $(call long-tests,test-long)
LONG_TEST_PACKAGES := $(call long-tests,test-long packages)
# Cargo unifies features over the selected packages. The layout test checks that these share one build with --workspace.
TEST_PACKAGES := --workspace $(addprefix --exclude ,$(LONG_TEST_PACKAGES)) --no-default-features --features docent/faiss
UNIT_TEST_PACKAGES := $(TEST_PACKAGES) --exclude docent-chaos

# Shortens a build of the tests. Cargo does not notice these variables, so calls without them reuse the results.
QUICK_BUILD := MAKEFILES="$(CURDIR)/.ci/unoptimised-librdkafka.mk" RUSTC_WRAPPER="$(or $(RUSTC_WRAPPER),$(CURDIR)/.ci/unoptimised-tests)"

NPM_INSTALL := npm ci --ignore-scripts --no-audit --no-fund --loglevel=error
# npm writes this file at the end of an installation.
NPM_PACKAGES := node_modules/.package-lock.json

.PHONY: help setup build programs demo test-unit test quality bench soak test-upgrade check

EVERYDAY_TARGETS := demo test-unit check test test-long build dist quality bench chaos-smoke
help: ## List the targets
	@describe() { sed -nE "s/^($$1):.*## /\1\t/p" Makefile | awk -F '\t' '{ printf "  %-24s %s\n", $$1, $$2 }'; }
	echo "Everyday targets:"
	for target in $(EVERYDAY_TARGETS); do describe "$$target"; done
	printf '\nOther targets:\n'
	describe '[a-z0-9-]+' | grep -v $(foreach target,$(EVERYDAY_TARGETS),-e '^  $(target) ') | sort

setup: ## Install the missing system packages of the build and the tests
	@.ci/setup build test

# Both programs in one cargo call: built separately, they would ask for different features of their dependencies.
build: ## Build docent and the drill tool for production, with link-time optimisation: target/dist
	@echo "docent: building for production, which takes several times as long as the build of 'make demo'."
	.ci/setup build $(CROSS_ARCH)
	$(if $(CROSS_ARCH),$(ARM_CARGO),cargo) build --profile dist --locked -p docent -p docent-chaos --bin docent --bin docent-chaos

.PHONY: setup-dist dist test-packages
setup-dist:
	@.ci/setup dist $(CROSS_ARCH)

# The tools are installed first, so that sudo asks for its password before the long build.
dist: setup-dist $(if $(BINARIES),,build) ## The Debian package, the tarball and their checksums: target/packages. ARCH=arm64; BINARIES=DIR packs another build
	cluster/deploy/packages/build $(ARCH) "$(or $(BINARIES),$(DIST_DIR))" target/packages

IMAGE ?= docent
.PHONY: image test-arm check-macos
# The programs for another architecture are compiled outside the container, in which the compiler would be emulated.
image: $(if $(BINARIES),,$(if $(filter-out $(HOST_ARCH),$(ARCH)),build)) ## The container image, with Docker, Podman or Buildah. IMAGE=NAME:TAG, ARCH=arm64, BINARIES=DIR, ARGS for the engine
	cluster/deploy/container/build $(ARCH) "$(IMAGE)" "$(or $(BINARIES),$(if $(CROSS_ARCH),$(DIST_DIR)))" $(ARGS)

test-arm: $(if $(DOCENT_BINARY),,test-binary) ## On x86, with qemu: the Arm packages, equal models, a mixed cluster, x86 without AVX2. ARM_BINARIES=DIR, DOCENT_BINARY=PATH, ARGS="-k NAME"
	$(MAKE) --no-print-directory dist ARCH=arm64 BINARIES="$(ARM_BINARIES)"
	$(ARM_CARGO) test --locked -p docent-index -p docent-model --features docent-index/faiss --lib
	python3 -B chaos-tests/processors/test_processors.py --verbose $(ARGS)

# Linking and jemalloc's C code need Apple's SDK, and Kafka an OpenSSL for macOS. --config skips jemalloc's build script.
check-macos: ## For Apple silicon, lint docent's Rust code and compile its C and C++ code, but not Kafka or jemalloc. It links and runs nothing
	@.ci/setup build
	.ci/cross aarch64-apple-darwin cargo-zigbuild clippy --target aarch64-apple-darwin --profile demo --locked \
	  --config 'target.aarch64-apple-darwin.jemalloc.rustc-cfg=["prefixed"]' \
	  -p docent --no-default-features --features faiss,database -- -D warnings

test-packages: dist ## Install the packages into minimal Debian systems and run a cluster under systemd; needs root or sudo. BINARIES=DIR
	@.ci/setup test-packages
	sudo=$$([ "$$(id -u)" -eq 0 ] || echo sudo)
	$$sudo cluster/deploy/packages/tests/run target/packages $(ARGS)

# One cargo call for all: cargo unifies features over the selected packages, so separate calls would rebuild dependencies.
programs: setup ## Build docent, the benchmarks and the chaos tools: target/release
	cargo build --release --locked --workspace --bins

# Without the features `kafka` and `database`, which take minutes to compile. zstd would inline even without optimisation.
demo: ## Start six processes, import, train, recommend, kill a node. DATA=DIR for MovieLens, KEEP=1 to leave it running
	@echo "docent: the first build takes about 5 minutes on two cores. Besides Rust, it needs only a C++ compiler and make."
	.ci/setup demo
	CFLAGS="$${CFLAGS:-} -DZSTD_NO_INLINE" cargo build --profile demo --locked -p docent --no-default-features --features faiss
	target/demo/docent demo $(if $(DATA),--data "$(DATA)") $(if $(KEEP),--keep)

HAS_NEXTEST := $(shell cargo nextest --version >/dev/null 2>&1 && echo yes)

# Runs the tests of the packages $(1) on $(2) threads, with the name filters $(3). The optional $(4) narrows them to some
# test programs, as a filterset of nextest. Without nextest, the target flags $(5) do that, and compile more.
ifdef HAS_NEXTEST
run-tests = cargo nextest run --locked $(1) --tests --profile ci --test-threads $(2) $(if $(4),-E '$(4)') -- $(3)
else
run-tests = cargo test --locked $(1) $(or $(5),--tests) --no-fail-fast -- --test-threads $(2) $(3)
endif

LONG_TEST_FILTERSET := $(foreach name,$(LONG_TEST_PACKAGES),package($(name)) or) none()

# More threads than cores, because many of these tests wait for timers.
test-unit: setup ## Unit tests, quick in-process tests and the layout test; no cluster of processes
	@export $(QUICK_BUILD)
	$(call run-tests,$(UNIT_TEST_PACKAGES),6,$(addprefix --skip ,$(SLOW_TESTS) $(LONG_TESTS)),not binary(training),--lib --test it --test tidy)

# For two cores. A cluster under load needs about half a core, and only nextest knows which tests need more.
test-long: TEST_THREADS ?= $(if $(HAS_NEXTEST),3,2)
# These tests put little load on their clusters, and often wait for timers.
test: TEST_THREADS ?= $(if $(HAS_NEXTEST),4,3)
# Tests start thousands of short-lived processes, each of which would have the kernel clear dozens of huge pages.
test test-long: export _RJEM_MALLOC_CONF := thp:never
test: setup ## All tests but those of `make test-long`, clusters of real processes included. TEST_THREADS=N for a larger machine
	@echo "docent: in a fresh clone, the build and the tests take 20 minutes or more on two cores."
	$(MAKE) --no-print-directory --jobs=2 test-binary test-tools
	$(call run-tests,$(TEST_PACKAGES),$(TEST_THREADS),$(addprefix --skip ,$(LONG_TESTS)))
	$(MAKE) --no-print-directory --jobs=2 --output-sync --keep-going test-web test-openapi-boundaries test-doc

test-long: test-binary-kafka test-tools ## Further faults and variations, simulations and the connectors. CI runs it after `make test`
	@$(call run-tests,--workspace,$(TEST_THREADS),$(LONG_TESTS))
	$(call run-tests,--workspace,$(TEST_THREADS),,$(LONG_TEST_FILTERSET),--lib --bins --test kafka --test simulation)
	$(MAKE) --no-print-directory test-databases
	$(MAKE) --no-print-directory --assume-old=test-binary test-oidc

.PHONY: test-long test-doc test-tools setup-web test-binary test-binary-kafka console-screenshots typescript-examples typescript-types
test-doc: test-binary
	cargo test --locked $(TEST_PACKAGES) --doc --quiet

# What the tests would otherwise download when they need it. `make test` does this during the build.
test-tools: setup-web clients/typescript/$(NPM_PACKAGES) node/console/e2e/$(NPM_PACKAGES)
	.ci/grpcio target/grpcio
	.ci/python-client test target/python-client >/dev/null

.PHONY: setup-node
setup-node:
	@.ci/setup node

setup-web: setup-node # Only the targets below need Node.js and Chromium.
	@.ci/setup web

# Builds target/debug/docent with the features that the tests unify, so that nothing is built twice.
test-binary: setup
	$(QUICK_BUILD) cargo test --locked $(TEST_PACKAGES) --tests --no-run --quiet

test-binary-kafka: setup
	$(QUICK_BUILD) cargo test --locked --workspace --tests --no-run --quiet

%/$(NPM_PACKAGES): %/package-lock.json | setup-node
	(cd $* && $(NPM_INSTALL))

node/console/e2e/$(NPM_PACKAGES): | setup-web

.PHONY: dist-clients
dist-clients: clients/typescript/$(NPM_PACKAGES) ## The Python client's wheel and the TypeScript client's archive: target/clients
	rm -rf target/clients
	mkdir -p target/clients
	[ -d target/flit/flit_core ] || .ci/pip target/flit "$$(grep ^flit_core clients/python/requirements-test.txt)"
	PYTHONPATH=target/flit python3 -m flit_core.wheel --outdir target/clients clients/python
	(cd clients/typescript && npm pack --loglevel=error --pack-destination "$(CURDIR)/target/clients")

typescript-examples: clients/typescript/$(NPM_PACKAGES) ## Pack the TypeScript client, install it into its examples, and compile those with tsc --strict
	(cd clients/typescript && npm run install-examples)

test-clients: typescript-examples

.PHONY: test-web test-console test-console-code test-typescript
test-web: test-console test-typescript test-console-code ## A part of `make test`: the TypeScript client, and the console in Chromium

test-console: node/console/e2e/$(NPM_PACKAGES) typescript-examples test-binary
	(cd node/console/e2e && npm test)

.PHONY: test-oidc
test-oidc: node/console/e2e/$(NPM_PACKAGES) node/console/e2e/oidc/$(NPM_PACKAGES) test-binary ## A part of `make test-long`: single sign-on at a real provider, in Chromium
	(cd node/console/e2e/oidc && npm test)

test-typescript: setup-web typescript-examples test-binary
	(cd clients/typescript && npm test)
	cargo test --locked $(TEST_PACKAGES) --test cluster -- --ignored typescript_client::a_restart

# The console's build tools need a newer Node.js than Debian 12 has, and its end-to-end test does not.
test-console-code: setup-web
	if printf 'v20.19.0\n%s\n' "$$(node --version)" | sort --check=quiet --version-sort; then
	  (cd node/console && $(NPM_INSTALL) && npm run check)
	else
	  echo "Skipping the console's type check and unit tests, which need Node.js 20.19 or later." >&2
	fi

.PHONY: test-collector
COLLECTOR_SDKS := chaos-tests/clients/collector
test-collector: setup-web test-binary ## Segment's and RudderStack's SDKs against a cluster that loses a leader, and in Chromium
	(cd $(COLLECTOR_SDKS) && $(NPM_INSTALL))
	rm -rf target/collector-sdks
	.ci/pip target/collector-sdks --no-deps --requirement $(COLLECTOR_SDKS)/requirements.txt
	# A network namespace that has only loopback keeps the SDKs and Chromium from reaching their makers.
	PYTHONPATH="$(CURDIR)/target/collector-sdks" PATH="$$PATH:/usr/sbin" unshare --map-root-user --net sh -ec \
	  'ip link set lo up; cargo test --frozen $(TEST_PACKAGES) --test cluster collector_sdks:: -- --ignored --nocapture --test-threads 1'

console-screenshots: ## Run test-web, and save every view in light and dark, wide and narrow: target/screenshots
	rm -rf target/screenshots
	DOCENT_SCREENSHOTS="$(CURDIR)/target/screenshots" $(MAKE) --no-print-directory test-web

.PHONY: console-online-retail
console-online-retail: node/console/e2e/$(NPM_PACKAGES) $(if $(DOCENT_BINARY),,programs) ## From a drop of online-retail in DOCENT_DATASETS to trained lists, in Chromium: target/screenshots
	export DOCENT_BINARY="$${DOCENT_BINARY:-$(CURDIR)/target/release/docent}"
	DOCENT_SCREENSHOTS="$(CURDIR)/target/screenshots" node node/console/e2e/online-retail.mjs

.PHONY: site test-site site-screenshots
SITE := docs/site
target/mkdocs: $(SITE)/requirements.txt
	rm -rf $@
	.ci/pip $@ --no-deps --requirement $<

site: target/mkdocs $(SITE)/$(NPM_PACKAGES) $(if $(DOCENT_BINARY),,test-binary) ## The documentation: target/site/index.html. DOCENT_BINARY=PATH spares the build
	PYTHONPATH=target/mkdocs python3 -B -m mkdocs build --config-file $(SITE)/mkdocs.yml

test-site: site node/console/e2e/$(NPM_PACKAGES) ## The site's search, diagrams and API in Chromium
	node --test-reporter=spec node/console/e2e/site.e2e.mjs

site-screenshots: node/console/e2e/$(NPM_PACKAGES) $(if $(DOCENT_BINARY),,programs) ## Retake the pictures of the demo in docs/images; needs pngquant
	DOCENT_BINARY="$${DOCENT_BINARY:-target/release/docent}" node node/console/e2e/site-screenshots.mjs

typescript-types: setup-web test-binary ## Generate the TypeScript client's types from the OpenAPI document
	(cd clients/typescript && $(NPM_INSTALL) && npm run generate)
	echo "The console's bundle is built from these types too: run \`make console\`."

.PHONY: test-clients python-types
test-clients: setup-web test-binary ## The Python and TypeScript clients send 100,000 events each while nodes restart and crash; mypy, Jupyter
	cargo test --locked $(TEST_PACKAGES) --tests --quiet -- _client:: --ignored --nocapture --test-threads 1

python-types: test-binary ## Generate the Python client's types from the OpenAPI document
	python_path=$$(.ci/python-client slow target/python-client)
	PYTHONPATH="$$python_path" python3 clients/python/scripts/generate_types.py

OPENAPI_SECONDS ?= 600
JSONSCHEMA_RS := jsonschema-rs==0.60.3
.PHONY: test-openapi test-openapi-boundaries
test-openapi: test-binary ## Schemathesis with all checks against a cluster. OPENAPI_SECONDS=600, ARGS for `schemathesis run`
	[ -d target/schemathesis ] || .ci/pip target/schemathesis schemathesis==4.32.5 hypothesis==6.179.0 $(JSONSCHEMA_RS)
	PYTHONPATH=target/schemathesis python3 -B chaos-tests/openapi/fuzz.py target/debug/docent --seconds $(OPENAPI_SECONDS) $(ARGS)

test-openapi-boundaries: test-binary ## A part of `make test`: a node and its OpenAPI document agree on the edges of all limits
	[ -d target/jsonschema-rs ] || .ci/pip target/jsonschema-rs $(JSONSCHEMA_RS)
	PYTHONPATH=target/jsonschema-rs python3 -B chaos-tests/openapi/boundaries.py target/debug/docent

.PHONY: test-generated-clients
test-generated-clients: $(if $(DOCENT_BINARY),,test-binary) ## Generate clients for Go, Java and PHP, and run their examples against a cluster. DOCENT_BINARY=PATH, ARGS="-k Go"
	@.ci/setup generated-clients
	[ -d target/openapi-generator/openapi_generator_cli ] || .ci/pip target/openapi-generator openapi-generator-cli==7.26.0
	PYTHONPATH=target/openapi-generator python3 -B chaos-tests/openapi/generated_clients.py --verbose $(ARGS)

quality: programs ## The default model on the questions of a shop, beside simple baselines; under an hour. ARGS=--help
	status=0
	target/release/docent-bench quality $(ARGS) || status=1
	$(if $(ARGS),,BINARIES=target/release bench/run more-data || status=1)
	exit $$status

.PHONY: ablation
ablation: programs ## What quality loses without each scoring term and optional channel; takes hours in full. ARGS=--help
	target/release/docent-bench ablation $(ARGS)

bench: ## List the benchmarks, which `bench/run NAME` runs
	@bench/run $(ARGS)

.PHONY: bench-scale
bench-scale: ## What more nodes and shards do to capacity and to the cost of a page view; needs wrk. ARGS=--help
	@bench/run scale-out $(ARGS)

soak: programs ## 30 minutes of steady load: memory, descriptors and disk of every member, charted and checked for growth. ARGS="--minutes 5"
	target/release/docent-bench soak $(ARGS)

test-upgrade: test-binary ## Upgrade this tree under load to HEAD with a raised format, go back, and finalize. From a release: PREV=REF or PREV_BINARY=PATH
	current="$${CARGO_TARGET_DIR:-target}/debug/docent"
	previous="$(PREV_BINARY)"
	next="$$current"
	[ -z "$(PREV)" ] || previous=$$(.ci/build-commit "$(PREV)" target/previous)
	[ -n "$$previous" ] || next=$$(.ci/build-commit HEAD target/next --raise-format)
	export DOCENT_PREVIOUS=$$(realpath "$${previous:-$$current}") DOCENT_NEXT=$$(realpath "$$next")
	cargo test --locked $(TEST_PACKAGES) --test cluster -- upgrade:: --ignored --nocapture

FIRST_RELEASE := 1164143ea8cc
.PHONY: test-stopped-upgrade
test-stopped-upgrade: test-binary ## Build 0.1.0, fill a cluster of it, stop all members, and start them from this tree. PREV_BINARY=PATH
	previous="$(PREV_BINARY)"
	[ -n "$$previous" ] || previous=$$(.ci/build-commit $(FIRST_RELEASE) target/previous)
	python3 -B chaos-tests/fixtures/stopped_upgrade.py "$$previous" target/debug/docent

.PHONY: release-check
release-check: ## Every check of a release, for hours; resumes from docs/reference/release-checks.md. CHECKS="chaos soak", ARGS=--help
	@python3 -B .ci/release_check.py $(ARGS) $(CHECKS)

.PHONY: record-release
record-release: test-binary ## Write this version's fixtures, and freeze its layouts and its API
	version=$$(.ci/version)
	# Recording would hide a change that breaks the previous release, so the comparison with that comes first.
	cargo test --locked $(TEST_PACKAGES) --test it --quiet released_
	python3 -B chaos-tests/fixtures/write_fixtures.py target/debug/docent "chaos-tests/fixtures/$$version"
	DOCENT_RECORD_RELEASE=1 cargo test --locked $(TEST_PACKAGES) --test it --quiet released_
	cargo test --locked $(TEST_PACKAGES) --test cluster released_data::

.PHONY: test-kafka
test-kafka: test-binary-kafka ## The Kafka connector through 54 kills of connectors and nodes, with rebalances
	DOCENT_ROUNDS=36 cargo test --locked --workspace --test kafka -- faults:: --nocapture --test-threads 1

.PHONY: test-databases test-vendure
test-databases: test-binary-kafka ## A part of `make test-long`: imports and the connector with PostgreSQL and MariaDB. ARGS="-k NAME"
	@.ci/setup databases
	python3 -B chaos-tests/databases/test_databases.py --verbose $(ARGS)

test-vendure: setup-web test-binary-kafka ## The guide's queries follow a real shop: Vendure from npm, on PostgreSQL. Needs Node.js 20.19 or later
	@.ci/setup databases
	mkdir -p target/vendure
	[ -f target/vendure/$(NPM_PACKAGES) ] || npm install --prefix target/vendure --ignore-scripts --no-audit --no-fund \
	  --loglevel=error @vendure/core@3.8.2 @vendure/create@3.7.3 pg@8
	python3 -B chaos-tests/databases/follow_vendure.py target/vendure/node_modules

.PHONY: chaos chaos-smoke
chaos: programs ## 200 simulated clusters and every scenario on real processes: at most an hour on two cores. ARGS="--help"
	target/release/docent-chaos suite --regressions chaos-tests/sim/regressions.txt $(ARGS)

# What a machine does not allow (network namespaces without root) is reported here, and fails only `make chaos`.
chaos-smoke: programs ## A dozen simulated clusters and five short scenarios on real processes
	target/release/docent-chaos suite --profile smoke --may-skip --time-limit 900 --regressions chaos-tests/sim/regressions.txt

.PHONY: proof
proof: programs ## An independent Python client audits a cluster that loses a node. VICTIM=2, KEEP=DIR; SABOTAGE=ack-before-quorum must turn red
	proof=(target/release/docent-proof $(if $(VICTIM),--victim "$(VICTIM)") $(if $(KEEP),--keep "$(KEEP)"))
	if [ -z "$(SABOTAGE)" ]; then exec "$${proof[@]}"; fi
	$(MAKE) build-sabotage PROFILE=release
	$(MAKE) programs
	DOCENT_SABOTAGE="$(SABOTAGE)" "$${proof[@]}" --binary target/sabotage/docent

SABOTAGE_PROGRAMS := docent docent-sim docent-chaos docent-sabotage
# With a test among the targets, dependencies get the same features as in `make test-long`, and are not built again.
SABOTAGE_TARGETS := $(addprefix --bin ,$(SABOTAGE_PROGRAMS)) $(if $(filter dev,$(PROFILE)),--test simulation)
.PHONY: build-sabotage sabotage
build-sabotage: setup ## Build docent and its simulation with the planted bugs: target/sabotage; DOCENT_SABOTAGE=NAME chooses one
	# The bugs are patches, which are applied to a copy of the sources.
	tree=target/sabotage/tree
	rm -rf "$$tree"
	mkdir -p "$$tree"
	git ls-files -z --cached --others --exclude-standard | xargs -0 cp --parents --preserve=timestamps -t "$$tree"
	for patch in chaos-tests/planted-bugs/*.patch; do git apply --directory="$$tree" "$$patch"; done
	(cd "$$tree" && DOCENT_SABOTAGE_BUILD=yes CARGO_TARGET_DIR="$(CURDIR)/target" \
	  cargo build --profile $(PROFILE) --locked --workspace $(SABOTAGE_TARGETS) --features docent/sabotage,docent-sim/sabotage)
	# An ordinary build writes binaries of the same names, so move these away.
	# After a build that had nothing to do, the old and the new name are links to one file, which mv refuses.
	rm -f $(addprefix target/sabotage/,$(SABOTAGE_PROGRAMS))
	mv $(addprefix $(PROFILE_DIR)/,$(SABOTAGE_PROGRAMS)) target/sabotage
	target/sabotage/docent --version | grep SABOTAGE

sabotage: build-sabotage ## Check that the tests detect each planted bug. ARGS="--bug NAME" for one, PROFILE=release
	target/sabotage/docent-sabotage --json target/sabotage/table.json $(ARGS)

FUZZ_SECONDS ?= 60
FUZZ_TARGETS ?= $(notdir $(wildcard chaos-tests/fuzz/seeds/*))
.PHONY: fuzz
fuzz: setup ## Fuzz each parser of outside input, with checks on time and memory. FUZZ_SECONDS=600, FUZZ_TARGETS="filter token"
	RUSTC_WORKSPACE_WRAPPER="$(CURDIR)/chaos-tests/fuzz/instrument" cargo build --locked -p docent-fuzz --features libfuzzer
	for target in $(FUZZ_TARGETS); do
	  mkdir -p "target/fuzz/$$target"
	  DOCENT_FUZZ_TARGET="$$target" target/debug/docent-fuzz "target/fuzz/$$target" "chaos-tests/fuzz/seeds/$$target" \
	    -dict=chaos-tests/fuzz/dictionary -artifact_prefix="target/fuzz/$$target-" \
	    -max_total_time=$(FUZZ_SECONDS) -max_len=4096 -timeout=60 -entropic_scale_per_exec_time=1 -print_final_stats=1
	done

.PHONY: test-search
test-search: test-binary ## The guide to personal search, with Debian's Xapian
	@.ci/setup test-search
	cargo test --locked $(TEST_PACKAGES) --test cluster -- --ignored --exact search::the_guide_works_with_xapian

.PHONY: test-s3
test-s3: test-binary ## Imports, exports and backups against a real S3 server. S3_SERVER=PATH of minio or weed; otherwise it needs micromamba
	.ci/with-s3 cargo test --locked $(TEST_PACKAGES) --test cluster -- object_storage:: --include-ignored --test-threads 2

PROMETHEUS_DIR ?= target/prometheus/usr/bin
.PHONY: test-monitoring
test-monitoring: test-binary ## The alert rules and the board with a real Prometheus, against six faults: 15 minutes. ARGS=--help
	[ -x "$(PROMETHEUS_DIR)/prometheus" ] || .ci/prometheus target/prometheus
	[ -d target/pyyaml ] || .ci/pip target/pyyaml pyyaml==6.0.2
	# The namespaces give the test free ports, and let it mount a small file system to fill.
	PYTHONPATH=target/pyyaml PATH="$$PATH:/usr/sbin" unshare --map-root-user --net --mount sh -ec 'ip link set lo up; exec "$$@"' - \
	  python3 -B chaos-tests/monitoring/check_alerts.py target/debug/docent "$(PROMETHEUS_DIR)" target/monitoring $(ARGS)

.PHONY: test-deploy
test-deploy: test-binary-kafka ## The image, the Compose file, and the chart on a real control plane; needs micromamba, and root or sudo. ARGS="-k NAME"
	@.ci/setup test-deploy
	sudo=$$([ "$$(id -u)" -eq 0 ] || echo sudo --preserve-env)
	$$sudo env PATH="$$PATH" chaos-tests/deploy/run target/debug $(ARGS)

.PHONY: proto
proto: ## Regenerate proto/generated, which is committed, from the .proto files
	cargo run --profile demo --locked -p docent-proto-generator --features generator
	cd proto
	sha256sum docent/*/*.proto generator/src/*.rs >generated/sources.sha256

.PHONY: console
console: ## Check the web console and rebuild its bundle, node/console/dist, which is committed. Needs Node.js 20.19 or later
	cd node/console
	npm ci
	npm run check
	npm run build

.PHONY: check-intervals
check-intervals: setup ## Compare the fixed-horizon interval of experiments with that of tea-tasting from PyPI
	[ -d target/tea-tasting/tea_tasting ] || .ci/pip target/tea-tasting tea-tasting==1.14.0
	cargo build --locked -p docent-types --example compare_means
	PYTHONPATH=target/tea-tasting python3 bench/baselines/welch_interval.py target/debug/examples/compare_means

.PHONY: check-workflows
check-workflows: ## Lint the workflows and the scripts of .ci, and test release-check. Needs actionlint and shellcheck, or micromamba
	@export PATH="$(CURDIR)/target/linters/bin:$$PATH"
	if ! hash actionlint shellcheck 2>/dev/null; then
	  echo "docent: installing actionlint and shellcheck from conda-forge into target/linters, with micromamba"
	  micromamba create --yes --quiet --prefix "$(CURDIR)/target/linters" --channel conda-forge actionlint=1.7.12 shellcheck=0.11.0
	fi
	actionlint .github/workflows/*.yml
	git grep --files-with-matches '^#!/usr/bin/env bash' .ci | xargs shellcheck
	.ci/version >/dev/null
	python3 -B .ci/test_release_check.py

DENY_CHECKS ?= licenses bans sources advisories
.PHONY: deny
deny: ## Licences, sources and security advisories of all dependencies. Needs cargo-deny, and the network for advisories
	cargo deny --locked check $(DENY_CHECKS)

check: ## Lints and formatting
	@.ci/setup build
	cargo fmt --all --check
	MAKEFILES="$(CURDIR)/.ci/unoptimised-librdkafka.mk" cargo clippy --locked --workspace --all-targets -- -D warnings
