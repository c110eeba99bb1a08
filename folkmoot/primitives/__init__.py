"""The built-in primitives, grouped by family.

Each has a state machine in `NAME_machine.py`, which runs on every server, and a proxy in `NAME.py`,
which applications call. `BUILTIN_MACHINES` lists the machines. `base`, `values` and `watching` hold
what the families share.

Machines are pure. Proxies may use anyio and the client, but do no I/O of their own.

May import `core.client`, `core.session`, `core.state`, the core's helper packages and `transport`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from folkmoot._old_paths import moved_submodule
from folkmoot.core.state.machine import Machine
from folkmoot.primitives.coordination.barrier_machine import BarrierMachine
from folkmoot.primitives.coordination.double_barrier_machine import DoubleBarrierMachine
from folkmoot.primitives.coordination.election_machine import ElectionMachine
from folkmoot.primitives.coordination.group_machine import GroupMachine
from folkmoot.primitives.coordination.latch_machine import LatchMachine
from folkmoot.primitives.coordination.registry_machine import RegistryMachine
from folkmoot.primitives.data.counter_machine import CounterMachine
from folkmoot.primitives.data.id_generator_machine import IdGeneratorMachine
from folkmoot.primitives.data.list_machine import ListMachine
from folkmoot.primitives.data.multi_map_machine import MultiMapMachine
from folkmoot.primitives.data.set_machine import SetMachine
from folkmoot.primitives.data.tree_machine import TreeMachine
from folkmoot.primitives.data.value_machine import ValueMachine
from folkmoot.primitives.locking.lock_machine import LockMachine
from folkmoot.primitives.locking.rate_limiter_machine import RateLimiterMachine
from folkmoot.primitives.locking.read_write_lock_machine import ReadWriteLockMachine
from folkmoot.primitives.locking.semaphore_machine import SemaphoreMachine
from folkmoot.primitives.maps.counter_map_machine import CounterMapMachine
from folkmoot.primitives.maps.map_machine import MapMachine
from folkmoot.primitives.maps.sorted_map_machine import SortedMapMachine
from folkmoot.primitives.messaging.queue_machine import QueueMachine
from folkmoot.primitives.messaging.schedule_machine import ScheduleMachine
from folkmoot.primitives.messaging.topic_machine import TopicMachine

BUILTIN_MACHINES: tuple[type[Machine], ...] = (
    MapMachine,
    LockMachine,
    ReadWriteLockMachine,
    SemaphoreMachine,
    ElectionMachine,
    CounterMachine,
    LatchMachine,
    BarrierMachine,
    DoubleBarrierMachine,
    CounterMapMachine,
    GroupMachine,
    IdGeneratorMachine,
    ListMachine,
    MultiMapMachine,
    QueueMachine,
    RateLimiterMachine,
    ScheduleMachine,
    RegistryMachine,
    SetMachine,
    SortedMapMachine,
    TreeMachine,
    ValueMachine,
    TopicMachine,
)
"""What every server knows without being told; others are registered beside them.

Of the type "read_write_lock", say, `primitives/locking/read_write_lock.py` has the proxy
`ReadWriteLock`, and `Cluster.read_write_lock` returns one. `tests/project/test_adding.py` says what
else belongs to it.
"""


def proxy_name(type_name: str) -> str:
    """Return the name of the class of a type's proxies: ReadWriteLock for "read_write_lock"."""
    return "".join(part.capitalize() for part in type_name.split("_"))


if not TYPE_CHECKING:  # a type checker would otherwise accept any name

    def __getattr__(name: str) -> object:
        return moved_submodule(__name__, name)


__all__ = ["BUILTIN_MACHINES"]
