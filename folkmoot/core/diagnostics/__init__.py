"""Building blocks for logs, audit records and error messages.

Pure code cannot log, so it emits `TraceEvent` and `Audited` records that the server writes.
`loggers.py` defines the library's loggers. Pass external text through `printable.py` before
displaying it.

Any package may import this one. It may import only `core.errors`, `core.types` and `core.version`.
"""
