"""Barriers: nobody passes before enough have come, nor goes on before all have left.

Pure: no I/O, no clock, no randomness.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, NamedTuple

from folkmoot.history.calls import DELETED, UNKNOWN, Resource
from folkmoot.history.models.part import Part, becomes, equals, fits, perhaps, session_end


class Gate(NamedTuple):
    """How many have come and may still wait, and the log index at which it last opened."""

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
    """Each round uses up as many arrivals as there are parties."""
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
            part.add(perhaps(call), _arrive)  # it may have passed, and died before it heard so
    yield part


Inside = frozenset[tuple[int, int]]
"""Session and request of each party."""


def _enter(inside: Inside, session: int, request: int) -> Iterator[Inside]:
    yield inside | {(session, request)}


def _leave(inside: Inside, session: int, request: Any) -> Iterator[Inside]:
    yield frozenset(one for one in inside if not (one[0] == session and fits(one[1], request)))


def double_barrier(resource: Resource) -> Iterator[Part]:
    """Entering is a barrier; leaving returns only when nobody is inside."""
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
