"""Keeps a view current in the background, and lets callers wait for its revisions and changes."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, NoReturn

import anyio
from anyio.lowlevel import checkpoint

from folkmoot.client.background import report_end, starting
from folkmoot.client.deadline import NO_DEADLINE, Deadline, Retry
from folkmoot.core.errors import ClosedError, LimitExceeded, PermissionDenied, UsageError
from folkmoot.core.types import ConnectionState, Consistency, Duration, integer, seconds
from folkmoot.primitives.maps.view_contents import Deferred, State
from folkmoot.primitives.maps.view_watch import CombinedWatch, StateWatch
from folkmoot.primitives.watching.callbacks import opening_of
from folkmoot.primitives.watching.reader import Asking
from folkmoot.runtime import real_time
from folkmoot.runtime.cancellation.shelter import protect_task

if TYPE_CHECKING:
    from folkmoot.client.client import ResourceHandle

_CODEC_CHECK_S = 1.0
_POLL_S = 0.25
"""Seconds between polls in `wait_for`, while the cluster has not reached the wanted revision."""


class _Followers:
    """Forwards changes of the connection state to all views of one resource.

    The resource calls each of its listeners for every event, so the views share a single listener.
    """

    def __init__(self, resource: ResourceHandle) -> None:
        self.resource = resource
        self._members: dict[Follower, None] = {}

    @classmethod
    def join(cls, resource: ResourceHandle, follower: Follower) -> _Followers:
        found = next((one for one in resource.listeners if isinstance(one, cls)), cls(resource))
        found._members[follower] = None  # noqa: SLF001 - of this class
        resource.listen(found)
        return found

    def leave(self, follower: Follower) -> None:
        del self._members[follower]
        if not self._members:
            self.resource.unlisten(self)

    def on_state(self, state: ConnectionState, cause: str) -> None:
        for follower in self._members:
            follower.on_state(state, cause)

    def on_event(self, index: int, kind: str, payload: object) -> None:
        pass


class Follower:
    """Keeps a view up to date in background tasks. Any thread can read its attributes."""

    def __init__(self, watch: StateWatch | CombinedWatch, timeout: Duration | None) -> None:
        self._watch, self._client = watch, watch.resource.client
        self._timeout = None if timeout is None else seconds(timeout)
        self._group: _Followers | None = None
        self._is_current = self._is_loaded = self._is_closed = False
        self.is_dismissed = False
        """Whether the application closed the view, as opposed to an error or the cluster's end."""
        self._askers: dict[Asking, None] = {}
        """The callers of `next_state` that wait for a query, which `close` must interrupt."""
        self._changed: anyio.Event | None = None
        self.state: State | Deferred = Deferred(partial(_raise_not_loaded, repr(self)))
        self.error: Exception | None = None
        self.publish: Callable[[State | Deferred], object] = bool
        """Receives each new `state`, from `open` until `close`."""

    @property
    def is_stale(self) -> bool:
        """Whether updates to the local copy are interrupted, as by an error or a disconnection."""
        return (
            not self._is_current
            or self._watch.is_reloading
            or self._client.state is not ConnectionState.CONNECTED
            or self._client.is_overdue()
        )

    async def open(self, publish: Callable[[State | Deferred], object] = bool) -> None:
        """Load the contents and start following changes. Does nothing if already open."""
        if self._is_closed:
            _raise_closed(repr(self), self.error)
        if self._is_loaded:
            return
        self.publish = publish
        client, what = self._client, f"{self!r} was not loaded"
        try:
            deadline = self._deadline(self._timeout)
            with starting(client, what, deadline, opening_of(self._watch, client)):
                await self._watch.__aenter__()
                state = await anext(self._watch, None)
            if state is None:
                _raise_closed(repr(self), self.error)
            self._client.start_task(self._run)
            self._client.start_task(self._follow_codec)
        except BaseException:
            self.close()
            raise
        self._is_loaded = True
        self._update(state)

    def close(self, error: Exception | None = None) -> None:
        """Stop, and make reads raise `error` or ClosedError. Idempotent."""
        if not self._is_closed:
            self._is_closed = True
            self._watch.close()
            for copy in self._watch.copies:
                copy.clear()
            for asking in self._askers:
                asking.close()
            self._update(Deferred(partial(_raise_closed, repr(self), error)), error)
            self.publish = bool  # a cycle with the view would keep the resource open

    def dismiss(self) -> None:
        """Close the view for the application, which ends the loops over it without an error."""
        self.is_dismissed |= not self._is_closed
        self.close()

    async def next_state(self, last: State | None) -> State:
        """Wait until the contents differ from `last`, and include this client's own writes.

        Without `last`, or if the view is stale, wait until they include every committed write.
        This continues through outages, and raises only what a read of the view would, or a query's
        lasting error.
        """
        await checkpoint()
        while last is not None and self.state.items is last.items:
            await self._next_update()
        revision = await self._revision_to_include(needs_all=last is None or self.is_stale)
        while self.state.revision < revision:
            self._watch.advance()
            await self._next_update()
        return self.state.resolve()

    async def _revision_to_include(self, *, needs_all: bool) -> int:
        core = self._client.core
        revision = max(self.state.revision, core.traffic.seen_index)
        # A write whose caller gave up may still be applied. A sequential read waits for it.
        if needs_all or core.pipeline.outbox or core.pipeline.in_flight:
            how = Consistency.LINEARIZABLE if needs_all else Consistency.SEQUENTIAL
            self._askers[asking := Asking()] = None
            try:
                with asking.until_closed():
                    retry = Retry(self._client, NO_DEADLINE)
                    revision = await retry.run(partial(self._committed, how))
            finally:
                del self._askers[asking]
        return revision

    async def _next_update(self) -> None:
        self._changed = self._changed or anyio.Event()
        await self._changed.wait()

    async def wait_for(self, revision: int | None, timeout: Duration | None) -> None:
        """Wait until the copy includes `revision`, or if that is None, every committed write."""
        wanted = "the latest revision" if revision is None else f"revision {revision}"
        deadline, current = self._deadline(timeout), self.state.revision
        if revision is not None and integer(revision, "revision", 0) <= current:
            return
        with deadline.limit(f"{self!r} did not reach {wanted} within the timeout", self._client):
            committed = await Retry(self._client, deadline).run(self._committed)
            revision = committed if revision is None else revision
            while self.state.revision < revision:
                if self.error is not None:
                    raise self.error.with_traceback(None)
                if committed >= revision:
                    # The write at `revision` sends no event if it is outside this view, so make the
                    # watch report its current revision anyway.
                    self._watch.advance()
                    await self._next_update()
                else:
                    with real_time.move_on_after(_POLL_S):
                        await self._next_update()
                    committed = await Retry(self._client, deadline).run(self._committed)

    def on_state(self, state: ConnectionState, cause: str) -> None:
        """Mark the view as stale when the connection state changes, until the watch catches up."""
        self._is_current = False
        self._watch.advance()

    def on_event(self, index: int, kind: str, payload: object) -> None:
        """Ignore the event, which the watch receives too."""

    def _deadline(self, timeout: Duration | None) -> Deadline:
        return Deadline(self._client.default_timeout_s if timeout is None else timeout)

    async def _committed(self, how: Consistency = Consistency.LINEARIZABLE) -> int:
        name = self._watch.resource.name
        _, index = await self._client.directory.query("owes_resync", name, consistency=how)
        return index

    async def _run(self) -> None:
        protect_task()
        try:
            await self._watch.read_until_closed(self._update, self._fail)
        except BaseException as error:
            reason = report_end(self._client, self, error)
            if self._client.failure is not None:
                reason = ClosedError(f"{self!r} is closed: {reason}")
            self.close(reason)
            if not isinstance(error, Exception):
                raise

    async def _follow_codec(self) -> None:
        """Poll for a change of the resource's codec, and have the values decoded again after one.

        Polling is needed because watches receive no event for such a change.
        """
        protect_task()
        while not self._is_closed:
            if any(copy.has_new_codec for copy in self._watch.copies):
                self._watch.advance()
            await anyio.sleep(_CODEC_CHECK_S)

    def _fail(self, error: Exception) -> None:
        """Keep the last contents through an outage, but not after an error that may never end."""
        state = self.state
        if overflow := next((copy.overflow for copy in self._watch.copies if copy.overflow), ""):
            state = Deferred(partial(_raise_new, LimitExceeded, overflow))
        elif isinstance(error, PermissionDenied):
            state = Deferred(partial(_raise_new, PermissionDenied, str(error)))
        self._update(state, error)

    def _update(self, state: State | Deferred, error: Exception | None = None) -> None:
        self._listen(None if self._is_closed else self._watch.resource)
        self.state, self.error = state, error
        self.publish(state)
        self._is_current = error is None and not self._is_closed
        changed, self._changed = self._changed, None
        if changed is not None:
            changed.set()

    def _listen(self, resource: ResourceHandle | None) -> None:
        if self._group is not None and self._group.resource is not resource:
            self._group.leave(self)
            self._group = None
        if self._group is None and resource is not None:
            self._group = _Followers.join(resource, self)

    def __repr__(self) -> str:
        return f"<view of {self._watch.title}>"


def _raise_not_loaded(title: str) -> NoReturn:
    raise UsageError(f"{title} is not loaded: use `async with ... as view`, or await it")


def _raise_new(kind: type[Exception], message: str) -> NoReturn:
    raise kind(message)


def _raise_closed(title: str, reason: Exception | None) -> NoReturn:
    if reason is not None:
        raise reason.with_traceback(None)
    raise ClosedError(f"{title} is closed: call cached() again")
