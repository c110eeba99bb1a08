"""Changes to an input that keep its msgpack well-formed, which changes to bytes seldom do."""

from __future__ import annotations

from collections.abc import Callable
from random import Random
from typing import Any

import msgpack

from tests.search.fuzz.clients import pack
from tests.search.fuzz.values import HOSTILE

REPLACEMENTS = [*(one for one in HOSTILE if len(pack(one)) < 1000), "", "a"]
RUN_LENGTHS = (30, 400, 5000)
"""Python gives up on nesting and on digits at some hundreds or thousands."""


class Mutator:
    """Walks down to one value, also into bytes that are msgpack again, and changes it."""

    def __init__(self, rng: Random, change_bytes: Callable[[bytes, int], bytes]) -> None:
        """`change_bytes` is the fuzzer's own mutation; it takes the largest size of its result."""
        self._rng = rng
        self._change_bytes = change_bytes

    def mutate(self, data: bytes) -> bytes:
        """Return the input with one change."""
        try:
            value = msgpack.unpackb(data)
            if type(value) in (list, dict) and self._rng.random() < 0.9:
                return pack(self._value(value))
        except (ValueError, RecursionError):
            pass  # it is not msgpack
        return self._bytes(data)

    def _bytes(self, data: bytes) -> bytes:
        chance, at = self._rng.random(), self._rng.randrange(len(data) + 1)
        if chance < 0.01:
            run = data[at : at + self._rng.randint(1, 3)] * self._rng.choice(RUN_LENGTHS)
            return data[:at] + run + data[at:]
        if chance < 0.5 and (field := data[at : at + 8]):  # in place, so that offsets stay right
            changed = self._change_bytes(field, len(field))
            return data[:at] + changed + data[at + len(changed) :]
        return self._change_bytes(data, len(data) + 32)

    def _value(self, value: Any) -> Any:
        rng = self._rng
        if type(value) in (list, dict) and value and rng.random() < 0.93:
            return self._container(value)
        if type(value) is bytes and rng.random() < 0.9:
            return self.mutate(value)
        if type(value) is str and rng.random() < 0.5:
            return self._bytes(value.encode()).decode(errors="replace")
        if type(value) is int and rng.random() < 0.5:
            return (value + rng.choice((-1, 1, rng.randrange(64)))) % (1 << 64)
        return rng.choice(REPLACEMENTS)

    def _container(self, value: Any) -> Any:
        rng = self._rng
        keys = list(value if type(value) is dict else range(len(value)))
        weights = [5 if type(value[key]) in (list, dict, bytes) else 1 for key in keys]
        (key,), chance = rng.choices(keys, weights), rng.random()
        if chance < 0.05:
            del value[key]
        elif chance < 0.1 and type(value) is list:
            value.insert(rng.randrange(len(value) + 1), value[key])
        else:
            value[key] = self._value(value[key])
        return value
