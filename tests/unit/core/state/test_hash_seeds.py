"""Replicas are processes of their own, and in each a set of texts has another order.

Replicas of the other tests share one process, so a machine that lets that order out would pass them
all. Here random histories of all machines are lived through in two processes, with different hash
seeds: each batch must be answered alike, tell the same events, and leave the same state.
"""

import hashlib
import itertools
import os
import subprocess
import sys
from typing import Any

import attrs
import pytest

from folkmoot.core.protocol.batch import Kind, decode_batch
from folkmoot.core.protocol.client_frames import decode_operations
from folkmoot.primitives.maps.map_machine import MapMachine
from tests import ROOT
from tests.support.core.histories import KEYS, MACHINES, History
from tests.support.sampling import scaled

pytestmark = pytest.mark.slow

HISTORIES, BATCHES = scaled(5, 20), 30
"""Histories of each machine, and their length."""
KINDS = [kind.type_name for kind in MACHINES]
TELL = "from tests.unit.core.state import test_hash_seeds as test; test.tell(*test.KINDS)"
PLANT = "from tests.unit.core.state import test_hash_seeds as test; test.plant(); test.tell('map')"


def tell(*kinds: str) -> None:
    """Print a line for each batch: what was asked for, and a hash of all that came of it."""
    for kind, seed in itertools.product(kinds, range(HISTORIES)):
        history = History(seed)
        history.kinds = [kind]
        history.run(BATCHES, compacts=False)
        for then in history.thens:
            batch = decode_batch(then.data)
            commands = [group for group in batch.groups if group.kind == Kind.COMMANDS]
            asked = [decode_operations(group.payload) for group in commands]
            found = hashlib.sha256(repr(then.applied).encode() + then.state).hexdigest()
            print(f"{kind}, seed {seed}, entry {batch.first_index}: {asked} {found}")


def plant() -> None:
    """Let a map be cleared key by key, in the order of a set."""
    clear, delete = (MapMachine.commands[name] for name in ("clear", "delete"))

    def clear_unordered(machine: Any, context: Any) -> int:
        for key in set(KEYS):
            delete.function(machine, context, key)
        return int(context.index)

    changed = attrs.evolve(clear, function=clear_unordered)
    MapMachine.commands = {**MapMachine.commands, "clear": changed}


def differences(script: str) -> list[tuple[str, ...]]:
    """Run a script with two hash seeds; return the lines that are not the same."""
    runs = [
        subprocess.Popen(
            [sys.executable, "-c", script],
            cwd=ROOT,
            env=os.environ | {"PYTHONHASHSEED": seed},
            stdout=subprocess.PIPE,
            text=True,
        )
        for seed in ("1", "2")
    ]
    told = [run.communicate()[0].splitlines() for run in runs]
    assert [run.returncode for run in runs] == [0, 0]
    assert min(map(len, told)) > HISTORIES * BATCHES
    return [lines for lines in zip(*told, strict=False) if len({*lines}) > 1]


def test_no_order_of_a_set_reaches_answers_events_or_the_state() -> None:
    found = differences(TELL)
    assert not found, f"with another hash seed something else comes of {found[0][0]}"


def test_a_machine_that_iterates_over_a_set_is_noticed() -> None:
    assert differences(PLANT)
