"""Named resources, and the directory that creates, finds and removes them.

Pure: no I/O, no clock, no randomness.

A `Resource` pairs a name with one state machine. The first command that succeeds on a name creates
the resource, and that entry's index becomes its ID. The resource lasts until it is deleted, or
until it is idle and no session has it open. `Directory` is itself a machine, with the ID 0.

Reading order:

- `resource.py`: one resource, and how its machine is called.
- `table.py`: the indexes by ID and name, and the life cycle.
- `placeholders.py`: resources that only watches have used, whose settings are still open.
- `directory.py`: the directory's commands and queries. `deadlock_search.py` serves `blocked`.
- `resource_types.py` and `level_rules.py`: the known types, and the levels that commands need.
- `codecs.py` and `owned_items.py`: bookkeeping for individual resources.
- `queue_census.py` and `backlog_census.py`: cached figures for monitoring.

May import `core.state` and the layers below it.
"""
