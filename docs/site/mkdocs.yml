# The documentation site, which `make site` builds. Add each new page of docs/ to `nav`.
site_name: Docent
site_description: A recommender that you run like a database
docs_dir: ..
# This folder, with its node_modules, is inside docs/ but holds no pages.
exclude_docs: /site/
site_dir: ../../target/site
hooks: [hooks.py]

# Every warning fails the build.
strict: true
validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn
not_in_nav: |
  /decisions/0*
  /repository/

theme:
  name: material
  custom_dir: theme
  font: false
  features: [content.code.copy, navigation.footer, navigation.sections, navigation.tabs]

plugins:
  # Without the filter for stop words, which would drop all of "you may also like".
  - search:
      pipeline: [trimmer]
  # The site also works when it is opened from a disk.
  - offline
extra:
  polyfills: [vendor/iframe-worker/shim/index.js]

markdown_extensions:
  - pymdownx.highlight
  - pymdownx.superfences:
      custom_fences:
        - name: mermaid
          class: mermaid
          format: !!python/name:pymdownx.superfences.fence_code_format
  - sane_lists
  # These anchors are the same as GitHub's.
  - toc:
      permalink: true
      slugify: !!python/object/apply:pymdownx.slugs.slugify { kwds: { case: lower } }

nav:
  - Start:
      - What Docent is: README.md
      - Your own CSV: repository/README.md
      - comparison.md
      - repository/CHANGELOG.md
      - Recipes:
          - Product page: recipes/product-page.md
          - Cart: recipes/cart.md
          - Feed: recipes/feed.md
          - Video site: recipes/video.md
          - Database: recipes/database.md
          - recipes/production.md
  - Connect:
      - Your application:
          - guide.md
          - clients.md
          - Python: repository/clients/python/README.md
          - TypeScript: repository/clients/typescript/README.md
          - rows.md
          - browsers.md
      - Your data:
          - importing.md
          - shop-feeds.md
          - databases.md
          - collector.md
          - kafka.md
          - object-storage.md
          - from-gorse.md
          - from-personalize.md
  - Improve lists:
      - Merchandising:
          - console.md
          - list-kinds.md
          - business-rules.md
          - reranking.md
          - search.md
          - results.md
          - experiments.md
      - Models:
          - recommending.md
          - exposure.md
          - own-models.md
  - Operate:
      - Setting up:
          - sizing.md
          - install.md
          - kubernetes.md
          - members.md
          - security.md
          - single-sign-on.md
          - collections.md
      - Running:
          - operations.md
          - backups.md
          - monitoring.md
          - upgrades.md
          - drills.md
      - On call:
          - runbooks.md
          - tracing.md
          - disasters.md
  - Reference:
      - reference.md
      - reference/glossary.md
      - reference/commands.md
      - Applications:
          - reference/api.md
          - reference/clients.md
          - reference/import-formats.md
          - reference/event-collection.md
          - reference/lists.md
          - reference/rules.md
          - reference/measurement.md
          - reference/personal-data.md
      - Models:
          - reference/training-settings.md
          - reference/scoring.md
          - reference/ranking-features.md
          - reference/imported-models.md
          - reference/benchmarks.md
          - reference/scaling.md
      - Clusters:
          - reference/node-settings.md
          - reference/coordinator-settings.md
          - reference/deployment.md
          - reference/containers.md
          - reference/collection-limits.md
          - reference/failures.md
          - reference/maintenance.md
          - reference/metrics.md
          - reference/telemetry.md
          - reference/security-model.md
          - reference/permissions.md
          - reference/drill-scenarios.md
          - reference/histories.md
  - HTTP API: api/index.html
  - Contribute:
      - repository/CONTRIBUTING.md
      - repository/ARCHITECTURE.md
      - repository/SECURITY.md
      - reference/release-checks.md
      - decisions/README.md
      - Paths through the code:
          - repository/cluster/ingest/README.md
          - repository/cli/kafka/README.md
          - repository/cli/database/README.md
          - repository/node/gateway/README.md
          - repository/node/serving/README.md
          - repository/node/feedback/README.md
          - repository/node/algorithms/README.md
          - repository/node/README.md
          - repository/coordinator/README.md
          - repository/clients/backup/README.md
          - repository/cluster/runtime/README.md
          - repository/cluster/deploy/README.md
          - repository/chaos-tests/README.md
