"""`explain` names the true reason: whole stories of real clients and servers, in virtual time."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

import anyio
import pytest

import folkmoot
from folkmoot.client.explanation import clock, explanation
from folkmoot.testing import Process, Simulation, simulate

pytestmark = pytest.mark.slow

Story = Callable[[Simulation, Process[None]], Awaitable[None]]


async def hold(**options: Any) -> None:
    """An application that holds a lock until it is lost, and lives on."""
    async with folkmoot.open(name="worker-1") as cluster:
        try:
            async with cluster.lock("invoice").hold(**options):
                await anyio.sleep(60)
        except folkmoot.LockLost:
            await anyio.sleep(20)


async def killed(simulation: Simulation, holder: Process[None]) -> None:
    simulation.kill(holder)


async def paused(simulation: Simulation, holder: Process[None]) -> None:
    simulation.pause(holder, 17)


async def cut_off(simulation: Simulation, holder: Process[None]) -> None:
    simulation.partition(holder, seconds=17)


async def cut_off_for_good(simulation: Simulation, holder: Process[None]) -> None:
    simulation.partition(holder)


async def without_a_majority(simulation: Simulation, holder: Process[None]) -> None:
    simulation.partition(1, seconds=17)
    simulation.partition(2, seconds=17)


async def in_an_outage(simulation: Simulation, holder: Process[None]) -> None:
    for server in (1, 2, 3):
        simulation.partition(server, seconds=17)


async def broken(simulation: Simulation, holder: Process[None]) -> None:
    async with folkmoot.open(name="anna") as cluster:
        await cluster.lock("invoice").break_lock()


async def deleted(simulation: Simulation, holder: Process[None]) -> None:
    async with folkmoot.open(name="anna") as cluster:
        await cluster.delete("invoice")


async def ended(simulation: Simulation, holder: Process[None]) -> None:
    holder.end()


async def under_another_leader(simulation: Simulation, holder: Process[None]) -> None:
    simulation.kill_leader()


async def wanted_by_others(simulation: Simulation, holder: Process[None]) -> None:
    async with folkmoot.open(name="worker-2") as cluster:
        with pytest.raises(folkmoot.OperationTimeout):
            await cluster.lock("invoice").acquire(timeout=4)


async def succeeded(simulation: Simulation, holder: Process[None]) -> None:
    """The holder ends, and leaves the lock to the next one, which never asks for it."""
    offers: list[str] = []

    async def leave() -> None:
        async with folkmoot.open(name="worker-2") as cluster, anyio.create_task_group() as tasks:
            tasks.start_soon(wait_and_lose, cluster)
            await anyio.sleep(2)
            async with cluster.hand_over() as offer:
                offers.append(offer)

    async def wait_and_lose(cluster: folkmoot.Cluster) -> None:
        with pytest.raises(folkmoot.LockLost, match="handed over"):
            async with cluster.lock("invoice"):
                await anyio.sleep(60)

    simulation.kill(holder)
    await simulation.sleep(10)
    await simulation.start(leave, name="leave").ended()
    async with folkmoot.open(name="worker-3") as cluster:
        assert await cluster.take_over(offers[0], within=2) == ["invoice"]
        await simulation.sleep(5)


async def without_a_successor(simulation: Simulation, holder: Process[None]) -> None:
    async def leave() -> None:
        async with folkmoot.open(name="worker-2") as cluster:
            await cluster.lock("invoice").acquire()
            async with cluster.hand_over(within=10):
                pass

    simulation.kill(holder)
    simulation.start(leave, name="leave")


async def nothing(simulation: Simulation, holder: Process[None]) -> None:
    await simulation.sleep(60)


@pytest.mark.parametrize(
    ("happens", "reason"),
    [
        (killed, "worker-1 lost it (token {}): no heartbeat arrived for 5.0 s"),
        (killed, "its process has probably exited"),
        (paused, "Its process was paused for 1"),
        (cut_off, "Its process was running, and had no answer for 4.5 s"),
        (cut_off_for_good, "its process is paused, or the network is cut"),
        (without_a_majority, "the network was cut, or the servers had no leader"),
        (broken, "anna took it from worker-1 (token {})"),
        (deleted, "anna deleted it"),
        (ended, "worker-1 released it (token {})"),
        (nothing, "worker-1 released it (token {})"),
        (succeeded, "worker-2 stopped its work and offered its locks to the next process"),
        (succeeded, "worker-3 took it over"),
        (succeeded, "worker-3 did not request it in time after taking it over"),
        (without_a_successor, "to the next process, and none took it over within 10 s"),
        (under_another_leader, "became the cluster leader"),
        (wanted_by_others, "worker-2 waited for 4.0 s and timed out"),
    ],
)
@pytest.mark.rotating
def test_the_true_reason_is_named(happens: Story, reason: str) -> None:
    async def test(simulation: Simulation) -> folkmoot.Explanation:
        holder = simulation.start(hold)
        await simulation.sleep(3)
        await happens(simulation, holder)
        await simulation.sleep(30)
        async with folkmoot.open() as cluster:
            return await cluster.explain("invoice")

    told = simulate(test, seed=1)
    granted = next(one for one in told.happenings if one.what == "granted")
    assert granted.text == f"worker-1 acquired it (token {granted.token})"
    assert reason.format(granted.token) in str(told), str(told)


async def lead() -> None:
    async with folkmoot.open(name="worker-1") as cluster, cluster.election("e").lead():
        await anyio.sleep(60)


async def follow() -> None:
    async with folkmoot.open(name="worker-2") as cluster, cluster.election("e").lead():
        await anyio.sleep(60)


def test_explain_reports_leadership_transfers_and_lost_owners_of_keys() -> None:
    async def test(simulation: Simulation) -> tuple[str, str, str]:
        first = simulation.start(lead)
        await simulation.sleep(2)
        simulation.start(follow)
        await simulation.sleep(2)
        async with folkmoot.open(name="anna") as cluster:
            election, notes = cluster.election("e"), cluster.map("notes")
            (candidate,) = (await election.describe()).candidates
            await election.transfer_to(candidate.number)
            simulation.start(note, name="note")
            await simulation.sleep(2)
            simulation.kill("note")
            await simulation.sleep(20)
            with pytest.raises(folkmoot.LeadershipLost, match="transferred"):
                await first
            assert await notes.get("a") is None
            told = await cluster.explain("e")
            nobody = await cluster.explain("nothing")
            return str(told), str(await cluster.explain("notes")), str(nobody)

    async def note() -> None:
        async with folkmoot.open(name="worker-3") as cluster:
            await cluster.map("notes").set("a", 1, owned=True)
            await anyio.sleep(60)

    election, notes, nobody = simulate(test, seed=1)
    assert "worker-1 was asked to release it" in election
    assert "a leadership transfer was requested" in election
    assert "worker-2 acquired it" in election
    assert "worker-3, which used it, was lost: no heartbeat arrived for 5.0 s" in notes
    assert nobody == "'nothing' (does not exist now): no recorded events"


def test_a_lock_with_a_time_to_live_says_so() -> None:
    async def test(simulation: Simulation) -> str:
        holder = simulation.start(partial(hold, ttl=3), name="holder")
        await simulation.sleep(10)
        await holder.ended()
        async with folkmoot.open() as cluster:
            return str(await cluster.explain("invoice"))

    told = simulate(test, seed=1)
    assert "worker-1 was asked to release it" in told
    assert "its TTL expired" in told


def test_a_loss_report_without_the_sessions_secret_is_rejected() -> None:
    async def test(simulation: Simulation) -> str:
        simulation.start(hold, name="holder")
        await simulation.sleep(2)
        simulation.kill("holder")
        await simulation.sleep(20)
        async with folkmoot.open() as cluster:
            (lost,) = (await cluster.explain("invoice")).sessions
            for what, secret in (("stood still", b"?" * 16), ("anything", b""), ("silent", b"")):
                said = (lost.id, secret, what, 1, "it was all my fault")
                assert not await cluster.client.admin("report_loss", *said)
            return str((await cluster.explain("invoice")).sessions)

    assert "my fault" not in simulate(test, seed=1)


def told_of(*happenings: tuple[str, str, int]) -> folkmoot.Explanation:
    """Put into words what has happened: what, to which client, under which token."""
    rows = [[0, 1, what, 1, client, token, 0, "", ""] for what, client, token in happenings]
    told = {"type": "lock", "since": 0, "sessions": [], "leaders": [], "happenings": rows}
    return explanation("invoice", told)


def test_why_describes_the_end_of_the_grant_with_the_given_token() -> None:
    told = told_of(("released", "ann", 1), ("released", "bob", 2), ("granted", "ann", 3))
    assert told.why(2) == "bob released it (token 2)"
    assert told.why(3) is None


def test_a_name_cannot_steer_the_terminal() -> None:
    (granted,) = told_of(("granted", "ann\x1b[2J\n", 1)).happenings
    assert granted.text.isprintable()


async def test_why_reports_that_a_held_lock_was_deleted() -> None:
    async with folkmoot.open("memory://", name="ann") as cluster:
        held = await cluster.lock("l").acquire()
        await cluster.delete("l")
        assert (await cluster.explain("l")).why(held.token) == "ann deleted it"


@pytest.mark.parametrize("story", [paused, cut_off, without_a_majority, in_an_outage, ended])
def test_explain_reports_the_lost_session_that_owned_a_key(story: Story) -> None:
    """Reproduces silence where the client, not the cluster, had ended the lost session."""

    async def own() -> None:
        async with folkmoot.open(name="owner") as cluster:
            await cluster.map("m").set("mine", 1, owned=True)
            await anyio.sleep(60)

    async def test(simulation: Simulation) -> None:
        owner = simulation.start(own)
        await simulation.sleep(2)
        await story(simulation, owner)
        await simulation.sleep(35)
        async with folkmoot.open() as cluster:
            told = str(await cluster.explain("m"))
        assert ("owner, which used it, was lost" in told) == (story is not ended), told

    simulate(test)


def test_an_orderly_close_that_an_outage_delays_is_no_loss() -> None:
    async def test(simulation: Simulation) -> None:
        async with folkmoot.open(name="owner") as cluster:
            await cluster.map("m").set("mine", 1, owned=True)
            for server in (1, 2, 3):
                simulation.partition(server, seconds=3)
            await simulation.sleep(2.5)
        await simulation.sleep(35)
        async with folkmoot.open() as cluster:
            assert not (await cluster.explain("m")).happenings

    simulate(test)


def test_a_time_that_is_no_time_of_day_is_shown_in_seconds() -> None:
    assert clock(12.5).strip() == "(undated, at 12.500 s)"


def test_a_queue_names_the_item_that_a_worker_has_lost() -> None:
    tokens: list[int] = []

    async def work() -> None:
        async with folkmoot.open(name="worker-1") as cluster, cluster.queue("films").take() as task:
            tokens.append(task.token)
            await anyio.sleep(60)

    async def story(simulation: Simulation) -> None:
        async with folkmoot.open() as cluster:
            item = await cluster.queue("films").put("holiday.mkv")
            worker = simulation.start(work)
            await anyio.sleep(2)
            simulation.kill(worker)
            await anyio.sleep(15)
            told = await cluster.explain("films")
            assert f", item {item}: no heartbeat arrived" in str(told.why(tokens[0]))

    simulate(story, seed=1)
