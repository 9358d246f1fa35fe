# Packages, images, other platforms, upgrades and the steps of a release.

.PHONY: setup-dist image test-arm check-macos test-packages test-deploy test-install test-upgrade release-check record-release

setup-dist:
	@.ci/setup dist $(CROSS_ARCH)

IMAGE ?= docent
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

test-deploy: test-binary-kafka ## The image, the Compose file, and the chart on a real control plane; needs micromamba, and root or sudo. ARGS="-k NAME"
	@.ci/setup test-deploy
	sudo=$$([ "$$(id -u)" -eq 0 ] || echo sudo --preserve-env)
	$$sudo env PATH="$$PATH" chaos-tests/deploy/run target/debug $(ARGS)

test-install: ## Install HEAD with `cargo install --git`, and run the demo outside the checkout. ARGS for cargo
	@.ci/setup build
	.ci/test-install $(ARGS)

# The data of 0.1.0 is upgraded by way of this commit.
RELEASE_0_2_0 := df6c3b4d
test-upgrade: test-binary-kafka ## Upgrade this tree under load to HEAD with a raised format, go back, and finalize. From a release: PREV=REF or PREV_BINARY=PATH
	@.ci/setup databases
	current="$${CARGO_TARGET_DIR:-target}/debug/docent"
	previous="$(PREV_BINARY)"
	next="$$current"
	[ -z "$(PREV)" ] || previous=$$(.ci/build-commit "$(PREV)" target/previous)
	if [ -n "$$previous" ] && [[ $$("$$previous" --version) == "docent 0.1.0"* ]]; then
	  second=$$(.ci/build-commit $(RELEASE_0_2_0) target/previous)
	  exec python3 -B chaos-tests/fixtures/upgrade_first_release.py "$$previous" "$$second" "$$current"
	fi
	[ -n "$$previous" ] || next=$$(.ci/build-commit HEAD target/next --raise-format)
	export DOCENT_PREVIOUS=$$(realpath "$${previous:-$$current}") DOCENT_NEXT=$$(realpath "$$next")
	cargo test --locked --workspace --test cluster -- upgrade:: --ignored --nocapture
	python3 -B chaos-tests/databases/upgrade_shop.py "$$DOCENT_PREVIOUS" "$$DOCENT_NEXT"

release-check: ## Every check of a release, for hours; resumes from target/release-check/checks.md. CHECKS="chaos soak", ARGS=--help
	@python3 -B .ci/release_check.py $(ARGS) $(CHECKS)

# The fixtures need the program with the text encoder.
record-release: test-binary-kafka ## Write this version's fixtures, and freeze its layouts and its API
	version=$$(.ci/version)
	# Recording would hide a change that breaks the previous release, so the comparison with that comes first.
	cargo test --locked --workspace --test it --quiet released_
	python3 -B chaos-tests/fixtures/write_fixtures.py target/debug/docent "chaos-tests/fixtures/$$version"
	DOCENT_RECORD_RELEASE=1 cargo test --locked --workspace --test it --quiet released_
	cargo test --locked --workspace --test cluster released_data::
