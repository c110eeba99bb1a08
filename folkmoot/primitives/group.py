"""Group: who is there, what each says of itself, messages to members, and who does what.

WHAT IT PROMISES. A member is there from the entry in which it joins to the one in which it leaves,
or in which its session ends. All see members come and go in the same order. Where the session alone
was lost, the member joins again under the next one, with its name.

The machine behind it is in `group_machine.py`.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Any, Generic, TypeVar, Unpack

import attrs

from folkmoot.core.types import Consistency, Duration
from folkmoot.core.usage_hints import instead
from folkmoot.primitives._kept import Kept
from folkmoot.primitives._mapped import Mapped
from folkmoot.primitives._options import ReadOptions, WriteOptions
from folkmoot.primitives._subscriptions import KEY, Filter
from folkmoot.primitives._values import Codec, CodecName, Values
from folkmoot.primitives._watch import BUFFER_EVENTS, Resync, Watch, WatchBacklog, WatchEvent
from folkmoot.primitives.group_machine import GroupMachine
from folkmoot.primitives.map_watch import MapChange

if TYPE_CHECKING:
    from folkmoot.core.client.client import ResourceHandle

V = TypeVar("V")


@attrs.frozen
class GroupMessage:
    """A message to a member."""

    value: Any
    sender: str
    """The member that has sent it; empty: none."""
    for_all: bool
    revision: int


class Membership(Kept[V]):
    """A member of a group, while its body runs: `name`, `share(keys)`, `update`, `send`."""

    async def share(self, keys: Iterable[str], **options: Unpack[ReadOptions]) -> list[str]:
        """Return the keys that `assign` gives to this member; none while it is not listed."""
        was_listed = self.is_listed
        shares = await Group[V](self._resource).assign(keys, **options)
        return shares.get(self.name, []) if was_listed and self.is_listed else []

    async def send(self, value: Any, to: str = "", **options: Unpack[WriteOptions]) -> int:
        """Send a message as this member, to another one or to all; return how many got it."""
        group: Group[V] = Group(self._resource)
        return await group.send(value, to, sender=self.name, **options)

    def messages(self, *, buffer: int = BUFFER_EVENTS) -> Watch[GroupMessage | Resync[None]]:
        """Return the messages to this member, from entering on: for `async with`.

        Where some were missed, it yields Resync: this client did not read, or lost its session, or
        one transaction sent hundreds of thousands.
        """
        return Watch(self._resource, _Inbox(self._resource, self.name), buffer=buffer)


@instead(
    {
        "with": "async with group.join(value) as me:",
        "async with": "async with group.join(value) as me:",
        "await": "await group.members()",
        "for": "for name, value in (await group.members()).items():",
    }
)
class Group(Mapped[V], Generic[V]):
    """Members with names and values, in all processes that use the group's name.

    Making one does no I/O. Any operation may raise ResourceDeleted, ResourceTypeError and
    ClosedError (not applied), and, when the session is lost, SessionExpired (not applied) or
    OutcomeUnknown (perhaps applied).
    """

    def __init__(
        self,
        resource: ResourceHandle,
        type: type[V] | object = None,
        *,
        codec: CodecName | Codec[V] = "msgpack",
    ) -> None:
        super().__init__(resource, type, codec=codec)
        self._messages: Values[Any] = Values(
            bytes_max=lambda: resource.client.limits.value_bytes_max, where=f"{self!r}, message"
        )

    def join(self, value: V, *, name: str = "", timeout: Duration | None = 0) -> Membership[V]:
        """Be a member around a body: `async with group.join({"cores": 8}) as me`.

        Without a name it gets one: `me.name`. Where there is a member of that name, entering waits
        for at most `timeout` until it has left, or its session has ended, as that of a process that
        has died does within seconds; then it raises ConditionFailed (not applied).
        """
        values = self._map._values  # noqa: SLF001 - of the same kit
        return Membership(self._resource, values, name, value, timeout)

    async def members(self, **options: Unpack[ReadOptions]) -> dict[str, V]:
        """Return who is there: names with what they say of themselves, at one revision."""
        return dict(await self._map.items(**options))

    async def assign(
        self, keys: Iterable[str], **options: Unpack[ReadOptions]
    ) -> dict[str, list[str]]:
        """Share out keys (partitions, shards) among the members; return those of each member.

        All who ask while the same members are there get the same, and no member gets two more than
        another. When one comes or goes, its share moves, and some more for that balance.
        """
        found: dict[str, list[str]] = {name: [] for name in await self._map.keys(**options)}
        if not found:
            return found
        wanted = sorted(set(keys))
        least, rest = divmod(len(wanted), len(found))
        for key in wanted:
            free = [name for name, has in found.items() if len(has) < least + (rest > 0)]
            has = found[max(free, key=lambda name: _weight(name, key))]
            has.append(key)
            rest -= len(has) > least
        return found

    async def send(
        self, value: Any, to: str = "", *, sender: str = "", **options: Unpack[WriteOptions]
    ) -> int:
        """Send a message to a member, or to all; return how many there were.

        It reaches who listens to `messages` at that moment, and is kept for nobody.
        """
        data = self._messages.encode("", value)
        return await self._write(GroupMachine.send, to, sender, data, **options)

    async def describe(self, **options: Unpack[ReadOptions]) -> Any:
        """Return what an operator wants to know."""
        return await self._map.describe(**options)

    def watch(self, *, initial: bool = False, buffer: int = BUFFER_EVENTS) -> Watch[MapChange[V]]:
        """Return a watch of who comes and goes, to be entered with `async with`.

        It yields Changed, whose `old` is None for a new member, and Deleted: their `key` is the
        member's name. Where some were missed, it yields Resync with all there are. With `initial`,
        a Resync comes first.
        """
        return self._map.watch(initial=initial, buffer=buffer)


def _weight(name: str, key: str) -> bytes:
    """Return how much a member wants a key: the one with the greatest weight has it."""
    return hashlib.blake2b(f"{name}\0{key}".encode(), digest_size=8).digest()


class _Inbox:
    """The messages to one member, for a watch."""

    events: Mapping[str, bool] = {"message": True, "broadcast": False}

    def __init__(self, resource: ResourceHandle, name: str) -> None:
        self.filter: Filter = (KEY, name)
        self._resource = resource
        self._values: Values[Any] = Values(bytes_max=lambda: 0, where=f"message to {name!r}")

    def change(self, event: WatchEvent) -> GroupMessage:
        """Return what the reader gets."""
        sender, data = event.payload[-2:]
        for_all = event.kind == "broadcast"
        return GroupMessage(self._values.decode_among("", data), sender, for_all, event.index)

    async def present(self, since: int, backlog: WatchBacklog) -> Resync[None]:
        """Say that some may have been missed."""
        _, index = await self._resource.query(
            GroupMachine.size, consistency=Consistency.SEQUENTIAL, at_least=since
        )
        backlog.take_until(index)
        return Resync(None, index)
