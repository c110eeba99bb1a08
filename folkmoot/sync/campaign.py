"""The blocking form of `Election.campaign()`, a candidate that runs in the background.

Each campaign has its own daemon thread, or greenlet under gevent.
"""

from __future__ import annotations

import inspect
import os
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, Generic, NoReturn, Self, TypeVar, Unpack

import anyio

from folkmoot.client import call_hook
from folkmoot.core.errors import ClosedError, UsageError
from folkmoot.core.types import Duration
from folkmoot.primitives.base.options import ReadOptions
from folkmoot.primitives.coordination import election
from folkmoot.primitives.coordination._candidacy import Candidacy, Nomination, warn_unstarted
from folkmoot.primitives.watching.callbacks import check_callback
from folkmoot.runtime.reloader import is_reloader_parent
from folkmoot.sync.background import CAMPAIGN, Background
from folkmoot.sync.cluster import ClusterBase
from folkmoot.sync.grants.classes import Term
from folkmoot.sync.grants.functions import call_and_free, finished_answer, run_under
from folkmoot.sync.lease import Lease, async_lease
from folkmoot.sync.proxy import Proxy
from folkmoot.sync.runtime import thread
from folkmoot.sync.runtime.statement import unless_left, watched

V = TypeVar("V")
Function = Callable[[Term[Any]], object]


class ThreadCandidacy(Candidacy[election.Term[V]]):
    """A campaign's state in one process. `on_elected` and `on_lost` run in the campaign's
    thread.
    """

    def __init__(
        self,
        proxy: object,
        cluster: ClusterBase,
        functions: tuple[Function | None, Function | None],
    ) -> None:
        super().__init__(proxy)
        self.blocking_term: Term[V] | None = None
        self._cluster = cluster
        self._on_elected, self._on_lost = functions

    async def lead(self, counterpart: election.Term[V]) -> None:
        """Run `on_elected` in the thread, and then wait for the term to end."""
        term = self.blocking_term = Term(self._cluster, counterpart)
        call, holder = thread.present_call(), term._holder  # noqa: SLF001
        if self._on_lost is not None:
            holder.expect_epilogue()
        try:
            if self._on_elected is not None and not thread.is_left_behind(call.caller):
                await run_under(term, partial(_call, self._on_elected))
            holder.rest()
            await anyio.sleep_forever()
        finally:
            holder.rest()
            holder.ask_to_stop()

    async def lost(self, _: object) -> None:
        """Run `on_lost` in the thread."""
        term, function = self.blocking_term, self._on_lost
        if function is not None and term is not None:
            call = thread.present_call()
            await call.call_back(
                lambda: call_hook.current.call(_call, function, term), lambda: None
            )


def _call(function: Function, term: Term[Any]) -> None:
    finished_answer(function, call_and_free(function, term))


class Campaign(Background[ThreadCandidacy[V]], Generic[V]):
    """A candidate that runs in the background, returned by `Election.campaign()`.

    It is safe to create at import time. Each process becomes a separate candidate when it first
    uses the campaign, or calls `start()`. The master of gunicorn or uWSGI is never a candidate,
    nor is the parent process of Flask's or Django's reloader.

    With Flask's `app.run(debug=True)`, however, the parent can lead until that call, and then
    resigns. A forked child that uses its parent's leased campaign gets `UsageError`.

    Temporary errors are retried. Others, such as `ResourceDeleted`, `LeaseLost` or `OtherCluster`,
    end the campaign, and are logged and stored in `error`.
    """

    _policy, _thread_name = CAMPAIGN, "folkmoot.sync campaign"

    def __init__(
        self,
        proxy: Proxy[election.Election[V]],
        value: V | None,
        priority: int,
        lease: Lease | None,
        functions: tuple[Function | None, Function | None],
    ) -> None:
        for function in functions:
            if function is not None:
                check_callback(function)
            if inspect.iscoroutinefunction(function):
                raise UsageError(f"{function!r} is async: folkmoot.sync needs a regular function")
        super().__init__(proxy.cluster)
        self._options, self._lease, self._functions = (value, priority), lease, functions
        self._proxy, self._creator = proxy, thread.this_process()
        self._unstarted = Candidacy[election.Term[V]](proxy)
        self._nominate()  # checks the arguments
        self._needs_start = functions != (None, None) and CAMPAIGN.allows_this_process()
        """Whether to warn that the campaign was never started, if it is garbage collected
        unclosed.
        """

    @property
    def is_leader(self) -> bool:
        """Whether this process leads. Does no I/O, and is as reliable as `term.check()`."""
        candidate = self._ensure_started()
        return bool(candidate and candidate.blocking_term and candidate.blocking_term.held)

    @property
    def term(self) -> Term[V]:
        """This process's current leadership term, or else its most recent one.

        A write that passes an ended term as `fence=` is rejected.

        Raises:
            NotHeld: This process has never been elected.
        """
        candidate = self._ensure_started()
        if candidate is None or candidate.blocking_term is None:
            raise self._unstarted.never_elected()
        return candidate.blocking_term

    @property
    def error(self) -> Exception | None:
        """The error that ended the campaign, such as `LeaseLost` or `ResourceDeleted`."""
        return run.loop.error if (run := self._run) else None

    def start(self) -> Self:
        """Make this process a candidate, without waiting. Idempotent.

        In the master of gunicorn or uWSGI, it makes each worker a candidate instead.

        Returns:
            This campaign.
        """
        self._start()
        return self

    def wait_elected(self, *, timeout: Duration | None = None) -> Term[V]:
        """Wait until this process leads.

        Args:
            timeout: Seconds to wait. `None` means no limit.

        Returns:
            The current term.

        Raises:
            ElectionTimeout: The timeout expired. The campaign continues.
            ClosedError: The campaign is closed. If an error ended it, that is raised instead.
            UsageError: This is the master of a web server, or a reloader's parent. With a timeout,
                a reloader's parent gets `ElectionTimeout` at once instead.
        """
        candidate = self._ensure_started()
        if candidate is None:
            if self._is_closed or is_reloader_parent():
                raise self._unstarted.closed_error(timeout)
            raise UsageError(f"{self!r} never elects a web server's master: wait in a worker")

        async def wait() -> Term[V]:
            await candidate.wait_elected(timeout)
            assert candidate.blocking_term is not None, f"{self!r} was elected without a term"
            return candidate.blocking_term

        return self._cluster.run(wait)

    def leader(self, **options: Unpack[ReadOptions]) -> election.Leader[V] | None:
        """Ask the cluster for the current leader. Returns `None` if there is none.

        Args:
            **options: Read options: `consistency`, `at_least` and `timeout`.
        """
        self._ensure_started()
        return self._cluster.run(lambda: self._proxy._async.leader(**options))  # noqa: SLF001

    def resign(self) -> None:
        """End this process's term, if any, and rejoin the queue of candidates.

        Waits for `on_elected` and `on_lost` to return, unless that would deadlock, as when one of
        them is the caller.
        """
        if (run := self._run) and run.loop.blocking_term is not None:
            self._cluster.clean_up(run.loop.resign)

    def close(self) -> None:
        """Resign and leave the election. Idempotent.

        Waits for `on_elected` and `on_lost` to return, unless that would deadlock, as when one of
        them is the caller.
        """
        if (run := self._stop()) and self._is_active(run.loop):
            with suppress(ClosedError):
                self._cluster.clean_up(run.loop.close)

    def __enter__(self) -> Self:
        unless_left(self).append(self._stop)
        return self.start()

    @watched
    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        self.close()

    def _is_active(self, candidate: ThreadCandidacy[V]) -> bool:
        session = self._cluster.session()
        return candidate.error is None and session.is_started and not session.is_closed

    def _new_loop(self) -> ThreadCandidacy[V]:
        self._needs_start = False
        if self._lease is not None and thread.this_process() is not self._creator:
            raise UsageError(
                f"{self!r} has a lease, which is one holder, so process {os.getpid()} would lead "
                "together with its parent and siblings: create a lease and a campaign in each"
            )
        # Let the caller see any error, such as the use of an embedded cluster after a fork.
        self._nominate()
        return ThreadCandidacy(self._proxy, self._cluster, self._functions)

    def _work(self, loop: ThreadCandidacy[V]) -> None:
        self._cluster.run(partial(loop.run, self._nominate(), loop.lead, loop.lost))

    def _nominate(self) -> Nomination[election.Term[V]]:
        counterpart, lease = self._proxy._async, async_lease(self._lease)  # noqa: SLF001
        return self._cluster.make(lambda: counterpart._nominate(*self._options, lease))  # noqa: SLF001

    def __reduce__(self) -> NoReturn:
        raise UsageError(f"{self!r} cannot be pickled: call campaign() in each process")

    def __del__(self) -> None:
        if getattr(self, "_needs_start", False) and not self._is_closed:
            warn_unstarted(self._unstarted.title)

    def __repr__(self) -> str:
        idle = "closed" if self._is_closed else "not started"
        return f"<Campaign in {self._proxy!r}, {self._run.loop.state if self._run else idle}>"
