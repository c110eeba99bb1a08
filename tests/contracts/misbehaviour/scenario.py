"""One cell, as seen by a well-behaved rival and an operator. It runs in real or virtual time."""

import re
import shlex
from contextlib import suppress
from itertools import count
from types import SimpleNamespace
from unittest import mock
from uuid import uuid4

import anyio
import click

import folkmoot
from folkmoot.cli import app as cli
from folkmoot.server.reports.queues import diagnose_queues
from folkmoot.server.reports.silent_holders import advice_for_holder, describe_holder
from tests import ROOT
from tests.contracts.grants.runtimes import Tasks
from tests.contracts.misbehaviour import table
from tests.contracts.misbehaviour.application import POLL_S, Application
from tests.contracts.misbehaviour.forms import FORMS, PERIOD_S, RIVALS, SHARD_SUFFIX, resource_of
from tests.support.polling import until

MANUAL = ROOT / "docs" / "guarantees.md"
PATIENCE_S = 25


class Scenario:
    def __init__(self, cell, world, journal, caplog):
        self.cell, self.world, self.journal, self.caplog = cell, world, journal, caplog
        self.expected, self.name = table.expected(cell), f"r{uuid4().hex}"
        if cell.form == "own":
            self.name += SHARD_SUFFIX
        self.has_values = cell.has(kind="queue cursor topic map")
        self.has_parties = cell.has(kind="barrier double_barrier")
        self.sent, self.findings, self.fate = [], "", None

    async def run(self):
        async with folkmoot.open(self.world.url) as self.cluster:
            self.resource = resource_of(self.cluster, self.cell.kind, self.name)
            async with anyio.create_task_group() as tasks:
                try:
                    await self.begin(tasks)
                    await self.check_report_and_remedy()
                    await self.check_progress()
                    await self.check_items()
                finally:
                    print(self.journal.path.read_text().replace("\n\n", "\n"), self.findings)
                    self.journal.note("test end")
                    tasks.cancel_scope.cancel()
            await self.cluster.delete(self.name)

    async def until(self, condition):
        return await until(condition, PATIENCE_S, POLL_S)

    async def send(self, value, key="k"):
        resource, kind = self.resource, self.cell.kind
        self.sent.append(value)
        if value == "first" and self.cell.fault == "undecodable":
            method = getattr(self.cluster, "topic" if kind == "cursor" else kind)
            resource, value = method(self.name, codec="bytes"), b"\xc1"
        if kind == "queue":
            return await resource.put(value, key=key)
        return await (resource.set(key, value) if kind == "map" else resource.publish(value))

    async def prepare(self):
        """Add the first items, and return the culprit's position."""
        cell, resource = self.cell, self.resource
        setting, least = ("history", 0) if cell.kind == "map" else ("count", 1)
        if cell.kind == "queue":
            await resource.configure(attempts=2 if cell.fault == "postpones" else 1)
        else:
            await resource.configure(**{setting: 1000})
            await self.send("earlier")
            self.sent.clear()
        self.start = await self.cluster.topic("clock").publish(0)
        self.job = await self.send("first")
        await self.send("second")
        if cell.fault == "trimmed":
            await resource.configure(**{setting: least})
            await resource.configure(**{setting: 1000})
        positions = {"ahead": self.start + 10**6, "restored": self.world.discarded}
        return positions.get(cell.fault, self.start)

    async def begin(self, tasks):
        cell, journal, self.start = self.cell, self.journal, None
        since = await self.prepare() if self.has_values else None
        is_silent = cell.form == "http.take" and self.expected.item == table.DEAD
        expires = (
            is_silent or cell.has(fault="killed paused") or "session" in str(self.expected.remedy)
        )
        expires |= cell.has(kind="schedule", fault="fast")
        timeout_s = 3 if expires else 60
        self.world.start(cell, self.name, str(journal.path), since, timeout_s)
        if cell.fault == "threadless":
            await self.until(self.is_reported)
            await self.apply_remedy()
        if not self.has_parties:
            await self.until(lambda: journal["culprit began"])
        tasks.start_soon(self.rival)
        await self.until(lambda: journal["culprit began"] and journal["rival session"])
        journal.note("test go")
        if cell.fault == "killed":
            self.world.kill()

    async def rival(self):
        cell = self.cell._replace(fault="none", runtime="asyncio")
        app = Application(cell, None, self.name, self.journal.path, self.start, None)
        async with folkmoot.open(self.world.url) as cluster:
            await cluster.wait_ready()
            app.note("session")
            while not self.journal["rival passed"]:
                app.use(Tasks(None), cluster)
                if cell.kind == "schedule":
                    _run_early(app.resource, self.has_progressed)
                if self.cell.fault == "postpones":
                    app.work = self.slow_if_unrelated
                with suppress(folkmoot.ResourceDeleted):  # a supervisor would restart it
                    await (RIVALS.get(cell.kind) or FORMS[cell.kind])(app)
                    app.note("passed")

    async def slow_if_unrelated(self, job):
        """Keep a younger job running until the remedy."""
        if job.value.startswith("unrelated"):
            await self.until(lambda: self.fate)
        return True

    def has_progressed(self):
        done = self.journal["rival passed" if self.has_parties else "rival done"]
        return done or (self.cell.kind == "queue" and "second" in self.journal["culprit done"])

    @property
    def reports(self):
        return self.journal.path.read_text() + self.caplog.text + self.findings

    async def is_reported(self):
        if self.cell.fault == "paused":
            holders = (await self.cluster.client.admin("status"))["silent_holders"]
            found = [f"{describe_holder(one)}. {advice_for_holder(one)}" for one in holders]
            self.findings = str([one for one in found if self.name in one])
        elif self.cell.kind == "queue":
            found = await diagnose_queues(self.cluster.client.admin)
            # A worker must log its failures itself, although `doctor` quotes them too.
            found = [one for one in found if one.topic != "failing jobs"]
            self.findings = str([one for one in found if self.name in one.text])
        elif self.cell.fault == "killed" and self.expected.report:
            self.findings = str(await self.cluster.explain(self.name))
        return re.search(self.expected.report, self.reports)

    async def check_report_and_remedy(self):
        if self.expected.blocks:
            await anyio.sleep(self.world.quiet_s)
        if self.cell.fault == "postpones":
            await self.until(self.resource.delayed)
            numbers = count()
            while not self.journal["rival began"]:
                await self.send(f"unrelated{next(numbers)}", key="")
                await anyio.sleep(POLL_S)
        await self.until(self.is_reported)
        if self.expected.blocks:
            assert not self.has_progressed()
        if self.expected.remedy and self.cell.fault != "threadless":
            await self.apply_remedy()

    async def apply_remedy(self):
        remedy, reports = self.expected.remedy, self.reports.replace(self.name, "NAME")
        if remedy not in re.sub(r"session end \d+", "session end ID", reports):
            assert remedy in MANUAL.read_text("utf-8")
        if self.cell.fault == "fast":
            await self.until(lambda: self.journal["culprit done"])
            self.world.kill()  # the message says to deal with that clock first
        match remedy:
            case "thread or memory":
                self.journal.note("test limit")
            case "calls a timeout":
                self.journal.note("test timeout")
            case "kill that process":
                self.world.kill()
            case "Kill process":
                self.world.kill()
                if self.cell.kind == "queue":
                    await self.retry_dead_letter()
            case "schedule.forget()":
                await self.resource.forget()
            case "barrier.abort()":
                await self.resource.abort()
            case "queue.discard(JOB)":
                [job] = (await self.resource.status()).blockers
                assert await self.resource.discard(job.id)
                self.fate = table.DISCARDED
            case "folkmoot session end ID":
                named = re.findall(r"session end (\d+)", reports) or self.journal["culprit session"]
                await self.command(remedy.replace("ID", named[0]))
            case "folkmoot queue revoke NAME JOB --bury":
                [job] = await self.resource.running()
                await self.command(remedy.replace("JOB", str(job.id)))
                await self.retry_dead_letter()
            case "folkmoot queue dead NAME --retry":
                await self.retry_dead_letter()
            case _:
                await self.command(remedy)

    async def retry_dead_letter(self):
        [job] = await self.until(self.resource.dead)
        assert job.id == self.job
        assert job.reason
        await self.until(self.has_progressed)
        self.fate = table.DEAD

        async def is_delivered():  # the culprit rejects an undecodable job again
            if await self.resource.dead():
                await self.command("folkmoot queue dead NAME --retry")
            return "first" in self.done and await self.is_empty()

        await self.until(is_delivered)

    async def command(self, line):
        """Run a command line on this event loop."""
        words = shlex.split(line.replace("NAME", self.name))[1:]
        calls = []

        def defer(main, **_):
            calls.append((main, click.get_current_context()))

        with mock.patch("folkmoot.cli.common.running.run", defer):
            assert cli.run(["--url", self.world.url, *words]) == 0
        [(main, context)] = calls
        with context.scope(cleanup=False):
            assert await main(None) == 0

    @property
    def done(self):
        is_shared = not self.cell.has(kind="topic map")
        return self.journal["culprit done"] + self.journal["rival done"] * is_shared

    async def check_progress(self):
        cell, journal = self.cell, self.journal
        if self.has_values:
            own = cell.has(kind="topic map")  # otherwise either client may get the item
            if own:
                await self.until(self.has_progressed)  # or a snapshot could contain the item
            await self.send("last")
            await self.until(lambda: "last" in (journal["rival done"] if own else self.done))
        else:
            await self.until(self.has_progressed)
        if cell.has(fault=table.CLOSES):
            await self.until(lambda: journal["culprit closed"] or journal["culprit exit code"])
        if self.expected.continues:
            await self.until(self.culprit_has_continued)

    async def culprit_has_continued(self):
        if self.cell.has(kind="topic map"):
            return "last" in self.journal["culprit done"]
        if self.cell.kind == "queue":
            await self.send(f"more{len(self.sent)}")
        return self.journal["culprit began"][1:]

    async def check_items(self):
        """Every item is done, or has the fate that the table states."""
        cell, journal = self.cell, self.journal
        if self.expected.item is None:
            return
        first = "first" if self.has_values else journal["culprit began"][0]
        if self.expected.item == table.DONE:
            await self.until(lambda: first in journal["culprit done"])
        began = journal["culprit began"]
        if cell.has(kind="topic map"):
            missed = ["gap"] if cell.fault == "trimmed" else ["first", "second"]
            assert journal["rival done"][: len(missed)] == missed
        else:
            began += journal["rival began"]
            if "gap" not in began:
                await self.until(lambda: {*self.sent[1:]} <= {*self.done})
        if cell.kind == "queue":
            await self.until(self.is_empty)
        if began[0] == "gap":
            fate = table.GAP
        elif first not in self.done:
            fate = table.SPENT
        else:
            fate = table.DONE if began.count(first) == 1 else table.AGAIN
        assert (self.fate or fate) == self.expected.item

    async def is_empty(self):
        status = await self.resource.status()
        return not (status.ready or status.running or status.delayed or status.dead)


def _run_early(schedule, has_run):
    """Let this client win the race for an occurrence until it has run one, and then lose it."""
    when = schedule._occurrences
    schedule._occurrences = SimpleNamespace(
        now=lambda: when.now() + PERIOD_S * (-0.4 if has_run() else 0.4),
        after=when.after,
        last=when.last,
    )
