# Doctests, and checks of the Rust code, the scripts, the workflows, the dependencies and the statistics.

.PHONY: test-doc check-rust check-scripts check-workflows deny check-intervals

test-doc: test-binary
	cargo test --locked $(TEST_PACKAGES) --doc --quiet

check-rust:
	MAKEFILES="$(CURDIR)/.ci/quick-c-libraries.mk" cargo clippy --locked --workspace --all-targets -- -D warnings
	cargo fmt --all --check

target/python-linters: .config/linters/requirements.txt
	@.ci/setup check-scripts
	rm -rf $@
	.ci/pip $@ --requirement $<

# The projects' own packages have the types of their dependencies.
check-scripts: target/python-linters .config/linters/$(NPM_PACKAGES) node/console/$(NPM_PACKAGES) typescript-examples ## A part of `make check`: ruff and mypy for Python, Biome and tsc for TypeScript
	python3 -B .ci/check_scripts.py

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
deny: ## Licences, sources and security advisories of all dependencies. Needs cargo-deny, and the network for advisories
	cargo deny --locked check $(DENY_CHECKS)

check-intervals: setup ## Compare the fixed-horizon interval of experiments with that of tea-tasting from PyPI
	[ -d target/tea-tasting/tea_tasting ] || .ci/pip target/tea-tasting tea-tasting==1.14.0
	cargo build --locked -p docent-types --example compare_means
	PYTHONPATH=target/tea-tasting python3 bench/baselines/welch_interval.py target/debug/examples/compare_means
