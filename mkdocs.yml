# The documentation as a site: `mkdocs serve`, or `mkdocs build --strict --site-dir DIR`, after `pip install -e ".[docs]"`.
site_name: hraft
site_description: A replicated key-value store in Python, for configuration, locks and leader election
# The pages also work when they are opened from the disk. Only the search needs a web server.
use_directory_urls: false
exclude_docs: |
  man/
hooks: [docs/man/lesson_pages.py]
strict: true
validation:
  nav:
    omitted_files: warn
  links:
    anchors: warn
    unrecognized_links: warn
theme:
  name: material
  # No page loads anything from another server.
  font: false
  icon:
    logo: material/database
  features:
    - content.code.copy
    - navigation.footer
    - navigation.sections
    - navigation.top
    - search.highlight
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
      primary: indigo
      toggle: {icon: material/weather-night, name: Use the dark colours}
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      primary: indigo
      toggle: {icon: material/weather-sunny, name: Use the light colours}
extra_css: [site.css]
markdown_extensions:
  - attr_list
  - tables
  - pymdownx.highlight:
      default_lang: bash
  - pymdownx.superfences
  - toc:
      permalink: true
nav:
  - Guide:
      - When to use hraft: index.md
      - Tutorial: tutorial.md
      - Concepts: concepts.md
      - Python client: client.md
      - Recipes: recipes.md
      - The hraft command: command-line.md
      - With curl: curl.md
      - Testing your program: simulation.md
      - Embedding: embedding.md
      - Deploying: deploying.md
      - Learning Raft: raft.md
      - Writing your own Raft: lab.md
  - Operations:
      - Running a node: operating.md
      - Members: membership.md
      - Backups and recovery: recovery.md
      - Upgrading: upgrading.md
      - Security: security.md
      - Dashboard: dashboard.md
  - With other programs:
      - Application servers: application-servers.md
      - OpenFeature, Celery and rate limits: libraries.md
      - Proxies: proxies.md
      - Containers and Kubernetes: kubernetes.md
      - etcd clients: etcd.md
      - Patroni: patroni.md
  - Reference:
      - Classes and methods: api.md
      - Clients in detail: reference.md
      - Settings: settings.md
      - Commands: commands.md
      - Options and variables: options.md
      - HTTP API: http-api.md
      - Errors and alarms: errors.md
      - Split brain in detail: split-brain.md
      - Metrics: metrics.md
      - Performance: performance.md
  - Contributing:
      - Architecture: architecture.md
      - Deviations from Raft: raft-deviations.md
      - Files on disk: disk-format.md
      - Peer protocol: wire-format.md
      - Testing: testing.md
      - Private names of libraries: private-names.md
