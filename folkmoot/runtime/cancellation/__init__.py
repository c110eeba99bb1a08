"""Stops the application's async code, and keeps Folkmoot's own tasks running until it has stopped.

On asyncio, stopped code can await in its cleanup for 5 seconds, but only while no other holder can
start. This package knows nothing of grants, so `primitives/grants/guard.py` chooses between:

    BlockScope.stop()    an orderly stop, such as    cancels once, as `asyncio.timeout` does, and
                         a `ttl` or a close          warns and cancels after 5 seconds
    BlockScope.cancel()  a real loss, such as an     cancels the block's anyio scope, and so every
                         expiry or an eviction       `await` outside a shield

The rules, in order of priority, which `tests/search/stops` checks with random code:

1. Work that may have been cancelled never counts as finished. `Stop.reached` records each scope
   in which something was cancelled, and a job in such a scope is not acknowledged.
   `Task.cancelling()` cannot show this, because anyio lowers it in nested task groups.
   Exceptions: asyncio's child tasks are in no scope, so `ChildJob` needs that count for a job in
   one, unless its parent is an `asyncio.TaskGroup`. A job in an anyio child is also missed if the
   stop finds it in a thread, and it then starts a task group and awaits only in a shield.
   `ChildJob` applies to every job inside a grant's block that another task has entered, which
   includes the jobs of a worker that was started in that block. Before Python 3.13, a failing
   `asyncio.TaskGroup` would also raise the count, which `keep_count_exact` prevents for jobs.
2. A loss cancels at once and repeatedly. An orderly stop puts no shield around the block, so this
   also ends any cleanup inside it. Either kind cancels anyio's child tasks at once.
   Exceptions: those under "What is not stopped" in `docs/shutdown.md`.
3. An outer cancellation is not swallowed: `Stop.end` takes back only its own `Task.cancel()`, and
   `BlockScope.leave` absorbs the error only if no other remains. Shields keep their effect, because
   `Stop.follow` waits until the task has left them. On trio, `stop()` is the same as `cancel()`.
   Exception: a failing `asyncio.TaskGroup` or nested anyio groups can swallow a cancellation.
4. Cleanup that completes under `asyncio.timeout` completes, if it ends within the 5 seconds. Nested
   blocks share one cancellation, and the tasks that a cleanup starts are spared.
   Exceptions: the wait for a callback counts towards the 5 seconds, and a hand-over can allow less.
   There is no time in anyio's child tasks, or after a thread has raised from `check_cancelled()`.
   A close that stops the blocks of both a task and its asyncio child can cancel the child twice.

In reading order:

    block_scope        `BlockScope` stops one block or function
    cleanup            `Stop` delivers the single cancellation, and records what was cancelled
    anyio_scopes       what is needed of anyio's and asyncio's private state, with fallbacks
    trio_cancellation  the same for trio: whether a cancellation was delivered
    uncancelled        protects Folkmoot's tasks when an enclosing block is cancelled
    shelter            protects them when an asyncio program cancels all tasks

The rules also depend on these modules of `primitives`, and on `STOPPING` in `runtime.backend`:

    grants/guarded_grant     enters and leaves the scope of a grant's block (rule 3)
    grants/claim             ends the cleanup when a grant is no longer reserved (rule 2)
    grants/drain             ends it after half the time of a close or hand-over (rule 4)
    grants/enclosing         links callbacks, workers, campaigns and `ChildJob` to grants (1, 2)
    watching/callbacks       stops a running call, and waits for it inside a grant (2, 4)
    coordination/_candidacy  stops `on_elected`; `election` passes a loss on to it (2, 4)
    messaging/worker_pool    stops and abandons jobs; `worker` passes a loss on to it (2, 4)
    messaging/task           puts back a job that was cut short (rule 1)
    messaging/job_loop       asks `task` before it acknowledges a job early (rule 1)

May import the rest of `runtime`, and the core's foundation modules.
"""
