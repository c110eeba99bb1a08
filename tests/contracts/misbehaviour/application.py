"""The program of one cell, which misbehaves on its first item.

`python -m tests.contracts.misbehaviour.application` reads cells from standard input, and forks for
each.
"""

import asyncio
import gc
import json
import logging
import os
import shlex
import signal
import sys
import time
from contextlib import suppress
from pathlib import Path

import anyio
import httpx

import folkmoot
import folkmoot.sync
from folkmoot.cli import app as cli
from folkmoot.client import background
from folkmoot.runtime import native
from folkmoot.runtime.cancellation import shelter
from tests.contracts.grants.runtimes import Tasks, Threads, drive, result
from tests.contracts.misbehaviour.forms import COMMANDS, FORMS, resource_of
from tests.contracts.misbehaviour.table import CLOSES, Cell

POLL_S = 0.05
SCRIPT = """
note() { echo "culprit $1 ${FOLKMOOT_VALUE:-${FOLKMOOT_DUE:-None}}" >> "$0"; }
note began
if mkdir "$0.once" 2> /dev/null; then
    until grep -q '^test go' "$0"; do sleep 0.05; done
    case $1 in
        raises) kill -KILL $$;;
        exits) exit 3;;
        hangs | killed) exec sleep 60;;
        paused) kill -STOP $PPID; exec sleep 60;;
        cancelled) kill $PPID; exec sleep 60;;
        finishes) trap '' TERM; kill $PPID; sleep 0.3;;
        resists) trap '' TERM; kill $PPID; exec sleep 60;;
    esac
fi
note done
"""


class Journal:
    """A file with a line "WHO EVENT VALUE" for each event, among the culprit's standard error."""

    def __init__(self, path):
        self.path = Path(path)
        self.path.touch()

    def note(self, event, value=None):
        with self.path.open("a") as file:
            file.write(f"\n{event} {value}\n")

    def __getitem__(self, event):
        lines = self.path.read_text().split("\n")[:-1]
        return [line[len(event) + 1 :] for line in lines if line.startswith(f"{event} ")]


class Application:
    """A well-behaved client."""

    who = "rival"

    def __init__(self, cell, url, name, journal, since, timeout_s):
        self.cell, self.url, self.name, self.journal = Cell(*cell), url, name, Journal(journal)
        self.since, self.timeout_s = since, timeout_s
        self.is_async = self.cell.has(runtime="asyncio trio")

    def use(self, runtime, cluster):
        self.runtime, self.cluster, self.function = runtime, cluster, runtime.function(self.handle)
        self.resource = cluster and resource_of(cluster, self.cell.kind, self.name)

    def note(self, event, value=None):
        self.journal.note(f"{self.who} {event}", value)

    async def until(self, condition):
        while not condition():
            await self.runtime.sleep(POLL_S)

    async def stay(self, _=None):
        await self.runtime.sleep(3600)

    async def handle(self, item):
        value = getattr(item, "due", None) or getattr(item, "value", None)
        if isinstance(item, folkmoot.Resync):
            value = "gap"
        elif isinstance(value, folkmoot.Undecodable | dict):
            self.note("got", value)
            value = "first"
            if self.who == "rival" and self.cell.kind == "queue":
                await item.release()  # leaving the block would make it a dead letter again
        self.note("began", value)
        if await self.work(item):
            self.note("done", value)

    async def work(self, item):
        """Return whether the work is complete."""
        return True


class Culprit(Application):
    """Has a method for each fault that its own code commits."""

    who, has_begun = "culprit", False

    async def work(self, item):
        if self.has_begun:
            return True
        self.has_begun = True
        await self.until(lambda: self.journal["test go"])
        if self.cell.has(fault=CLOSES):
            self.runtime.start(self.close)
        return await getattr(self, self.cell.fault, super().work)(item)

    async def close(self):
        await result(self.cluster.close())
        self.note("closed")

    async def raises(self, _):
        raise ValueError("a mistake")

    async def strays(self, _):
        if self.cell.has(runtime="threads"):
            raise asyncio.CancelledError  # as asyncio.run() would
        (future := asyncio.Future()).cancel()
        await future

    async def exits(self, _):
        sys.exit(3)

    async def hangs(self, _):
        await self.until(lambda: self.journal["test timeout"] or self.journal["test end"])
        return not self.cell.has(fault="resists")

    killed = hangs

    async def postpones(self, job):
        await result(job.fail(delay=3600))

    async def cancelled(self, item):
        self.cancel()
        await self.told_to_stop(item)

    async def finishes(self, item):
        claim = getattr(getattr(item, "_async", item), "_claim", None)  # `held` would be noticing
        with self.runtime.shield():
            await self.until(lambda: claim.ending if claim else self.cluster.state == "closed")
        return True

    async def swallows(self, item):
        with suppress(BaseException):
            await self.told_to_stop(item)

    async def tidies(self, item, seconds=1):
        try:
            await self.told_to_stop(item)
        finally:
            began = anyio.current_time()
            with suppress(asyncio.CancelledError):
                await asyncio.sleep(seconds)
            self.note("cleanup took", f"{anyio.current_time() - began:.0f} s")

    async def lingers(self, item):
        await self.tidies(item, 3600)

    async def resists(self, item):
        with self.runtime.shield():
            await self.hangs(item)

    async def told_to_stop(self, item):
        if hasattr(item, "lost"):
            await self.until(item.lost.is_set)
        elif not self.cell.has(form="campaign.on_lost"):
            await self.stay()

    async def stay(self, _=None):
        if native.new_thread is not _limited:
            await self.until(lambda: False)
        await self.until(lambda: self.journal["test limit"])

    async def run_form(self):
        """An error leaves the cluster open, so the end of the session cannot hide a leak."""
        try:
            await FORMS[self.cell.form](self)
        except BaseException as error:
            self.note("raised", repr(error))
            if isinstance(error, SystemExit):
                raise

    def open(self, api):
        config = folkmoot.ClientConfig(session_timeout_s=self.timeout_s)
        return api.open(self.url, config=config, name=self.name)

    async def in_tasks(self):
        async with self.open(folkmoot) as cluster, anyio.create_task_group() as tasks:
            self.use(Tasks(tasks.start_soon), cluster)
            await cluster.wait_ready()
            self.note("session", cluster.client.session_id)
            with anyio.CancelScope() as scope:
                self.cancel = scope.cancel
                await self.run_form()
            await self.until(lambda: self.journal["test end"])
            tasks.cancel_scope.cancel()

    def in_threads(self):
        with self.open(folkmoot.sync) as cluster:
            self.use(Threads(), cluster)
            cluster.wait_ready()
            self.note("session", cluster._async.client.session_id)
            if self.cell.fault == "threadless":
                native.new_thread = _limited
                drive(self.run_form())
                native.new_thread = _new_thread
            drive(self.run_form())
            drive(self.stay())

    def cancel(self):
        os.kill(os.getpid(), signal.SIGINT)

    def over_http(self):
        self.http = httpx.Client(base_url=self.url, trust_env=False, timeout=60)
        self.use(Threads(), None)
        drive(self.run_form())

    def as_command(self):
        stop_s = 0.3 if self.cell.fault == "resists" else 20
        options = f"--session-timeout {self.timeout_s} --grace 0.1 --stop-timeout {stop_s}"
        words = shlex.split(COMMANDS[self.cell.form].format(f"{options} {self.name}"))
        command = "sh", "-c", SCRIPT, str(self.journal.path), self.cell.fault
        self.note("exit code", cli.run(["--url", self.url, *words, "--", *command]))

    def as_process(self):
        os.dup2(os.open(self.journal.path, os.O_WRONLY | os.O_APPEND), 2)
        logging.basicConfig()
        background.STUCK_S = 0.3
        if self.cell.fault == "resists":
            shelter.CLEANUP_TIMEOUT_S = 0.3
        offset = {"fast": 86400, "slow": -86400}.get(self.cell.fault, 0)
        wall = time.time  # noqa: TID251
        time.time = lambda: wall() + offset  # noqa: TID251
        if self.is_async:
            anyio.run(self.in_tasks, backend=self.cell.runtime)
        else:
            mains = {"threads": self.in_threads, "http": self.over_http, "cli": self.as_command}
            mains[self.cell.runtime]()


_new_thread = native.new_thread


def _limited(function, name):
    raise RuntimeError("can't start new thread")


def main():
    for backend in ("asyncio", "trio"):
        anyio.run(anyio.sleep, 0, backend=backend)  # imports it
    gc.freeze()
    for line in sys.stdin:
        if not (child := os.fork()):
            os.setsid()
            signal.alarm(90)
            Culprit(*json.loads(line)).as_process()
            return
        sys.stdin.readline()  # the order to kill it
        os.kill(child, signal.SIGKILL)
        os.waitpid(child, 0)


if __name__ == "__main__":
    main()
