# The documentation as a website: `make docs` builds it into site/, `mkdocs serve` shows it.
site_name: Folkmoot
site_description: Distributed locks, maps, elections, counters and topics for Python
docs_dir: docs
site_dir: site
use_directory_urls: false # so that it can be read from the disk

theme:
  name: material
  font: false # nothing is loaded from elsewhere
  icon:
    logo: material/account-group
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
      primary: teal
      toggle: { icon: material/weather-night, name: Dark }
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      primary: teal
      toggle: { icon: material/weather-sunny, name: Light }
  features: [content.code.copy, navigation.indexes, navigation.sections, navigation.top, search.highlight, search.suggest, toc.follow]

markdown_extensions:
  - admonition
  - attr_list
  - pymdownx.highlight
  - pymdownx.superfences
  - toc: { permalink: true }

extra_css: [wide.css]
hooks: [website/pages.py] # adds the examples, the reference and what lies beside docs/

plugins:
  - search
  - mkdocstrings:
      default_handler: python
      handlers:
        python:
          paths: [.]
          options:
            docstring_style: google
            docstring_section_style: list
            filters: ["!^_"]
            heading_level: 2
            members_order: source
            merge_init_into_class: false
            separate_signature: true
            show_bases: false
            show_root_heading: true
            show_root_toc_entry: true
            show_signature_annotations: true
            show_source: false
            show_symbol_type_toc: true
            signature_crossrefs: true

not_in_nav: |
  examples/*
  clients/*

validation:
  links: { absolute_links: warn, anchors: warn, not_found: warn, unrecognized_links: warn }

nav:
  - Home: index.md
  - Guide:
      - getting-started.md
      - guide/locks.md
      - guide/maps.md
      - guide/leaders.md
      - guide/jobs.md
      - guide/changes.md
      - guide/web.md
      - guide/testing.md
      - guide/production.md
  - Examples: examples/index.md
  - Concepts:
      - concepts.md
      - timeouts.md
      - fencing.md
      - leases.md
  - Applications:
      - shared.md
      - threads.md
      - frameworks.md
      - web-backends.md
      - shutdown.md
      - testing.md
  - Patterns:
      - views.md
      - transactions.md
      - wait-any.md
      - handover.md
      - recipes.md
  - Other languages:
      - shell-jobs.md
      - gateway.md
  - Extending:
      - custom-primitives.md
      - custom-primitives-advanced.md
  - Migration:
      - comparison.md
      - moving/filelock.md
      - moving/redis.md
      - moving/etcd.md
      - moving/kazoo.md
      - moving/celery-beat.md
  - Primitives:
      - primitives/index.md
      - primitives/serialization.md
      - primitives/lock.md
      - primitives/read_write_lock.md
      - primitives/semaphore.md
      - primitives/pool.md
      - primitives/rate_limiter.md
      - primitives/election.md
      - primitives/group.md
      - primitives/registry.md
      - primitives/queue.md
      - primitives/schedule.md
      - primitives/topic.md
      - primitives/latch.md
      - primitives/barrier.md
      - primitives/double_barrier.md
      - primitives/map.md
      - primitives/sorted_map.md
      - primitives/multi_map.md
      - primitives/counter_map.md
      - primitives/set.md
      - primitives/list.md
      - primitives/tree.md
      - primitives/value.md
      - primitives/counter.md
      - primitives/id_generator.md
  - Operations:
      - deploy.md
      - kubernetes.md
      - growing.md
      - networking.md
      - members.md
      - backup.md
      - upgrading.md
      - security.md
      - access.md
      - encryption.md
      - Threat model: threat-model.md
      - monitoring.md
      - console.md
      - capacity.md
      - troubleshooting.md
  - Reference:
      - guarantees.md
      - limits.md
      - errors.md
      - configuration.md
      - reference/all-settings.md
      - command-line.md
      - reference/commands.md
      - reference/metrics.md
      - reference/alerts.md
      - reference/warnings.md
      - Export and import: export.md
      - changelog.md
      - API: reference/index.md
  - Contributors:
      - contributing.md
      - architecture.md
      - internals/evidence.md
      - internals/guarantee-tests.md
      - Internals:
          - internals/raft.md
          - internals/members.md
          - internals/sessions.md
          - internals/client.md
          - internals/blocking.md
          - internals/shared.md
          - internals/unsynced.md
          - internals/platforms.md
          - internals/private-names.md
          - internals/storage.md
          - internals/wire.md
          - internals/performance.md
          - internals/benchmarks.md
          - internals/comparison-sources.md
          - internals/adding.md
          - internals/simulation.md
          - internals/model-checking.md
          - internals/programs.md
          - internals/faults.md
          - internals/history.md
          - internals/fuzzing.md
          - internals/mutation-testing.md
          - internals/deployment-tests.md
      - decisions.md
