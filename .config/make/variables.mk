# The options and variables that the Makefile and the files beside this one share.

# A parallel sub-make must not offer its job server to cargo, which could not use it and would warn.
ifneq ($(MAKELEVEL),0)
unexport MAKEFLAGS MFLAGS
endif

DATA ?=
KEEP ?=
# A directory with docent and docent-chaos, which `make dist` then packs instead of building them.
BINARIES ?=
# The architecture of `make build`, `make dist` and `make image`. On amd64, ARCH=arm64 cross-compiles.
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
# a whole gives faster tests, but slow rebuilds. So `make test-unit` and `make check` are incremental,
# and other targets only with INCREMENTAL=1.
export INCREMENTAL ?= $(if $(filter test-unit check,$(MAKECMDGOALS)),1,0)
ifeq ($(INCREMENTAL),0)
export CARGO_PROFILE_DEV_INCREMENTAL := false
export CARGO_PROFILE_DEV_CODEGEN_UNITS := 1
endif

# Lets rustc's allocator use huge pages and keep freed memory, which spares it most page faults.
export MALLOC_CONF ?= thp:always,metadata_thp:always,dirty_decay_ms:-1,narenas:1

# Returns the entries of the section $(1) in the list of long tests.
long-tests = $(shell awk '/^\[/ { section = $$0 } section == "[$(1)]" && /^[a-z]/' .config/long-tests.txt)
SLOW_TESTS := $(call long-tests,test)
HEAVY_TESTS := $(call long-tests,heavy)
# The tests on real processes that `make test` runs, from the table of promises.
PROMISE_TESTS := $(shell sed -n '/^| promise | test |/,/^$$/p' CONTRIBUTING.md | grep -oE '[a-z_]+::[a-z_]+')
LONG_TEST_PACKAGES := $(call long-tests,test-long packages)
# Cargo unifies features over the selected packages. The layout test checks that these share one build with --workspace.
TEST_PACKAGES := --workspace $(addprefix --exclude ,$(LONG_TEST_PACKAGES)) --no-default-features --features docent/faiss
UNIT_TEST_PACKAGES := $(TEST_PACKAGES) --exclude docent-chaos

# Shortens a build of the tests. Cargo does not notice these variables, so calls without them reuse the results.
QUICK_BUILD := MAKEFILES="$(CURDIR)/.ci/quick-c-libraries.mk" RUSTC_WRAPPER="$(or $(RUSTC_WRAPPER),$(CURDIR)/.ci/quick-rustc)"

NPM_INSTALL := npm ci --ignore-scripts --no-audit --no-fund --loglevel=error
# npm writes this file at the end of an installation.
NPM_PACKAGES := node_modules/.package-lock.json

# `make test HAS_NEXTEST=` uses `cargo test` although nextest is installed.
export HAS_NEXTEST ?= $(shell cargo nextest --version >/dev/null 2>&1 && echo yes)
