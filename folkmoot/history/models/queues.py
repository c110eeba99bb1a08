"""The queue: the life of each item, and the order in which items are first delivered.

Pure: no I/O, no clock, no randomness.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from operator import attrgetter
from typing import Any, NamedTuple

from folkmoot.core.protocol.choice import NUMBER_BITS
from folkmoot.history.calls import DELETED, FENCED, UNKNOWN, Call, Resource, Session
from folkmoot.history.models.part import (
    Part,
    becomes,
    equals,
    field,
    fits,
    perhaps,
    session_end,
    ttl_end,
)

ABSENT, READY, DONE = "not put", "ready", "acknowledged"
"""The states of an item. While it is worked on, its state is the worker's token."""
_PUTS_WITH_RULES = "folkmoot_put", "folkmoot_put_keeping"


class Delivery(NamedTuple):
    """One delivery of a queue item to a worker."""

    call: Call
    token: int
    item: int
    value: Any


def _delivery(take: Call) -> Delivery | None:
    if take.event:
        token, item, _, value, *_ = take.event.output[1]  # an event leaves a long value out
        return Delivery(take.event, token, item, UNKNOWN if value is None else value)
    if take.is_answered and take.output[0]:
        token, item, _, value, *_ = take.output
        return Delivery(take, token, item, value)
    return None


def _deliveries(resource: Resource) -> tuple[list[Delivery], list[Delivery]]:
    """Return two lists: the deliveries, and the responses that repeated a delivery to a lease."""
    found: tuple[list[Delivery], list[Delivery]] = [], []
    seen = set()
    for call in sorted(resource.effective("take", "folkmoot_take"), key=attrgetter("granted_at")):
        if one := _delivery(call):
            key = call.session, one.token, one.item
            found[call.session.is_lease and key in seen].append(one)
            seen.add(key)
    return found


def _move(state: object, before: object, after: object, is_right: bool = True) -> Iterator[object]:
    if state == before and is_right:
        yield after


def queue(resource: Resource) -> Iterator[Part]:
    """Model a queue: items go out in order, to one worker at a time, and never after an ack."""
    yield _order(resource)
    deliveries, repetitions = _deliveries(resource)
    puts = {call.output: call for call in resource.effective("put") if call.is_answered}
    possible = {call.args[0] for call in resource.effective("put") if not call.is_answered}
    # `folkmoot_put` may return the ID of an earlier item, so its own value proves nothing.
    possible |= {call.args[0] for call in resource.effective(*_PUTS_WITH_RULES)}
    items: dict[int, Part] = {}
    for number, put in puts.items():
        items[number] = Part(f"item {number}", [ABSENT], _describe)
        items[number].add(put, _move, ABSENT, READY)
    for call, token, number, value in deliveries:
        values = [puts[number].args[0]] if number in puts else possible
        is_old = number not in puts and not resource.is_new
        was_put = is_old or any(fits(value, one) for one in values)
        item = items.setdefault(number, Part(f"item {number}", [READY], _describe))
        item.add(call, _move, READY, token, was_put, rank=token)
        item.add(session_end(call, ttl_end(call, call.arg(2))), _move, token, READY)
    for call, token, number, _ in repetitions:
        items[number].add(call, _move, token, token, rank=token + 1)
    for call in resource.effective(*_PUTS_WITH_RULES):
        if call.is_answered and call.output in items:
            items[call.output].add(call, _move, READY, READY)
    by_token = {one.token: one for one in deliveries}
    by_request: defaultdict[tuple[Session, int], list[Delivery]] = defaultdict(list)
    for delivery in deliveries:
        by_request[delivery.call.session, delivery.call.args[0]].append(delivery)
    for call in resource.effective("ack", "folkmoot_ack", "nack", FENCED):
        if one := by_token.get(call.args[0]):
            after = {"nack": READY, FENCED: one.token}.get(call.name, DONE)
            items[one.item].add(call, _move, one.token, after)
    for call in resource.effective("withdraw"):
        for one in by_request[call.session, call.args[0]] if call.output else ():
            # If the request was reused, this may have withdrawn another delivery, or only a wait.
            is_reused = call.session.is_lease or one.call.is_provisional
            items[one.item].add(perhaps(call) if is_reused else call, _move, one.token, READY)
    for call in resource.effective("revoke"):
        if call.output and call.args[0] in items:
            items[call.args[0]].add(call, _revoke, call.arg(4, 0))
    yield from items.values()
    if resource.effective("folkmoot_pause"):
        yield _pauses(resource, deliveries)


def _pauses(resource: Resource, deliveries: list[Delivery]) -> Part:
    """Return the part that checks that a paused queue delivers nothing."""
    part = Part("pause", [False] if resource.is_new else [False, True], "paused: {}".format)
    for call in resource.effective("folkmoot_pause", DELETED):
        part.add(call, becomes, call.name != DELETED and call.args[0])
    for one in deliveries:
        if not one.call.session.is_lease:  # a lease's response may repeat an earlier delivery
            part.add(one.call, equals, False)
    return part


def _revoke(state: object, token: int) -> Iterator[object]:
    """Return a running job to the queue.

    A job that the model considers ready can be revoked too: the response that delivered it may have
    been lost.
    """
    if state == READY or (type(state) is int and token in (0, state)):
        yield READY


def _describe(state: object) -> str:
    return f"worked on under token {state}" if type(state) is int else str(state)


# The state for the order check is a bit set of the items that await their first delivery. The item
# with the lowest bit must be delivered next.


def _put(waiting: int, place: int) -> Iterator[int]:
    yield waiting | 1 << place


def _discard(waiting: int, place: int) -> Iterator[int]:
    yield waiting & ~(1 << place)


def _deliver(waiting: int, place: int) -> Iterator[int]:
    if not waiting & (1 << place) - 1:
        yield from _discard(waiting, place)


def _deliver_first(waiting: int) -> Iterator[int]:
    yield waiting & waiting - 1


def _order(resource: Resource) -> Part:
    """Return the part that checks the order of first deliveries.

    Items with a delay or a key are excluded, because later items may overtake them.
    """
    puts = [one for one in resource.effective("put") if one.is_answered and not any(one.args[2:])]
    puts.sort(key=lambda put: (-put.arg(1, 0), put.output))
    places = {put.output: place for place, put in enumerate(puts)}

    def describe(waiting: int) -> str:
        first = (waiting & -waiting).bit_length() - 1
        return f"item {puts[first].output} is next" if waiting else "no item waits"

    part = Part("order", [0], describe)
    for put in puts:
        part.add(put, _put, places[put.output])
    withdrawn = {
        (call.session, call.args[0])
        for call in resource.effective("withdraw")
        if call.is_answered and not call.session.is_lease
    }
    # A pause, or an item that is about to be deleted as expired, holds up the ready items.
    may_be_held_up = resource.effective("folkmoot_pause") or any(
        call.args[5] for call in resource.effective(*_PUTS_WITH_RULES)
    )
    for call in resource.effective("take", "folkmoot_take"):
        request, one = call.args[0], _delivery(call)
        # Nonzero if the take is part of a `wait_any`, which may already have finished.
        is_one_of_several = request >> NUMBER_BITS
        if field(call.output, 0) == 0 and not (is_one_of_several or may_be_held_up):
            part.add(call, equals, 0)
        if one is None:
            still_waits = call.arg(1, True) and (call.session, request) not in withdrawn
            if still_waits or not call.is_answered:
                part.add(perhaps(call), _deliver_first)
        elif one.item in places and call.session.is_lease and not call.event:
            # The response may only repeat an earlier delivery, so its order is not checked.
            part.add(call, _discard, places[one.item], rank=one.token)
        elif one.item in places:
            part.add(one.call, _deliver, places[one.item], rank=one.token)
    for call in resource.effective("discard", "discard_dead"):
        if call.output and call.arg(0) in places:
            part.add(call, _discard, places[call.args[0]])
    for call in resource.effective(DELETED):
        part.add(call, becomes, 0)
    return part
