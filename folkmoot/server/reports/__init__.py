"""Reports that the command line and the web console share, so that both say the same.

`ClusterView` combines the members' status, `problems.py` rates it, and `queues.py` rates queues
and schedules. `doctor`, `check` and the console all show their findings. `diagnosis.py` adds the
advice of `doctor` on settings and hosts. `limits.py` lists what is filling up or expiring.
An unreachable member is part of the report, not an error.

May import `runtime`, `core.budget` and the core's foundation modules.
"""
