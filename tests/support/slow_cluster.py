"""Real servers and clients in virtual time, with round trips and syncs of a chosen duration."""

import asyncio
from contextlib import AsyncExitStack, contextmanager
from functools import partial
from unittest import mock

import attrs

import folkmoot
from folkmoot.core.config import NodeConfig, RaftConfig
from folkmoot.server import disk_driver
from folkmoot.server.storage.writer_thread import InstantWriter
from folkmoot.testing import simulate, simulation


@attrs.define
class Latency:
    """The current delays, in seconds. A test may change them at any time."""

    round_trip_s: float = 0.0
    sync_s: float = 0.0


class SlowWriter(InstantWriter):
    """Group commit on a slow disk: one sync for the log, and two for a term or vote."""

    def __init__(self, latency, *args, **kwargs):
        super().__init__(*args, **kwargs)
        self._latency, self._queued, self._is_syncing = latency, [], False

    @property
    def idle(self):
        return False  # the server would sync inline, without the delay, if the writer were idle

    def submit(self, writes):
        self._queued += writes
        if not self._is_syncing:
            self._start_sync()

    def _start_sync(self):
        writes, self._queued, self._is_syncing = self._queued, [], True
        syncs = any(one.batches for one in writes) + 2 * any(one.hard_state for one in writes)
        took_s = syncs * self._latency.sync_s
        number = self.write_inline(writes)
        asyncio.get_running_loop().call_later(took_s, self._end_sync, number, took_s)

    def _end_sync(self, number, took_s):
        self._is_syncing = False
        self._on_durable(number, took_s)
        if self._queued and not self._closed:
            self._start_sync()


@contextmanager
def slow_cluster(**raft):
    """Give simulations that start inside the block these Raft settings and a `Latency`."""
    latency = Latency()

    def delay_of(network, source, target):
        return latency.round_trip_s / 2 * network._random.uniform(0.99, 1.01) + 1e-5

    with (
        mock.patch.object(simulation.Network, "delay_of", delay_of),
        mock.patch.object(disk_driver, "InstantWriter", partial(SlowWriter, latency)),
        mock.patch.object(simulation, "NodeConfig", partial(NodeConfig, raft=RaftConfig(**raft))),
    ):
        yield latency


def fail_over(
    seed, round_trip_s, sync_s, *, election_timeout_s=0.5, session_timeout_s=5.0, is_silent=False
):
    """Kill the leader, or partition it if `is_silent`, while six idle clients each hold a lock.

    Returns how far the term rose, and how many locks were lost.
    """
    config = folkmoot.ClientConfig(session_timeout_s=session_timeout_s)
    outcome = []

    def term(sim):
        return max(node.status()["term"] for one, node in sim._nodes.values() if not one.is_killed)

    async def story(sim):
        async with AsyncExitStack() as stack:
            grants = []
            # Stagger the six clients' starts, to spread their keep-alives over one interval.
            for number in range(6):
                cluster = await stack.enter_async_context(folkmoot.open(sim.url, config=config))
                grants.append(await cluster.lock(str(number)).acquire())
                await asyncio.sleep(session_timeout_s / 18)
            latency.round_trip_s, latency.sync_s = round_trip_s, sync_s
            await asyncio.sleep(session_timeout_s * sim.random.uniform(0.4, 0.8))
            first_term = term(sim)
            if is_silent:
                sim.partition(sim.leader)
            else:
                sim.kill_leader(back_after=None)
            await asyncio.sleep(1.2 * session_timeout_s)
            outcome.extend([term(sim) - first_term, sum(not grant.held for grant in grants)])
            latency.round_trip_s = latency.sync_s = 0.0

    with slow_cluster(election_timeout_s=election_timeout_s) as latency:
        simulate(story, seed=seed)
    return tuple(outcome)
