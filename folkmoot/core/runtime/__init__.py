"""Clocks, threads and wakeups that work on asyncio and trio, with gevent, and with frozen time.

`Wakeup` and `Waiter` suspend a task until a callback, task or thread resumes it. Pure code must not
import this package.

May import only `transport` and the foundation modules.
"""
