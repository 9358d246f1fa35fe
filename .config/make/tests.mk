# The parts of `make test` and `make test-long`, which together run every test once.
.PHONY: test-crates test-cluster test-processes test-simulations

# For two cores. Most tests put little load on their clusters, and often wait for timers.
TEST_THREADS ?= $(if $(HAS_NEXTEST),4,3)
# Only nextest knows which of the heavy tests need the machine for themselves.
HEAVY_TEST_THREADS = $(shell echo $$(($(TEST_THREADS) > 1 ? $(TEST_THREADS) - 1 : 1)))
# Tests start thousands of short-lived processes, each of which would have the kernel clear dozens of huge pages.
test test-long: export _RJEM_MALLOC_CONF := thp:never

test-crates:
	@.ci/run-tests 2 except "cluster training" $(TEST_PACKAGES) --

test-cluster: test-binary ## The tests on real processes whose names contain one of TESTS; by default those of the promises
	@.ci/run-tests $(HEAVY_TEST_THREADS) only cluster $(TEST_PACKAGES) -- $(or $(TESTS),$(PROMISE_TESTS))

test-processes:
	@status=0
	.ci/run-tests $(TEST_THREADS) only cluster --workspace -- $(addprefix --skip ,$(PROMISE_TESTS) $(HEAVY_TESTS)) || status=1
	.ci/run-tests $(HEAVY_TEST_THREADS) only cluster --workspace -- $(HEAVY_TESTS) || status=1
	.ci/run-tests $(HEAVY_TEST_THREADS) only "$(filter-out docent-sim,$(LONG_TEST_PACKAGES))" --workspace -- || status=1
	$(MAKE) --no-print-directory --jobs=2 --output-sync --keep-going TEST_PACKAGES=--workspace \
	  test-web test-databases test-oidc test-openapi-boundaries || status=1
	exit $$status

# Simulated clusters and in-process training jobs only compute, so they take the time in which real clusters wait.
test-simulations:
	@nice .ci/run-tests 2 only "docent-sim training" --workspace --
