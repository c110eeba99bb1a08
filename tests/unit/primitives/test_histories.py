"""Each primitive's machine in random histories, beside one that is restored on the way."""

from collections.abc import Callable
from random import Random
from typing import Any

import pytest

from folkmoot.core.protocol.choice import NUMBER_BITS
from folkmoot.core.state.machine import Machine
from folkmoot.primitives import BUILTIN_MACHINES
from folkmoot.primitives.messaging.queue_machine import QueueMachine
from folkmoot.testing import check_machine
from tests.support.low_bounds import LIMITS, PORTIONS, lowered
from tests.support.primitives.harness import Twins
from tests.support.sampling import scaled
from tests.support.tables import TABLES, Operation

pytestmark = pytest.mark.slow

STEPS = scaled(150, 500)
STEPS_AT_BOUNDS = scaled(120, 200)
CASES = [
    pytest.param(machine, config, id=f"{machine.type_name}-{number}")
    for machine in BUILTIN_MACHINES
    for number, config in enumerate(TABLES[machine.type_name].configs)
]


@pytest.fixture(autouse=True)
def _queue_may_forget_its_expired_count(monkeypatch):
    """An idle queue is removed with that count, so that abandoned queues do not accumulate."""
    idle = QueueMachine.idle
    monkeypatch.setattr(QueueMachine, "idle", lambda self: idle(self) and not self._expired)


def fits(rule, value):
    """Check the type first: wording a fault for every mismatch dominates the run time."""
    return (rule.kinds is None or type(value) in rule.kinds) and rule.fault(value) is None


def with_queries(machine: type[Machine]) -> Callable[[Random, int], list[Operation]]:
    """Add each query to the table's commands, with arguments that these commands have."""

    def operations(random: Random, number: int) -> list[Operation]:
        found = TABLES[machine.type_name].operations(random, number)
        known: list[Any] = [None, "", True, False, -1, 0, 1, 3, number, {}]
        known += [arg for _, args in found for arg in args]
        known.append([one for one in known if type(one) is str][-2:])
        for name, query in machine.queries.items():
            rules = [rule for _, rule in query.parameters]
            fitting = [[one for one in known if fits(rule, one)] for rule in rules]
            found.append((name, [random.choice(values) for values in fitting]))
        return found

    return operations


@pytest.mark.parametrize(("machine", "config"), CASES)
@pytest.mark.rotating
def test_a_restored_machine_is_the_same(machine: type[Machine], config: dict[str, Any]) -> None:
    operations = with_queries(machine)
    for seed in range(scaled(1, 3)):
        check_machine(machine, operations, config, steps=STEPS, seed=seed, twins=Twins)


@pytest.mark.parametrize(("machine", "config"), CASES)
@pytest.mark.rotating
def test_each_machine_passes_check_machine_with_lowered_bounds(
    machine: type[Machine], config: dict[str, Any]
) -> None:
    """Reproduces an election that could not be restored with as many filters as it had taken."""
    operations = with_queries(machine)
    for seed in range(scaled(1, 4)):
        with lowered(seed, PORTIONS, LIMITS):
            check_machine(
                machine, operations, config, steps=STEPS_AT_BOUNDS, seed=seed, twins=Twins
            )


def takes_requests(machine: type[Machine]) -> bool:
    return any("request" in dict(command.parameters) for command in machine.commands.values())


@pytest.mark.parametrize(
    ("machine", "config"), [one for one in CASES if takes_requests(one.values[0])]
)
@pytest.mark.rotating
def test_each_machine_passes_check_machine_with_wait_any_requests(
    machine: type[Machine], config: dict[str, Any]
) -> None:
    """Reproduces a topic that broke when another claim of the same choice had been granted."""

    def operations(random: Random, number: int) -> list[Operation]:
        choice = random.randrange(3) << NUMBER_BITS
        found = TABLES[machine.type_name].operations(random, number)
        return [(name, [*chosen(name, args, choice)]) for name, args in found]

    def chosen(name: str, args: list[Any], choice: int) -> list[Any]:
        names = [parameter for parameter, _ in machine.commands[name].parameters]
        return [
            choice | arg if parameter == "request" and arg else arg
            for parameter, arg in zip(names, args, strict=False)
        ]

    for seed in range(scaled(1, 3)):
        check_machine(machine, operations, config, steps=STEPS, seed=seed, twins=Twins)
