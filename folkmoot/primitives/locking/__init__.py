"""Concurrency limits: `Lock`, `ReadWriteLock`, `Semaphore` and `RateLimiter`.

`Locks` acquires several locks together. Wait queues are replicated, so a waiter keeps its position
through a failover.

Within `primitives`, it may import `maps`, `base`, `watching` and `values`.
"""
