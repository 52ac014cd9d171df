# `make site` builds the manual into build/site. The site loads nothing from other hosts.
site_name: bflnode
site_description: A peer-to-peer node for cross-silo federated learning on a permissioned blockchain
site_dir: build/site
use_directory_urls: false
exclude_docs: /tools/
hooks: [docs/tools/site_hooks.py]
watch: [README.md, CHANGELOG.md, CONTRIBUTING.md]

theme:
  name: readthedocs
  highlightjs: false  # would come from another host
  navigation_depth: 3
  search_index_only: true  # theme/search.js does the searching
extra_css: [theme/site.css]
extra_javascript: [theme/search.js]

plugins: [search]

markdown_extensions:
  - pymdownx.superfences
  - pymdownx.highlight:
      use_pygments: false
  - toc:
      permalink: "#"
      # The anchors that code hosts make, so that a link works in both places.
      slugify: !!python/object/apply:pymdownx.slugs.slugify {kwds: {case: lower}}

validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn

nav:
  - Start:
      - Overview: index.md
      - contents.md
      - task-kinds.md
      - how-to/installation.md
      - tutorials/testnet.md
      - tutorials/hospitals.md
  - Data:
      - how-to/tables.md
      - how-to/images.md
      - Try your own data: how-to/trials.md
      - Pretrained encoders: how-to/encoders.md
      - how-to/recipes.md
      - how-to/flower.md
      - how-to/nvflare.md
  - Tasks:
      - Publishing and taking part: how-to/tasks.md
      - how-to/wrong-data.md
      - how-to/steward.md
      - how-to/analyses.md
      - how-to/models.md
      - how-to/experiments.md
      - how-to/own-rules.md
  - Consortium:
      - how-to/founding.md
      - how-to/joining.md
      - how-to/inspecting.md
      - how-to/pay.md
      - how-to/governance.md
      - how-to/proofs.md
  - Operating:
      - how-to/deployment.md
      - how-to/operations.md
      - how-to/gpu.md
      - how-to/networking.md
      - how-to/notifications.md
      - how-to/troubleshooting.md
  - Concepts:
      - explanation/learning.md
      - explanation/tabular-models.md
      - privacy.md
      - explanation/secure-aggregation.md
      - explanation/screening.md
      - explanation/economy.md
      - explanation/alternatives.md
  - Evidence:
      - results.md
      - explanation/performance.md
      - limitations.md
  - Reference:
      - reference/cli.md
      - reference/task-file.md
      - reference/recipes.md
      - reference/formulas.md
      - reference/schema.md
      - reference/table-formats.md
      - reference/image-formats.md
      - reference/labels.md
      - reference/model-files.md
      - reference/site-models.md
      - reference/privacy-checks.md
      - reference/configuration.md
      - reference/python-api.md
      - reference/json-rpc.md
      - reference/glossary.md
  - Releases:
      - how-to/upgrading.md
      - changelog.md
      - advisories.md
  - Internals:
      - internals/architecture.md
      - internals/protocol.md
      - internals/wire.md
      - internals/algorithms.md
      - internals/gam.md
      - internals/threat-model.md
      - internals/papers.md
      - internals/testing.md
      - contributing.md
      - internals/extending.md
      - internals/compatibility.md
      - Design decisions: internals/adr/
