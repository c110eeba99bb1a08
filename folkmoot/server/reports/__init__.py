"""Reports that the command line and the web console share, so that both say the same.

`ClusterView` combines the members' status, `problems.py` rates it, and `diagnosis.py` produces each
`Finding` of `folkmoot doctor`. `limits.py` lists what is filling up or expiring.
An unreachable member is part of the report, not an error.

May import `runtime`, `core.budget` and the core's foundation modules.
"""
