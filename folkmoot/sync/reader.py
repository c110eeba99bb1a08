"""Blocking iterators over watches, topic subscriptions, cursors and connection states."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Generic, Self, TypeVar, cast

import attrs

from folkmoot.client import observers
from folkmoot.client.session.effects import StateChange
from folkmoot.core import lazy_attrs
from folkmoot.core.types import Duration
from folkmoot.primitives.base.options import OMITTED
from folkmoot.primitives.messaging import topic
from folkmoot.primitives.messaging.topic import Message, TopicItem
from folkmoot.primitives.watching import watch as _watch
from folkmoot.primitives.watching.subscription import Gap
from folkmoot.primitives.watching.watch import Resync
from folkmoot.sync.callbacks import Callback
from folkmoot.sync.cluster import ClusterBase
from folkmoot.sync.proxy import Reader
from folkmoot.sync.runtime.blocks import Block, outer_frame
from folkmoot.sync.runtime.thread import this_caller

C = TypeVar("C")
V = TypeVar("V")


class Watch(Reader[_watch.Watch[C], C], Generic[C]):
    """An iterator over a resource's changes.

    ```python
    with flags.watch() as changes:
        for change in changes:
            print(change)
    ```

    Only one thread can read at a time. Any thread can call `close()`.
    """

    @property
    def revision(self) -> int:
        """The revision after which changes are delivered. 0 until the watch is entered."""
        return self._async.revision

    def batches(self) -> Watch[list[C]]:
        """Yield lists of events that never split a write or a transaction. Call it before entering.

        A list has all events that have arrived, so it can hold several writes. Events that are
        unread when the resource is deleted are dropped.

        Returns:
            This watch. A `Resync` arrives in a list like any other event.
        """
        make: Callable[[], Any] = self._make
        self._cluster.make(self._async.batches)
        self._make = lambda: make().batches()
        return cast("Watch[list[C]]", self)

    def on_change(
        self, function: Callable[[C], object], *, timeout: Duration | None = None
    ) -> Callback:
        """Pass each event to a function, instead of entering and reading this watch.

        Args:
            function: Called with one event at a time. If it raises, the error is logged.
            timeout: Seconds allowed for subscribing. `None` means no limit.

        Returns:
            The callback's handle.
        """
        return Callback(self, function, timeout)

    def _continuation(self, revision: int) -> _watch.Watch[C]:
        watch = super()._continuation(revision)
        watch._initial = True  # noqa: SLF001 - a `Resync` covers the changes since the fork
        return watch


class StateChanges(Reader[observers.StateChanges, StateChange]):
    """An iterator over connection state changes, starting when it is entered."""


class Messages(Reader[topic.Messages[V], TopicItem[V]], Generic[V]):
    """A subscription to a topic. Only one thread can read at a time."""

    @property
    def revision(self) -> int:
        """The revision read so far. Pass it as `since=` to resume later."""
        # In this order, because a first read in another thread may advance the async reader.
        initial, received = self._async.revision, self._inbox.revision
        return initial if received is None else received

    def _continuation(self, revision: int) -> topic.Messages[V]:
        messages = super()._continuation(revision)
        messages._reader.restart(revision)  # noqa: SLF001
        return messages


@lazy_attrs.frozen
class Delivery(Message[V], Generic[V]):
    """A message delivered through a durable cursor."""

    _cluster: ClusterBase = attrs.field(repr=False, eq=False)
    _async: topic.Delivery[V] = attrs.field(repr=False, eq=False, alias="counterpart")

    @property
    def fence(self) -> tuple[int, int]:
        """The `(resource ID, token)` pair used when you pass `fence=message` to a write.

        The write is rejected if the consumer has lost the cursor since this delivery.
        """
        return self._async.fence

    def ack(self) -> None:
        """Acknowledge this message and all earlier ones.

        Raises:
            NotHeld: The consumer has lost the cursor since this message was delivered.
        """
        self._cluster.run(self._async.ack)


class Consumer(Reader[topic.Consumer[V], Delivery[V] | Resync[Gap]], Generic[V]):
    """The reader of a durable cursor, returned by `Topic.cursor()`.

    Only one thread can read at a time. After session expiry, the consumer queues behind any standby
    consumers and resumes from the last acknowledgement. Your code is not interrupted, so a message
    can be processed twice. A late acknowledgement is rejected.
    """

    @property
    def token(self) -> int:
        """The fencing token of this consumer's grant on the cursor."""
        return self._async.token

    @property
    def fence(self) -> tuple[int, int]:
        """The `(resource ID, token)` pair used when you pass `fence=messages` to a write."""
        return self._async.fence

    def acknowledge(self, revision: int, token: int = OMITTED) -> None:
        """Acknowledge all messages up to a revision.

        Args:
            revision: The last revision to acknowledge.
            token: Acknowledge only if this is still the consumer's fencing token.

        Raises:
            NotHeld: The consumer has lost the cursor.
        """
        self._run(lambda: self._async.acknowledge(revision, token))

    def __enter__(self) -> Self:
        super().__enter__()
        # Record the block, so that entering the same cursor again inside it can be detected.
        self._block = Block(this_caller(), self._async, lambda: None, outer_frame())
        self._process.blocks.enter(self._block)
        return self

    def _item(self, item: Any) -> Any:
        if isinstance(item, topic.Delivery):
            return Delivery(item.value, item.revision, item.time, self._cluster, item)
        return item
