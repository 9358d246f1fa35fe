# The web console and the documentation site.

.PHONY: console test-web test-console test-oidc test-console-code console-screenshots console-online-retail site
.PHONY: test-site site-screenshots

console: setup-node ## Check the web console and rebuild its bundle, node/console/dist, which is committed
	cd node/console
	npm ci
	npm run check
	npm run build

test-web: test-console test-typescript test-console-code ## A part of `make test-long`: the TypeScript client, and the console in Chromium

test-console: node/console/e2e/$(NPM_PACKAGES) typescript-examples test-binary
	(cd node/console/e2e && npm test)

test-oidc: node/console/e2e/$(NPM_PACKAGES) node/console/e2e/oidc/$(NPM_PACKAGES) test-binary ## A part of `make test-long`: single sign-on at a real provider, in Chromium
	(cd node/console/e2e/oidc && npm test)

test-console-code: setup-web
	(cd node/console && $(NPM_INSTALL) && npm run check)

console-screenshots: ## Run test-web, and save every view in light and dark, wide and narrow: target/screenshots
	rm -rf target/screenshots
	DOCENT_SCREENSHOTS="$(CURDIR)/target/screenshots" $(MAKE) --no-print-directory test-web

console-online-retail: node/console/e2e/$(NPM_PACKAGES) $(if $(DOCENT_BINARY),,programs) ## From a drop of online-retail in DOCENT_DATASETS to trained lists, in Chromium: target/screenshots
	export DOCENT_BINARY="$${DOCENT_BINARY:-$(CURDIR)/target/release/docent}"
	DOCENT_SCREENSHOTS="$(CURDIR)/target/screenshots" node node/console/e2e/online-retail.mjs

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
