"""The linearizability check: is there an order of these operations that their model allows?

Pure: no I/O, no clock, no randomness.

This is Wing and Gong's search, with Lowe's memoization of (operations applied, state). Three
optimizations keep it fast, and none of them changes a verdict:

* The search tries the log order first, and then the orders that deviate least from it. A correct
  history thus takes one step per operation, however many were concurrent.
* An operation with an unknown outcome is *optional*: it may take effect at any time after its call,
  or never. A path is pruned if another path reached the same point with a subset of its optional
  operations. Among equal optional operations, only the earliest is tried. A series of them from one
  session counts as one deviation, because a killed client leaves such a series.
* A read that matches the state is applied at once, since delaying it cannot help other operations.
"""

from __future__ import annotations

import enum
import heapq
import itertools
import sys
from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from operator import attrgetter
from typing import Any, NamedTuple

import attrs

from folkmoot.history.calls import NEVER, Call, Session

Rule = Callable[..., Iterable[Any]]
"""A model's transition function: `rule(state, *args)` yields each possible next state, or nothing
if the operation is impossible in `state`.
"""
BYTES_MAX = 1 << 30
NODE_BYTES = 600
"""The estimated memory of one search node, excluding its state."""


@attrs.define(eq=False)
class Operation:
    """One step of a model, which takes effect atomically between its call's start and end."""

    call: Call
    rule: Rule
    args: tuple[Hashable, ...] = ()
    rank: int = 0
    """Among operations with the same log position, the search tries lower ranks first."""

    @property
    def position(self) -> tuple[int, bool]:
        """Its place in the log. A read at an index comes after that entry."""
        return self.call.index, self.call.is_read


class Verdict(enum.IntEnum):
    """The outcome of a check; the greater, the worse."""

    LINEARIZABLE = 0
    UNDECIDED = 1
    VIOLATION = 2


@attrs.frozen
class Result:
    """A verdict, and the longest order that was found."""

    verdict: Verdict
    order: list[tuple[Operation, Any]]
    """Each operation with the state after it."""
    state: Any
    """The state at the end of that order."""
    stuck: Operation | None = None
    """The operation that had to come next, but that the search could not add to the order."""
    overtaken: Operation | None = None
    """An operation that returned before `stuck` was called, but comes later in the log."""


class _Node(NamedTuple):
    """A search node: an ordering of some of the operations, and the state that results from it."""

    first: int
    """The index of the first answered operation that this ordering does not include yet."""
    ahead: int
    """Bit n is set if this ordering includes answered operation `first + n`."""
    used: int
    """Bit n is set if this ordering includes optional operation n."""
    state: Hashable
    guesses: int = 0
    """The number of optional operations used. A series from one session counts as one."""
    last: Operation | None = None
    parent: _Node | None = None

    @property
    def answered(self) -> int:
        return self.first + self.ahead.bit_count()


def search(
    starts: Iterable[Hashable],
    operations: Sequence[Operation],
    *,
    in_log_order: bool = False,
    should_stop: Callable[[], bool] = lambda: False,
    bytes_max: int = BYTES_MAX,
) -> Result:
    """Search for a valid order of the operations, starting from any state in `starts`.

    With `in_log_order`, the order must also agree with the log indexes in the responses.
    """
    return _Search(operations, in_log_order=in_log_order).run(starts, should_stop, bytes_max)


class _Search:
    def __init__(self, operations: Sequence[Operation], *, in_log_order: bool) -> None:
        answered = [one for one in operations if one.call.is_answered]
        optional = [one for one in operations if not one.call.is_answered]
        self._answered = sorted(answered, key=attrgetter("position", "rank", "call.ended"))
        self._optional = sorted(optional, key=attrgetter("call.began"))
        self._first_call = _minima_from([one.call.began for one in self._answered])
        self._first_return = _minima_from([one.call.ended for one in self._answered])
        self._in_log_order = in_log_order
        self._seen: dict[Hashable, list[int]] = {}
        self._bytes = 0
        self._queue: list[tuple[int, int, bool, _Node]] = []
        self._serial = itertools.count()

    def run(
        self, starts: Iterable[Hashable], should_stop: Callable[[], bool], bytes_max: int
    ) -> Result:
        roots = [_Node(0, 0, 0, state) for state in starts]
        best = roots[0]
        self._visit(roots)
        while self._queue:
            _, _, deviates, node = heapq.heappop(self._queue)
            if node.first == len(self._answered):
                return Result(Verdict.LINEARIZABLE, _order(node), node.state)
            if node.answered > best.answered:
                best = node
            if self._bytes > bytes_max or should_stop():
                return self._failure(Verdict.UNDECIDED, best)
            if deviates:
                self._visit(self._deviations(node))
                continue
            following = self._take(node, 0, self._deadline(node))
            self._visit(following)
            is_read = self._answered[node.first].call.is_read
            if not (is_read and any(one.state == node.state for one in following)):
                self._enqueue(node, deviates=True)
        return self._failure(Verdict.VIOLATION, best)

    def _visit(self, nodes: Iterable[_Node]) -> None:
        for node in nodes:
            ways = self._seen.setdefault((node.first, node.ahead, node.state), [])
            if all(used & ~node.used for used in ways):
                ways.append(node.used)
                self._bytes += NODE_BYTES + _size_bytes(node.state)
                self._enqueue(node, deviates=False)

    def _enqueue(self, node: _Node, *, deviates: bool) -> None:
        cost = node.ahead.bit_count() + node.guesses + deviates - node.first
        heapq.heappush(self._queue, (cost, -next(self._serial), deviates, node))

    def _deadline(self, node: _Node) -> float:
        """Return the earliest return time of the remaining operations.

        An operation that was called after this time cannot come next.
        """
        width = node.ahead.bit_length()
        deadline = self._first_return[node.first + width]
        for offset in range(width):
            if not node.ahead >> offset & 1:
                deadline = min(deadline, self._answered[node.first + offset].call.ended)
        return deadline

    def _take(self, node: _Node, offset: int, deadline: float) -> list[_Node]:
        """Return the nodes that result from applying answered operation `node.first + offset`
        next.
        """
        operation = self._answered[node.first + offset]
        if node.ahead >> offset & 1 or operation.call.began > deadline:
            return []
        first, ahead = node.first, node.ahead | 1 << offset
        while ahead & 1:
            first, ahead = first + 1, ahead >> 1
        states = operation.rule(node.state, *operation.args)
        return [
            _Node(first, ahead, node.used, state, node.guesses, operation, node) for state in states
        ]

    def _deviations(self, node: _Node) -> Iterator[_Node]:
        """Yield the nodes that result from applying any operation but the next one in log order."""
        deadline, position = self._deadline(node), self._answered[node.first].position
        at = node.first + 1
        while self._first_call[at] <= deadline:
            if self._in_log_order and self._answered[at].position != position:
                break
            yield from self._take(node, at - node.first, deadline)
            at += 1
        yield from self._guesses(node, deadline)

    def _guesses(self, node: _Node, deadline: float) -> Iterator[_Node]:
        """Yield the nodes that result from one optional operation, or a series from one session."""
        tried = set()
        runs: dict[Session, _Node] = {}
        for number, operation in enumerate(self._optional):
            if operation.call.began > deadline:
                break
            if node.used >> number & 1:
                continue
            session, step = operation.call.session, (operation.rule, operation.args)
            origins = [] if step in tried else [node]
            origins += [runs[session]] if session in runs else []
            tried.add(step)
            for origin in origins:
                used = origin.used | 1 << number
                for state in operation.rule(origin.state, *operation.args):
                    runs[session] = _Node(
                        node.first, node.ahead, used, state, node.guesses + 1, operation, origin
                    )
                    yield runs[session]

    def _failure(self, verdict: Verdict, best: _Node) -> Result:
        behind = enumerate(self._answered[best.first :])
        remaining = [one for offset, one in behind if not best.ahead >> offset & 1]
        overdue = min(remaining, key=attrgetter("call.ended"))
        stuck = remaining[0] if self._in_log_order else overdue
        overtaken = overdue if overdue.call.ended < stuck.call.began else None
        return Result(verdict, _order(best), best.state, stuck, overtaken)


def _size_bytes(state: Any) -> int:
    fields = state if hasattr(state, "_fields") else ()
    return sum(map(sys.getsizeof, (state, *fields)))


def _minima_from(times: list[float]) -> list[float]:
    """Return `min(times[i:])` for each index i, followed by `NEVER`."""
    return list(itertools.accumulate(reversed(times), min, initial=NEVER))[::-1]


def _order(node: _Node | None) -> list[tuple[Operation, Any]]:
    order = []
    while node is not None and node.last is not None:
        order.append((node.last, node.state))
        node = node.parent
    return order[::-1]
