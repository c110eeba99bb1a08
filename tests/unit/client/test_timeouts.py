"""The client where time matters: timeouts, keep-alives, the local deadline. Virtual time, on trio.

The session timeout is 3 s: the local deadline lies 2.7 s after the last acknowledged sign of life.
"""

from __future__ import annotations

from contextlib import AsyncExitStack, asynccontextmanager, suppress

import anyio
import pytest
import trio
import trio.testing

from folkmoot.client.client import Client
from folkmoot.client.session.requests import Request
from folkmoot.client.session.timeouts import Timeouts
from folkmoot.core.config import ClientConfig, LimitsConfig, NodeConfig, RaftConfig
from folkmoot.core.errors import OperationTimeout, OutcomeUnknown, SessionExpired
from folkmoot.core.types import ConnectionState
from folkmoot.server.node import Node
from folkmoot.transport.memory import MemoryNetwork, MemoryTransport
from tests.support.core.clients import CONFIG, in_virtual_time, world
from tests.support.core.lone_node import STORAGE, in_memory, member_on


@asynccontextmanager
async def three_members(config: ClientConfig = CONFIG):
    """Like `world`, with a dict of nodes. Node 1 is on the host "n1", and so on."""
    network, nodes = MemoryNetwork(), {}
    members = tuple(member_on(f"n{n}", n) for n in (1, 2, 3))
    async with AsyncExitStack() as stack:
        enter = stack.enter_async_context
        near = await enter(MemoryTransport(network, "client"))
        hosts = [await enter(MemoryTransport(network)) for _ in members]
        for n, host in enumerate(hosts, 1):
            settings = NodeConfig(node_id=n, members=members, storage=STORAGE)
            nodes[n] = await enter(Node(settings, transport=host, clock=anyio.current_time))
        await anyio.sleep(5)  # for the election
        async with Client([one.client_address for one in members], near, config) as client:
            yield client, nodes, network


@pytest.mark.heavy
@in_virtual_time
async def test_an_idle_session_lives_by_its_keep_alives() -> None:
    async with world() as (client, server, _):
        await client.wait_ready()
        session_id = client.session_id
        await anyio.sleep(60)
        assert (client.state, client.session_id) == (ConnectionState.CONNECTED, session_id)
        assert 55 <= len(server.received) <= 65, "about one a second"


@in_virtual_time
async def test_a_timeout_before_sending_says_not_applied_and_names_the_address() -> None:
    async with world() as (client, server, network):
        network.cut("client", "server")
        resource = client.resource("n", "counter")
        before = anyio.current_time()
        with pytest.raises(OperationTimeout, match="server:1") as caught:
            await resource.command("add", 1, timeout=0.5)
        assert anyio.current_time() == pytest.approx(before + 0.5)
        assert caught.value.applied == "no"
        with pytest.raises(OperationTimeout):
            await resource.query("get", timeout=0.5)
        with pytest.raises(OperationTimeout):
            await client.admin("status", timeout=0.5)
        network.heal()
        await resource.command("add", 1)
        assert server.multiplexer.query(0, [["n", "counter", 1, {}], "get", []]) == 1


@in_virtual_time
async def test_bug_k4_retries_leave_no_more_than_one_window_of_stale_work() -> None:
    """A caller retries a hundred times at a server that does not get round to answering."""
    async with world(limits=LimitsConfig(session_window=8)) as (client, server, _):
        resource = client.resource("n", "counter")
        await resource.command("add", 1)
        server.hold()
        for _attempt in range(100):
            with suppress(OperationTimeout, OutcomeUnknown):
                await resource.command("add", 1, timeout=0.002)
        server.release()
        assert (await resource.command("add", 1, timeout=0.1))[0] == 1 + 8 + 1


@in_virtual_time
async def test_a_timeout_after_sending_says_perhaps_and_the_next_command_still_works() -> None:
    async with world() as (client, _, network):
        resource = client.resource("n", "counter")
        await resource.command("add", 1)
        network.cut("server", "client", one_way=True)
        with pytest.raises(OutcomeUnknown) as caught:
            await resource.command("add", 1, timeout=0.5)
        assert caught.value.applied == "maybe"
        with pytest.raises(OutcomeUnknown):
            await client.admin("status", timeout=0.1)
        network.heal()
        assert (await resource.command("add", 1))[0] == 3


@in_virtual_time
async def test_a_timeout_of_waiting_counts_from_when_the_waiting_begins() -> None:
    async with world() as (client, _, network):
        resource = client.resource("n", "counter")
        await resource.command("add", 1)
        network.cut("server", "client", one_way=True)
        call = resource.send("add", 1)
        await anyio.sleep(0.1)
        before = anyio.current_time()
        with pytest.raises(OutcomeUnknown):
            await call.wait(timeout=0.25)
        assert anyio.current_time() == pytest.approx(before + 0.25)


@pytest.mark.slow
@in_virtual_time
async def test_without_a_timeout_a_command_waits_for_as_long_as_it_takes() -> None:
    idle = RaftConfig(heartbeat_s=10, election_timeout_s=100)
    async with world(raft=idle) as (client, _, network):
        network.cut("client", "server")
        async with anyio.create_task_group() as tasks:

            async def heal() -> None:
                await anyio.sleep(3600)
                network.heal()

            tasks.start_soon(heal)
            assert (await client.resource("n", "counter").command("add", 1))[0] == 1


class Guard(Request):
    is_granted = True

    def __init__(self, resource) -> None:
        self.resource, self.key, self.lost_at = resource, self, []

    def on_end(self, ending) -> None:
        self.lost_at.append(anyio.current_time())


@in_virtual_time
async def test_bug_i3_guards_hear_of_a_partition_before_the_cluster_may_grant_again() -> None:
    async with world() as (client, server, network):
        resource = client.resource("l", "lock")
        guard = Guard(resource)
        await resource.command("acquire", 1, None)
        session_id = client.session_id
        client.requests.add(guard)
        cut_at = anyio.current_time()
        network.cut("client", "server")
        while server.multiplexer.sessions.get(session_id) is not None:  # noqa: ASYNC110
            await anyio.sleep(0.01)  # virtual: whenever the server lets it expire
        ended_at = anyio.current_time()
        assert len(guard.lost_at) == 1
        assert cut_at < guard.lost_at[0] < ended_at
        assert guard.lost_at[0] == pytest.approx(cut_at + 2.7, abs=0.05)
        assert client.state is ConnectionState.EXPIRED
        network.heal()
        await client.wait_ready(timeout=10)
        assert client.session_id > session_id


@in_virtual_time
async def test_a_session_that_outlived_its_local_deadline_is_closed_not_used() -> None:
    config = ClientConfig(session_timeout_s=3.0, drift_margin=0.5)
    async with world(config) as (client, server, network):
        resource = client.resource("l", "lock")
        await resource.command("acquire", 1, None)
        session_id = client.session_id
        network.cut("client", "server")
        await anyio.sleep(1.6)
        assert client.state is ConnectionState.EXPIRED
        assert server.multiplexer.sessions.get(session_id) is not None
        network.heal()
        await client.wait_ready(timeout=10)
        assert server.multiplexer.sessions.get(session_id) is None
        assert await resource.command("acquire", 2, None) > 0, "the old holder is gone"


@in_virtual_time
async def test_at_the_local_deadline_nothing_is_left_waiting() -> None:
    async with world() as (client, _, network):
        resource = client.resource("n", "counter")
        await resource.command("add", 1)
        network.cut("client", "server")
        sent = resource.send("add", 1)
        await anyio.sleep(2.3)
        unsent = resource.send("add", 1)
        with pytest.raises(OutcomeUnknown):
            await sent.wait()
        with pytest.raises(SessionExpired):
            await unsent.wait()


@in_virtual_time
async def test_a_silent_server_is_left_for_another_before_the_local_deadline() -> None:
    config = ClientConfig(session_timeout_s=3.0, prefer_leader=False)
    async with three_members(config) as (client, _, network):
        resource = client.resource("n", "counter")
        await resource.command("add", 1)
        session_id = client.session_id
        network.cut("client", f"n{client.core.connector.node_id}")
        assert (await resource.command("add", 1))[0] == 2
        assert client.session_id == session_id


@in_virtual_time
async def test_a_member_that_is_gone_is_passed_over() -> None:
    async with three_members(ClientConfig(prefer_leader=False)) as (client, nodes, _):
        resource = client.resource("n", "counter")
        await resource.command("add", 1)
        await nodes[client.core.connector.node_id].stop()
        assert (await resource.command("add", 1))[0] == 2


@pytest.mark.heavy
@in_virtual_time
async def test_the_client_goes_to_the_leader_and_follows_it() -> None:
    async with three_members() as (client, nodes, _):
        resource = client.resource("n", "counter")
        await resource.command("add", 1)
        await anyio.sleep(0.1)
        old, session_id = nodes[1].server.replica.raft.leader, client.session_id
        assert client.core.connector.node_id == old
        new, closed = old % 3 + 1, []
        nodes[new].server.replica.table.on_closed.append(closed.append)
        nodes[old].server.replica.raft.transfer_leadership(new, anyio.current_time())
        for added in range(2, 102):
            assert (await resource.command("add", 1))[0] == added
            await anyio.sleep(0.02)
        assert (client.core.connector.node_id, client.session_id) == (new, session_id)
        assert not closed, "the old link's end does not end the new one"


@in_virtual_time
async def test_leaving_takes_no_longer_than_a_second_without_a_network() -> None:
    async with world() as (client, _, network):
        await client.wait_ready()
        network.cut("client", "server")
        left_at = anyio.current_time()
        await client.__aexit__(None, None, None)
        assert anyio.current_time() - left_at == pytest.approx(1.0)
        assert client.state is ConnectionState.CLOSED
        client._tasks = anyio.create_task_group()
        await client._tasks.__aenter__()


@in_virtual_time
async def test_a_cancelled_body_is_left_at_once_where_nobody_can_be_told() -> None:
    async with in_memory() as (server, near):
        with anyio.CancelScope() as scope:
            async with Client(server.addresses, near, CONFIG) as client:
                await client.wait_ready()
                near.network.cut("client", "server")
                near.network.drop("client", "server")
                await anyio.sleep(0.5)
                assert client.state is ConnectionState.SUSPENDED
                left_at = anyio.current_time()
                scope.cancel()
                await anyio.lowlevel.checkpoint()
        assert anyio.current_time() == left_at


def test_an_event_loop_that_stood_still_is_told_once_with_the_duration(
    caplog: pytest.LogCaptureFixture,
) -> None:
    """Reproduces locks that were lost to a blocking call, and nothing said why."""
    clock = trio.testing.MockClock(autojump_threshold=0)

    async def main() -> None:
        async with world() as (client, _, _):
            await client.wait_ready()
            await anyio.sleep(10)
            clock.jump(0.5)  # as long as a large import takes
            await anyio.sleep(10)
            assert caplog.messages == []
            clock.jump(1.3)
            await anyio.sleep(10)

    trio.run(main, clock=clock)
    (message,) = caplog.messages
    assert "stalled for 1." in message
    assert "anyio.to_thread" in message


def test_an_outage_is_logged_with_the_addresses_and_so_is_the_reconnection(
    caplog: pytest.LogCaptureFixture,
) -> None:
    """Reproduces a program that waited for ever for a mistyped address, and said nothing."""

    async def main() -> None:
        async with world() as (client, server, network):
            network.cut("client", "server")
            await anyio.sleep(2.0)
            (message,) = caplog.messages
            assert server.addresses[0] in message
            network.heal()
            await client.wait_ready(timeout=10)

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))
    assert caplog.messages[1].startswith("reconnected after ")


class Waiting:
    def __init__(self, *, done: bool = False) -> None:
        self.done = done

    def run_out(self) -> None:
        assert not self.done, "told twice"
        self.done = True


def test_timeouts_are_told_once_in_time_and_what_is_done_does_not_pile_up() -> None:
    timeouts = Timeouts()
    assert timeouts.due == float("inf")
    late, early = Waiting(), Waiting()
    assert timeouts.add(5.0, late)
    assert timeouts.add(3.0, early)
    assert not timeouts.add(4.0, Waiting())
    timeouts.run(4.5)
    assert (early.done, late.done, timeouts.due) == (True, False, 5.0)
    timeouts.add(5.0, Waiting(done=True))
    timeouts.run(5.0)
    assert late.done
    for number in range(10_000):
        timeouts.add(100.0 + number, Waiting(done=True))
    assert len(timeouts._heap) <= 1024


@in_virtual_time
async def test_a_cancelled_call_is_not_kept_until_its_timeout() -> None:
    """Each read that was given up stayed in memory for as long as it would have waited."""
    async with world() as (client, _, network):
        network.cut("client", "server")
        resource = client.resource("n", "counter")
        with anyio.move_on_after(1):
            async with anyio.create_task_group() as tasks:
                for wait in (
                    lambda: resource.command("add", 1, timeout=3600),
                    lambda: resource.query("get", timeout=3600),
                    lambda: client.admin("status", timeout=3600),
                    lambda: client.wait_ready(timeout=3600),
                ):
                    tasks.start_soon(wait)
                await anyio.sleep(0.5)
                kept = [pending for _, _, pending in client._timeouts._heap]
        assert len(kept) == 4
        assert [pending for pending in kept if not pending.done] == []
