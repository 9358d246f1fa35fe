# The everyday targets. The others are in .config/make, and `make help` lists both.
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

include .config/make/variables.mk

EVERYDAY_TARGETS := demo test-unit check test test-long build dist quality bench chaos-smoke
.PHONY: help $(EVERYDAY_TARGETS)

help: ## List the targets
	@describe() { sed -nE "s/^($$1):.*## /\1\t/p" $(MAKEFILE_LIST) | awk -F '\t' '{ printf "  %-24s %s\n", $$1, $$2 }'; }
	echo "Everyday targets:"
	for target in $(EVERYDAY_TARGETS); do describe "$$target"; done
	printf '\nOther targets:\n'
	describe '[a-z0-9-]+' | grep -v $(foreach target,$(EVERYDAY_TARGETS),-e '^  $(target) ') | sort

# Without the features `kafka`, `database` and `encoder`, which take minutes to compile. zstd would inline even without
# optimisation.
demo: ## Start six processes, import, train, recommend, kill a node. DATA=DIR for MovieLens, KEEP=1 to leave it running
	@echo "docent: the first build takes about 5 minutes on two cores. Besides Rust, it needs only a C++ compiler and make."
	.ci/setup demo
	CFLAGS="$${CFLAGS:-} -DZSTD_NO_INLINE" cargo build --profile demo --locked -p docent --no-default-features --features faiss
	target/demo/docent demo $(if $(DATA),--data "$(DATA)") $(if $(KEEP),--keep)

# More threads than cores, because many of these tests wait for timers.
test-unit: setup ## Unit tests, quick in-process tests and the layout test; no cluster of processes
	@export $(QUICK_BUILD)
	.ci/run-tests 6 except training $(UNIT_TEST_PACKAGES) -- $(addprefix --skip ,$(SLOW_TESTS))

check: ## Lints, formatting and types
	@.ci/setup build check-scripts node
	$(MAKE) --no-print-directory --jobs=2 --keep-going check-rust check-scripts

test: setup ## All unit tests, and clusters of real processes for each promise. TEST_THREADS=N for a larger machine
	@echo "docent: in a fresh clone, the build and the tests take 15 to 25 minutes on two cores."
	$(MAKE) --no-print-directory test-binary
	$(MAKE) --no-print-directory --assume-old=test-binary --jobs=2 --keep-going test-cluster test-crates test-doc

# All parts use the program with the connectors, or one would replace target/debug/docent while another runs it.
test-long: setup ## All other tests: features and faults on real processes, browsers, simulations. CI runs it after `make test`
	@$(MAKE) --no-print-directory --jobs=2 test-binary-kafka test-tools
	$(MAKE) --no-print-directory --jobs=2 --keep-going TEST_PACKAGES=--workspace test-processes test-simulations

# Both programs in one cargo call: built separately, they would ask for different features of their dependencies.
build: ## Build docent and the drill tool for production, with link-time optimisation: target/dist
	@echo "docent: building for production, which takes several times as long as the build of 'make demo'."
	.ci/setup build $(CROSS_ARCH)
	$(if $(CROSS_ARCH),$(ARM_CARGO),cargo) build --profile dist --locked -p docent -p docent-chaos --bin docent --bin docent-chaos

# The tools are installed first, so that sudo asks for its password before the long build.
dist: setup-dist $(if $(BINARIES),,build) ## The Debian package, the tarball and their checksums: target/packages. ARCH=arm64; BINARIES=DIR packs another build
	cluster/deploy/packages/build $(ARCH) "$(or $(BINARIES),$(DIST_DIR))" target/packages

quality: programs ## The default model on the questions of a shop, beside simple baselines; under an hour. ARGS=--help
	status=0
	target/release/docent-bench quality $(ARGS) || status=1
	$(if $(ARGS),,BINARIES=target/release bench/run more-data || status=1)
	exit $$status

bench: ## List the benchmarks, which `bench/run NAME` runs
	@bench/run $(ARGS)

# What a machine does not allow (network namespaces without root) is reported here, and fails only `make chaos`.
chaos-smoke: programs ## A dozen simulated clusters and five short scenarios on real processes
	target/release/docent-chaos suite --profile smoke --may-skip --time-limit 900 --regressions chaos-tests/sim/regressions.txt

include .config/make/bench.mk
include .config/make/build.mk
include .config/make/chaos.mk
include .config/make/checks.mk
include .config/make/clients.mk
include .config/make/integrations.mk
include .config/make/release.mk
include .config/make/tests.mk
include .config/make/web.mk
