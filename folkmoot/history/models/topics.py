"""The topic: a sequence of messages that only grows, and cursors into it.

Pure: no I/O, no clock, no randomness.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterator
from typing import Any, NamedTuple

from folkmoot.history.calls import DELETED, UNKNOWN, Call, Resource
from folkmoot.history.models.part import Part, becomes, equals, fits


class Head(NamedTuple):
    """A topic's newest observed revision, and whether a publish of unknown outcome followed it."""

    revision: int = 0
    has_unseen: bool = False


def _publish(head: Head, revision: Any) -> Iterator[Head]:
    if revision is UNKNOWN:
        yield Head(head.revision, has_unseen=True)
    elif revision > head.revision:
        yield Head(revision)


def _read(head: Head, revision: int, is_page_right: bool) -> Iterator[Head]:
    is_newest = revision == head.revision or (head.has_unseen and revision > head.revision)
    if is_newest and is_page_right:
        yield Head(revision)


class _Published:
    """All messages of a history, to compare pages with."""

    def __init__(self, resource: Resource) -> None:
        calls = resource.effective("publish")
        self._known = {call.output: call.args[0] for call in calls if call.is_answered}
        self._possible = {call.args[0] for call in calls if not call.is_answered}
        self._revisions = sorted(self._known)
        self._is_complete = resource.is_new
        self._was_deleted = bool(resource.effective(DELETED))

    def agrees_with(self, read: Call) -> bool:
        """Tell whether a page has what was published, in order, without gap or repetition."""
        floor, head, page = read.output
        after, revisions = max(read.args[0], floor), [revision for revision, _, _ in page]
        if revisions != sorted({one for one in revisions if after < one <= head}):
            return False
        if self._was_deleted:
            after = min(revisions, default=head)
        begin = bisect_right(self._revisions, after)
        end = bisect_right(self._revisions, max(revisions, default=head))
        has_all = set(self._revisions[begin:end]) <= set(revisions)
        return has_all and all(self._has(revision, value) for revision, _, value in page)

    def _has(self, revision: int, value: object) -> bool:
        if revision in self._known:
            return bool(self._known[revision] == value)
        return value in self._possible or not self._is_complete


class Cursor(NamedTuple):
    """A cursor's state: the latest consumer's token, and the highest acknowledged revision."""

    token: int = 0
    acknowledged: Any = UNKNOWN


def _consume(cursor: Cursor, token: int, acknowledged: int) -> Iterator[Cursor]:
    if token > cursor.token and fits(cursor.acknowledged, acknowledged):
        yield Cursor(token, acknowledged)


def _acknowledge(cursor: Cursor, token: int, revision: int, output: Any) -> Iterator[Cursor]:
    if token == cursor.token and fits(max(cursor.acknowledged, revision), output):
        yield Cursor(token, max(cursor.acknowledged, revision))


def topic(resource: Resource) -> Iterator[Part]:
    """Yield a part for the messages, one for each cursor, and one for each sequential read."""
    messages, published = Part("", [Head(has_unseen=not resource.is_new)]), _Published(resource)
    for call in resource.effective("publish"):
        messages.add(call, _publish, call.output)
    for call in resource.effective("read"):
        floor, head, _ = call.output
        # Skip reads of an empty topic that is removed when idle: it may have been recreated.
        if floor < head or 1 not in resource.settings("remove_idle", 0):
            messages.add(call, _read, head, published.agrees_with(call))
    cursors: dict[str, Part] = {}
    for call in resource.effective("consume", "resume", "acknowledge", "delete_cursor"):
        cursor = cursors.setdefault(call.args[0], Part(f"cursor {call.args[0]!r}", [Cursor()]))
        if call.name == "acknowledge":
            cursor.add(call, _acknowledge, *call.args[1:], call.output)
        elif call.name == "delete_cursor":
            cursor.add(call, becomes, Cursor())
        elif (end := call.end_of_wait) and end.output[0]:
            cursor.add(end, _consume, *end.output, rank=end.output[0])
    for call in resource.effective(DELETED):
        messages.add(call, becomes, Head())
        for cursor in cursors.values():
            cursor.add(call, becomes, Cursor())
    yield from (messages, *cursors.values())
    for page in resource.pages:  # even a stale page must have no gaps
        part = Part("a page that was read back", [True], lambda _: "other messages were published")
        part.add(page, equals, published.agrees_with(page))
        yield part
