"""Checks that a rejected transaction leaves no trace in the replicated state.

Comparing replicas cannot show this, because all of them would keep the same trace. One more server
therefore applies a log in which each rejected transaction is replaced by one that does nothing. The
replacement has the same length, so that log indexes and sequence numbers stay the same.
"""

from collections import Counter, deque
from collections.abc import Iterator, Set
from typing import Any, NamedTuple

import attrs

from folkmoot.core.errors import Overloaded
from folkmoot.core.protocol.batch import (
    COMMANDS_HEADER,
    Batch,
    Group,
    Kind,
    decode_batch,
    encode_batch,
)
from folkmoot.core.protocol.client_frames import (
    DIRECTORY,
    REQUIRE,
    decode_operations,
    encode_commands,
)
from folkmoot.core.state.apply_results import Applied
from folkmoot.core.state.multiplexer import Multiplexer
from folkmoot.core.state.resources.directory import TOGETHER
from tests.support.core.histories import LIMITS, REGISTRY, Then, due

TRACE = "a rejected transaction left a trace"
"""Begins the message of every failed comparison."""
OMITTED = "rejected transaction left out"
EXEMPT = "rejected transaction exempt from the comparison"


class Outcome(NamedTuple):
    """A command's result, or the code and message of its error."""

    value: Any
    error: str | None


class Transaction(NamedTuple):
    """A transaction that was committed or rejected."""

    session_id: int
    index: int
    """The log index of its marker."""
    operations: list[list[Any]]
    rejected_at: int | None
    """The position of the command that was rejected, or None if it was committed."""

    @property
    def indexes(self) -> range:
        """The log indexes of its marker and its commands."""
        return range(self.index, self.index + 1 + len(self.operations))


def outcomes_of(applied: Applied) -> dict[int, Outcome]:
    """Return the outcomes by log index. A retry repeats the outcome under its original index."""
    found = {}
    for results in applied.results:
        # The message of Overloaded has the size of the cached results, including rejections.
        errors = {
            offset: code if code == Overloaded.code else f"{code}: {message}"
            for offset, code, message, *_ in results.errors or ()
        }
        first = results.index - len(results.values) + 1
        for offset, value in enumerate(results.values):
            found[first + offset] = Outcome(value, errors.get(offset))
    return found


def frames_of(batch: Batch) -> Iterator[tuple[int, int, list[list[Any]]]]:
    """Yield the first log index, the session ID and the commands of each client frame."""
    index = batch.first_index
    for group in batch.groups:
        if group.kind == Kind.COMMANDS:
            yield (
                index,
                COMMANDS_HEADER.unpack_from(group.payload)[0],
                decode_operations(group.payload),
            )
        index += group.count


def transactions_of(batch: Batch, outcomes: dict[int, Outcome]) -> Iterator[Transaction]:
    """Yield a batch's transactions, except for retries and those in frames that were refused."""
    for first, session_id, operations in frames_of(batch):
        for at, (reference, name, args, *_) in enumerate(operations):
            marker = outcomes.get(first + at)
            if (reference, name) == (DIRECTORY, TOGETHER) and marker and marker.error is None:
                commands = operations[at + 1 : at + 1 + args[0]]
                yield Transaction(session_id, first + at, commands, marker.value)


class WithoutRejections:
    """A server that follows `original`, but never sees the transactions that it rejected.

    There are two exemptions, whose transactions stay in the log:

    - A rejected write makes its resource count towards the writer's bytes quota
      (`Quotas._check_bytes`), and old logs must replay that way.
    - The arguments of a proxy become the resource's settings even if its write is then rejected.

    `seen` counts the omitted and the exempt transactions.
    """

    def __init__(self, original: Multiplexer, seen: Counter[str]) -> None:
        self._original = original
        self._seen = seen
        self._mux = Multiplexer(REGISTRY, LIMITS)
        self._omitted: set[int] = set()
        """The log indexes of all transactions that were replaced."""
        self._rebound: set[int] = set()
        """The log indexes at which arguments changed a resource's settings in `original`."""
        arguments = original.directory.arguments
        bind = arguments.bind

        def bind_and_note(context: Any, resource: Any, *rest: Any) -> None:
            before = resource.config
            bind(context, resource, *rest)
            if resource.config != before:
                self._rebound.add(context.index)

        arguments.bind = bind_and_note

    def follow(self, then: Then) -> None:
        """Apply the batch that `original` has just applied, and compare the two servers."""
        batch, expected = decode_batch(then.data), outcomes_of(then.applied)
        for transaction in transactions_of(batch, expected):
            if transaction.rejected_at is None:
                continue
            if transaction.index in self._rebound or self._has_bytes_quota(transaction.session_id):
                self._seen[EXEMPT] += 1
            else:
                self._seen[OMITTED] += 1
                self._omitted.update(transaction.indexes)
        found = outcomes_of(self._mux.apply(_emptied(batch, self._omitted)))
        for index in sorted((found.keys() | expected.keys()) - self._omitted):
            without, original = found.get(index), expected.get(index)
            assert without == original, f"{TRACE}: {original} at {index} instead of {without}"
        is_same = _state_without_results(self._mux) == _state_without_results(self._original)
        assert is_same, f"{TRACE}: another state at {batch.last_index}"

    def _has_bytes_quota(self, session_id: int) -> bool:
        # This server is one batch behind, so it still has a session that ended in the batch.
        identity = self._mux.sessions.holder(session_id).identity
        return "bytes" in self._original.sessions.policy.quota_of(identity)


def _emptied(batch: Batch, indexes: Set[int]) -> Batch:
    """Return the batch with the commands of the transactions at `indexes` replaced by no-ops."""
    groups, first = [], batch.first_index
    for group in batch.groups:
        payload = group.payload
        if group.kind == Kind.COMMANDS:
            operations = decode_operations(payload)
            for at, operation in enumerate(operations):
                if first + at in indexes and operation[:2] != [DIRECTORY, TOGETHER]:
                    operations[at] = [DIRECTORY, REQUIRE, []]
            payload = encode_commands(*COMMANDS_HEADER.unpack_from(payload), operations)
        groups.append(Group(group.kind, group.count, payload))
        first += group.count
    return decode_batch(encode_batch(batch.term, batch.first_index, batch.log_time, groups).data)


def _state_without_results(mux: Multiplexer) -> list[Any]:
    """Return the state, including pending events, but not the results that sessions have cached."""
    sessions = (*mux.sessions, *mux.sessions.leaving.values(), *mux.sessions.leases)
    return [
        mux.directory.snapshot(),
        mux.deadlines.snapshot(),
        due(mux),
        [attrs.evolve(session, results=deque()).snapshot() for session in sessions],
    ]
