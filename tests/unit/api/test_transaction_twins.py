"""Transactions: all is done, as if one by one, or nothing is."""

from __future__ import annotations

import itertools
from functools import partial
from random import Random
from typing import Any

import pytest

from folkmoot.core.config import LimitsConfig
from folkmoot.core.protocol.arguments import ARGUMENTS_LEVEL
from folkmoot.core.protocol.batch import Group, Kind
from folkmoot.core.protocol.codec import pack
from folkmoot.core.protocol.levels import PROGRAM
from folkmoot.core.state.applying import transactions as together_module
from folkmoot.core.state.machine import Machine, Registry
from folkmoot.primitives import BUILTIN_MACHINES
from tests.support.core.scratch import Client, Log
from tests.support.sampling import scaled
from tests.support.tables import TABLES, drawn

pytestmark = pytest.mark.slow

NAMES = [machine.type_name for machine in BUILTIN_MACHINES]
PAIRS = [*itertools.combinations_with_replacement(NAMES, 2)]


class Twins:
    """Two logs with equal entries, but that one does together what the other does one by one."""

    def __init__(self, kinds: tuple[str, str], seed: int) -> None:
        self.random = Random(f"{kinds} {seed}")
        self.logs = [Log(LimitsConfig(), Registry.of(BUILTIN_MACHINES)) for _ in range(2)]
        self.clients = [[log.client(timeout_ms=1 << 30) for _ in range(2)] for log in self.logs]
        self.kinds = kinds
        configs = [self.random.choice(TABLES[kind].configs) for kind in kinds]
        self.references: list[Any] = [
            [f"{kind} {number}", kind, 1, config]
            for number, (kind, config) in enumerate(zip(kinds, configs, strict=True))
        ]
        self.number = 1
        self.done = 0

    def step(self) -> None:
        """Do one operation alone, or some on each resource together."""
        which, alone = self.random.randrange(2), self.random.random() < 0.6
        operations = [
            [reference, *drawn(TABLES[kind], self.random, self.number)]
            for reference, kind in zip(self.references, self.kinds, strict=True)
        ]
        for log in self.logs:
            log.time += 3
        if alone:
            operation = self.random.choice(operations)
            (answer, same) = (send(clients[which], operation) for clients in self.clients)
            assert answer == same
            self.remember(answer[0])
            return
        together, apart = (clients[which] for clients in self.clients)
        for _ in range(self.random.choice([0, 0, 1, 2])):
            at = self.random.randrange(2)
            more = drawn(TABLES[self.kinds[at]], self.random, self.number)
            operations.append([self.references[at], *more])
        self.both(together, apart, operations)

    def both(self, together: Client, apart: Client, operations: list[Any]) -> None:
        """Do them together in one log; in the other one by one, if they were done."""
        marker, *answers = send(together, [0, "together", [len(operations)]], *operations)
        assert not self.logs[0].faults, operations
        if marker is None:
            self.done += 1
            assert send(apart, [0, "refuse", ["in its place"]], *operations)[1:] == answers
        else:
            send(apart, *[[0, "refuse", ["in their place"]]] * (1 + len(operations)))
        assert self.state(0) == self.state(1), operations

    def state(self, which: int) -> Any:
        """All that there is, and all that sessions have to read."""
        log, clients = self.logs[which], self.clients[which]
        return log.mux.directory.snapshot(), [client.events() for client in clients]

    def remember(self, answer: Any) -> None:
        found = answer[1] if type(answer) is list and len(answer) == 3 else None
        found = found[0] if type(found) is list and found else found  # a job's token
        if type(found) is int and 0 < found < 1 << 20:
            self.number = found


def send(client: Client, *operations: Any) -> list[Any]:
    """Return the answers, or [code, message, data] of errors."""
    client.low_water = client.sequence
    (results,) = client.send(*operations)
    errors = {offset: fields for offset, *fields in results.errors or ()}
    return [errors.get(at, value) for at, value in enumerate(results.values)]


@pytest.mark.parametrize("first", NAMES)
@pytest.mark.rotating
def test_together_is_one_by_one_or_nothing(first: str) -> None:
    done = 0
    for kinds in [pair for pair in PAIRS if first in pair]:
        twins = Twins(kinds, NAMES.index(first))
        for _ in range(45):
            twins.step()
        done += twins.done
    assert done > len(NAMES)


@pytest.mark.parametrize("first", NAMES)
def test_the_short_way_comes_to_the_same_state(first: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Whether a server takes it depends on what else it has seen, so replicas take both."""
    twins = Twins((first, NAMES[NAMES.index(first) - 1]), 1)
    short, general = (clients[0] for clients in twins.clients)
    look_up, taken = together_module._plain, list[Any]()

    def counted(*args: Any) -> Any:
        taken.append(look_up(*args))
        return taken[-1]

    for _ in range(100):
        operations = [
            [reference, *drawn(TABLES[kind], twins.random, twins.number)]
            for reference, kind in zip(twins.references, twins.kinds, strict=True)
        ]
        for operation in operations:
            resource = twins.logs[0].mux.directory.named(operation[0][0])
            operation[0] = operation[0] if resource is None else resource.id
        if twins.random.random() < 0.7:
            operations.insert(0, [0, "together", [2]])
        monkeypatch.setattr(together_module, "_plain", counted)
        answers = send(short, *operations)
        monkeypatch.setattr(together_module, "_plain", lambda *_: None)
        assert send(general, *operations) == answers
        assert twins.logs[0].mux.digest() == twins.logs[1].mux.digest()
        assert len({log.mux.sessions.kept.size_bytes for log in twins.logs}) == 1
    assert any(taken)


@pytest.mark.parametrize(
    "kind", [one.type_name for one in BUILTIN_MACHINES if one.draft is not Machine.draft]
)
@pytest.mark.rotating
def test_a_draft_refuses_what_its_machine_would(kind: str) -> None:
    done = 0
    for seed in range(scaled(30, 60)):
        twins = Twins((kind, kind), seed)
        if kind == "rate_limiter":  # it drafts only commands of this level
            for log in twins.logs:
                log.batch(
                    Group(Kind.CONFIGURATION, 1, pack({"levels": {PROGRAM: ARGUMENTS_LEVEL}}))
                )
        reference, types = twins.references[0], twins.logs[0].mux.directory.types
        new = partial(types.new_machine, kind, reference[3])
        waiting: list[Any] = []
        for _ in range(60):
            name, args = drawn(TABLES[kind], twins.random, twins.number)
            together, apart = (clients[0] for clients in twins.clients)
            if twins.random.random() < 0.7 and new().draft(new(), [(name, args)]):
                waiting.append([reference, name, args])
            else:
                send(apart, [reference, name, args])
                twins.remember(send(together, [reference, name, args])[0])
            if len(waiting) >= 2 + seed % 2:
                twins.both(together, apart, waiting)
                waiting = []
        done += twins.done
    assert done > 10
