"""A test that finds what is wrong with how an application uses a lock.

    pytest examples/test_withdrawals.py                       both tests; the one finds the bug
    pytest examples/test_withdrawals.py --folkmoot-seed=N     repeat the schedule of one seed

Three workers take money from one account, under a lock. In a simulated cluster each of them is now
and then stopped for some seconds, as by a garbage collector, a debugger, or a machine without
memory. Its lock passes on meanwhile; and when it goes on, it writes the balance that it has read
before.

The lock cannot prevent that: nobody can stop a process that does not run. The bank can, if it is
told the fencing token, and refuses those that are smaller than one it has seen.
"""

import asyncio

import pytest

import folkmoot
from folkmoot.testing import Simulation


class StaleToken(Exception):
    """Another worker was here since."""


class Bank:
    """Stands for the application's database. It is a system of its own, which no pause stops."""

    def __init__(self) -> None:
        self.balance = 100
        self.withdrawals = 0
        self._token = 0

    async def read(self, token: int) -> int:
        self._check(token)
        balance = self.balance
        await asyncio.sleep(0.01)  # the way back
        return balance

    async def write(self, balance: int, token: int) -> None:
        self._check(token)
        self.balance = balance
        self.withdrawals += 1
        await asyncio.sleep(0.01)

    def _check(self, token: int) -> None:
        if token < self._token:
            raise StaleToken
        self._token = token


async def withdraw(bank: Bank, is_fenced: bool) -> None:
    """Take 1 from the account, ten times: the application."""
    async with folkmoot.open() as cluster:
        for _ in range(10):
            try:
                async with cluster.lock("account") as held:
                    token = held.token if is_fenced else 0
                    balance = await bank.read(token)
                    await bank.write(balance - 1, token)
            except (folkmoot.FolkmootError, StaleToken) as error:
                print(f"not this time: {error!r}")
            await asyncio.sleep(1)


async def run_workers(simulation: Simulation, is_fenced: bool) -> None:
    bank = Bank()
    for number in (1, 2, 3):
        simulation.start(withdraw, bank, is_fenced, name=f"worker-{number}")
    simulation.disturb()
    await simulation.finish()
    assert bank.balance == 100 - bank.withdrawals, "a withdrawal is lost"


@pytest.mark.xfail(reason="without the token, a worker that was stopped overwrites another's work")
@pytest.mark.folkmoot(seeds=50)
async def test_a_lock_alone(folkmoot_simulation: Simulation) -> None:
    await run_workers(folkmoot_simulation, is_fenced=False)


@pytest.mark.folkmoot(seeds=50)
async def test_a_lock_with_its_token(folkmoot_simulation: Simulation) -> None:
    await run_workers(folkmoot_simulation, is_fenced=True)
