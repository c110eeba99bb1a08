"""An index from key filters to their subscribers.

Pure: no I/O, no clock, no randomness.

A machine indexes sessions, as replicated state, and sends an event once to each session that has a
matching filter. A client's feed indexes watches, and passes the event on to each match.

With `Retention.ENTRIES`, each filter has an owner: the index of the entry that set it. Removing the
filter returns its owner. Other machines use 0.

A filter is `(KEY, key)` or `(PREFIX, prefix)`. The empty prefix matches everything. Resources
without keys accept only that filter, and store their subscriptions within one record (see
core/state/snapshot_freeze.py).
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence, Set
from typing import Any, ClassVar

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
"""The kind of event that stands for more changes than can be told: watches read anew."""
PROGRESS = "folkmoot.progress"
"""The kind of event that only a map with a history sends. Its payload is a revision up to which
the session has been sent every event, or nil when the history is turned off.
"""
FILTERS_MAX = 10_000
"""Filters of one subscriber on one resource; a further one is answered with LimitExceeded."""
ALL_FILTERS_MAX = 1_000_000
"""Filters of all subscribers of one resource; then the same."""
PREFIX_LENGTH_MAX = 128
"""Characters of a prefix."""
LENGTHS_MAX = 64
"""Lengths of the prefixes of one subscriber: so many of them can fit one key at most."""
_LENGTHS_TRIED_MAX = 4
"""Up to this many prefix lengths, a lookup for each is faster than a search."""

Filter = tuple[str, str]
EVERYTHING: Filter = (PREFIX, "")
_JUST_EVERYTHING = {EVERYTHING: 0}


@lazy_attrs.define(eq=False)
class _Own:
    """The filters of one subscriber."""

    owners: dict[Filter, int] = attrs.field(factory=dict)
    lengths: dict[int, int] = attrs.field(factory=dict)
    """How many prefixes of each length."""

    def filters(self) -> Iterator[list[object]]:
        """Return the filters in order, as [kind, text] or, with an owner, [kind, text, owner]."""
        for where, owner in sorted(self.owners.items()):
            yield [*where, owner] if owner else [*where]


class Subscriptions:
    """Subscribers (numbers: session ids, or a client's watches) and the filters that they set.

    - The subscribers of a filter stand in rising order, and so do all, so that the order of
      publishing depends on the state alone, also after a restore.
    - `_order` has all prefixes that have subscribers; None: there never were any.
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
        """`keys`: those for which there are filters, beside EVERYTHING; None: any, and prefixes."""
        self._own: dict[int, _Own] = {}
        self._everybody: list[int] = []
        self._keys: dict[str, list[int]] = {}
        self._prefixes: dict[str, list[int]] = {}
        self._order: SortedKeys[str] | None = None
        self._lengths: dict[int, int] = {}
        """How many prefixes there are of each length, in rising order of length."""
        self._nested: dict[str, list[str]] = {}
        """What `_find_nested` has found since prefixes came or went last."""
        self._count = 0
        self._allowed = keys
        self.on_change: Callable[[int], None] | None = None
        """Called with each subscriber that gains or loses a filter."""

    def __bool__(self) -> bool:
        return bool(self._own)

    def is_set(self, subscriber: int, kind: str, text: str) -> bool:
        """Say whether a subscriber has set a filter. Raises BadCommand for an unknown kind."""
        self._table(kind)
        own = self._own.get(subscriber)
        return own is not None and (kind, text) in own.owners

    def is_new(self, subscriber: int, kind: str, text: str) -> bool:
        """Say whether a filter can be added; False where it is set already.

        Raises BadCommand for an unknown kind, a prefix that is too long, and a key where there are
        none; and LimitExceeded for one filter too many.
        """
        self._table(kind)
        own = self._own.get(subscriber) or _Own()
        if (kind, text) in own.owners:
            return False
        self._check_room(subscriber, own, kind, text)
        return True

    def add(self, subscriber: int, kind: str, text: str, owner: int = 0) -> bool:
        """Add a filter; say whether it is new. Nothing changes where it is set already.

        Raises as `is_new` does.
        """
        if not self.is_new(subscriber, kind, text):
            return False
        self.restore_filter(subscriber, kind, text, owner)
        return True

    def restore_filter(self, subscriber: int, kind: str, text: str, owner: int = 0) -> None:
        """Add a filter that was accepted before. No limit applies: filters come back in another
        order than they were set in, and a server that cannot restore them cannot start.
        """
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
        """Remove a filter; return its owner, or nothing where it is not set.

        Raises BadCommand for an unknown kind.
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
        """Remove all filters of a subscriber; return their owners, one per filter."""
        own = self._own.get(subscriber)
        filters = [] if own is None else sorted(own.owners)
        return [owner for where in filters for owner in self.remove(subscriber, *where)]

    def matching(self, key: str = "") -> Sequence[int]:
        """Return the subscribers of `key`, each once and in rising order. Not to be changed.

        It costs a search, and the subscribers that are found.
        """
        if len(self._lengths) == 1 and not self._keys:
            (length,) = self._lengths
            return self._prefixes.get(key[:length], ())
        fitting = self._fitting(key)
        if not fitting:
            return ()
        return fitting[0] if len(fitting) == 1 else sorted(set().union(*fitting))

    def are_alike(self, keys: Collection[str]) -> bool:
        """Return True only if all these keys have the same subscribers."""
        length = next(reversed(self._lengths), 0)
        return min(keys)[:length] == max(keys)[:length] and self._keys.keys().isdisjoint(keys)

    def of_key(self, key: str) -> Sequence[int]:
        """Return who has set a filter for just this key. Not to be changed."""
        return self._keys.get(key, ())

    def are_few(self, keys: Iterable[str], most: int) -> bool:
        """Say whether a change of these keys would be at most so many events.

        A subscriber counts once for each of its filters that fits a key: so no subscriber is looked
        at, and a no costs the look-ups alone.
        """
        for key in keys:
            most -= sum(map(len, self._fitting(key)))
            if most < 0:
                return False
        return True

    def _fitting(self, key: str) -> list[list[int]]:
        """Return the subscribers of each filter that fits."""
        exact = self._keys.get(key)
        found = [] if exact is None else [exact]
        if len(self._lengths) <= _LENGTHS_TRIED_MAX:
            for length in self._lengths:
                if length > len(key):
                    break
                if subscribers := self._prefixes.get(key[:length]):
                    found.append(subscribers)
            return found
        # In order, all that lies between a prefix and a key that begins with it does so, too. So
        # the last prefix up to the key begins like it as far as any that fits.
        nearest = self._order.last_up_to(key) if self._order else None
        if nearest is not None:
            most = _in_common(key, nearest)
            for prefix in self._nested.get(nearest) or self._find_nested(nearest):
                if len(prefix) > most:
                    break
                found.append(self._prefixes[prefix])
        return found

    def _find_nested(self, text: str) -> list[str]:
        """Return all prefixes that a prefix begins with, itself the last."""
        found = [text[:length] for length in self._lengths if length <= len(text)]
        nested = self._nested[text] = [prefix for prefix in found if prefix in self._prefixes]
        return nested

    def has(self, kind: str, text: str) -> bool:
        """Say whether a subscriber has set this filter. Raises BadCommand for an unknown kind."""
        return text in self._table(kind)

    def everybody(self) -> Sequence[int]:
        """Return all subscribers in rising order. Not to be changed."""
        return self._everybody

    def count(self, subscriber: int) -> int:
        """Return how many filters a subscriber has set."""
        own = self._own.get(subscriber)
        return 0 if own is None else len(own.owners)

    @property
    def snapshot_bytes(self) -> int:
        """As many bytes of items as take as long to read as all filters."""
        return 500 * self._count

    def snapshot(self) -> object:
        """Return all of it as plain data: [subscriber, [kind, text, owner], ...], rising.

        An owner of 0 is left out; and who has set EVERYTHING without one, and no more, is just its
        number: 100,000 sessions that watch a lock are a part of its one record.
        """
        return [
            subscriber if own.owners == _JUST_EVERYTHING else [subscriber, *own.filters()]
            for subscriber in self._everybody
            for own in (self._own[subscriber],)
        ]

    def restore(self, data: Any) -> None:
        """Take what `snapshot` gave."""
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

    def _check_room(self, subscriber: int, own: _Own, kind: str, text: str) -> None:
        """Raise BadCommand or LimitExceeded where a new filter of a subscriber goes too far."""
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


def _in_common(key: str, other: str) -> int:
    """Return with how many characters both begin: by halves, as comparing is quick."""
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
    """Count one more; say whether it is the first."""
    before = counts.get(length, 0)
    counts[length] = before + 1
    return not before


def _count_down(counts: dict[int, int], length: int) -> None:
    counts[length] -= 1
    if not counts[length]:
        del counts[length]


class SubscribedMachine(Machine):
    """Base class of machines that sessions can subscribe to.

    With `Retention.ENTRIES`, each subscription is an item of the entry that created it.
    """

    keys_watched: ClassVar[Set[str] | None] = frozenset()
    """The keys that can be watched individually. `None` allows any key or prefix."""

    kinds_taken: ClassVar[Set[str]] = frozenset()
    """Event kinds reserved for this class's messages to individual sessions."""

    def __init__(self, config: Mapping[str, object]) -> None:
        super().__init__(config)
        self._subscriptions = Subscriptions(self.keys_watched)

    # A listing of many pages begins with it. So it is taken for EVERYTHING while the disk is almost
    # full: a session has only one filter of that kind.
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
        """Publish an event to all watchers.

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
        """Return how many watch: each is told once."""
        return len(self._subscriptions.everybody()) if self._subscriptions else 0

    def watches_of(self, session: int) -> int:
        """Return how many filters the session has."""
        return self._subscriptions.count(session)

    def folkmoot_report_watches(self, changed: Callable[[int], None]) -> None:
        """Report each session that gains or loses a filter."""
        self._subscriptions.on_change = changed

    def restore_subscription(self, context: RestoreContext, args: list[Any]) -> None:
        """Restore a retained subscription. Call it from `restore_item()`.

        Args:
            context: The context of the current log entry.
            args: The arguments of the `subscribe` entry.
        """
        kind, text = args
        self._subscriptions.restore_filter(context.session, kind, text, context.index)

    def session_ended(self, context: Context, session: int) -> None:
        """Forget what the session subscribed to."""
        self.cut_subscriptions(context, session)

    def cut_subscriptions(self, context: Context, session: int) -> bool:
        """Forget what the session subscribed to; what else it has here stays."""
        owners = self._subscriptions.drop(session)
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
        """Return the state, and who watches."""
        return [self.state(), self._subscriptions.snapshot()]

    def restore(self, data: Any) -> None:
        """Take what `snapshot` gave."""
        *state, subscriptions = data
        self.load(state[0] if len(state) == 1 else state)  # 0.1.0 had no list around the state
        self._subscriptions.restore(subscriptions)

    def idle(self) -> bool:
        """Whether the state is that of a new machine, and nobody watches."""
        return not self._subscriptions and self.is_empty()
