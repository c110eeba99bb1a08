"""Pauses, requested runs, and unique and expiring jobs, through failovers and clock changes.

An operator makes random calls, while workers and servers are killed and restarted.
"""

import math
from contextlib import suppress
from random import Random

import anyio
import pytest

import folkmoot
from folkmoot.api.occurrences import Clock
from folkmoot.testing import simulate
from tests.support.sampling import scaled

pytestmark = pytest.mark.every_run

EVERY_S = 20
SETTLE_S = 45
"""Enough for an election, and for the session of a killed worker to expire."""


class Site:
    def __init__(self, simulation, random, worker):
        self.simulation, self.random, self._worker = simulation, random, worker
        self._workers = [simulation.start(worker) for _ in range(2)]
        self.pauses = []
        """The periods from the reply to `pause()` until the call of `resume()`."""

    async def disturb(self):
        simulation, choice = self.simulation, self.random.random()
        if choice < 0.15:
            simulation.kill_leader(back_after=3)
            await anyio.sleep(4)
        elif choice < 0.3:
            count = self.random.choice([1, 2])
            for _ in range(count):
                simulation.kill(self._workers.pop(0))
            await anyio.sleep(self.random.choice([0, 25]))
            self._workers += [simulation.start(self._worker) for _ in range(count)]
        await anyio.sleep(self.random.choice([0, 0.5, 4, 12]))

    async def set_paused(self, proxy, is_paused):
        is_open = self.pauses and self.pauses[-1][1] == math.inf
        if is_open and not is_paused:
            self.pauses[-1][1] = anyio.current_time()
        await (proxy.pause() if is_paused else proxy.resume())
        if is_paused and not is_open:
            self.pauses.append([anyio.current_time(), math.inf])

    def was_paused(self, moment):
        """A grant that was made just before a pause can reach its worker during it."""
        return any(start + 5 < moment < end for start, end in self.pauses)

    def stop(self):
        for one in self._workers:
            self.simulation.kill(one)


def patient():
    return folkmoot.open(config=folkmoot.ClientConfig(session_timeout_s=60))


@pytest.mark.parametrize("seed", range(scaled(4, 100)))
def test_every_job_runs_unless_it_expires_and_none_starts_in_a_pause(seed):
    starts, done, puts = {}, set(), {}

    async def job(task):
        starts.setdefault(task.id, []).append(anyio.current_time())
        await anyio.sleep(2)
        done.add(task.id)

    async def worker():
        async with folkmoot.open() as cluster:
            await cluster.queue("q").worker(job).wait()

    async def main(simulation):
        site = Site(simulation, random := Random(seed), worker)
        async with patient() as cluster:
            queue = cluster.queue("q")
            for _ in range(30):
                await site.disturb()
                if random.random() < 0.25:
                    await site.set_paused(queue, random.random() < 0.5)
                    continue
                unique, expires = random.choice([None, "u", "v"]), random.choice([None, 3, 30])
                asked = anyio.current_time()
                number = await queue.put(0, unique=unique, expires=expires)
                if number in puts:
                    assert puts[number][0] == unique is not None
                    assert number not in done or max(starts[number]) >= asked
                puts.setdefault(number, (unique, expires))
            await site.set_paused(queue, False)
            await anyio.sleep(SETTLE_S + 2 * len(puts))
            status = await queue.status()
        site.stop()
        unrun = puts.keys() - done
        assert all(puts[number][1] for number in unrun)
        assert (status.ready, status.running, status.dead, status.expired) == (0, 0, 0, len(unrun))
        assert not any(site.was_paused(start) for times in starts.values() for start in times)

    simulate(main, seed=seed)
    assert done


@pytest.mark.parametrize("seed", range(scaled(4, 100)))
def test_occurrences_and_requests_run_once_and_no_occurrence_starts_in_a_pause(seed, monkeypatch):
    offset, occurrences, requested, requests = [0], [], [], []
    monkeypatch.setattr(Clock, "now", staticmethod(lambda: anyio.current_time() + offset[0]))

    async def job(firing):
        (requested if firing._is_requested else occurrences).append(
            (anyio.current_time(), firing.due)
        )
        await anyio.sleep(2)

    async def worker():
        with suppress(folkmoot.ClosedError):
            async with folkmoot.open() as cluster:
                await cluster.schedule("s", every=EVERY_S).worker(job).wait()

    async def main(simulation):
        site = Site(simulation, random := Random(seed), worker)
        async with patient() as cluster:
            schedule = cluster.schedule("s")
            for _ in range(30):
                await site.disturb()
                choice = random.random()
                if choice < 0.3:
                    await site.set_paused(schedule, random.random() < 0.4)
                elif choice < 0.45:
                    offset[0] += random.choice([-15, 15, 50])
                elif await schedule.run_now():
                    requests.append(anyio.current_time())
            await site.set_paused(schedule, False)
            await anyio.sleep(SETTLE_S)
            count, asked = len(requested), anyio.current_time()
            assert await schedule.run_now()
            await anyio.sleep(3 * EVERY_S)
            assert len(requested) == count + 1 <= len(requests) + 1
            assert sum(start > asked for start, _ in occurrences) >= 2
            assert (await schedule.describe()).last_run.error is None
        site.stop()
        assert not any(site.was_paused(start) for start, _ in occurrences)

    simulate(main, seed=seed)
    dues = [due for _, due in occurrences]
    assert dues == sorted(set(dues))
