# System packages, and the builds and downloads that other targets depend on.

.PHONY: setup setup-node setup-web programs test-binary test-binary-kafka test-tools proto

setup: ## Install the missing system packages of the build and the tests
	@.ci/setup build test

setup-node:
	@.ci/setup node

setup-web: setup-node # Only the targets that depend on this one need Node.js and Chromium.
	@.ci/setup web

# One cargo call for all: cargo unifies features over the selected packages, so separate calls would rebuild dependencies.
programs: setup ## Build docent, the benchmarks and the chaos tools: target/release
	cargo build --release --locked --workspace --bins

# Builds target/debug/docent with the features that the tests unify, so that nothing is built twice.
test-binary: setup
	$(QUICK_BUILD) cargo test --locked $(TEST_PACKAGES) --tests --no-run --quiet

test-binary-kafka: setup
	$(QUICK_BUILD) cargo test --locked --workspace --tests --no-run --quiet

# What the tests would otherwise download when they need it. `make test-long` does this during the build.
test-tools: setup-web clients/typescript/$(NPM_PACKAGES) node/console/e2e/$(NPM_PACKAGES)
	.ci/grpcio target/grpcio
	.ci/python-client test target/python-client >/dev/null

%/$(NPM_PACKAGES): %/package-lock.json | setup-node
	(cd $* && $(NPM_INSTALL))

node/console/e2e/$(NPM_PACKAGES): | setup-web

proto: ## Regenerate proto/generated, which is committed, from the .proto files
	cargo run --profile demo --locked -p docent-proto-generator --features generator
	cd proto
	sha256sum docent/*/*.proto generator/src/*.rs >generated/sources.sha256
