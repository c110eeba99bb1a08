"""A batch needs no read if the server marks its events as complete, and is whole either way."""

import anyio
import pytest

import folkmoot
from folkmoot.core.protocol.client_frames import COMPLETE
from folkmoot.core.protocol.frame import FRAME_HEADER
from folkmoot.core.replica.serving import session_delivery
from folkmoot.core.replica.serving.answer_frame import FRAME_BYTES
from folkmoot.core.replica.serving.session_delivery import SessionDelivery
from folkmoot.core.state.sessions.events import KEPT, PendingEvents


class Session:
    ended = False

    def __init__(self):
        self.events = PendingEvents()

    def index_of(self, sequence):
        return None


def flags(delivery):
    return FRAME_HEADER.unpack_from(delivery.next_frame())[2]


def test_only_the_frame_with_the_last_event_is_complete():
    session = Session()
    for index in 5, 6:
        session.events.add(index, bytes(FRAME_BYTES), 1)
    delivery = SessionDelivery(session, 1, 0)
    assert [flags(delivery), flags(delivery)] == [0, COMPLETE]


def test_no_frame_is_complete_while_a_resync_is_owed():
    session = Session()
    session.events.add(5, b"dropped", 1)
    session.events.add(6, b"kept", KEPT)
    session.events.drop()
    assert flags(SessionDelivery(session, 1, 0)) == 0


@pytest.mark.parametrize(("flag", "reads"), [(COMPLETE, 0), (0, 10)], ids=["new", "old server"])
async def test_views_and_batches_read_only_without_the_flag(flag, reads, monkeypatch):
    monkeypatch.setattr(session_delivery, "COMPLETE", flag)
    async with folkmoot.open("memory://") as cluster:
        data = cluster.map("data")
        async with data.cached() as view, data.watch().batches() as batches:
            before = cluster.client.core.reads.issued
            for number in range(5):
                revision = await data.set("key", number)
                assert [one.value for one in await anext(batches)] == [number]
                await anyio.sleep(0.01)
                assert (view["key"], view.revision, view.is_stale) == (number, revision, False)
            assert cluster.client.core.reads.issued - before == reads


async def test_a_batch_waits_for_the_frames_with_the_rest_of_its_transaction(monkeypatch):
    monkeypatch.setattr(session_delivery, "FRAME_BYTES", 1)
    async with folkmoot.open("memory://") as cluster:
        data, core = cluster.map("data"), cluster.client.core
        received, on_the_way = core.received, []

        async def write():
            async with cluster.transaction() as transaction:
                for key in "abc":
                    transaction.do(data.set, key, 1)

        async def deliver_one_frame_at_a_time():
            while True:
                await anyio.sleep(0.01)
                if on_the_way:
                    received(core.connector.number, [on_the_way.pop(0)], cluster.client.now())
                    cluster.client._take_turn()

        async with data.watch().batches() as batches, anyio.create_task_group() as tasks:
            await data.set("first", 0)
            await anext(batches)
            with monkeypatch.context() as patch:
                patch.setattr(core, "received", lambda _, frames, now: on_the_way.extend(frames))
                tasks.start_soon(write)
                tasks.start_soon(deliver_one_frame_at_a_time)
                assert [one.key for one in await anext(batches)] == ["a", "b", "c"]
            tasks.cancel_scope.cancel()
