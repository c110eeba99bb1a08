"""Commands that list, read, write, export and import resources.

Each data primitive has an `Adapter` (`adapter_base.py`), so one set of commands serves all types.
The commands work through a client. For an earlier state, that client reads from a replayed data
directory or a backup (`cli/common/past.py`). `transfer/` has `export` and `import`.

Of the CLI subpackages, it may import only `common`.
"""
