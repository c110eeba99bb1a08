"""The model of the map and the primitives built on it: each key is a versioned register.

A call on several keys is checked separately for each key. A key that has a TTL or an owner may
disappear at any moment.

Pure: no I/O, no clock, no randomness.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from functools import partial
from typing import Any, NamedTuple

from folkmoot.core.protocol.codec import pack
from folkmoot.history.calls import DELETED, UNKNOWN, Call, Resource, shown
from folkmoot.history.models.key_ranges import KeyRange, operations_by_key
from folkmoot.history.models.part import Part, field, fits
from folkmoot.history.search import Operation, Rule

ANY_VERSION = KEEP_TTL = -1
DELETED_AT_ONCE = 1000
"""The maximum number of keys that one `delete_prefix` command deletes."""
_CONDITIONAL = ("folkmoot_touch_if", "folkmoot_delete_if")
_TOP = "\U0010ffff" * 4
"""An upper bound for key ranges: it sorts after any realistic key."""


class Entry(NamedTuple):
    """The state of an existing key. The state of an absent key is None."""

    value: Any = UNKNOWN
    version: Any = UNKNOWN
    expires: bool = False
    is_owned: bool = False


PRESENT = Entry()


def _see(entry: Entry | None, seen: Entry | None) -> Iterator[Entry | None]:
    """Yield the key's state if it agrees with the observation `seen`.

    `seen` is None if the call found the key absent, and `UNKNOWN` if the call observed nothing.
    """
    if seen is UNKNOWN:
        yield entry
    elif seen is None:
        if entry is None or entry.expires or entry.is_owned:
            yield None
    elif entry is not None and fits(entry.value, seen.value) and fits(entry.version, seen.version):
        value = seen.value if entry.value is UNKNOWN else entry.value
        version = seen.version if entry.version is UNKNOWN else entry.version
        yield Entry(value, version, entry.expires, entry.is_owned)


def _differs(entry: Entry | None, value: Any) -> Iterator[Entry | None]:
    yield from [entry] if entry is not None and entry.value != value else _see(entry, None)


def _write(
    entry: Entry | None, seen: Entry | None, value: Any, version: Any, ttl: int = 0, owner: int = 0
) -> Iterator[Entry]:
    for found in _see(entry, seen):
        old = found or PRESENT
        if UNKNOWN in (old.version, version) or old.version < version:
            expires = old.expires if ttl == KEEP_TTL else ttl != 0
            yield Entry(value, version, expires, old.is_owned or bool(owner))


def _remove(entry: Entry | None, seen: Entry | None) -> Iterator[None]:
    for _ in _see(entry, seen):
        yield None


def _may_remove(entry: Entry | None) -> Iterator[Entry | None]:
    yield from (entry, None)


def _touch(entry: Entry | None, seen: Entry, ttl: int) -> Iterator[Entry]:
    for found in _see(entry, seen):
        if found is not None:
            yield found._replace(expires=ttl != 0)


def _add(
    entry: Entry | None, amount: int, total: Any, version: Any, ttl: int, existing_ttl: int
) -> Iterator[Entry]:
    for old in (entry, *_see(entry, None)):
        before = 0 if old is None else _number(old.value)
        after = total if before is UNKNOWN else before + amount
        if fits(after, total) and (after is UNKNOWN or abs(after) <= 1 << 63):
            value = UNKNOWN if after is UNKNOWN else pack(after)
            yield from _write(old, UNKNOWN, value, version, ttl if old is None else existing_ttl)


def _number(value: Any) -> Any:
    text = shown(value)
    return int(text) if text.removeprefix("-").isdecimal() else UNKNOWN


def _with_value(value: Any) -> Any:
    return value if value is None or value is UNKNOWN else Entry(value)


def _with_version(version: int) -> Any:
    return {ANY_VERSION: UNKNOWN, 0: None}.get(version, Entry(version=version))


def _describe(entry: Entry | None) -> str:
    return "absent" if entry is None else f"{shown(entry.value)}, version {entry.version!r}"


def by_key(resource: Resource) -> Iterator[Part]:
    """Yield a part for each key that the history names."""
    keys = _Keys()
    for call in resource.calls:
        if call.error:
            keys.refusal(call)
        elif call.is_read:
            keys.read(call)
        elif call.name == "folkmoot_store":
            keys.computed(call)
        else:
            keys.write(call)
            keys.removal(call)
            keys.conditional(call)
    starts = [None if resource.is_new else Entry(expires=True, is_owned=True)]
    ranges = operations_by_key(keys.operations, keys.ranges, is_new=resource.is_new)
    for key, own in keys.operations.items():
        yield Part(f"key {key!r}", starts, _describe, own + ranges[key])


class _Keys:
    """Converts calls into operations on single keys and on key ranges."""

    def __init__(self) -> None:
        self.operations: defaultdict[str, list[Operation]] = defaultdict(list)
        self.ranges: list[KeyRange] = []

    def write(self, call: Call) -> None:
        key, value, output = call.arg(0), call.arg(1), call.output
        add = partial(self._add, call)
        match call.name:
            case "set":
                seen = _with_version(call.arg(3, ANY_VERSION))
                add(key, _write, seen, value, output, call.arg(2, 0), call.arg(4, 0))
            case "get_and_set":
                seen = _with_value(field(output, 1))
                add(key, _write, seen, value, field(output, 0), call.arg(2, 0))
            case "create" | "grow" if output is None:
                add(key, _see, PRESENT)
            case "create":
                add(key, _write, None, value, output, *call.args[2:])
            case "grow":
                add(key, _write, None, value, output, 0, call.arg(2, 0))
            case "replace" if output is None and call.arg(3) is not None:
                add(key, _differs, call.arg(3))
            case "replace" | "touch" if output is None:
                add(key, _see, None)
            case "replace":
                add(key, _write, _with_value(call.arg(3)) or PRESENT, value, output, call.arg(2, 0))
            case "touch":
                add(key, _touch, PRESENT, call.arg(1, 0))
            case "set_many":
                for key, value in call.args[0].items():
                    add(key, _write, UNKNOWN, value, output, call.arg(1, 0))
            case "add" | "folkmoot_add_expiring" | "folkmoot_add_ensuring_expiry":
                ttl = call.arg(2, 0)
                ensured = ttl if call.name == "folkmoot_add_ensuring_expiry" else 0
                add(key, _add, value, field(output, 0), field(output, 1), ttl, ensured or KEEP_TTL)
            case "join":
                name = _member(call, call.arg(2, 0))
                add(name, _write, UNKNOWN, value, field(output, 1), 0, True)
            case "check":
                add(key, _see, _with_version(value))

    def removal(self, call: Call) -> None:
        key, output = call.arg(0), call.output
        match call.name:
            case "delete" | "cut" | "cut_leaf" if output is None:
                self._add(call, key, _see, None)
            case "delete" | "cut_leaf":
                version = call.arg(1, ANY_VERSION)
                seen = PRESENT if version == ANY_VERSION else Entry(version=version)
                self._add(call, key, _remove, seen)
            case "cut":
                self._add(call, key, _remove, PRESENT)
                self._add_range(call, f"{key}/", f"{key}/{_TOP}", _remove, UNKNOWN)
            case "pop":
                self._add(call, key, _remove, _with_value(field(output, 1)))
            case "folkmoot_delete_many":
                keys = dict.fromkeys(call.args[0])
                seen = {len(keys): PRESENT, 0: None}.get(field(output, 1), UNKNOWN)
                for key in keys:
                    self._add(call, key, _remove, seen)
            case "leave" if output:
                self._add(call, _member(call, call.arg(1, 0)), _remove, PRESENT)
            case "delete_prefix" if field(output, 1) == DELETED_AT_ONCE:
                self._add_range(call, key, key + _TOP, _may_remove)
            case "delete_prefix":
                self._add_range(call, key, key + _TOP, _remove, UNKNOWN)
            case "pop_end" if call.is_answered:
                found = None if output[1] is None else output[1:]
                self._nearest(call, "", _TOP, found, _remove, ascends=not call.args[0])
            case name if name in ("clear", "pop_end", DELETED):
                self._add_range(call, "", _TOP, _remove, UNKNOWN)

    def conditional(self, call: Call) -> None:
        if call.name not in _CONDITIONAL:
            return
        key, *ttl, version, value = call.args
        if call.output is None and value is None:
            self._add(call, key, _see, None)
        elif call.output is None:
            self._add(call, key, _differs, value)
        else:
            seen = Entry(
                UNKNOWN if value is None else value, UNKNOWN if version == ANY_VERSION else version
            )
            self._add(call, key, _touch if ttl else _remove, seen, *ttl)

    def computed(self, call: Call) -> None:
        _, key, value, ttl = call.args
        if call.output is not None:  # otherwise the value came too late
            self._add(call, key, _write, _with_version(ANY_VERSION), value, call.output, ttl)

    def refusal(self, call: Call) -> None:
        checks_version = call.name in ("set", "delete", "check", *_CONDITIONAL)
        if call.error == "condition_failed" and checks_version:
            self._add(call, call.args[0], _see, _with_version(call.output))

    def read(self, call: Call) -> None:
        key, output = call.arg(0), call.output
        match call.name:
            case "get":
                self._add(call, key, _see, _with_value(output))
            case "entry":
                self._add(call, key, _see, output and Entry(*output[:2]))
            case "contains":
                self._add(call, key, _see, PRESENT if output else None)
            case "get_many":
                for key, value in zip(call.args[0], output, strict=True):
                    self._add(call, key, _see, _with_value(value))
            case "page" | "folkmoot_entry_page" | "folkmoot_version_page":
                self._page(call)
            case "nearest":
                _, ascends, is_inclusive = call.args
                low, high = "", _TOP
                if key is not None and ascends:
                    low = key if is_inclusive else key + "\0"
                elif key is not None:
                    high = key + "\0" if is_inclusive else key
                self._nearest(call, low, high, output, _see, ascends=ascends)

    def _page(self, call: Call) -> None:
        (prefix, start, stop, *_), (keys, values, *versions, has_more) = call.args, call.output
        for at, key in enumerate(keys):
            if call.name == "page":
                self._add(call, key, _see, Entry(values[at]) if values else PRESENT)
            elif versions:
                self._add(call, key, _see, Entry(values[at], versions[0][at]))
            else:
                self._add(call, key, _see, Entry(*values[at][:2]))
        high = prefix + _TOP if stop is None else min(prefix + _TOP, stop)
        if has_more:
            high = max(keys, default="")
        absent = Operation(call, _see, (None,))
        self.ranges.append(
            KeyRange(max(prefix, start), high, absent, frozenset(keys), finds_absent=True)
        )

    def _nearest(
        self, call: Call, low: str, high: str, found: Any, rule: Rule, *, ascends: bool
    ) -> None:
        """Record that `found` was the first (key, value) in a range, or the last if not `ascends`.

        The keys that the search skipped must be absent. If `found` is None, the range was empty.
        """
        if found is not None:
            key, value = found
            self._add(call, key, rule, Entry(value))
            low, high = (low, key) if ascends else (key + "\0", high)
        self._add_range(call, low, high, _see, None)

    def _add(self, call: Call, key: str, rule: Rule, *args: Any) -> None:
        self.operations[key].append(Operation(call, rule, args))

    def _add_range(self, call: Call, low: str, high: str, rule: Rule, *args: Any) -> None:
        operation = Operation(call, rule, args)
        self.ranges.append(KeyRange(low, high, operation, finds_absent=rule is _see))


def _member(call: Call, request: int) -> str:
    name: str = call.args[0]
    return name if name and not name.endswith("/") else f"{name}{call.session.id}.{request}"
