"""Group membership, with messages and work assignment. `group_machine.py` is the server side.

Guarantees:

* A member is listed from the log entry in which it joins until it leaves or its session ends. A
  member that joined for a lease ends with the lease instead.
* All clients see members join and leave in the same order.
* If a client outlives its session, its members rejoin in the next session under the same names.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import TYPE_CHECKING, Any, Generic, Self, TypeVar, Unpack

import anyio

from folkmoot.client.background import Periodic
from folkmoot.client.first_call import (
    checks_sizes,
    local_limit_noted,
)
from folkmoot.client.session.events import Event
from folkmoot.core import lazy_attrs
from folkmoot.core.diagnostics.usage_hints import refuses_with
from folkmoot.core.public_names import publish
from folkmoot.core.types import Consistency, Duration
from folkmoot.primitives.base.direct_marks import direct
from folkmoot.primitives.base.options import OMITTED, ReadOptions, WriteOptions
from folkmoot.primitives.coordination._assignment import Assignment
from folkmoot.primitives.coordination._ephemeral_entry import EphemeralEntry
from folkmoot.primitives.coordination._leased_entry import LeaseFollower
from folkmoot.primitives.coordination.election import Term
from folkmoot.primitives.coordination.group_machine import GroupMachine
from folkmoot.primitives.coordination.ownership import Ownership
from folkmoot.primitives.grants.lease import Lease
from folkmoot.primitives.maps._mapped import Mapped
from folkmoot.primitives.maps.map_watch import MapChange
from folkmoot.primitives.maps.views import MapView
from folkmoot.primitives.values.encoding import Codec, CodecName, Values, values_of
from folkmoot.primitives.watching.callbacks import Watchable
from folkmoot.primitives.watching.subscription_table import KEY, Filter
from folkmoot.primitives.watching.watch import (
    Resync,
    Watch,
    WatchBacklog,
)

if TYPE_CHECKING:
    from folkmoot.client.client import ResourceHandle

V = TypeVar("V")

_LISTED_POLL_S = 0.05
"""How often `share()` checks that the member is still listed, while it waits for the cluster."""


@lazy_attrs.frozen
class GroupMessage:
    """A message to a member."""

    value: Any
    sender: str
    """The sending member's name, or an empty string if none was given."""
    for_all: bool
    revision: int


class Membership(EphemeralEntry[V]):
    """A membership of a group, returned by `Group.join()`."""

    def own(self, shards: Iterable[str], function: Callable[[str, Term[str]], object]) -> Ownership:
        """Run a function for each shard of this member's share, as the shard's only owner.

        Shards move between members as `Group.assign()` moves them. A new owner starts once the old
        one's function has returned, or its session has ended. While the members' sets differ, a
        shard that no share covers goes to one of the members that list it.

        Each shard is an election named `GROUP/shards/SHARD`, whose terms belong to the session,
        even if the member has a lease. The client needs the right `lock` on `GROUP/shards`.

        Args:
            shards: The names of all shards, up to 10,000. Every member passes the whole set.
            function: Called with a shard and its `Term`, and may run for all of that term. When the
                term ends, the function is cancelled.
                If it returns, the member keeps the shard. If it raises, the error is logged, and it
                starts again after a delay that doubles from 1 to 30 seconds.

        Returns:
            The ownership, not yet started. Use it in an `async with` block, or call `start()`.

        Raises:
            UsageError: The member has not joined, or has left.
        """
        return Ownership(self, shards, function)

    async def share(self, keys: Iterable[str], **options: Unpack[ReadOptions]) -> list[str]:
        """Return the keys that `Group.assign()` gives this member, or none if `is_listed` is false.

        A call that is waiting for the cluster returns no keys once the member's session may have
        ended. Two members can still get the same key, so use `own()` for exclusive work.

        Args:
            keys: The keys to distribute, such as partition or shard names.
            **options: Read options: `consistency`, `at_least` and `timeout`.
        """
        shares = await Assignment(await self._peers(**options), keys).finish_in_steps()
        return shares.get(self.name, []) if self.is_listed else []

    async def _peers(self, **options: Unpack[ReadOptions]) -> list[str]:
        """Return the names of all members, or none as soon as this one may not be listed."""
        was_listed, reading = self.is_listed, anyio.CancelScope()

        def check() -> None:
            if not (was_listed and self.is_listed):
                reading.cancel()

        with reading, Periodic(self._resource.client, _LISTED_POLL_S, check):
            names = await Group[V](self._resource)._names(**options)  # noqa: SLF001
            if was_listed:
                return names
        return []

    async def send(self, value: Any, to: str = "", **options: Unpack[WriteOptions]) -> int:
        """Send a message from this member. See `Group.send()`.

        Args:
            value: The message.
            to: The recipient's name. An empty string sends to all members.
            **options: Write options: `fence` and `timeout`.

        Returns:
            The number of members addressed.
        """
        group: Group[V] = Group(self._resource)
        return await group.send(value, to, sender=self.name, **options)

    def messages(self, *, buffer: int | None = None) -> Watch[GroupMessage | Resync[None]]:
        """Receive the messages sent to this member from the time the watch is entered.

        Args:
            buffer: Maximum number of unread events. `None` allows 64 MiB. A reader that falls
                further behind gets a `Resync`.

        Returns:
            An async context manager and iterator of `GroupMessage` objects. A `Resync` means that
            messages may have been missed, because of a slow reader, session expiry or a very large
            transaction.
        """
        inbox = _Inbox(self._resource, self.name)
        if self._leased is None:
            return Watch(self._resource, inbox, buffer=buffer)
        return _LeaseInbox(self._resource, inbox, LeaseFollower(self._leased.lease), buffer)


@refuses_with("async with group.join(value) as me:", and_async=True)
class Group(Mapped[V], Watchable, Generic[V]):
    """Group membership with per-member values, messaging and work assignment.

    Create one with `cluster.group(name)`. A member is removed when its session ends, and rejoins
    automatically if its client opens a new session.

    If its name has been taken meanwhile, it logs a warning and waits. Until it has rejoined,
    `is_listed` is false, `share()` returns no keys and `assign()` omits it.

    Deleting the group removes all members, but does not notify or interrupt their blocks. A session
    can have 10,000 members in a group.
    """

    def __init__(
        self,
        resource: ResourceHandle,
        type: type[V] | object = None,
        *,
        codec: CodecName | Codec[V] = "msgpack",
    ) -> None:
        super().__init__(resource, type, codec=codec)
        self._messages: Values[Any] = values_of(resource, None, "msgpack", f"{self!r}, message")

    def join(
        self,
        value: V,
        *,
        name: str = "",
        timeout: Duration | None = OMITTED,
        lease: Lease | None = None,
    ) -> Membership[V]:
        """Join the group for an `async with` block, or with `obtain()`.

        A process that restarts under a fixed name waits for its old session to expire.

        With `lease`, the rules of `Registry.register()` apply. Every client that reads `messages()`
        for the member receives its messages.

        Args:
            value: The value that other clients see for this member.
            name: The member's name. One is generated by default.
            timeout: Seconds to wait for an existing member with this name to leave or expire.
                The default is twice the session timeout. `None` means no limit.
            lease: Join for this lease instead of the session. The same lease and `name`, or the
                same lease without a name, identify the same member in any process.

        Returns:
            An async context manager that yields the membership.

        Raises:
            ConditionFailed: On entry, the name is still in use after `timeout`.
            OperationTimeout: The request could not be sent within an explicit, nonzero `timeout`,
                or within a second if that is longer.
            OutcomeUnknown: The request was sent but not answered in that time. It is withdrawn,
                except by `obtain()` with a lease.
        """
        values = self._map._values  # noqa: SLF001 - of the same kit
        with local_limit_noted(self._client):
            return Membership(self._resource, values, name, value, timeout, lease=lease)

    @direct
    async def members(self, **options: Unpack[ReadOptions]) -> dict[str, V]:
        """Return the members' values by name, as of a single revision."""
        return dict(await self._map.items(**options))

    async def assign(
        self, keys: Iterable[str], **options: Unpack[ReadOptions]
    ) -> dict[str, list[str]]:
        """Distribute keys evenly among the current members.

        The result depends only on the keys and member names. Shares differ in size by at most one.
        When a member joins or leaves, its share moves, along with some other keys to keep the
        balance.

        A share is one member's set of keys. With 64 keys per member, such a change moves up to
        about 1.5 shares. With two keys per member, it can move several shares.

        Args:
            keys: The keys to distribute, such as partition or shard names.
            **options: Read options: `consistency`, `at_least` and `timeout`.

        Returns:
            The keys of each member, by member name.
        """
        return await Assignment(await self._names(**options), keys).finish_in_steps()

    async def _names(self, **options: Unpack[ReadOptions]) -> list[str]:
        return await self._map.keys(**options)

    @direct
    @checks_sizes
    async def send(
        self, value: Any, to: str = "", *, sender: str = "", **options: Unpack[WriteOptions]
    ) -> int:
        """Send a message to one member or to all.

        Messages are not stored. Only members that are reading `messages()` receive them.

        Args:
            value: The message.
            to: The recipient's name. An empty string sends to all members.
            sender: The name that recipients see as the sender.
            **options: Write options: `fence` and `timeout`.

        Returns:
            The number of members addressed.
        """
        data = self._messages.encode("", value)
        return await self._write(GroupMachine.send, to, sender, data, **options)

    def watch(
        self, *, initial: bool = False, buffer: int | None = None, follow: bool = False
    ) -> Watch[MapChange[V]]:
        """Watch members join, change and leave.

        Args:
            initial: Start with a `Resync` that contains the current state.
            buffer: Maximum number of unread events. `None` allows 64 MiB. A reader that falls
                further behind gets a `Resync`.
            follow: If the resource is deleted, wait for a new one and continue with a `Resync`.

        Returns:
            An async context manager and iterator of `Changed` and `Deleted` events, keyed by member
            name. `Changed.old` is `None` for a new member. A `Resync` replaces missed events; its
            snapshot is the full membership.
        """
        return self._map.watch(initial=initial, buffer=buffer, follow=follow)

    def cached(
        self, *, max_bytes: int | None = None, timeout: Duration | None = None, follow: bool = False
    ) -> MapView[V]:
        """Keep a live local copy of the members' values by name, which is read without I/O.

        Args:
            max_bytes: The size limit of the copy. `None` means no limit. Beyond it, loading and
                reading raise `LimitExceeded`.
            timeout: Seconds allowed for the initial load. `None` uses `client.operation_timeout_s`.
            follow: If the resource is deleted, keep the last contents until a new one exists.

        Returns:
            A read-only view to use in an `async with` block.
        """
        return MapView(self.watch(follow=follow), max_bytes, timeout)


class _Inbox:
    """The messages to one member, for a watch."""

    events: Mapping[str, bool] = {"message": True, "broadcast": False}

    def __init__(self, resource: ResourceHandle, name: str) -> None:
        self.filter: Filter = (KEY, name)
        self._resource = resource
        self._values: Values[Any] = Values(bytes_max=lambda: 0, where=f"message to {name!r}")

    def change(self, event: Event) -> GroupMessage:
        """Decode a `message` or `broadcast` event."""
        sender, data = event.payload[-2:]
        for_all = event.kind == "broadcast"
        return GroupMessage(self._values.decode_among("", data), sender, for_all, event.index)

    async def present(self, since: int, backlog: WatchBacklog) -> Resync[None]:
        """Return a `Resync` to report missed messages. It is empty: messages are not stored."""
        _, index = await self._resource.query(
            GroupMachine.size, consistency=Consistency.SEQUENTIAL, at_least=since
        )
        backlog.take_until(index)
        return Resync(None, index)


class _LeaseInbox(Watch[GroupMessage | Resync[None]]):
    """A watch of the messages to a member that a lease owns.

    These messages are addressed to the lease, so the watch also subscribes to the lease's events.
    """

    def __init__(
        self, resource: ResourceHandle, inbox: _Inbox, follower: LeaseFollower, buffer: int | None
    ) -> None:
        super().__init__(resource, inbox, buffer=buffer)
        self._follower = follower

    async def __aenter__(self) -> Self:
        self._follower.start()
        return await super().__aenter__()

    def close(self) -> None:
        """Close the watch without waiting, and end any iteration. Idempotent."""
        self._follower.stop()
        super().close()


publish(globals())
