# The documentation as a website: `make docs` builds it into site/, `make docs SERVE=1` shows it.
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
            filters: ["!^_", "!^(configuration|guard|body_ended|error_of_loss|is_of|is_over_by|obtain)$"]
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

validation:
  links: { absolute_links: warn, anchors: warn, not_found: warn, unrecognized_links: warn }

nav:
  - Home: index.md
  - Use:
      - getting-started.md
      - security.md
      - access.md
      - encryption.md
      - guarantees.md
      - evidence.md
      - recipes.md
      - transactions.md
      - restarts.md
      - waiting.md
      - explain.md
      - threads.md
      - frameworks.md
      - fencing.md
      - testing.md
      - histories.md
      - observing.md
      - command-line.md
      - configuration.md
      - machines.md
  - Primitives:
      - primitives/lock.md
      - primitives/map.md
      - primitives/election.md
      - primitives/counter.md
      - primitives/topic.md
      - primitives/queue.md
      - primitives/read_write_lock.md
      - primitives/schedule.md
      - primitives/semaphore.md
      - primitives/value.md
      - primitives/set.md
      - primitives/list.md
      - primitives/sorted_map.md
      - primitives/multi_map.md
      - primitives/counter_map.md
      - primitives/tree.md
      - primitives/group.md
      - primitives/registry.md
      - primitives/latch.md
      - primitives/barrier.md
      - primitives/double_barrier.md
      - primitives/id_generator.md
      - primitives/rate_limiter.md
  - Operate:
      - deploy.md
      - operations.md
      - page.md
      - monitoring.md
      - capacity.md
      - Threat model: threat-model.md
      - members.md
      - upgrading.md
  - Moving here:
      - moving/kazoo.md
      - moving/redis.md
      - moving/etcd.md
      - moving/celery-beat.md
      - comparison.md
  - Examples: examples/index.md
  - Reference:
      - reference/cluster.md
      - reference/primitives.md
      - reference/threads.md
      - reference/testing.md
      - reference/machines.md
      - reference/settings.md
      - reference/errors.md
  - Contribute:
      - contributing.md
      - architecture.md
      - Internals:
          - internals/raft.md
          - internals/members.md
          - internals/sessions.md
          - internals/storage.md
          - internals/wire.md
          - internals/performance.md
          - internals/simulation.md
          - internals/programs.md
          - internals/faults.md
          - internals/fuzzing.md
          - internals/mutation-testing.md
          - internals/adding.md
          - internals/known-bugs.md
      - Decisions: decisions/README.md
      - changelog.md
