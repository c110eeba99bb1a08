"""A client whose session an operator ends is told so, with the errors of an expiry."""

from functools import partial

import anyio
import pytest

import folkmoot
from folkmoot.core.protocol.client_frames import FrameType
from folkmoot.core.state.resources.directory import Directory
from folkmoot.testing import simulate
from tests.support.replica.access import ANN, SECRET, Caller, cluster


def test_holder_waiters_and_log_name_the_operator(caplog):
    errors = []

    async def record(kind, call):
        with pytest.raises(kind) as caught:
            await call()
        errors.append(caught.value)

    async def hold(worker):
        async with worker.lock("held").hold():
            await anyio.sleep_forever()

    async def scenario(simulation):
        url = simulation.url
        async with folkmoot.open(url) as worker, folkmoot.open(url) as operator:
            await operator.lock("awaited").acquire()
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(record, folkmoot.LockLost, partial(hold, worker))
                tasks.start_soon(record, folkmoot.SessionExpired, worker.lock("awaited").acquire)
                tasks.start_soon(
                    record, folkmoot.SessionExpired, worker.barrier("b", parties=2).wait
                )
                await anyio.sleep(1)
                session = worker.client.session_id
                await operator.client.directory.command(Directory.end_session, session)

    simulate(scenario)
    logged = [one.getMessage() for one in caplog.records if one.levelname == "WARNING"]
    assert len(errors) == 3
    assert logged
    for text in (*map(str, errors), *logged):
        assert "ended by an operator" in text
        assert "expired" not in text
    assert [one.cause for one in errors if isinstance(one, folkmoot.LockLost)] == ["expired"]


def test_client_that_was_disconnected_learns_the_reason_with_its_secret():
    world = cluster()
    session = Caller(world, ANN).open()[0]
    world.members.do([0, "end_session", [session]])
    world.members.settle()

    def reason(secret):
        return Caller(world, ANN).ask(FrameType.RESUME_SESSION, session, secret, 0, 1)[1]

    assert reason(SECRET) == "ended by an operator"
    assert reason(bytes(16)) == "unknown"
