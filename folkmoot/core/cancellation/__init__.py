"""Stops the application's async code, and keeps Folkmoot's own tasks running until it has stopped.

The rule: on asyncio, stopped code can await in its cleanup for 5 seconds, but only while no other
holder can start. anyio's shields always keep their effect.

    BlockScope.stop()    an orderly stop, such as    cancels once, as `asyncio.timeout` does, and
                         a `ttl` or a close          repeats the cancellation after 5 seconds
    BlockScope.cancel()  a real loss, such as an     cancels at every `await`, even during the
                         expiry or an eviction       cleanup of this block or one inside it

On trio, both cancel at every `await`, as trio's libraries expect. This package knows nothing of
grants: `primitives/grants/guard.py` chooses between the two. In reading order:

    block_scope        `BlockScope` stops one block or function
    cleanup            the time between the first cancellation and its repetition
    anyio_scopes       what is needed of anyio's private state, with fallbacks
    trio_cancellation  the same for trio: whether a cancellation was delivered
    uncancelled        protects Folkmoot's tasks when an enclosing block is cancelled
    shelter            protects them when an asyncio program cancels all tasks

May import only `core.runtime` and the foundation modules.
"""
