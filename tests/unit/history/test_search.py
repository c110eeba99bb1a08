"""The search, held against one that tries every permutation."""

from __future__ import annotations

import itertools
from collections import Counter
from collections.abc import Iterator, Sequence
from random import Random

import pytest

from folkmoot.history.calls import NEVER
from folkmoot.history.models.part import becomes, equals
from folkmoot.history.search import NODE_BYTES, Operation, Rule, Verdict, search
from tests.support.history.stories import operation


def swap(state: int, old: int, new: int) -> Iterator[int]:
    if state == old:
        yield new


def add(state: int, amount: int) -> Iterator[int]:
    yield state + amount


def may_become(state: int, new: int) -> Iterator[int]:
    yield from (state, new)


def drawn(random: Random) -> list[Operation]:
    rules: list[Rule] = [becomes, equals, equals, swap, add, may_become]
    operations = []
    for _ in range(random.randint(1, 6)):
        rule, began = random.choice(rules), random.randrange(8)
        ended = NEVER if random.random() < 0.3 else began + random.randrange(6)
        args = [random.randrange(3) for _ in range(2 if rule is swap else 1)]
        operations.append(operation(began, ended, rule, *args, index=random.randrange(3)))
        operations[-1].call.session = random.choice(operations).call.session
    return operations


def is_legal(order: Sequence[Operation], *, in_log_order: bool) -> bool:
    if any(late.call.ended < early.call.began for early, late in itertools.combinations(order, 2)):
        return False
    positions = [(one.call.index, one.call.is_read) for one in order if one.call.is_answered]
    states = {0}
    for one in order:
        states = {after for state in states for after in one.rule(state, *one.args)}
    return bool(states) and (not in_log_order or positions == sorted(positions))


def brute_force(operations: list[Operation], *, in_log_order: bool) -> bool:
    answered = [one for one in operations if one.call.is_answered]
    optional = [one for one in operations if not one.call.is_answered]
    return any(
        is_legal(order, in_log_order=in_log_order)
        for count in range(len(optional) + 1)
        for chosen in itertools.combinations(optional, count)
        for order in itertools.permutations([*answered, *chosen])
    )


@pytest.mark.slow
@pytest.mark.parametrize("in_log_order", [False, True])
def test_brute_force_agrees(in_log_order: bool) -> None:
    verdicts: Counter[Verdict] = Counter()
    for seed in range(3000):
        operations = drawn(Random(seed))
        result = search([0], operations, in_log_order=in_log_order)
        exists = brute_force(operations, in_log_order=in_log_order)
        assert result.verdict is (Verdict.LINEARIZABLE if exists else Verdict.VIOLATION), seed
        order = [one for one, _ in result.order]
        assert len(set(order)) == len(order)
        assert is_legal(order, in_log_order=in_log_order)
        left = {one for one in operations if one.call.is_answered} - set(order)
        assert not left if exists else result.stuck in left
        verdicts[result.verdict] += 1
    assert min(verdicts.values()) > 800


def verdict_within(nodes: int, operations: list[Operation]) -> Verdict:
    return search([0], operations, bytes_max=nodes * NODE_BYTES).verdict


def test_a_correct_history_takes_one_step_for_each_operation_however_concurrent() -> None:
    operations = [operation(0, 2000 - n, swap, n, n + 1, index=n) for n in range(1000)]
    assert verdict_within(1100, operations) is Verdict.LINEARIZABLE


def test_one_lost_answer_among_many_concurrent_calls_is_found_quickly() -> None:
    operations = [operation(0, NEVER, becomes, -1), operation(0, 9, swap, -1, 0)]
    operations += [operation(0, 9, becomes, n, index=n) for n in range(1, 60)]
    assert verdict_within(200, operations) is Verdict.LINEARIZABLE


@pytest.mark.parametrize(
    "many",
    [
        [operation(0, NEVER, becomes, n) for n in range(60)],
        [operation(0, NEVER, add, 1) for _ in range(60)],
        [operation(0, 1, equals, 0) for _ in range(60)],
    ],
    ids=["unknown writes", "unknown increments", "reads"],
)
def test_the_search_does_not_try_every_subset_of_concurrent_operations(
    many: list[Operation],
) -> None:
    assert verdict_within(100, [*many, operation(2, 3, equals, -1)]) is Verdict.VIOLATION


def test_the_pipeline_of_a_killed_client_is_tried_in_its_order() -> None:
    sent = [operation(0, NEVER, add, 1 << n) for n in range(60)]
    for one in sent:
        one.call.session = sent[0].call.session
    read = operation(2, 3, equals, (1 << 40) - 1)
    assert verdict_within(200, [*sent, read]) is Verdict.LINEARIZABLE


def test_giving_up_is_no_pass() -> None:
    hard = [*(operation(0, NEVER, add, 1 << n) for n in range(12)), operation(2, 3, equals, -1)]
    assert verdict_within(1000, hard) is Verdict.UNDECIDED
    assert search([0], hard, should_stop=lambda: True).verdict is Verdict.UNDECIDED
    assert search([0], hard).verdict is Verdict.VIOLATION


def test_a_stale_read_is_named_with_the_write_that_it_has_missed() -> None:
    write, read = operation(0, 1, becomes, 7, index=5), operation(2, 3, equals, 0, index=4)
    result = search([0], [write, read])
    assert (result.order, result.stuck, result.overtaken) == ([(write, 7)], read, None)
    result = search([0], [write, read], in_log_order=True)
    assert (result.state, result.stuck, result.overtaken) == (0, read, write)
