# Fault injection, planted bugs and fuzzing.

.PHONY: chaos proof power-cuts build-sabotage sabotage fuzz

chaos: programs ## 200 simulated clusters and every scenario on real processes: 30 to 75 minutes on two cores. ARGS="--help"
	target/release/docent-chaos suite --regressions chaos-tests/sim/regressions.txt $(ARGS)

proof: programs ## An independent Python client audits a cluster that loses a node. VICTIM=2, KEEP=DIR; SABOTAGE=ack-before-quorum must turn red
	proof=(target/release/docent-proof $(if $(VICTIM),--victim "$(VICTIM)") $(if $(KEEP),--keep "$(KEEP)"))
	if [ -z "$(SABOTAGE)" ]; then exec "$${proof[@]}"; fi
	$(MAKE) build-sabotage PROFILE=release
	$(MAKE) programs
	DOCENT_SABOTAGE="$(SABOTAGE)" "$${proof[@]}" --binary target/sabotage/docent

power-cuts: ## Cut the power of a whole cluster at 50 points of a recorded run. CUTS=200, SEED=2
	DOCENT_POWER_CUTS=$(or $(CUTS),50) DOCENT_SEED=$(or $(SEED),1) $(MAKE) --no-print-directory test-cluster TESTS=power_cuts::

SABOTAGE_PROGRAMS := docent docent-sim docent-chaos docent-sabotage
# With a test among the targets, dependencies get the same features as in `make test-long`, and are not built again.
SABOTAGE_TARGETS := $(addprefix --bin ,$(SABOTAGE_PROGRAMS)) $(if $(filter dev,$(PROFILE)),--test simulation)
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
fuzz: setup ## Fuzz each parser of outside input, with checks on time and memory. FUZZ_SECONDS=600, FUZZ_TARGETS="filter token"
	RUSTC_WORKSPACE_WRAPPER="$(CURDIR)/chaos-tests/fuzz/instrument" cargo build --locked -p docent-fuzz --features libfuzzer
	for target in $(FUZZ_TARGETS); do
	  mkdir -p "target/fuzz/$$target"
	  DOCENT_FUZZ_TARGET="$$target" target/debug/docent-fuzz "target/fuzz/$$target" "chaos-tests/fuzz/seeds/$$target" \
	    -dict=chaos-tests/fuzz/dictionary -artifact_prefix="target/fuzz/$$target-" \
	    -max_total_time=$(FUZZ_SECONDS) -max_len=4096 -timeout=60 -entropic_scale_per_exec_time=1 -print_final_stats=1
	done
