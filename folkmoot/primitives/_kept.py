"""What a client keeps on the servers for as long as a body runs, whatever becomes of its sessions.

It is owned by the session, so that it goes when the client dies; and it is made anew under the next
one where the session alone was lost.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from types import TracebackType
from typing import TYPE_CHECKING, Any, Generic, Self, TypeVar
from weakref import WeakKeyDictionary

import anyio

from folkmoot.core.client.resource import Call, Insistent
from folkmoot.core.errors import (
    ClosedError,
    CommandError,
    ConditionFailed,
    FolkmootError,
    SessionEnded,
    UsageError,
)
from folkmoot.core.session.events import LAST_EVENTS
from folkmoot.core.types import ConnectionState, Duration
from folkmoot.primitives._modify_turns import turn
from folkmoot.primitives._options import Budget
from folkmoot.primitives._values import Values
from folkmoot.primitives.group_machine import GroupMachine

if TYPE_CHECKING:
    from folkmoot.core.client.client import ResourceHandle

V = TypeVar("V")

AGAIN_S = 1.0
LOOK_S = 0.25
"""So often it looks whether a name is free."""
LEAVE_S = 2.0
"""So long a body's end waits for the cluster's word that others see it no more."""


class Kept(Generic[V]):
    """A value under a name of its own, while its body runs: to be entered with `async with`."""

    def __init__(
        self,
        resource: ResourceHandle,
        values: Values[V],
        name: str,
        value: V,
        timeout: Duration | None = 0,
    ) -> None:
        self.name = name
        """Under which it is known; if it is given by the cluster, once it is entered."""
        self._resource = resource
        self._values = values
        self._value, self._data = value, values.encode(name, value)
        """What the next session is to say: the last that has been applied, or may be."""
        self._request = 0
        self._timeout = timeout
        """So long it waits for a name that another has."""
        self._rejoin: _Rejoin | None = None

    @property
    def is_listed(self) -> bool:
        """Whether others see it under its name, as far as this client knows.

        After the loss of a session it is false until it has joined again, which it cannot while
        another has its name.
        """
        rejoin = self._rejoin
        is_there = rejoin is not None and rejoin.is_wanted and rejoin.is_listed
        return is_there and not self._resource.client.is_overdue()

    async def update(self, value: V, *, timeout: Duration | None = None) -> None:
        """Change the value, which others see. Watches hear Changed."""
        await self._update(lambda _: value, timeout)

    async def _update(self, change: Callable[[V], V], timeout: Duration | None) -> None:
        """One at a time, so that none builds on one that then turns out not to be applied."""
        left = Budget(timeout)
        async with turn(self._resource, self.name, left):
            if self._rejoin is None or not self._rejoin.is_wanted:
                raise UsageError(
                    f"{self!r} is not entered, or was left: use `async with ... as me`"
                )
            before, value = (self._value, self._data), change(self._value)
            data = self._values.encode(self.name, value)
            call = self._resource.send(GroupMachine.join, self.name, data, self._request)
            self._value, self._data = value, data
            try:
                await call.wait(left.seconds())
            except BaseException as error:
                if not call.sequence or getattr(error, "applied", None) == "no":
                    self._value, self._data = before
                raise
            self._rejoin.joined(call.session_id)

    async def __aenter__(self) -> Self:
        if self._rejoin is not None:
            raise UsageError(f"{self!r} was entered before: make a new one")
        self._request = next(self._resource.client.numbers)
        self._rejoin = _Rejoin(self._resource, self._args)
        self._resource.listen(self._rejoin)
        try:
            self.name = await self._join_when_free(Budget(self._timeout))
        except BaseException:
            self._resource.unlisten(self._rejoin)
            raise
        self._rejoin.is_wanted = True
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        call = self._leave()
        with anyio.move_on_after(LEAVE_S, shield=True), suppress(FolkmootError):
            await call.wait()

    async def _join_when_free(self, left: Budget) -> str:
        """Join, as soon as nobody has the name; return it."""
        here = _HERE.setdefault(self._resource, set())
        while True:
            taken = ConditionFailed(f"this client is {self.name!r} already")
            if self.name not in here:
                try:
                    return await self._join(here)
                except ConditionFailed as error:
                    taken = error
            left_s = left.seconds()
            if left_s == 0:
                raise taken
            await anyio.sleep(LOOK_S if left_s is None else min(LOOK_S, left_s))

    async def _join(self, here: set[str]) -> str:
        """Join, and note the name before anything is awaited: another task may want it as well."""
        if self.name[-1:] not in ("", "/"):  # else the cluster makes one that nobody has
            here.add(self.name)
        try:
            call = self._resource.send(GroupMachine.join, *self._args())
            name, _ = await call.wait()
        except CommandError:
            here.discard(self.name)
            raise
        except BaseException:
            self._leave()
            raise
        here.add(name)
        assert self._rejoin is not None, "joined before it was entered"
        self._rejoin.joined(call.session_id)
        return name

    def _args(self) -> tuple[str, bytes, int]:
        """What `join` is sent with."""
        return self.name, self._data, self._request

    def _leave(self) -> Call[Any]:
        """Remove it. It arrives, or the session ends, which removes it as well."""
        if self._rejoin is not None:
            self._rejoin.is_wanted = False
            _HERE.get(self._resource, set()).discard(self.name)
            self._resource.unlisten(self._rejoin)
        return self._resource.insist(GroupMachine.leave, self.name, self._request)

    def __repr__(self) -> str:
        return f"<{self.name!r} in {self._resource.type_name} {self._resource.name!r}>"


_HERE: WeakKeyDictionary[ResourceHandle, set[str]] = WeakKeyDictionary()
"""The names that this client has joined under, and not left."""


class _Rejoin:
    """Joins anew under the session that follows one that was lost. Called from its loop."""

    def __init__(
        self, resource: ResourceHandle, args: Callable[[], tuple[str, bytes, int]]
    ) -> None:
        self.resource = resource
        self.args = args
        self.is_wanted = False
        """From the first join that has succeeded until the body ends."""
        self.is_listed = False
        self.is_warned = False
        self._is_lost = False

    def joined(self, session_id: int) -> None:
        """A `join` of that session has succeeded."""
        self.is_listed = not self._is_lost and session_id == self.resource.client.session_id
        self.is_warned = False

    def on_event(self, index: int, kind: str, payload: Any) -> None:
        """Pass over what happens to others."""
        if kind in LAST_EVENTS:
            self.is_listed = False

    def on_state(self, state: ConnectionState, cause: str) -> None:
        """Join when there is another session."""
        if state in (ConnectionState.EXPIRED, ConnectionState.CLOSED):
            self._is_lost, self.is_listed = True, False
        elif state is ConnectionState.CONNECTED and self._is_lost:
            self._is_lost = False
            if self.is_wanted:
                _Joining(self).issue()


class _Joining(Insistent):
    """A `join` that is sent until it succeeds: another may have the name, or the disk be full."""

    __slots__ = ("_rejoin",)
    keeps_place = False  # its value may be that of an update which was refused along with it

    def __init__(self, rejoin: _Rejoin) -> None:
        super().__init__(rejoin.resource, GroupMachine.join, *rejoin.args())
        self._rejoin = rejoin

    def finished(self) -> None:
        """Try again later, unless it is done, or the session has ended."""
        rejoin, resource = self._rejoin, self.resource
        if self.error is None:
            rejoin.joined(self.session_id)
        elif not isinstance(self.error, SessionEnded | ClosedError):
            resource.client.expire_after(self, AGAIN_S)
            if not rejoin.is_warned:
                rejoin.is_warned = True
                where = f"{resource.type_name} {resource.name!r}"
                resource.client.warn(
                    f"{rejoin.args()[0]!r} has lost its session and cannot join {where} again: "
                    f"{self.error}; it goes on trying"
                )

    def run_out(self) -> None:
        """It is time to try again, if that is still wanted, and still the same session."""
        if self._rejoin.is_wanted and self.resource.client.session_id == self.session_id:
            _Joining(self._rejoin).issue()
