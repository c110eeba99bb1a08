"""Use a simulated cluster to find a missing fencing token in an application.

    pytest examples/test_withdrawals.py                       the first test finds the bug
    pytest examples/test_withdrawals.py --folkmoot-seed=N     replay one seed

Three workers withdraw money from one account under a lock. The simulation sometimes pauses a worker
for several seconds, as garbage collection, a debugger or swapping can. The worker's session expires
and another worker acquires the lock. When the first resumes, it writes a stale balance.

No lock can prevent this, because a paused process cannot learn that it has lost the lock. The bank
can prevent it, by rejecting any fencing token lower than the highest that it has seen.
"""

import asyncio

import pytest

import folkmoot
from folkmoot.testing import Simulation


class StaleToken(Exception):
    """The bank has already seen a higher fencing token."""


class Bank:
    """The application's database, which stays available while a worker is paused."""

    def __init__(self) -> None:
        self.balance = 100
        self.withdrawals = 0
        self._token = 0

    async def read(self, token: int) -> int:
        self._check(token)
        balance = self.balance
        await asyncio.sleep(0.01)  # the response's network latency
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
    """The application under test: try ten times to withdraw 1 from the account."""
    async with folkmoot.open() as cluster:
        for _ in range(10):
            try:
                async with cluster.lock("account").hold() as held:
                    token = held.token if is_fenced else 0
                    balance = await bank.read(token)
                    await bank.write(balance - 1, token)
            except (folkmoot.FolkmootError, StaleToken) as error:
                print(f"withdrawal failed: {error!r}")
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
