"""Models of the barrier and the double barrier.

No party passes until enough parties have arrived. At a double barrier, no party finishes leaving
until all have left.

Pure: no I/O, no clock, no randomness.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, NamedTuple

from folkmoot.history.calls import DELETED, UNKNOWN, Resource
from folkmoot.history.models.part import Part, becomes, equals, fits, perhaps, session_end


class Gate(NamedTuple):
    """A barrier's state: how many parties may be waiting, and the log index of its last opening."""

    waiting: int = 0
    opened_at: int = 0


def _arrive(gate: Gate) -> Iterator[Gate]:
    yield Gate(gate.waiting + 1, gate.opened_at)


def _pass(gate: Gate, parties: int, index: int) -> Iterator[Gate]:
    if index == gate.opened_at:
        yield gate
    elif gate.waiting >= parties:
        yield Gate(gate.waiting - parties, index)


def barrier(resource: Resource) -> Iterator[Part]:
    """Model a barrier: each opening consumes `parties` arrivals.

    A barrier that predates the recording is not checked.
    """
    if not resource.is_new:
        return
    part, parties = Part("", [Gate()]), min(resource.settings("parties", 1))
    withdrawn = {
        (call.session, call.args[0])
        for call in resource.effective("withdraw")
        if call.output is True
    }
    for call in resource.effective("wait", "enter"):
        end = call.end_of_wait
        if end is not None and end.output[0] is not None:  # None: the barrier was broken
            part.add(call, _arrive)
            part.add(end, _pass, parties, end.index, rank=1)
        elif end is None and (call.session, call.args[0]) not in withdrawn:
            # The client may have passed the barrier, and died before it received the event.
            part.add(perhaps(call), _arrive)
    yield part


Inside = frozenset[tuple[int, int]]
"""The (session ID, request number) of each party that is inside a double barrier."""


def _enter(inside: Inside, session: int, request: int) -> Iterator[Inside]:
    yield inside | {(session, request)}


def _leave(inside: Inside, session: int, request: Any) -> Iterator[Inside]:
    yield frozenset(one for one in inside if not (one[0] == session and fits(one[1], request)))


def double_barrier(resource: Resource) -> Iterator[Part]:
    """Model a double barrier: `enter` acts as a barrier, and `leave` waits until all have left."""
    yield from barrier(resource)
    nobody: Inside = frozenset()
    part = Part("leaving", [nobody], lambda inside: f"{len(inside)} inside")
    entered = {}
    for call in resource.effective("enter"):
        if call.event:
            entered[call.session] = call
            part.add(call.event, _enter, call.session.id, call.args[0], rank=2)
    for call in entered.values():
        part.add(session_end(call), _leave, call.session.id, UNKNOWN)
    for call in resource.effective("abandon"):
        part.add(call, _leave, call.session.id, call.args[0])
    for call in resource.effective("leave"):
        part.add(call, _leave, call.session.id, call.arg(1) or UNKNOWN)
        if end := call.end_of_wait:
            part.add(end, equals, nobody, rank=1)
    for call in resource.effective(DELETED):
        part.add(call, becomes, nobody)
    yield part
