"""An OpenStack tooz driver: `get_coordinator("folkmoot://10.0.0.1,10.0.0.2,10.0.0.3", b"me")`.

Without hosts, `folkmoot://` uses `FOLKMOOT_URL` from the environment or from Django's settings.

Locks and leaderships end with the client's session. Group membership expires `membership_timeout`
seconds after the last heartbeat, so call `heartbeat()` or `start(start_heart=True)`.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from typing import Any, TypeVar

import attrs
import tooz
from tooz import coordination
from tooz.locking import Lock as ToozLock

import folkmoot.sync
from folkmoot import (
    ElectionTimeout,
    FolkmootError,
    LockTimeout,
    NotHeld,
    OperationTimeout,
    UsageError,
)
from folkmoot.core.util.parsing import parse_duration
from folkmoot.integrations._url import find_url

T = TypeVar("T")

logger = logging.getLogger("folkmoot.tooz")

MEMBERSHIP_S = 30.0
"""The default `membership_timeout`, in seconds."""
RETRY_S = 1.0
LOST_MAX = 100
"""The number of lost, unreleased grants that a lock tracks per thread."""
CONNECT_S = 10.0
"""The timeout of `start()`, in seconds. Other calls use the URL's `timeout` if it is shorter."""


def _text(name: bytes | str, errors: str = "strict") -> str:
    return name.decode(errors=errors) if isinstance(name, bytes) else name


@contextmanager
def _as_tooz_errors() -> Iterator[None]:
    try:
        yield
    except OperationTimeout as error:
        raise coordination.OperationTimedOut(str(error)) from error
    except UsageError as error:
        raise tooz.ToozError(str(error)) from error
    except FolkmootError as error:
        raise coordination.ToozConnectionError(str(error)) from error


class Driver(coordination.CoordinationDriverCachedRunWatchers):
    """A tooz coordinator. Group methods return a result whose `get()` returns or raises.

    If the cluster is unreachable, group calls fail after 10 seconds, or a shorter `?timeout=`.
    """

    CHARACTERISTICS = (
        coordination.Characteristics.LINEARIZABLE,
        coordination.Characteristics.DISTRIBUTED_ACROSS_THREADS,
        coordination.Characteristics.DISTRIBUTED_ACROSS_PROCESSES,
        coordination.Characteristics.DISTRIBUTED_ACROSS_HOSTS,
    )

    def __init__(self, member_id: bytes, parsed_url: Any, options: dict[str, Any]) -> None:
        super().__init__(member_id, parsed_url, options)
        self._url = f"folkmoot://{parsed_url.netloc}" if parsed_url.netloc else None
        self._me = _text(member_id)
        self._member_id = self._me.encode()
        if unknown := options.keys() - {"timeout", "membership_timeout"}:
            raise tooz.ToozError(
                f"the Folkmoot driver has no option {min(unknown)!r}: it takes only timeout and "
                "membership_timeout"
            )
        timeout = options.get("timeout", [MEMBERSHIP_S])
        self._membership_s = parse_duration(str(options.get("membership_timeout", timeout)[-1]))
        self._wait_s = min(parse_duration(str(timeout[-1])), CONNECT_S)
        self._leading: dict[bytes, folkmoot.sync.Term[str]] = {}
        self._capabilities: dict[bytes, dict[str, Any] | None] = {}
        self._thread_grants = _ThreadGrants()
        self._leaving = threading.RLock()  # a signal's handler may call `stop`
        """Prevents a heartbeat from rejoining a group while `leave_group` is leaving it."""

    def _start(self) -> None:
        self._cluster = folkmoot.sync.open(
            find_url(self._url), name=f"tooz {self._me}", require_url=True
        )
        self._groups = self._cluster.map("tooz/groups")
        try:
            self._cluster.wait_ready(timeout=CONNECT_S)
        except FolkmootError as error:
            self._cluster.close()
            raise coordination.ToozConnectionError(str(error)) from error

    def _stop(self) -> None:
        for group_id in list(self._leading):
            self.stand_down_group_leader(group_id)
        self._cluster.close()

    # groups

    def create_group(self, group_id: bytes) -> Any:
        """Create a group. The result raises `GroupAlreadyExist` if it exists."""

        def create() -> None:
            if self._groups.create(_text(group_id), 0, timeout=self._wait_s) is None:
                raise coordination.GroupAlreadyExist(group_id)

        return _result(create)

    def get_groups(self) -> Any:
        """Return the ids of all groups."""
        return _result(lambda: [*self._all(self._groups)])

    def delete_group(self, group_id: bytes) -> Any:
        """Delete a group. The result can raise `GroupNotCreated` or `GroupNotEmpty`."""

        def delete() -> None:
            if self._members(group_id).size(timeout=self._wait_s):
                raise coordination.GroupNotEmpty(group_id)
            self._groups.delete(_text(group_id), timeout=self._wait_s)

        return _result(delete)

    def join_group(self, group_id: bytes, capabilities: dict[str, Any] | None = None) -> Any:
        """Join a group. The result can raise `GroupNotCreated` or `MemberAlreadyExist`."""

        def join() -> None:
            if not self._enter(self._members(group_id).create, capabilities):
                raise coordination.MemberAlreadyExist(group_id, self._me)
            self._capabilities[group_id] = capabilities
            self._joined_groups.add(group_id)

        return _result(join)

    def leave_group(self, group_id: bytes) -> Any:
        """Leave a group. The result can raise `GroupNotCreated` or `MemberNotJoined`."""

        def leave() -> None:
            with self._leaving:
                self._joined_groups.discard(group_id)
            if self._members(group_id).delete(self._me, timeout=self._wait_s) is None:
                raise coordination.MemberNotJoined(group_id, self._me)

        return _result(leave)

    def get_members(self, group_id: bytes) -> Any:
        """Return the ids of a group's members."""
        return _result(lambda: {*self._all(self._members(group_id))})

    def get_members_with_capabilities(self, group_id: bytes) -> Any:
        """Return the members, each with its capabilities."""
        return _result(lambda: self._all(self._members(group_id)))

    def get_member_capabilities(self, group_id: bytes, member_id: bytes) -> Any:
        """Return a member's capabilities."""

        def get() -> Any:
            entry = self._members(group_id).entry(_text(member_id), timeout=self._wait_s)
            if entry is None:
                raise coordination.MemberNotJoined(group_id, member_id)
            return entry.value

        return _result(get)

    def get_member_info(self, group_id: bytes, member_id: bytes) -> Any:
        """Return a dict with the member's `capabilities`."""
        capabilities = self.get_member_capabilities(group_id, member_id)
        return _result(lambda: {"capabilities": capabilities.get()})

    def update_capabilities(self, group_id: bytes, capabilities: dict[str, Any]) -> Any:
        """Replace this member's capabilities."""

        def update() -> None:
            if not self._enter(self._members(group_id).replace, capabilities):
                raise coordination.MemberNotJoined(group_id, self._me)
            self._capabilities[group_id] = capabilities

        return _result(update)

    def heartbeat(self) -> float:
        """Renew all group memberships, and rejoin groups where they have expired.

        Returns:
            The seconds until the next heartbeat is due.
        """
        for group_id in list(self._joined_groups):
            members = self._members_of(group_id)
            try:
                if members.touch(self._me, self._membership_s, timeout=self._wait_s) is None:
                    with self._leaving:
                        if group_id in self._joined_groups:
                            self._enter(members.create, self._capabilities[group_id])
            except (
                FolkmootError
            ) as error:  # if this raised, tooz would retry forever and block `stop`
                logger.warning("the heartbeat in group %r has failed: %s", group_id, error)
                return min(RETRY_S, self._membership_s / 3)
        return self._membership_s / 3

    def _enter(self, write: Callable[..., int | None], capabilities: object) -> bool:
        """Write this member's key with a map's `create` or `replace`. Return whether it
        succeeded.
        """
        done = write(self._me, capabilities, ttl=self._membership_s, timeout=self._wait_s)
        return done is not None

    def _all(self, found: folkmoot.sync.Map[Any]) -> dict[bytes, Any]:
        return {key.encode(): value for key, value in found.items(timeout=self._wait_s)}

    def _members_of(self, group_id: bytes) -> folkmoot.sync.Map[Any]:
        return self._cluster.map(f"tooz/group/{_text(group_id)}")

    def _members(self, group_id: bytes) -> folkmoot.sync.Map[Any]:
        if not self._groups.contains(_text(group_id), timeout=self._wait_s):
            raise coordination.GroupNotCreated(group_id)
        return self._members_of(group_id)

    # leaders

    def run_watchers(self, timeout: float | None = None) -> list[Any]:
        """Run the group callbacks, then `run_elect_coordinator()`."""
        found: list[Any] = super().run_watchers(timeout=timeout)
        self.run_elect_coordinator()
        return found

    @_as_tooz_errors()
    def run_elect_coordinator(self) -> None:
        """Become the leader of each leaderless group that has an election callback."""
        for group_id, hooks in list(self._hooks_elected_leader.items()):
            term = self._leading.get(group_id)
            if term is not None and term.held:
                continue
            election = self._cluster.election(f"tooz/leader/{_text(group_id)}", str)
            with suppress(ElectionTimeout):
                self._leading[group_id] = election.lead(value=self._me, timeout=0).obtain()
                hooks.run(coordination.LeaderElected(group_id, self._member_id))

    def stand_down_group_leader(self, group_id: bytes) -> bool:
        """Resign as a group's leader. Return `False` if this member was not elected."""
        term = self._leading.pop(group_id, None)
        if term is None:
            return False
        with suppress(NotHeld):
            term.release()
        return True

    def get_leader(self, group_id: bytes) -> Any:
        """Return the id of the member that leads a group, or None."""

        def get() -> bytes | None:
            election = self._cluster.election(f"tooz/leader/{_text(group_id)}", str)
            leader = election.leader(timeout=self._wait_s)
            return leader.value.encode() if leader is not None and leader.value else None

        return _result(get)

    def get_lock(self, name: bytes) -> Lock:
        """Return the lock with this name."""
        text = _text(name, errors="backslashreplace")
        return Lock(name, self._cluster.read_write_lock(f"tooz/lock/{text}"), self._thread_grants)


@attrs.frozen(eq=False)
class _Acquired:
    """One unreleased `acquire` call. A thread's shared acquisitions all use the same grant."""

    grant: folkmoot.sync.Grant
    is_shared: bool
    thread: int = attrs.field(factory=threading.get_ident)


class _ThreadGrants(threading.local):
    """The calling thread's grants, across all lock objects of one driver."""

    def __init__(self) -> None:
        self._grants: list[tuple[str, folkmoot.sync.Grant]] = []

    def add(self, name: str, grant: folkmoot.sync.Grant) -> None:
        self._grants = [*(pair for pair in self._grants if pair[1].held), (name, grant)]

    def holds(self, name: str) -> bool:
        return any(other == name and grant.held for other, grant in self._grants)


class Lock(ToozLock):
    """An exclusive or shared tooz lock. Threads may share the object.

    Readers queue behind a waiting writer, even if they share the object. A thread that waits for a
    lock it already holds gets `ToozError`, even through another object.
    """

    def __init__(
        self,
        name: bytes,
        lock: folkmoot.sync.ReadWriteLock,
        thread_grants: _ThreadGrants | None = None,
    ) -> None:
        super().__init__(name)
        self._lock = lock
        self._thread_grants = thread_grants or _ThreadGrants()
        self._acquired: list[_Acquired] = []
        self._changing = threading.RLock()  # a signal's handler may call `release`
        """Protects `_acquired`. It is never held during a request to the cluster."""

    @property
    def acquired(self) -> bool:
        """Whether this object holds the lock."""
        with self._changing:
            return any(one.grant.held for one in self._acquired)

    def is_still_owner(self) -> bool:
        """Return whether this object holds the lock."""
        return self.acquired

    @_as_tooz_errors()
    def acquire(
        self, blocking: bool | float = True, shared: bool = False, timeout: float | None = None
    ) -> bool:
        """Acquire the lock.

        Args:
            blocking: Whether to wait, or the maximum number of seconds to wait.
            shared: Acquire a read lock instead of an exclusive one.
            timeout: The maximum number of seconds to wait if `blocking` is `True`.

        Returns:
            Whether the lock was acquired.

        Raises:
            ToozError: This thread would wait for a lock that it holds, or the request failed.
        """
        me = threading.get_ident()
        with self._changing:
            # A thread may never release its lost grants, so limit how many are tracked. Keep the
            # newest ones, or a late `release` would release another thread's grant instead.
            lost = [one for one in self._acquired if one.thread == me and not one.grant.held]
            for one in lost[:-LOST_MAX]:
                self._forget(one)
            # Reuse only this thread's read grant. If threads shared a grant, overlapping readers
            # could starve a writer.
            for one in [*self._acquired]:
                if shared and one.is_shared and one.thread == me and one.grant.held:
                    self._acquired.append(again := _Acquired(one.grant, shared))
                    if one.grant.held:  # a signal's handler may have released it just now
                        return True
                    self._forget(again)
        if blocking is False:
            timeout = 0
        elif blocking is not True:
            timeout = blocking
        if timeout != 0 and self._thread_grants.holds(self._lock.name):
            raise tooz.ToozError(f"this thread already holds lock {self.name!r}: release it first")
        try:
            acquire = self._lock.acquire_read if shared else self._lock.acquire_write
            grant = acquire(timeout=timeout)
        except LockTimeout:
            return False
        with self._changing:
            self._acquired.append(_Acquired(grant, shared))
        self._thread_grants.add(self._lock.name, grant)
        return True

    def release(self) -> bool:
        """Release the lock. Return `False` if it was lost or not held.

        This first undoes the calling thread's `acquire()`. Only a further call releases what
        another thread acquired through the same object.
        """
        me = threading.get_ident()
        with self._changing:
            # Prefer this thread's grant, even a lost one: another thread may hold the lock now.
            order = sorted(self._acquired, key=lambda one: (one.thread != me, not one.grant.held))
            mine = next(filter(self._forget, order), None)
            if mine is None:
                return False
            if any(one.grant is mine.grant for one in [*self._acquired]):
                return mine.grant.held
        try:
            mine.grant.release()
        except NotHeld:
            return False
        return True

    def _forget(self, acquired: _Acquired) -> bool:
        """Stop tracking an acquisition. Return False if a signal handler has already released
        it.
        """
        try:
            self._acquired.remove(acquired)
        except ValueError:
            return False
        return True

    @_as_tooz_errors()
    def break_(self) -> bool:
        """Evict all holders. Return whether there were any."""
        holders = self._lock.describe(timeout=CONNECT_S).holders
        evicted = [self._lock.evict(one.token, timeout=CONNECT_S) for one in holders]
        return any(evicted)


def _result(function: Callable[[], T]) -> Any:
    """Call `function` now, and wrap its result or error in tooz's asynchronous result type."""
    future: Future[T] = Future()
    try:
        with _as_tooz_errors():
            future.set_result(function())
    except tooz.ToozError as error:
        future.set_exception(error)
    return coordination.CoordinatorResult(future)
