"""Concurrency limits: `Lock`, `ReadWriteLock`, `Semaphore` and `RateLimiter`.

The first three are thin layers over `base/grant_proxy.py` and `base/grant_machine.py`, and differ
mainly in how many units a request claims. The proxy sends `acquire`, and the machine either returns
a fencing token or queues the request and sends the token later in an event. `Locks` acquires
several locks together, and `Pool` chooses among locks. The rate limiter has its own queue, because
its permits are consumed instead of held.

Wait queues are replicated, so a waiter keeps its position through a failover.

Read `lock.py` and `lock_machine.py` first.

Within `primitives`, this package may import `maps`, `base`, `grants`, `watching` and `values`.
"""
