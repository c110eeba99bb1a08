"""Distributes a resource's events to a client's watches.

The servers send an event once per session, however many of its watches want it. The cost of an
event depends on the watches that receive it, and not on the others.
"""

from __future__ import annotations

import itertools
from collections.abc import Mapping
from typing import TYPE_CHECKING, Protocol

from folkmoot.client.session.events import Event
from folkmoot.client.session.requests import Request
from folkmoot.primitives.watching.subscription_table import MISSED, PROGRESS, Filter, Subscriptions

if TYPE_CHECKING:
    from folkmoot.client.client import ResourceHandle


class Receiver(Protocol):
    """The methods of a watch that its `Feed` calls."""

    def take(self, event: Event) -> None:
        """Buffer an event."""

    def cut(self, *, is_unsubscribed: bool = False) -> None:
        """Note that events were missed."""


class Feed(Request):
    """Routes one resource's events to a client's watches. It exists while it has watches."""

    reopens = receives_all_events = True
    resource: ResourceHandle

    def __init__(self, resource: ResourceHandle) -> None:
        self.resource, self.key = resource, Feed
        self._watches: dict[int, Receiver] = {}
        self._by_kind: dict[str, tuple[bool, dict[int, Receiver]]] = {}
        """For each event kind: whether its payload begins with a key, and its watches by number."""
        self._filters = Subscriptions()
        self._numbers = itertools.count(1)
        self.index = 0
        """The highest log index of any event that this feed has received."""
        self.progress: int | None = None
        """A revision up to which all events have been sent, from the latest PROGRESS event.

        None before the first such event, or if the resource has no history.
        """

    def join(self, watch: Receiver, kinds: Mapping[str, bool], which: Filter) -> int:
        """Add a watch, and return the number that identifies it to `leave`."""
        number = next(self._numbers)
        # Add the filter first, so that nothing has changed if it is rejected.
        self._filters.add(number, *which)
        if not self._watches:
            self.resource.client.requests.add(self)
        self._watches[number] = watch
        for kind, has_key in kinds.items():
            self._by_kind.setdefault(kind, (has_key, {}))[1][number] = watch
        return number

    def leave(self, number: int) -> None:
        """Remove a watch."""
        del self._watches[number]
        for _, watches in self._by_kind.values():
            watches.pop(number, None)
        self._filters.drop(number)
        if not self._watches:
            self.resource.client.requests.remove(self)

    def receive(self, event: Event) -> None:
        """Pass a change to the matching watches, or tell all watches that events were missed.

        A PROGRESS event only updates `progress`.
        """
        kind = event.kind
        if event.index > self.index:
            self.index = event.index
        if kind in ("resync", MISSED):
            for watch in self._watches.values():
                watch.cut(is_unsubscribed=kind == "resync")
        elif kind in self._by_kind:
            has_key, watches = self._by_kind[kind]
            for number in self._filters.matching(event.payload[0]) if has_key else watches:
                if number in watches:
                    watches[number].take(event)
        elif kind == PROGRESS:
            self.progress = event.payload


def feed_of(resource: ResourceHandle) -> Feed:
    """Return the feed of a resource, which all its proxies in a client share."""
    feed = resource.client.requests.find(resource, Feed)
    return feed if isinstance(feed, Feed) else Feed(resource)
