"""General helpers: `SortedKeys`, parsers for durations and sizes, and an immutability check.

Nothing here depends on clusters, sessions or the log, or imports another part of Folkmoot.
"""
