"""Stops the application's async code, and keeps Folkmoot's own tasks running until it has stopped.

On asyncio, stopped code can await in its cleanup for 5 seconds, but only while no other holder can
start. This package knows nothing of grants, so `primitives/grants/guard.py` chooses between:

    BlockScope.stop()    an orderly stop, such as    cancels once, as `asyncio.timeout` does, and
                         a `ttl` or a close          calls `cancel()` after 5 seconds
    BlockScope.cancel()  a real loss, such as an     cancels the block's anyio scope, and so every
                         expiry or an eviction       `await` outside a shield

The rules, in order of priority, which `tests/search/stops` checks with random code:

1. Work that may have been cancelled never counts as finished. `Stop.reached` records each scope
   in which something was cancelled, and a job in such a scope is not acknowledged.
   `Task.cancelling()` cannot show this, because anyio lowers it in nested task groups.
2. A loss cancels at once and repeatedly. An orderly stop puts no shield around the block, so this
   also ends any cleanup inside it. Either kind cancels anyio's child tasks at once.
   `primitives/grants/enclosing.py` passes a loss on to callbacks, workers and campaigns.
3. An outer cancellation is not swallowed: `Stop.end` takes back only its own `Task.cancel()`, and
   `BlockScope.leave` absorbs the error only if no other remains. Shields keep their effect, because
   `Stop.follow` waits until the task has left them. On trio, `stop()` is the same as `cancel()`.
4. Cleanup that completes under `asyncio.timeout` completes, if it ends within the 5 seconds. Nested
   blocks share one cancellation, and the tasks that a cleanup starts are spared.

In reading order:

    block_scope        `BlockScope` stops one block or function
    cleanup            `Stop` delivers the single cancellation, and records what was cancelled
    anyio_scopes       what is needed of anyio's and asyncio's private state, with fallbacks
    trio_cancellation  the same for trio: whether a cancellation was delivered
    uncancelled        protects Folkmoot's tasks when an enclosing block is cancelled
    shelter            protects them when an asyncio program cancels all tasks

May import only `core.runtime` and the foundation modules.
"""
