"""A deployment survives a year if its operator does only what the warnings say.

Each week, the applications work and the operator runs `check`. To prove that the warnings precede
real failures, the operator ignores some kinds until a call fails, once for each kind.
"""

from contextlib import ExitStack, suppress
from statistics import median

import pytest

import folkmoot
from folkmoot.core.diagnostics.limits import LIMITS
from tests.e2e.year.applications import INVOICES, RECEIPT, Applications
from tests.e2e.year.deployment import Calendar, Deployment
from tests.e2e.year.remedies import Operator
from tests.support.cli.runner import cli
from tests.support.polling import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.rotating, pytest.mark.timeout(400)]
WEEKS = 52
REPLACED = {13: 2, 39: 3, 50: 1}
"""The member that is replaced in each of these weeks. In the end, the first URL names no member."""
REFUSALS = {
    "resources": "resources_max",
    "sessions": "sessions_max",
    "leases": "leases, which is the limit",
    "quota of bytes for 'client/billing'": "quota of 10000 bytes",
    "token of 'client/cron'": "revoked or expired",
}
"""The titles of the warnings that are ignored at first, and part of the error that follows each."""
NOT_FILLED = {"memory", "disk", "unacknowledged", "deadlock_claims"}
"""These depend on the host or on a momentary load, so the test neither causes nor repairs them."""


class Year:
    """The weekly routine, and a record of the warnings and failures."""

    def __init__(self, stack, monkeypatch):
        self.calendar = Calendar(monkeypatch)
        self.deployment = Deployment(stack, monkeypatch)
        self.applications = Applications(stack, self.deployment)
        self.operator = Operator(self.deployment, self.applications)
        self.warned, self.failed = set(), set()
        self.ignored = {}
        """The warnings that the operator is ignoring, by title."""

    def work(self):
        for task in self.applications.tasks_of(self.calendar.week):
            try:
                task(self.calendar.week)
            except folkmoot.FolkmootError as error:
                causes = [title for title in self.ignored if REFUSALS[title] in str(error)]
                assert causes, f"no warning preceded this failure in week {self.calendar.week}"
                self.failed.add(causes[0])
                self.repair([self.ignored.pop(causes[0])])
                task(self.calendar.week)

    def check(self):
        due = []
        for warning in self.operator.warnings():
            kind, title = warning["limit"], warning["title"]
            if kind in NOT_FILLED or title in self.ignored:
                continue
            self.warned.add(kind)
            if kind == "connections" and "sessions" not in self.failed:
                continue  # its remedy would also prevent the refusal of a session
            assert warning["state"] == "near", f"the first warning came too late: {warning}"
            if title in REFUSALS.keys() - self.failed:
                self.ignored[title] = warning
            else:
                due.append(warning)
        if due:
            self.repair(due)

    def repair(self, warnings):
        """Apply the remedies, and wait until they have ended the warnings."""
        for warning in warnings:
            print(f"week {self.calendar.week}: {warning['text']}")
            self.operator.follow(warning)
        titles = {warning["title"] for warning in warnings}
        wait_until(
            lambda: titles.isdisjoint(one["title"] for one in self.operator.warnings()),
            interval_s=0.2,
        )


def size_of(directory):
    total = 0
    for path in directory.rglob("*"):
        with suppress(FileNotFoundError):  # a compaction has just deleted it
            total += path.stat().st_size
    return total


def test_a_year_of_following_the_warnings(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    store_sizes, backup_sizes = [], []
    with ExitStack() as stack:
        year = Year(stack, monkeypatch)
        deployment, applications = year.deployment, year.applications
        ledger = applications.shop.counter("weeks")
        for week in range(1, WEEKS + 1):
            year.calendar.week = week
            # This fails if the shop has lost the lock that it took on the first day.
            assert ledger.add(fence=applications.leadership) == week
            year.work()
            year.check()
            if week % 4 == 0:
                wait_until(lambda: not applications.shop.map("receipts").size())  # they expire
                deployment.run(f"snapshot save {week}.fm")
                backup_sizes.append((tmp_path / f"{week}.fm").stat().st_size)
                assert f'{{"value": {week}}}' in cli(f"export weeks --backup {week}.fm").out
            if week in REPLACED:
                deployment.add_server(replaces=REPLACED[week])
            if 1 in deployment.nodes:
                store_sizes.append(size_of(tmp_path / "data-1"))

    assert year.warned == LIMITS.keys() - NOT_FILLED
    assert year.failed == REFUSALS.keys()
    # The size rises and falls with each compaction, so compare the medians of periods half a year
    # apart. Backups hold only live data, so they show a smaller leak.
    growth = median(store_sizes[36:48]) - median(store_sizes[10:22])
    assert growth < 26 * INVOICES * len(RECEIPT) / 5, store_sizes
    assert max(backup_sizes[7:]) < 1.1 * max(backup_sizes[:7]), backup_sizes
