"""An index from key filters to their subscribers.

Pure: no I/O, no clock, no randomness.

A machine indexes sessions, as replicated state, and sends an event once to each session that has a
matching filter. A client's feed indexes watches, and passes the event on to each match.

In a machine with `Retention.ENTRIES`, each filter has an *owner*: the index of the log entry that
set it. Removing a filter returns its owner, so that the machine can supersede that entry. In other
machines the owner is 0.

A filter is `(KEY, key)` or `(PREFIX, prefix)`. The empty prefix matches everything. Resources that
are not built on a map accept only that filter, plus any keys in their machine's `keys_watched`.
They store their subscriptions within one record (see core/state/snapshot_freeze.py).
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence, Set
from typing import Any, ClassVar, Self

import attrs

from folkmoot.core import lazy_attrs
from folkmoot.core.errors import BadCommand, LimitExceeded, UsageError
from folkmoot.core.state.contract.signature import Key
from folkmoot.core.state.machine import (
    Context,
    Machine,
    RestoreContext,
    Retention,
    command,
    frees,
    frees_if,
    needs,
)
from folkmoot.core.util.sorted_keys import SortedKeys

KEY = "key"
PREFIX = "prefix"
MISSED = "folkmoot.missed"
"""The event that replaces changes too numerous to send. Watches then reload the state."""
PROGRESS = "folkmoot.progress"
"""The kind of event that only a map with a history sends. Its payload is a revision up to which
the session has been sent every event, or nil when the history is turned off.
"""
FILTERS_MAX = 10_000
"""The maximum number of filters that one subscriber can have on one resource."""
ALL_FILTERS_MAX = 1_000_000
"""The maximum number of filters on one resource, over all its subscribers."""
PREFIX_LENGTH_MAX = 128
"""The maximum length of a watched prefix, in characters."""
LENGTHS_MAX = 64
"""The maximum number of distinct prefix lengths for one subscriber.

This also bounds how many of the subscriber's prefixes can match a single key.
"""
_LENGTHS_TRIED_MAX = 4
"""The most distinct prefix lengths for which a key is matched by one dict lookup per length.

With more lengths, a search of the sorted prefixes is faster.
"""

Filter = tuple[str, str]
EVERYTHING: Filter = (PREFIX, "")
_JUST_EVERYTHING = {EVERYTHING: 0}
_EMPTY_DICT: dict[Any, Any] = {}
_EMPTY_LIST: list[int] = []


@lazy_attrs.define(eq=False)
class _Own:
    """The filters of one subscriber."""

    owners: dict[Filter, int] = attrs.field(factory=dict)
    lengths: dict[int, int] = attrs.field(factory=dict)
    """The number of this subscriber's prefixes of each length."""

    def filters(self) -> Iterator[list[object]]:
        """Yield the filters in order, as [kind, text] or [kind, text, owner].

        `owner` is the index of the retained log entry that set the filter, and is omitted if 0.
        """
        for where, owner in sorted(self.owners.items()):
            yield [*where, owner] if owner else [*where]


class Subscriptions:
    """Subscribers and their filters.

    A filter selects a key or a prefix. On a server, a subscriber is a session ID. In a client, it
    is the number of a watch.

    - Each filter's subscribers, and `_everybody`, are in ascending order. The order of publishing
      therefore depends only on the state, and is the same after a restore.
    - `_order` holds every prefix that has a subscriber. It is None until the first prefix is added.
    - Most resources are never watched, so all share their empty tables, which are never modified.
      The first subscriber gets new ones.
    """

    __slots__ = (
        "_allowed",
        "_count",
        "_everybody",
        "_keys",
        "_lengths",
        "_nested",
        "_order",
        "_own",
        "_prefixes",
        "on_change",
    )

    def __init__(self, keys: Set[str] | None = None) -> None:
        """Allow `EVERYTHING` and filters for `keys`, or any key and prefix if `keys` is None."""
        self._own: dict[int, _Own] = _EMPTY_DICT
        self._everybody = _EMPTY_LIST
        self._keys: dict[str, list[int]] = _EMPTY_DICT
        self._prefixes: dict[str, list[int]] = _EMPTY_DICT
        self._order: SortedKeys[str] | None = None
        self._lengths: dict[int, int] = _EMPTY_DICT
        """How many prefixes there are of each length, in rising order of length."""
        self._nested: dict[str, list[str]] = _EMPTY_DICT
        """Cached results of `_find_nested`, cleared whenever a prefix is added or removed."""
        self._count = 0
        self._allowed = keys
        self.on_change: Callable[[int], None] | None = None
        """Called with each subscriber that gains or loses a filter."""

    def __bool__(self) -> bool:
        return bool(self._own)

    def is_set(self, subscriber: int, kind: str, text: str) -> bool:
        """Return whether a subscriber has a filter. Raises BadCommand for an unknown kind."""
        self._table(kind)
        own = self._own.get(subscriber)
        return own is not None and (kind, text) in own.owners

    def is_new(self, subscriber: int, kind: str, text: str) -> bool:
        """Return True if a filter can be added, or False if the subscriber already has it.

        Raises BadCommand for an unknown kind, a prefix that is too long, or a filter that this
        resource does not allow. Raises LimitExceeded if the filter would exceed a limit.
        """
        self._table(kind)
        own = self._own.get(subscriber) or _Own()
        if (kind, text) in own.owners:
            return False
        self._check_limits(subscriber, own, kind, text)
        return True

    def add(self, subscriber: int, kind: str, text: str, owner: int = 0) -> bool:
        """Add a filter unless the subscriber already has it. Return whether it was added.

        Raises as `is_new` does.
        """
        if not self.is_new(subscriber, kind, text):
            return False
        self.restore_filter(subscriber, kind, text, owner)
        return True

    def restore_filter(self, subscriber: int, kind: str, text: str, owner: int = 0) -> None:
        """Add a filter that was accepted earlier, without checking the limits.

        Filters are restored in a different order than they were set, and rejecting one would keep
        the server from starting.
        """
        if not self._own:
            self._own, self._everybody, self._keys = {}, [], {}
            self._prefixes, self._lengths, self._nested = {}, {}, {}
        table = self._table(kind)
        own = self._own.get(subscriber) or _Own()
        assert (kind, text) not in own.owners, f"{subscriber} has set {kind} {text!r} twice"
        if not own.owners:
            self._own[subscriber] = own
            insort(self._everybody, subscriber)
        own.owners[kind, text] = owner
        self._count += 1
        if self.on_change is not None:
            self.on_change(subscriber)
        subscribers = table.setdefault(text, [])
        if kind == PREFIX:
            _count_up(own.lengths, len(text))
            if not subscribers:
                self._order = self._order or SortedKeys()
                self._order.add(text)
                self._nested.clear()
                if _count_up(self._lengths, len(text)):
                    self._lengths = dict(sorted(self._lengths.items()))
        insort(subscribers, subscriber)

    def remove(self, subscriber: int, kind: str, text: str) -> list[int]:
        """Remove a filter. Return `[owner]`, or an empty list if the filter was not set.

        `owner` is the index of the retained log entry that set the filter, or 0. Raises BadCommand
        for an unknown kind.
        """
        table = self._table(kind)
        own = self._own.get(subscriber)
        if own is None or (kind, text) not in own.owners:
            return []
        owner = own.owners.pop((kind, text))
        self._count -= 1
        if self.on_change is not None:
            self.on_change(subscriber)
        if not own.owners:
            del self._own[subscriber]
            del self._everybody[bisect_left(self._everybody, subscriber)]
        subscribers = table[text]
        del subscribers[bisect_left(subscribers, subscriber)]
        if not subscribers:
            del table[text]
        if kind == PREFIX:
            _count_down(own.lengths, len(text))
            if not subscribers:
                assert self._order is not None, f"the prefix {text!r} is in no order"
                self._order.remove(text)
                self._nested.clear()
                _count_down(self._lengths, len(text))
        return [owner]

    def drop(self, subscriber: int) -> list[int]:
        """Remove all filters of a subscriber.

        Returns, for each filter, the index of the retained log entry that set it, or 0.
        """
        own = self._own.get(subscriber)
        if own is None:
            return []
        return [owner for where in sorted(own.owners) for owner in self.remove(subscriber, *where)]

    def matching(self, key: str = "") -> Sequence[int]:
        """Return the subscribers with a filter that matches `key`, each once, in ascending order.

        The caller must not modify the result. The cost is one search plus the number of matches.
        """
        if len(self._lengths) == 1 and not self._keys:
            (length,) = self._lengths
            return self._prefixes.get(key[:length], ())
        fitting = self._matching_lists(key)
        if not fitting:
            return ()
        return fitting[0] if len(fitting) == 1 else sorted(set().union(*fitting))

    def are_alike(self, keys: Collection[str]) -> bool:
        """Return True only if all these keys have the same subscribers.

        This is a quick test, which can return False even if they do.
        """
        length = next(reversed(self._lengths), 0)
        return min(keys)[:length] == max(keys)[:length] and self._keys.keys().isdisjoint(keys)

    def of_key(self, key: str) -> Sequence[int]:
        """Return the subscribers with a `KEY` filter for `key`. Do not modify the result."""
        return self._keys.get(key, ())

    def are_few(self, keys: Iterable[str], most: int) -> bool:
        """Return whether changing all of `keys` would publish at most `most` events.

        A subscriber counts once for each of its matching filters. That can overestimate, but it
        needs only the lengths of the subscriber lists, so a rejection is cheap.
        """
        for key in keys:
            most -= sum(map(len, self._matching_lists(key)))
            if most < 0:
                return False
        return True

    def _matching_lists(self, key: str) -> list[list[int]]:
        """Return the subscriber list of each filter that matches `key`."""
        exact = self._keys.get(key)
        found = [] if exact is None else [exact]
        if len(self._lengths) <= _LENGTHS_TRIED_MAX:
            for length in self._lengths:
                if length > len(key):
                    break
                if subscribers := self._prefixes.get(key[:length]):
                    found.append(subscribers)
            return found
        # If a prefix matches the key, every string that sorts between the two starts with that
        # prefix. So each matching prefix is also a prefix of `nearest`, the last watched prefix at
        # or before the key, and is no longer than the part that `nearest` shares with the key.
        nearest = self._order.last_up_to(key) if self._order else None
        if nearest is not None:
            most = _common_prefix_length(key, nearest)
            for prefix in self._nested.get(nearest) or self._find_nested(nearest):
                if len(prefix) > most:
                    break
                found.append(self._prefixes[prefix])
        return found

    def _find_nested(self, text: str) -> list[str]:
        """Return and cache the watched prefixes of `text`, from the shortest to `text` itself."""
        found = [text[:length] for length in self._lengths if length <= len(text)]
        nested = self._nested[text] = [prefix for prefix in found if prefix in self._prefixes]
        return nested

    def everybody(self) -> Sequence[int]:
        """Return all subscribers in ascending order. The caller must not modify the result."""
        return self._everybody

    def count(self, subscriber: int) -> int:
        """Return how many filters a subscriber has set."""
        own = self._own.get(subscriber)
        return 0 if own is None else len(own.owners)

    @property
    def snapshot_bytes(self) -> int:
        """The cost of restoring the filters, as bytes of snapshot data that take as long."""
        return 500 * self._count

    def snapshot(self) -> object:
        """Return [subscriber, [kind, text, owner], ...] for each subscriber, in ascending order.

        `owner` is the index of the retained log entry that set the filter, and is omitted if 0. A
        subscriber whose only filter is `EVERYTHING`, with no owner, is stored as just its number.
        This keeps a lock's single snapshot record small even if 100,000 sessions watch the lock.
        """
        return [
            subscriber if own.owners == _JUST_EVERYTHING else [subscriber, *own.filters()]
            for subscriber in self._everybody
            for own in (self._own[subscriber],)
        ]

    def restore(self, data: Any) -> None:
        """Restore the filters from the result of `snapshot`."""
        for one in data:
            subscriber, *filters = (one, EVERYTHING) if type(one) is int else one
            for where in filters:
                self.restore_filter(subscriber, *where)

    def _table(self, kind: str) -> dict[str, list[int]]:
        if kind == KEY:
            return self._keys
        if kind == PREFIX:
            return self._prefixes
        raise BadCommand(f"there is no filter by {kind!r}, only by {KEY!r} and {PREFIX!r}")

    def _check_limits(self, subscriber: int, own: _Own, kind: str, text: str) -> None:
        """Raise BadCommand if a new filter is invalid, or LimitExceeded if it exceeds a limit."""
        if self._allowed is not None and (kind, text) != EVERYTHING:
            if kind == KEY and text in self._allowed:
                return
            raise BadCommand(
                f"{kind} {text[:64]!r} is watched of what has no keys: watch the prefix '', which "
                "is everything"
            )
        if len(own.owners) >= FILTERS_MAX:
            raise LimitExceeded(
                f"session {subscriber} watches {len(own.owners)} keys and prefixes of this "
                "resource one by one: watch a common prefix instead"
            )
        if self._count >= ALL_FILTERS_MAX:
            raise LimitExceeded(
                f"{self._count} keys and prefixes of this resource are watched: watch common "
                "prefixes instead"
            )
        if kind == KEY:
            return
        if len(text) > PREFIX_LENGTH_MAX:
            raise BadCommand(
                f"a prefix of {len(text)} characters is watched: {PREFIX_LENGTH_MAX} are allowed, "
                "so watch a shorter one, or a single key"
            )
        if len(own.lengths) >= LENGTHS_MAX and len(text) not in own.lengths:
            raise LimitExceeded(
                f"session {subscriber} watches prefixes of {LENGTHS_MAX} different lengths of "
                "this resource: watch a common prefix instead"
            )


def _common_prefix_length(key: str, other: str) -> int:
    """Return the length of the common prefix. A binary search beats a loop over characters."""
    if key.startswith(other):
        return len(other)
    least, most = 0, len(other) - 1
    while least < most:
        middle = (least + most + 1) // 2
        if key.startswith(other[:middle]):
            least = middle
        else:
            most = middle - 1
    return least


def _count_up(counts: dict[int, int], length: int) -> bool:
    """Increment the count for `length`, and return whether it was 0 before."""
    before = counts.get(length, 0)
    counts[length] = before + 1
    return not before


def _count_down(counts: dict[int, int], length: int) -> None:
    counts[length] -= 1
    if not counts[length]:
        del counts[length]


class SubscribedMachine(Machine):
    """Base class of machines that sessions can subscribe to.

    With `Retention.ENTRIES`, the log entry that created a subscription is retained until the
    subscription ends.
    """

    keys_watched: ClassVar[Set[str] | None] = frozenset()
    """The keys that can be watched individually. `None` allows any key or prefix."""

    kinds_taken: ClassVar[Set[str]] = frozenset()
    """Event kinds reserved for this class's messages to individual sessions."""

    def __init__(self, config: Mapping[str, object]) -> None:
        super().__init__(config)
        self._subscriptions = Subscriptions(self.keys_watched)

    # A listing of several pages starts by subscribing to EVERYTHING, so that filter is accepted
    # even when the disk is almost full. It takes little space: a session has at most one.
    @command
    @frees_if(lambda kind, text: (kind, text) == EVERYTHING)
    @needs("read")
    def subscribe(self, context: Context, kind: str, text: Key) -> int:
        """Subscribe the calling session to events that match a filter.

        Args:
            context: The context of the current log entry.
            kind: The kind of filter: key or prefix.
            text: The key or prefix.

        Returns:
            The log index after which events are delivered.
        """
        session = context.session
        if self._subscriptions.is_new(session, kind, text):
            context.accept()
            if self.retention is Retention.ENTRIES:
                context.retain()
                self._subscriptions.add(session, kind, text, context.index)
            else:
                self._subscriptions.add(session, kind, text)
            self.folkmoot_subscribed(context)
        return context.index

    def folkmoot_subscribed(self, context: Context) -> None:
        """React to a new filter of the calling session. Internal to built-in machines.

        Args:
            context: The context of the current log entry.
        """

    @command
    @frees
    @needs("read")
    def unsubscribe(self, context: Context, kind: str, text: str) -> bool:
        """Remove one of the calling session's filters.

        Args:
            context: The context of the current log entry.
            kind: The kind of filter: key or prefix.
            text: The key or prefix.

        Returns:
            Whether the filter existed.
        """
        if not self._subscriptions.is_set(context.session, kind, text):
            return False
        context.accept()
        owners = self._subscriptions.remove(context.session, kind, text)
        if self.retention is Retention.ENTRIES:
            context.supersede_all(owners)
        return True

    def tell(self, context: Context, kind: str, payload: object = None) -> None:
        """Publish an event to all sessions that watch the whole resource.

        Args:
            context: The context of the current log entry.
            kind: The event's name.
            payload: Plain data. If it is expensive to build, check for watchers first.

        Raises:
            UsageError: `kind` is reserved.
        """
        if kind in self.kinds_taken:
            raise UsageError(f"tell(..., {kind!r}): that is what {type(self).__name__} says itself")
        if self._subscriptions:
            context.publish(self._subscriptions.matching(), kind, payload)

    def events_of(self, name: str, args: list[Any]) -> int:
        """Estimate the events that a command publishes as one for each subscriber."""
        return len(self._subscriptions.everybody()) if self._subscriptions else 0

    def watches_of(self, session: int) -> int:
        """Return how many filters the session has."""
        return self._subscriptions.count(session)

    def folkmoot_report_watches(self, changed: Callable[[int], None]) -> None:
        """Arrange to call `changed(session)` whenever a session gains or loses a subscription."""
        self._subscriptions.on_change = changed

    def folkmoot_share_watches(self, placeholder: Self) -> None:
        """Use the subscriptions of the machine that this one may replace."""
        self._subscriptions = placeholder._subscriptions

    def restore_subscription(self, context: RestoreContext, args: list[Any]) -> None:
        """Restore a retained subscription. Call it from `restore_item()`.

        Args:
            context: The context of the current log entry.
            args: The arguments of the `subscribe` entry.
        """
        kind, text = args
        self._subscriptions.restore_filter(context.session, kind, text, context.index)

    def session_ended(self, context: Context, session: int) -> None:
        """Remove an ended session's subscriptions."""
        self.cut_subscriptions(context, session)

    def cut_subscriptions(self, context: Context, session: int) -> bool:
        """Remove a session's subscriptions but not its other state. Return whether it had any."""
        owners = self._subscriptions.drop(session)
        if owners:
            context.worked(len(owners))
        if self.retention is Retention.ENTRIES:
            context.supersede_all(owners)
        return bool(owners)


class WatchedMachine(SubscribedMachine):
    """Base class of watchable machines whose state is snapshotted as a whole.

    Implement `state()`, `load()` and `is_empty()`, and call `tell()` on each change.
    """

    def state(self) -> Any:
        """Return the state as plain data, excluding subscriptions."""
        raise NotImplementedError(f"{type(self).__name__}.state")

    def load(self, data: Any) -> None:
        """Restore the state.

        Args:
            data: The result of `state()`.
        """
        raise NotImplementedError(f"{type(self).__name__}.load")

    def is_empty(self) -> bool:
        """Return whether the state equals that of a new machine."""
        return False

    def snapshot(self) -> Any:
        """Return the result of `state()` and the subscriptions."""
        return [self.state(), self._subscriptions.snapshot()]

    def restore(self, data: Any) -> None:
        """Restore the state and the subscriptions from the result of `snapshot()`."""
        *state, subscriptions = data
        self.load(state[0] if len(state) == 1 else state)  # 0.1.0 had no list around the state
        self._subscriptions.restore(subscriptions)

    def idle(self) -> bool:
        """Whether the state is that of a new machine, and nobody watches."""
        return not self._subscriptions and self.is_empty()
