"""The server's loop, on a clock that stands still."""

from __future__ import annotations

from collections.abc import Callable

import anyio
import pytest
from anyio.abc import TaskStatus

from folkmoot.core.config import NodeConfig
from folkmoot.core.errors import StorageError
from folkmoot.core.snapshot.jobs import Sweep
from folkmoot.core.state.machine import Registry
from folkmoot.runtime.wakeup import Waiter
from folkmoot.server.server import Server
from folkmoot.transport.memory import MemoryNetwork, MemoryTransport
from tests.support.storage.faulty_files import FaultyFiles

NOW = 100.0


async def answer(server: Server, then: Callable[[], object] = lambda: None) -> None:
    """Let the disk's thread answer, and the loop take its turn."""
    answered: Waiter[None] = Waiter()

    def take(_: object) -> None:
        then()
        answered.set_result(None)

    server.disk.post(Sweep(), take)
    await answered.wait()


async def test_work_that_a_disk_callback_makes_due_runs_in_the_same_turn() -> None:
    files = FaultyFiles()
    async with MemoryTransport(MemoryNetwork()) as transport, anyio.create_task_group() as tasks:
        server = Server(NodeConfig(), Registry.of([]), files, transport, clock=lambda: NOW)
        await tasks.start(server.run)
        replica = server.replica
        while replica.timer.poll_at <= NOW:
            await answer(server)
        await answer(server, lambda: setattr(replica.space, "measure_at", NOW))
        assert replica.space.measure_at > NOW
        await server.stop()


async def test_a_server_stops_also_where_closing_its_log_fails() -> None:
    """Reproduces a stop that waited for ever, deaf to cancellation, after the last sync failed."""
    files, failures = FaultyFiles(), list[StorageError]()

    async def run(*, task_status: TaskStatus[None]) -> None:
        with pytest.raises(StorageError, match="injected") as caught:
            await server.run(task_status=task_status)
        failures.append(caught.value)

    async with MemoryTransport(MemoryNetwork()) as transport, anyio.create_task_group() as tasks:
        server = Server(NodeConfig(), Registry.of([]), files, transport, clock=lambda: NOW)
        await tasks.start(run)
        while server.replica.timer.poll_at <= NOW:
            await answer(server)
        files.fail("sync")
        with anyio.fail_after(5):
            await server.stop()
    assert failures
