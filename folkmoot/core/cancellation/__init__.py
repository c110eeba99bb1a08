"""Stops the application's async code, and keeps Folkmoot's own tasks running until it has stopped.

    block_scope        `BlockScope` stops one block or function
    trio_cancellation  finds out whether trio has delivered a cancellation
    uncancelled        protects Folkmoot's tasks when an enclosing block is cancelled
    shelter            protects them when an asyncio program cancels all tasks

This package knows nothing of grants. It may import only `core.runtime` and the foundation modules.
"""
