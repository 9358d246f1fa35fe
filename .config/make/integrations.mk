# Tests with other systems: Kafka, databases, SDKs, a search engine, S3 and Prometheus.

.PHONY: test-kafka test-databases test-vendure test-oscar test-collector test-search test-s3 test-monitoring

test-kafka: test-binary-kafka ## The Kafka connector through 54 kills of connectors and nodes, with rebalances
	DOCENT_ROUNDS=36 cargo test --locked --workspace --test kafka -- faults:: --nocapture --test-threads 1

test-databases: test-binary-kafka ## A part of `make test-long`: imports and the connector with PostgreSQL and MariaDB. ARGS="-k NAME"
	@.ci/setup databases
	python3 -B -m unittest discover --start-directory chaos-tests/databases --verbose $(ARGS)

test-vendure: setup-web test-binary-kafka ## The guide's queries follow a real shop: Vendure from npm, on PostgreSQL
	@.ci/setup databases
	mkdir -p target/vendure
	[ -f target/vendure/$(NPM_PACKAGES) ] || npm install --prefix target/vendure --ignore-scripts --no-audit --no-fund \
	  --loglevel=error @vendure/core@3.9.1 @vendure/create@3.9.1 pg@8
	python3 -B chaos-tests/databases/follow_vendure.py target/vendure/node_modules

target/oscar: chaos-tests/databases/oscar-requirements.txt
	rm -rf $@
	.ci/pip $@ --requirement $<

MYSQL_DIR ?= target/mysql
test-oscar: target/oscar $(if $(DOCENT_BINARY),,test-binary-kafka) ## The database recipe with django-oscar on Oracle's MySQL, in Chromium. Needs micromamba or MYSQL_DIR=PREFIX; DOCENT_BINARY=PATH spares the build
	@.ci/setup test-oscar
	[ -x "$(MYSQL_DIR)/bin/mysqld" ] || micromamba create --yes --quiet --prefix "$(abspath $(MYSQL_DIR))" \
	  --channel conda-forge mysql-server=9.6 mysql-client=9.6
	PYTHONPATH=target/oscar python3 -B chaos-tests/databases/follow_oscar.py "$(abspath $(MYSQL_DIR))/bin"

COLLECTOR_SDKS := chaos-tests/clients/collector
test-collector: setup-web test-binary ## Segment's and RudderStack's SDKs against a cluster that loses a leader, and in Chromium
	(cd $(COLLECTOR_SDKS) && $(NPM_INSTALL))
	rm -rf target/collector-sdks
	.ci/pip target/collector-sdks --no-deps --requirement $(COLLECTOR_SDKS)/requirements.txt
	# A network namespace that has only loopback keeps the SDKs and Chromium from reaching their makers.
	PYTHONPATH="$(CURDIR)/target/collector-sdks" PATH="$$PATH:/usr/sbin" unshare --map-root-user --net sh -ec \
	  'ip link set lo up; cargo test --frozen $(TEST_PACKAGES) --test cluster collector_sdks:: -- --ignored --nocapture --test-threads 1'

test-search: test-binary ## The guide to personal search, with Debian's Xapian
	@.ci/setup test-search
	cargo test --locked $(TEST_PACKAGES) --test cluster -- --ignored --exact search::the_guide_works_with_xapian

test-s3: test-binary ## Imports, exports and backups against a real S3 server. S3_SERVER=PATH of minio or weed; otherwise it needs micromamba
	.ci/with-s3 cargo test --locked $(TEST_PACKAGES) --test cluster -- object_storage:: --include-ignored --test-threads 2

PROMETHEUS_DIR ?= target/prometheus/usr/bin
test-monitoring: test-binary ## The alert rules and the board with a real Prometheus, against six faults: 15 minutes. ARGS=--help
	[ -x "$(PROMETHEUS_DIR)/prometheus" ] || .ci/prometheus target/prometheus
	[ -d target/pyyaml ] || .ci/pip target/pyyaml pyyaml==6.0.2
	# The namespaces give the test free ports, and let it mount a small file system to fill.
	PYTHONPATH=target/pyyaml PATH="$$PATH:/usr/sbin" unshare --map-root-user --net --mount sh -ec 'ip link set lo up; exec "$$@"' - \
	  python3 -B chaos-tests/monitoring/check_alerts.py target/debug/docent "$(PROMETHEUS_DIR)" target/monitoring $(ARGS)
