"""The golden scripts of all primitives: what each command answers, and whom it tells what."""

from pathlib import Path

import pytest

from folkmoot.core.state.machine import Machine
from folkmoot.primitives import BUILTIN_MACHINES
from folkmoot.primitives.locking.lock_machine import LockMachine
from folkmoot.primitives.maps.map_machine import MapMachine
from tests.support.primitives.harness import SCRIPTS, check_script

ALL = [
    pytest.param(machine, path, id=f"{machine.type_name} {path.stem}")
    for machine in BUILTIN_MACHINES
    for path in sorted((SCRIPTS / machine.type_name).glob("*.txt"))
]


@pytest.mark.heavy
@pytest.mark.parametrize(("machine", "path"), ALL)
def test_script(machine: type[Machine], path: Path, rewrite: bool) -> None:
    check_script(machine, path, rewrite)


def test_exactly_the_operator_commands_need_the_admin_permission() -> None:
    """Who may do what goes by this: a new one that takes from others is marked `operates`."""
    operating = {
        f"{machine.type_name}.{name}"
        for machine in BUILTIN_MACHINES
        for name in machine.commands
        if machine.folkmoot_actions[name] == "admin"
    }
    configurable = "counter", "id_generator", "lock", "queue", "rate_limiter", "semaphore", "topic"
    assert operating == {
        *(
            f"{kind}.folkmoot_{name}"
            for kind in (*configurable, "map", "sorted_map")
            for name in ("configure", "reset_settings")
        ),
        *("queue.folkmoot_pause", "schedule.folkmoot_pause"),
        *("election.evict", "election.promote", "election.transfer", "lock.break_lock"),
        *(
            "id_generator.compare_and_set",
            "id_generator.set",
            "lock.folkmoot_end_delay",
            "read_write_lock.evict",
            "semaphore.evict",
            "semaphore.resize",
            "queue.limit",
            "queue.revoke",
            "schedule.forget",
        ),
    }
    assert LockMachine.folkmoot_actions["acquire"] == "lock"
    assert MapMachine.folkmoot_actions["set"] == "write"
    assert MapMachine.folkmoot_actions["get"] == "read"
