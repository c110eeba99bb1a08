"""Edges of the search that mutation testing has asked for."""

from __future__ import annotations

import sys

from folkmoot.history.models.part import becomes, equals
from folkmoot.history.search import NODE_BYTES, Verdict, search
from tests.support.history.stories import operation


def test_a_state_counts_towards_the_limit_on_memory() -> None:
    reads, needed = [operation(0, 1, equals, 0)], NODE_BYTES + sys.getsizeof(0)
    assert search([0], reads, bytes_max=needed).verdict is Verdict.LINEARIZABLE
    assert search([0], reads, bytes_max=needed - 1).verdict is Verdict.UNDECIDED


def test_a_call_that_ends_as_another_begins_was_not_overtaken() -> None:
    write, read = operation(0, 1, becomes, 7, index=5), operation(1, 2, equals, 9, index=4)
    result = search([0], [write, read], in_log_order=True)
    assert (result.stuck, result.overtaken) == (read, None)
