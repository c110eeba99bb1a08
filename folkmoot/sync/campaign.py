"""Campaigns for threads. Each runs in its own daemon thread, or greenlet under gevent."""

from __future__ import annotations

import inspect
import os
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, Generic, NoReturn, Self, TypeVar, Unpack

import anyio

from folkmoot.core.diagnostics import loggers
from folkmoot.core.diagnostics.usage_hints import instead
from folkmoot.core.errors import ClosedError, UsageError
from folkmoot.core.runtime.reloader import is_reloader_parent
from folkmoot.core.types import Duration
from folkmoot.primitives.base.options import ReadOptions
from folkmoot.primitives.coordination import election
from folkmoot.primitives.coordination._candidacy import Candidacy, Nomination, warn_unstarted
from folkmoot.primitives.watching.callbacks import check_callback
from folkmoot.sync import background, thread
from folkmoot.sync.cluster import ClusterBase
from folkmoot.sync.grant import Term, finished_answer, run_under
from folkmoot.sync.lease import Lease, async_lease
from folkmoot.sync.lost import Lost
from folkmoot.sync.proxy import Proxy
from folkmoot.sync.statement import unless_left, watched
from folkmoot.sync.workers import inheritance
from folkmoot.sync.workers.preloading import after_uwsgi_fork, is_server_master

V = TypeVar("V")
Function = Callable[[Term[Any]], object]

_DEFERRED = (
    "%r starts only when process %d first uses a cluster, because gevent has yet to patch it: "
    "call gevent.monkey.patch_all() at the top of the application to start it at once"
)


def _may_campaign() -> bool:
    return not (is_server_master() or is_reloader_parent())


class _Candidate(Generic[V]):
    """A campaign in one process. The application's functions run in its thread."""

    def __init__(
        self,
        cluster: ClusterBase,
        candidacy: Candidacy[election.Term[V]],
        functions: tuple[Function | None, Function | None],
    ) -> None:
        self.finished = Lost()
        self.candidacy = candidacy
        self.term: Term[V] | None = None
        self._cluster = cluster
        self._on_elected, self._on_lost = functions

    def run(self, nominate: Callable[[], Nomination[election.Term[V]]]) -> None:
        candidacy, cluster, process = self.candidacy, self._cluster, thread.this_process()
        candidacy.calls.begin()
        try:
            if background.start_cluster(cluster, candidacy.title, lambda: candidacy.is_closed):
                cluster.run(partial(candidacy.run, nominate(), self._lead, self._lost))
        except Exception as error:  # noqa: BLE001 - there is no caller to raise it to
            candidacy.error = background.report_thread_end(cluster, candidacy.title, error)
        finally:
            if process is thread.this_process():  # or a function has forked, and this is the child
                self.stop()
                self.finished.set()

    def stop(self) -> None:
        self.candidacy.is_closed = True  # the event loop may not have started yet

        async def stop() -> None:
            self.candidacy.stop()

        thread.run_later(stop)

    async def _lead(self, counterpart: election.Term[V]) -> None:
        term = self.term = Term(self._cluster, counterpart)
        call, holder = thread.present_call(), term._body  # noqa: SLF001 - it guards the term
        if self._on_lost is not None:
            holder.expect_epilogue()
        try:
            if self._on_elected is not None and not thread.is_left_behind(call.caller):
                await run_under(term, self._on_elected)
            holder.rest()
            await anyio.sleep_forever()
        finally:
            holder.rest()
            holder.ask_to_stop()

    async def _lost(self, _: object) -> None:
        term, function = self.term, self._on_lost
        if function is not None and term is not None:
            call = thread.present_call()
            await call.call_back(lambda: finished_answer(function, function(term)), lambda: None)


@instead(
    {"async with": "with election.campaign() as candidate:", "await": "campaign.wait_elected()"}
)
class Campaign(Generic[V]):
    """A candidate that runs in the background, returned by `Election.campaign()`.

    It is safe to create at import time. Each process becomes a separate candidate when it first
    uses the campaign, or calls `start()`. The master of gunicorn or uWSGI is never a candidate,
    nor is the parent process of Flask's or Django's reloader.

    With Flask's `app.run(debug=True)`, however, the parent can lead until that call, and then
    resigns. A forked child that uses its parent's leased campaign gets `UsageError`.

    Temporary errors are retried. Others, such as `ResourceDeleted`, `LeaseLost` or `OtherCluster`,
    end the campaign, and are logged and stored in `error`.
    """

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
        self._proxy, self._cluster = proxy, proxy._cluster  # noqa: SLF001 - of the same package
        self._options, self._lease, self._functions = (value, priority), lease, functions
        self._creator = thread.this_process()
        self._candidates: dict[object, _Candidate[V]] = {}
        """By process. A child keeps those of its parent, and never touches them."""
        self._is_closed = False
        self._unstarted = Candidacy[election.Term[V]](proxy)
        self._nominate()  # checks the arguments
        self._needs_start = functions != (None, None) and _may_campaign()
        """Whether to warn if it is dropped now."""
        background.announce(self)

    @property
    def is_leader(self) -> bool:
        """Whether this process leads. Does no I/O, and is as reliable as `term.check()`."""
        candidate = self._here()
        return candidate is not None and candidate.term is not None and candidate.term.held

    @property
    def term(self) -> Term[V]:
        """The current term, or else the latest one, whose fenced writes are rejected.

        Raises:
            NotHeld: This process has never been elected.
        """
        candidate = self._here()
        if candidate is None or candidate.term is None:
            raise self._unstarted.never_elected()
        return candidate.term

    @property
    def error(self) -> Exception | None:
        """The error that ended the campaign, such as `LeaseLost` or `ResourceDeleted`."""
        candidate = self._candidates.get(thread.this_process())
        return None if candidate is None else candidate.candidacy.error

    def start(self) -> Self:
        """Make this process a candidate, without waiting. Idempotent.

        In the master of gunicorn or uWSGI, it makes each worker a candidate instead.

        Returns:
            This campaign.
        """
        if self._here() is None and not self._is_closed and self not in inheritance.RUNNING:
            inheritance.watch_forks(run_last=True)
            after_uwsgi_fork(partial(self._after_fork, can_start=True))
            inheritance.RUNNING[self] = None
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
            UsageError: This is the master of a web server, or a reloader's parent.
        """
        candidate = self._here()
        if candidate is None:
            if self._is_closed or is_reloader_parent():
                raise self._unstarted.closed_error(timeout)
            raise UsageError(f"{self!r} never elects a web server's master: wait in a worker")

        async def wait() -> Term[V]:
            await candidate.candidacy.wait_elected(timeout)
            assert candidate.term is not None, f"{self!r} was elected without a term"
            return candidate.term

        return self._cluster.run(wait)

    def leader(self, **options: Unpack[ReadOptions]) -> election.Leader[V] | None:
        """Ask the cluster for the current leader. Returns `None` if there is none.

        Args:
            **options: Read options: `consistency`, `at_least` and `timeout`.
        """
        self._here()
        return self._cluster.run(lambda: self._proxy._async.leader(**options))  # noqa: SLF001

    def resign(self) -> None:
        """End the current term, if any, and rejoin the queue. Waits for the functions to return."""
        candidate = self._candidates.get(thread.this_process())
        if candidate is not None and candidate.term is not None:
            self._cluster.clean_up(candidate.candidacy.resign)

    def close(self) -> None:
        """Resign and leave the election. Waits for the functions to return. Idempotent."""
        if (candidate := self._stop()) is not None and self._is_active(candidate):
            with suppress(ClosedError):
                self._cluster.clean_up(candidate.candidacy.close)

    def __enter__(self) -> Self:
        unless_left(self).append(self._stop)
        return self.start()

    @watched
    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        self.close()

    def _is_active(self, candidate: _Candidate[V]) -> bool:
        session = self._cluster.session()
        return candidate.candidacy.error is None and session.is_started and not session.is_closed

    def _stop(self) -> _Candidate[V] | None:
        self._is_closed, self._needs_start = True, False
        inheritance.RUNNING.pop(self, None)
        if (candidate := self._candidates.get(thread.this_process())) is not None:
            candidate.stop()
        return candidate

    def _suspend(self) -> tuple[Lost | None, Callable[[], None]]:
        was_closed, candidate = self._is_closed, self._stop()

        def restore() -> None:
            if not was_closed:
                self._candidates.pop(thread.this_process(), None)
                self._is_closed = False
                if candidate is not None:
                    self.start()

        return None if candidate is None else candidate.finished, restore

    def _here(self) -> _Candidate[V] | None:
        """Return this process's candidate, and start it if this is the first use."""
        process, self._needs_start = thread.this_process(), False
        candidate = self._candidates.get(process)
        if candidate is not None or self._is_closed or not _may_campaign():
            return candidate
        if self._lease is not None and process is not self._creator:
            raise UsageError(
                f"{self!r} has a lease, which is one holder, so process {os.getpid()} would lead "
                "together with its parent and siblings: create a lease and a campaign in each"
            )
        self._nominate()  # raises to the caller, as in a fork of an embedded cluster
        new = _Candidate[V](self._cluster, Candidacy(self._proxy), self._functions)
        candidate = self._candidates.setdefault(process, new)  # another thread may be first
        if candidate is new:
            inheritance.RUNNING.pop(self, None)  # a worker's children do not start by themselves
            background.start_thread(partial(new.run, self._nominate), "folkmoot.sync campaign")
        return candidate

    def _nominate(self) -> Nomination[election.Term[V]]:
        counterpart, lease = self._proxy._async, async_lease(self._lease)  # noqa: SLF001
        return self._cluster.make(lambda: counterpart._nominate(*self._options, lease))  # noqa: SLF001

    def _after_fork(self, *, can_start: bool) -> None:
        if not can_start:
            loggers.client.warning(_DEFERRED, self, os.getpid(), extra={"folkmoot_event": "fork"})
            return
        try:
            self._here()
        except UsageError as error:
            inheritance.RUNNING.pop(self, None)
            loggers.client.error("%r cannot start: %s", self, error)

    def __reduce__(self) -> NoReturn:
        raise UsageError(f"{self!r} cannot be pickled: call campaign() in each process")

    def __del__(self) -> None:
        if getattr(self, "_needs_start", False):
            warn_unstarted(self._unstarted.title)

    def __repr__(self) -> str:
        candidate = self._candidates.get(thread.this_process())
        idle = "closed" if self._is_closed else "not started"
        return f"<Campaign in {self._proxy!r}, {candidate.candidacy.state if candidate else idle}>"
