"""Two small state machines that are restored from retained log entries, as a user might write.

All of `Shelf`'s state comes from retained items: one for each stored value, touch and watch.
`Tally` also counts the values discarded. No entry accounts for that count, so it is saved by
`remainder`.
"""

from collections.abc import Mapping, Sequence
from typing import Any

import attrs

from folkmoot.core.errors import ConditionFailed
from folkmoot.core.state.machine import (
    Context,
    Machine,
    QueryContext,
    RestoreContext,
    Retention,
    command,
    query,
)


@attrs.define
class Thing:
    """A key's value and expiry, and the log entries from which they are restored.

    `index` is the entry that stored the value, and `ordinal` is the key's position in that entry.
    `touch` is the index of the latest `touch` command, or 0.
    """

    value: Any
    index: int
    ordinal: int = 0
    expiry: int = 0
    touch: int = 0


class Shelf(Machine):
    """A key-value store with optional expiry, and watchers.

    - A key has a deadline exactly when its `Thing` has an expiry.
    """

    type_name = "shelf"
    retention = Retention.ENTRIES

    def __init__(self, config: Mapping[str, Any]) -> None:
        super().__init__(config)
        self.things: dict[str, Thing] = {}
        self.watchers: dict[int, int] = {}

    @command
    def put(self, context: Context, key: str, value: Any, ttl: int = 0) -> list[Any]:
        """Store a value, and return [log index, previous value]."""
        before = self.things.get(key)
        context.retain()
        expiry = context.time + ttl if ttl else 0
        self._place(context, key, Thing(value, context.index, 0, expiry))
        return [context.index, None if before is None else before.value]

    @command
    def swap(self, context: Context, key: str, old: Any, new: Any) -> int:
        thing = self.things.get(key)
        if thing is None or thing.value != old:
            raise ConditionFailed(f"{key!r} is not {old!r}")
        context.retain()
        self._place(context, key, Thing(new, context.index))
        return context.index

    @command
    def put_many(self, context: Context, pairs: list[Any]) -> int:
        """Store the pairs in order, and return the total number of keys. A key may repeat."""
        if pairs:
            context.retain(len(pairs))
        for ordinal, (key, value) in enumerate(pairs):
            self._place(context, key, Thing(value, context.index, ordinal))
        return len(self.things)

    @command
    def touch(self, context: Context, key: str, ttl: int) -> int | None:
        """Make a key expire `ttl` milliseconds from now."""
        thing = self.things.get(key)
        if thing is None:
            return None
        context.retain()
        if thing.touch:
            context.supersede(thing.touch)
        thing.touch, thing.expiry = context.index, context.time + ttl
        context.set_deadline(key, thing.expiry)
        return thing.expiry

    @command
    def take(self, context: Context, key: str) -> Any:
        if key not in self.things:
            raise ConditionFailed(f"there is no {key!r}")
        value = self.things[key].value
        self._drop(context, key, "taken")
        return value

    @command
    def clear(self, context: Context) -> int:
        count = len(self.things)
        for key in sorted(self.things):
            self._drop(context, key, "taken")
        return count

    @command
    def watch(self, context: Context) -> int:
        context.retain()
        self._leave(context, context.session)
        self.watchers[context.session] = context.index
        return len(self.watchers)

    @command
    def fault(self, context: Context, how: str) -> None:
        """Break the machine contract in the way that `how` names."""
        if how == "twice":
            context.retain()
            context.retain()
        elif how == "none":
            context.retain(0)
        elif how == "many twice":
            context.retain(2)
            context.retain(2)
        elif how == "refuse":
            context.retain()
            raise ConditionFailed("too late")
        elif how == "refuse many":
            context.retain(2)
            raise ConditionFailed("too late")
        elif how == "supersede":
            context.supersede(self.things["a"].index)
            raise ConditionFailed("too late")
        elif how == "supersede all":
            context.supersede_all([self.things["a"].index])
            raise ConditionFailed("too late")
        elif how == "later":
            context.set_deadline("!", context.time + 1)
        elif how == "end":
            self.watchers[context.session] = -1

    @query
    def get(self, context: QueryContext, key: str) -> Any:
        return None if key not in self.things else self.things[key].value

    def on_deadline(self, context: Context, key: str) -> None:
        if key == "!":
            context.retain()
        self._drop(context, key, "expired")

    def session_ended(self, context: Context, session: int) -> None:
        if self.watchers.get(session) == -1:
            context.retain()
        self._leave(context, session)

    def cut_subscriptions(self, context: Context, session: int) -> bool:
        if self.watchers.get(session) == -1:
            context.retain()
        return self._leave(context, session)

    def idle(self) -> bool:
        return not self.things and not self.watchers

    def snapshot(self) -> Any:
        things = [[key, *attrs.astuple(thing)] for key, thing in sorted(self.things.items())]
        return [things, sorted(map(list, self.watchers.items()))]

    def restore_item(
        self, context: RestoreContext, name: str, args: list[Any], ordinals: Sequence[int]
    ) -> None:
        index = context.index
        if name == "watch":
            self.watchers[context.session] = index
        elif name == "touch":
            thing = self.things[args[0]]
            thing.touch, thing.expiry = index, context.time + args[1]
            context.set_deadline(args[0], thing.expiry)
        elif name == "put_many":
            for ordinal in ordinals:
                key, value = args[0][ordinal]
                self.things[key] = Thing(value, index, ordinal)
        elif name == "swap":
            self.things[args[0]] = Thing(args[2], index)
        else:
            key, value, *ttl = args
            thing = self.things[key] = Thing(value, index)
            if ttl and ttl[0]:
                thing.expiry = context.time + ttl[0]
                context.set_deadline(key, thing.expiry)

    @classmethod
    def trim(cls, name: str, args: list[Any], ordinals: Sequence[int]) -> tuple[str, list[Any]]:
        """Drop arguments that a restore does not need: `swap`'s condition, and superseded pairs."""
        if name == "swap":
            return "put", [args[0], args[2]]
        if name == "put_many":
            pairs = [pair if at in ordinals else None for at, pair in enumerate(args[0])]
            return name, [pairs]
        return name, args

    def _place(self, context: Context, key: str, thing: Thing) -> None:
        if key in self.things:
            self._discard(context, key)
        self.things[key] = thing
        if thing.expiry:
            context.set_deadline(key, thing.expiry)
        context.publish(sorted(self.watchers), "put", [key, thing.value])

    def _drop(self, context: Context, key: str, kind: str) -> None:
        self._discard(context, key)
        context.publish(sorted(self.watchers), kind, key)

    def _discard(self, context: Context, key: str) -> None:
        thing = self.things.pop(key)
        context.supersede(thing.index, thing.ordinal)
        if thing.touch:
            context.supersede(thing.touch)
        if thing.expiry:
            context.clear_deadline(key)

    def _leave(self, context: Context, session: int) -> bool:
        index = self.watchers.pop(session, 0)
        if index:
            context.supersede_all([index])
        return bool(index)


class Tally(Shelf):
    type_name = "tally"

    def __init__(self, config: Mapping[str, Any]) -> None:
        super().__init__(config)
        self.gone = 0

    def idle(self) -> bool:
        return super().idle() and not self.gone

    def snapshot(self) -> Any:
        return [super().snapshot(), self.gone]

    def remainder(self) -> Any:
        return self.gone

    def restore_remainder(self, data: Any) -> None:
        self.gone = data

    def _discard(self, context: Context, key: str) -> None:
        super()._discard(context, key)
        self.gone += 1
