"""How soon clients are served again: in cuts that leave them a majority, and after an outage.

Cuts that leave every client a server with a majority make none wait for long, or lose its session.
At the default timeouts, for 10 seconds. Reproduces clients that left a working server again and
again for a leader that they could not reach, and others that stayed with a leader which was cut off
from the members until their sessions were lost.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from itertools import combinations

import attrs
import pytest

from folkmoot.core.types import ConnectionState
from tests.search.sim.client import SimClient
from tests.search.sim.options import Options
from tests.search.sim.scripts import both, catch, parts
from tests.search.sim.serving import (
    BUSY,
    CUT_AT_S,
    LASTS_S,
    cut_off_from_the_members,
    vanish,
    vanishes,
)
from tests.search.sim.simulation import Failure, Simulation, simulate
from tests.search.sim.tenants import TENANTS
from tests.support.sampling import scaled

pytestmark = pytest.mark.every_run


LOOK_S = 0.02
LONGEST_S = 2.0


def out_of_a_clients_reach(world: Simulation) -> None:
    """The leader and one client do not reach each other."""
    leader, _ = parts(world)
    world.network.block({("c0", leader.name), (leader.name, "c0")})


def not_heard_by_a_client(world: Simulation) -> None:
    """One client hears nothing of the leader, which hears it."""
    leader, _ = parts(world)
    world.network.block({(leader.name, "c0")})


def only_one_server_in_reach(world: Simulation) -> None:
    """One client reaches neither the leader nor one of the others."""
    leader, (other, _) = parts(world)
    for name in (leader.name, other.name):
        world.network.block({("c0", name), (name, "c0")})


def stands_still(world: Simulation) -> None:
    """The leader's process is stopped; its machine takes whatever is sent."""
    parts(world)[0].pause()


def goes_silent(world: Simulation) -> None:
    """Every connection stops delivering, and new ones work."""
    world.nemesis.silence([one for member in world.up for one in member.connections])


@attrs.define
class Waits:
    """How long clients with something to do got no answer."""

    world: Simulation
    longest_s: float = 0.0
    _since: dict[str, tuple[object, float]] = attrs.field(factory=dict)

    def look(self) -> None:
        """Look at all clients, again and again until the end."""
        now = self.world.scheduler.now
        for client in self.world.clients.values():
            pipeline = client.core.pipeline
            state = (client.core.session.id, pipeline.low_water)
            before, since = self._since.get(client.name, (None, now))
            is_idle = not pipeline.in_flight and not pipeline.outbox
            if state != before or is_idle:
                self._since[client.name] = (state, now)
            else:
                self.longest_s = max(self.longest_s, now - since)
        if not self.world.is_healing:
            self.world.scheduler.after(LOOK_S, self.look)


@pytest.mark.parametrize("seed", [1, 2][: scaled(1, 2)])
@pytest.mark.parametrize(
    "cut",
    [
        out_of_a_clients_reach,
        not_heard_by_a_client,
        only_one_server_in_reach,
        cut_off_from_the_members,
        stands_still,
        vanishes,
        goes_silent,
    ],
)
def test_a_cut_costs_a_client_less_than_two_seconds_and_never_its_session(
    cut: Callable[[Simulation], None], seed: int
) -> None:
    waits: list[Waits] = []

    def script(world: Simulation) -> None:
        waits.append(Waits(world))
        world.scheduler.at(CUT_AT_S, cut, world)
        world.scheduler.at(CUT_AT_S, waits[0].look)

    outcome = simulate(attrs.evolve(BUSY, seed=seed), script)
    assert outcome.counts["sessions expired"] == 0
    assert waits[0].longest_s < LONGEST_S


@pytest.mark.parametrize("seed", [1, 2, 3, 4][: scaled(2, 4)])
def test_a_client_that_was_given_one_address_goes_on_while_the_cluster_serves(seed: int) -> None:
    """Reproduces clients that were cut off for ever once the server of their URL was gone and the
    leader, which they had moved to, had restarted.
    """
    waits: list[Waits] = []

    def script(world: Simulation) -> None:
        def lose_one() -> None:
            leader, (gone, _) = parts(world)
            vanish(world, gone)
            world.scheduler.after(1.0, partial(leader.crash, power_cut=False))  # and starts again
            waits.append(Waits(world))
            waits[0].look()

        world.scheduler.at(CUT_AT_S, lose_one)

    options = attrs.evolve(BUSY, seed=seed, addresses_given=1, instant_restart=1.0)
    outcome = simulate(options, script)
    assert outcome.counts["sessions expired"] == 0
    assert waits[0].longest_s < 2 * LONGEST_S


@pytest.mark.parametrize("seed", [1, 2][: scaled(1, 2)])
def test_after_an_outage_that_outlasts_the_sessions_every_client_is_served_at_once(
    seed: int,
) -> None:
    """Reproduces clients that stayed locked out of a healthy cluster until it had expired their
    sessions, too: for the cluster no time had passed.
    """
    served_after_s: list[float] = []

    def script(world: Simulation) -> None:
        def fail() -> None:
            ways = {
                way
                for one, other in combinations(world.members.values(), 2)
                for way in both(one, other)
            }
            world.scheduler.after(LASTS_S, heal, world.network.block(ways))
            for member in world.members.values():
                member.crash(power_cut=False)  # and starts again: no connection is the same

        def heal(number: int) -> None:
            assert not any(map(is_served, world.clients.values()))
            world.network.unblock(number)
            catch(world, leads, led)

        def leads() -> bool:
            leader = world.leader()
            return leader is not None and leader.raft.is_leader_ready

        def led() -> None:
            since = world.scheduler.now

            def served() -> None:
                served_after_s.append(world.scheduler.now - since)

            catch(world, lambda: all(map(is_served, world.clients.values())), served)

        world.scheduler.at(CUT_AT_S, fail)

    def is_served(client: SimClient) -> bool:
        return client.core.state is ConnectionState.CONNECTED

    options = Options(
        seed=seed,
        clients=5,
        duration_s=CUT_AT_S + 2 * LASTS_S,
        session_timeout_s=LASTS_S - 1,
        work_rate=20.0,
    )
    simulate(options, script)
    assert served_after_s[0] < LONGEST_S


@pytest.mark.every_run
def test_a_client_may_wait_longer_for_a_silent_server_that_was_recently_slow():
    def script(world):
        (member,) = world.members.values()
        world.scheduler.at(1.5, member.pause)
        world.scheduler.at(3.4, member.resume)
        world.scheduler.at(4.5, lambda: world.nemesis.silence([*member.connections]))

    options = Options(
        seed=1, nodes=1, clients=1, duration_s=10.0, work_rate=20.0, session_timeout_s=6.0
    )
    assert simulate(options, script).counts["ServedSoon waited for a slow server"]


@pytest.mark.parametrize("duration_s", [3.0, 40.0])
@pytest.mark.parametrize(("pause_s", "is_allowed"), [(20.0, True), (300.0, False)])
def test_a_client_that_a_quota_refuses_may_pause_as_documented(
    monkeypatch, pause_s, is_allowed, duration_s
):
    def script(world):
        def set_quota(sessions):
            world.clients[0].application._change("set_quota", TENANTS[0], {"sessions": sessions})
            world.clients[0].wake()

        def restart():
            world.clients[1].crash()  # its session still counts
            world.start_client(1)

        world.scheduler.at(1.0, set_quota, 2)
        world.scheduler.at(2.0, restart)

    monkeypatch.setattr("folkmoot.client.session.refusal.slower", lambda _: pause_s)
    options = Options(seed=1, nodes=1, clients=1, work_rate=1.0, policy_rate=1e-9)
    options = attrs.evolve(options, duration_s=duration_s, session_timeout_s=4.0)
    if is_allowed:
        assert simulate(options, script).counts["ServedSoon waited for a refused client"]
    else:
        with pytest.raises(Failure, match="ServedSoon"):
            simulate(options, script)
