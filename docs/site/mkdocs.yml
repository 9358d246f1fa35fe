# The documentation site, which `make site` builds. Add each new page of docs/ to `nav`.
site_name: Docent
site_description: A recommender that you run like a database
docs_dir: ..
# This folder, with its node_modules, is inside docs/ but holds no pages.
exclude_docs: |
  /site/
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
          - browsers.md
          - repository/clients/README.md
      - Your data:
          - importing.md
          - shop-feeds.md
          - databases.md
          - collector.md
          - kafka.md
          - object-storage.md
          - migrating.md
  - Improve lists:
      - Merchandising:
          - console.md
          - list-kinds.md
          - business-rules.md
          - reranking.md
          - search.md
          - experiments.md
      - Models:
          - recommending.md
          - text-encoder.md
          - exposure.md
          - evaluation.md
          - own-models.md
  - Operate:
      - Setting up:
          - sizing.md
          - install.md
          - kubernetes.md
          - security.md
          - collections.md
      - Running:
          - operations.md
          - backups.md
          - monitoring.md
          - upgrades.md
          - drills.md
      - On call:
          - runbooks.md
          - disasters.md
  - Reference:
      - reference/commands.md
      - reference/limits.md
      - reference/known-limits.md
      - reference/measurements.md
      - repository/GLOSSARY.md
      - Applications:
          - reference/api.md
          - reference/http.md
          - reference/errors.md
          - reference/schema.md
          - reference/import-formats.md
          - reference/event-collection.md
          - reference/lists.md
          - reference/rules.md
          - reference/counting.md
      - Models:
          - reference/training.md
          - reference/training-settings.md
          - reference/scoring.md
          - reference/ranking-features.md
          - reference/imported-models.md
      - Clusters:
          - reference/node-settings.md
          - reference/coordinator-settings.md
          - reference/deployment.md
          - reference/containers.md
          - reference/failures.md
          - reference/maintenance.md
          - reference/backups.md
          - reference/metrics.md
          - reference/telemetry.md
      - Security:
          - reference/security-model.md
          - reference/permissions.md
          - reference/personal-data.md
  - Design:
      - design/replication.md
      - design/storage.md
      - design/training.md
      - design/models.md
      - design/serving.md
      - design/feedback-and-orders.md
      - design/security.md
      - design/formats-and-upgrades.md
  - HTTP API: api/index.html
  - Contribute:
      - repository/CONTRIBUTING.md
      - repository/ARCHITECTURE.md
      - repository/SECURITY.md
      - repository/bench/README.md
      - repository/chaos-tests/SCENARIOS.md
      - repository/chaos-tests/HISTORIES.md
      - Paths through the code:
          - repository/node/ingest/README.md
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
