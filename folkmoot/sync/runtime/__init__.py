"""Runs coroutines in a background event loop on behalf of threads and greenlets.

Each process has one event loop, in its own thread. A *caller* is an application thread or greenlet.
It posts a `Call` to the loop, and blocks on a *gate*, which is a lock that the loop releases when
the result is ready. This package imports no blocking cluster, proxy or grant.

A signal handler can raise in a caller when a Python function starts, when a loop repeats, and
during or just after a call into C. Code that runs in a caller must leave nothing held if that
happens, so extracting a helper function can introduce a bug. A handler may also call the cluster,
so the event loop must not wait for a lock that the interrupted caller holds.

Reading order:

1. `thread.py` has the entry points, and `call.py` the life of one call.
2. `loop_thread.py` runs the event loop, and `log_thread.py` keeps logging handlers out of it.
3. `process.py` holds the per-process state, and replaces it after a fork.
4. `host.py`, `gevent_host.py` and `host_detection.py` abstract over threads and greenlets.
5. `blocks.py` finds the `with` blocks that enclose a call. `statement.py` cleans up after a `with`
   statement whose `__exit__` was interrupted. `lost.py` has the event that reports a lost grant.

See `docs/internals/blocking.md`.
"""
