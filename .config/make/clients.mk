# The client libraries and the OpenAPI document.

.PHONY: dist-clients typescript-examples test-clients test-typescript typescript-types python-types test-openapi
.PHONY: test-openapi-boundaries test-generated-clients

dist-clients: clients/typescript/$(NPM_PACKAGES) ## The Python client's wheel and the TypeScript client's archive: target/clients
	rm -rf target/clients
	mkdir -p target/clients
	[ -d target/flit/flit_core ] || .ci/pip target/flit "$$(grep ^flit_core clients/python/requirements-test.txt)"
	PYTHONPATH=target/flit python3 -m flit_core.wheel --outdir target/clients clients/python
	(cd clients/typescript && npm pack --loglevel=error --pack-destination "$(CURDIR)/target/clients")

typescript-examples: clients/typescript/$(NPM_PACKAGES) ## Pack the TypeScript client, install it into its examples, and compile those with tsc --strict
	(cd clients/typescript && npm run install-examples)

test-clients: typescript-examples

test-typescript: setup-web typescript-examples test-binary
	(cd clients/typescript && npm test)
	cargo test --locked $(TEST_PACKAGES) --test cluster -- --ignored typescript_client::a_restart

typescript-types: setup-web test-binary ## Generate the TypeScript client's types from the OpenAPI document
	(cd clients/typescript && $(NPM_INSTALL) && npm run generate)
	echo "The console's bundle is built from these types too: run \`make console\`."

test-clients: setup-web test-binary ## The Python and TypeScript clients send 100,000 events each while nodes restart and crash; mypy, Jupyter
	cargo test --locked $(TEST_PACKAGES) --tests --quiet -- _client:: --ignored --nocapture --test-threads 1

python-types: test-binary ## Generate the Python client's types from the OpenAPI document
	python_path=$$(.ci/python-client slow target/python-client)
	PYTHONPATH="$$python_path" python3 clients/python/scripts/generate_types.py

OPENAPI_SECONDS ?= 600
JSONSCHEMA_RS := jsonschema-rs==0.60.3
test-openapi: test-binary ## Schemathesis with all checks against a cluster. OPENAPI_SECONDS=600, ARGS for `schemathesis run`
	[ -d target/schemathesis ] || .ci/pip target/schemathesis schemathesis==4.32.5 hypothesis==6.179.0 $(JSONSCHEMA_RS)
	PYTHONPATH=target/schemathesis python3 -B chaos-tests/openapi/fuzz.py target/debug/docent --seconds $(OPENAPI_SECONDS) $(ARGS)

test-openapi-boundaries: test-binary ## A part of `make test-long`: a node and its OpenAPI document agree on the edges of all limits
	[ -d target/jsonschema-rs ] || .ci/pip target/jsonschema-rs $(JSONSCHEMA_RS)
	PYTHONPATH=target/jsonschema-rs python3 -B chaos-tests/openapi/boundaries.py target/debug/docent

test-generated-clients: $(if $(DOCENT_BINARY),,test-binary) ## Generate clients for Go, Java and PHP, and run their examples against a cluster. DOCENT_BINARY=PATH, ARGS="-k Go"
	@.ci/setup generated-clients
	[ -d target/openapi-generator/openapi_generator_cli ] || .ci/pip target/openapi-generator openapi-generator-cli==7.26.0
	PYTHONPATH=target/openapi-generator python3 -B chaos-tests/openapi/generated_clients.py --verbose $(ARGS)
