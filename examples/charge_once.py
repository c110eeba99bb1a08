"""Charge each invoice once, using a lock, its fencing token and a map of receipts.

    python examples/charge_once.py                                    in memory
    FOLKMOOT_URL=folkmoot://a,b,c python examples/charge_once.py      against a cluster

Several workers process the same invoices. The lock admits one worker per invoice at a time, and the
map records which invoices are charged. That alone is not enough: a worker can be paused after it
acquires the lock, lose its session, and resume while another worker holds the lock. Fencing stops
that stale worker in two places:

- The bank, which is outside the cluster, rejects a token lower than the highest that it has seen.
- The map rejects a write with `fence=` once that grant has ended.

A worker can also crash after the charge but before it stores the receipt, so each worker first asks
the bank for an existing charge. That request carries the new token, so no earlier holder can charge
afterwards.
"""

import os
import random

import anyio
import attrs

import folkmoot

INVOICES = {"2025-001": 120, "2025-002": 80, "2025-003": 45}


@attrs.frozen
class Receipt:
    amount: int
    by: str


class StaleToken(Exception):
    """The bank has already seen a higher fencing token."""


class Bank:
    """An external service that supports fencing by remembering each invoice's highest token."""

    def __init__(self) -> None:
        self.charges: dict[str, Receipt] = {}
        self._tokens: dict[str, int] = {}

    async def find(self, invoice: str, *, token: int) -> Receipt | None:
        await self._check(invoice, token)
        return self.charges.get(invoice)

    async def charge(self, invoice: str, amount: int, by: str, *, token: int) -> Receipt:
        await self._check(invoice, token)
        assert invoice not in self.charges, f"{invoice} is charged twice"
        self.charges[invoice] = Receipt(amount, by)
        return self.charges[invoice]

    async def _check(self, invoice: str, token: int) -> None:
        await anyio.sleep(0.01)  # network latency
        if token < self._tokens.get(invoice, 0):
            raise StaleToken(f"token {token} for {invoice}, {self._tokens[invoice]} was here")
        self._tokens[invoice] = token


async def charge(cluster: folkmoot.Cluster, bank: Bank, invoice: str, by: str) -> bool:
    """Charge an invoice unless it is already charged. Return whether this worker charged it."""
    receipts = cluster.map("receipts", Receipt)
    async with cluster.lock(f"invoice/{invoice}").hold(timeout=30) as held:
        if await receipts.contains(invoice):
            return False
        receipt = await bank.find(invoice, token=held.token)
        if receipt is None:
            receipt = await bank.charge(invoice, INVOICES[invoice], by, token=held.token)
        await receipts.set(invoice, receipt, fence=held)
        return receipt.by == by


async def work(cluster: folkmoot.Cluster, bank: Bank, name: str) -> None:
    for invoice in random.sample(list(INVOICES), len(INVOICES)):
        if await charge(cluster, bank, invoice, name):
            print(f"{name} charged {invoice}")


async def wake_up_late(cluster: folkmoot.Cluster, bank: Bank) -> None:
    """Keep using a lost lock, as a paused process would, and show that both writes fail."""
    lock = cluster.lock("invoice/2025-001")
    old = await lock.acquire()
    await lock.break_lock()  # as if our session had expired meanwhile
    async with lock.hold(timeout=30) as held:
        await bank.find("2025-001", token=held.token)
    try:
        await bank.charge("2025-001", 120, "stale worker", token=old.token)
    except StaleToken as error:
        print(f"the bank refused: {error}")
    try:
        await cluster.map("receipts", Receipt).set("2025-001", Receipt(120, "?"), fence=old)
    except folkmoot.Fenced:
        print("the map refused: the grant has ended")


async def main() -> None:
    bank = Bank()
    url = os.environ.get("FOLKMOOT_URL", "memory://")
    async with folkmoot.open(url) as cluster:
        async with anyio.create_task_group() as tasks:
            for name in ("worker-1", "worker-2", "worker-3"):
                tasks.start_soon(work, cluster, bank, name)
        await wake_up_late(cluster, bank)
        print(f"{await cluster.map('receipts', Receipt).size()} receipts")


if __name__ == "__main__":
    anyio.run(main)
