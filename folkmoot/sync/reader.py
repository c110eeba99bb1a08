"""Watches, subscriptions and their like, as threads read them."""

from __future__ import annotations

from typing import Any, Generic, TypeVar

import attrs

from folkmoot.core.client import observers
from folkmoot.core.session.effects import StateChange
from folkmoot.primitives import _watch, topic
from folkmoot.primitives._subscription import Gap
from folkmoot.primitives._watch import Resync
from folkmoot.primitives.topic import Message, TopicItem
from folkmoot.sync.proxy import ClusterBase, Reader

C = TypeVar("C")
V = TypeVar("V")


class Watch(Reader[_watch.Watch[C], C], Generic[C]):
    """An iterator over what happens to a resource, to be entered with `with`.

        with flags.watch() as changes:
            for change in changes: ...

    One thread reads at a time; another one may `close` it.
    """

    @property
    def revision(self) -> int:
        """The reader gets every change after this index. 0 until the watch is entered."""
        return self._async.revision


class StateChanges(Reader[observers.StateChanges, StateChange]):
    """Changes of the connection's state, in order, from the moment of entering on."""


class Messages(Reader[topic.Messages[V], TopicItem[V]], Generic[V]):
    """A live reader of a topic. One thread reads at a time."""

    @property
    def revision(self) -> int:
        """Everything up to this revision has been read: for `since=` another time."""
        return self._async.revision


@attrs.frozen
class Delivery(Message[V], Generic[V]):
    """A message that a cursor has delivered."""

    _cluster: ClusterBase = attrs.field(repr=False, eq=False)
    _async: topic.Delivery[V] = attrs.field(repr=False, eq=False, alias="counterpart")

    @property
    def fence(self) -> tuple[int, int]:
        """For `fence=message`: the write is refused if the cursor was lost since this came."""
        return self._async.fence

    def ack(self) -> None:
        """Acknowledge it, and all before it: they will not come again.

        Raises NotHeld (not applied) where another consumer has the cursor by now.
        """
        self._cluster.run(self._async.ack)


class Consumer(Reader[topic.Consumer[V], Delivery[V] | Resync[Gap]], Generic[V]):
    """The reader of a durable cursor. One thread reads at a time.

    When the session is lost the cursor is claimed anew, behind those who stand by, and reading goes
    on from what was acknowledged. The code that reads is not stopped: what it does may happen
    twice, and an acknowledgement that came too late is refused.
    """

    @property
    def token(self) -> int:
        """The fencing token of being the cursor's consumer."""
        return self._async.token

    @property
    def fence(self) -> tuple[int, int]:
        """(resource id, token): `fence=messages` hands it to a write of the toolkit."""
        return self._async.fence

    def acknowledge(self, revision: int, token: int | None = None) -> None:
        """Acknowledge all messages up to a revision. Raises NotHeld as `Delivery.ack` does."""
        self._run(lambda: self._async.acknowledge(revision, token))

    def _item(self, item: Any) -> Any:
        if isinstance(item, topic.Delivery):
            return Delivery(item.value, item.revision, item.time, self._cluster, item)
        return item
