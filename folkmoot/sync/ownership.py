"""The blocking form of `Membership.own()`.

One daemon thread waits for the loop that follows the group, and each shard's campaign has another.
Under gevent, they are greenlets.
"""

# ruff: noqa: SLF001 - it works with the counterparts of a blocking membership and its elections

from __future__ import annotations

import inspect
from collections import deque
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any, NoReturn, Self

from folkmoot.client.background import report_end
from folkmoot.core.errors import UsageError
from folkmoot.core.types import Duration, seconds
from folkmoot.primitives.coordination import election, group
from folkmoot.primitives.coordination._candidacy import warn_unstarted
from folkmoot.primitives.coordination._sharding import Run, Sharding, ShardSet, check_arguments
from folkmoot.runtime import loggers
from folkmoot.runtime.wakeup import Wakeup
from folkmoot.sync.background import CAMPAIGN, Background
from folkmoot.sync.campaign import ThreadCandidacy
from folkmoot.sync.cluster import ClusterBase
from folkmoot.sync.grants.classes import Term
from folkmoot.sync.kept import Kept
from folkmoot.sync.runtime import thread
from folkmoot.sync.runtime.statement import unless_left, watched

Function = Callable[[str, Term[str]], object]


class _ShardThreads:
    """Runs the campaign of each shard in a thread of its own. Create it outside the event loop."""

    def __init__(self, cluster: ClusterBase, function: Function) -> None:
        self._cluster, self._function = cluster, function
        self._start = thread.this_process().host.starter(self._serve, "folkmoot.sync shard")
        self._unserved: deque[Callable[[], None]] = deque()
        """The work of the threads that are starting."""

    def new_campaign(
        self, shard: str, counterpart: election.Election[str], value: str
    ) -> tuple[ThreadCandidacy[str], Run]:
        """Return a shard's candidate, and a function that runs it and waits for its thread."""
        functions = partial(self._function, shard), None
        candidacy = ThreadCandidacy[str](counterpart, self._cluster, functions)
        nomination, ended = counterpart._nominate(value, 0, None), Wakeup()
        process = thread.this_process()

        def work() -> None:
            candidacy.calls.begin()
            try:
                self._cluster.run(
                    partial(candidacy.run, nomination, candidacy.lead, candidacy.lost)
                )
            except Exception as error:  # noqa: BLE001 - it is logged and stored
                client = nomination.resource.client
                candidacy.error = candidacy.error or report_end(client, candidacy.title, error)
            finally:
                if process is thread.this_process():  # the function may have forked
                    ended.set_from_thread()

        async def run() -> None:
            self._unserved.append(work)
            if self._start() is not False:
                await ended.wait()
                return
            self._unserved.pop()
            text = "cannot start a thread: raise the process's thread or memory limit"
            candidacy.error = RuntimeError(text)
            loggers.client.error("shard %r is not running: %s; retrying", shard, text)

        return candidacy, run

    def _serve(self) -> None:
        self._unserved.popleft()()


class Ownership(Background[Sharding]):
    """Runs a function for each shard of a member's share. Returned by `Membership.own()`.

    `with ownership` starts it and closes it. Leaving the group, closing the cluster or a normal
    exit closes it too. Each shard of the share has its own thread.

    It runs only in the process that joined the group, and never in the master of gunicorn or uWSGI,
    or in the parent process of Flask's or Django's reloader.

    Temporary errors are retried. Others, such as the deletion of the group, end the ownership, and
    are logged and stored in `error`.
    """

    _policy, _thread_name = CAMPAIGN, "folkmoot.sync ownership"

    def __init__(
        self, member: Kept[group.Membership[Any]], shards: Iterable[str], function: Function
    ) -> None:
        check_arguments(member._async, function)
        if inspect.iscoroutinefunction(function):
            raise UsageError(f"{function!r} is async: folkmoot.sync needs a regular function")
        self._member, self._function, self._group = member, function, member._async._resource
        self._shards = ShardSet.of(shards, self._group)
        super().__init__(member._cluster)
        self._needs_start = CAMPAIGN.allows_this_process()
        """Whether to warn that it was never started, if it is garbage collected unclosed."""

    @property
    def owned(self) -> list[str]:
        """The shards that this process owns now, in order. Does no I/O.

        It raises `UsageError` if the ownership has been neither started nor closed.
        """
        if self._needs_start and not self._is_closed:
            raise UsageError(f"{self!r} is not started: use `with`, or call start()")
        return run.loop.owned if (run := self._run) else []

    @property
    def error(self) -> Exception | None:
        """The error that ended the ownership, such as `ResourceDeleted`."""
        return run.loop.error if (run := self._run) else None

    def start(self) -> Self:
        """Begin to own shards, without waiting for the cluster. Idempotent.

        Returns:
            This ownership.
        """
        self._start()
        return self

    def replace(self, shards: Iterable[str]) -> None:
        """Replace the set of shards, without waiting for any to move.

        The functions of the shards that stay with this member keep running.

        Args:
            shards: The names of all shards, as for `own()`.
        """
        self._shards = ShardSet.of(shards, self._group)
        thread.run_later(self._publish_shards)

    def wait(self, *, timeout: Duration | None = None) -> bool:
        """Start the ownership if necessary, and wait until it has ended. Raises `error`, if any.

        Args:
            timeout: Seconds to wait. `None` means no limit.

        Returns:
            Whether it has ended.

        Raises:
            UsageError: This is the master of a web server, or a reloader's parent.
        """
        timeout_s = None if timeout is None else seconds(timeout)
        if self._ensure_started() is None and not self._is_closed:
            raise UsageError(
                f"{self!r} owns no shards in a web server's master or a reloader's parent: "
                "join the group in a worker"
            )
        has_ended = self._join(timeout_s)
        if self.error is not None:
            raise self.error
        return has_ended

    def close(self) -> None:
        """Set each term's `lost` event, and pass the shards to the other members. Idempotent.

        Waits for the functions to return, unless that would deadlock, as when one of them is the
        caller.
        """
        if self._stop() and not thread.is_in_loop():
            self._join(None)

    def __enter__(self) -> Self:
        unless_left(self).append(self._stop)
        return self.start()

    @watched
    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        self.close()

    def _join(self, timeout_s: float | None) -> bool:
        if (run := self._run) is None:
            return True
        with run.loop.calls.waiting() as can_wait:
            return run.finished.wait(timeout_s) if can_wait else run.finished.is_set()

    async def _publish_shards(self) -> None:
        if run := self._run:
            run.loop.shards = self._shards
            run.loop.review()

    def _new_loop(self) -> Sharding:
        self._needs_start = False
        if self._member._process is not thread.this_process():
            raise UsageError(
                f"{self!r} belongs to the parent process: call join() and own() after the fork"
            )
        return Sharding(self._member._async, self._shards)

    def _work(self, loop: Sharding) -> None:
        threads = _ShardThreads(self._cluster, self._function)

        async def run() -> None:
            await self._publish_shards()  # `replace()` may have raced with `start()`
            await loop.run(threads.new_campaign)

        self._cluster.run(run)

    def __reduce__(self) -> NoReturn:
        raise UsageError(f"{self!r} cannot be pickled: call join() and own() in each process")

    def __del__(self) -> None:
        if getattr(self, "_needs_start", False) and not self._is_closed:
            warn_unstarted(repr(self))

    def __repr__(self) -> str:
        idle = "closed" if self._is_closed else "not started"
        state = self._run.loop.state if self._run else idle
        return f"<Ownership in group {self._group.name!r}, {state}>"
