"""Random histories in which settings and arguments are as large and as small as a client may send.

No proxy sends most of them. Reproduces a rate limiter that could not be saved after a refund of
2 ** 30 permits, and a latch whose 40 MB of keys counted for no quota.
"""

from __future__ import annotations

from contextlib import suppress
from random import Random
from typing import Any

import pytest

from folkmoot.core.errors import CommandError, ConfigError
from folkmoot.core.protocol.codec import pack
from folkmoot.core.state.machine import Machine
from folkmoot.primitives import BUILTIN_MACHINES
from tests.support.primitives.harness import Harness
from tests.support.sampling import scaled
from tests.support.tables import TABLES, drawn

POWERS = (10, 16, 27, 30, 31, 32, 40, 50, 53, 62, 63)
NUMBERS = [
    0,
    1,
    2,
    -1,
    -(1 << 63),
    *((1 << n) - less for n in POWERS for less in (0, 1)),
    (1 << 64) - 1,
]
LONG = 4000
SEEDS, STEPS = scaled(25, 100), 40


def extreme(random: Random, value: Any) -> Any:
    if type(value) is list:
        return [extreme(random, one) for one in value]
    if random.random() < 0.7:
        return value
    if type(value) is int or value is None:
        return random.choice([*NUMBERS, (value or 0) - 1])
    if type(value) in (str, bytes):
        tail = str(random.randrange(9)) * random.choice((100, 250, LONG))
        return value + (tail if type(value) is str else tail.encode())
    return value


def made(random: Random, kind: type[Machine]) -> Harness:
    """Draw settings until the machine takes them."""
    while True:
        config = dict(random.choice(TABLES[kind.type_name].configs))
        for name, rule in kind.settings.items():
            fitting = [one for one in NUMBERS if rule.fault(one) is None]
            if fitting and random.random() < 0.5:
                config[name] = random.choice([fitting[0], *fitting[:3], *fitting])
        with suppress(ConfigError):
            return Harness(kind, config, thorough=False)


def run(kind: type[Machine], seed: int) -> None:
    random, numbers = Random(seed), [0]
    harness = made(random, kind)
    for _ in range(STEPS):
        name, args = drawn(TABLES[kind.type_name], random, random.choice(numbers[-3:]))
        with suppress(CommandError):
            answer = harness.command(random.choice((1, 2)), name, *extreme(random, args))
            parts = answer if type(answer) is list else [answer]
            numbers += [one for one in parts if type(one) is int]
        pack(harness.machine.snapshot())
        if random.random() < 0.1:
            harness.advance(random.choice((1, 50, 1 << 30)))
        if "describe" in kind.queries:
            harness.query(1, "describe")
    harness.restart()
    harness.end(1)
    harness.end(2)
    machine = harness.machine
    assert len(pack(machine.snapshot())) < 2 * machine.stored_bytes + LONG // 2, "not for quotas"


@pytest.mark.slow
@pytest.mark.parametrize("kind", BUILTIN_MACHINES, ids=lambda kind: kind.type_name)
@pytest.mark.rotating
def test_extreme_arguments_break_no_machine_snapshot_or_size_count(kind: type[Machine]) -> None:
    for seed in range(SEEDS):
        try:
            run(kind, seed)
        except Exception as error:
            error.add_note(f"run({kind.__name__}, {seed})")
            raise
