"""Commands that coordinate programs: `lock`, `elect`, `queue`, `cron`, `group` and `latch`.

`child.py` runs a program under a grant, and terminates it and its descendants if the grant is lost.

Of the CLI subpackages, it may import `contents` and `common`.
"""
