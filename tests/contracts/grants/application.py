"""The program of one cell: it holds a grant in one form, and brings about one ending.

`python -m tests.contracts.grants.application` reads cells from standard input, and forks for each,
which is much faster than starting Python. The child ends as a program does, with its `atexit`
functions.
"""

import asyncio
import gc
import json
import os
import signal
import sys
import time
import weakref
from contextlib import contextmanager, nullcontext, suppress
from pathlib import Path
from typing import NamedTuple

import anyio

import folkmoot
import folkmoot.server.node
import folkmoot.sync
from folkmoot.primitives.messaging import schedule_jobs
from folkmoot.sync.runtime import thread
from tests.contracts.grants.cleanups import CLEANUPS
from tests.contracts.grants.forms import FORMS
from tests.contracts.grants.runtimes import Tasks, Threads, drive, result

CLEANUP_S = {"exit": 0.7}
"""At exit, a cleanup outlasts the half second that every thread gets."""
EXPIRY_S = 1.5


class Cell(NamedTuple):
    form: str
    ending: str
    runtime: str
    url: str
    way: int = 0
    cleanup: str = "write"

    @property
    def kind(self):
        return FORMS[self.form][self.way].kind

    @property
    def is_embedded(self):
        return self.url in ("memory", "directory")


class Journal:
    """The events of all processes of a cell, in order. The first value of each counts."""

    def __init__(self, path):
        self.path = Path(path)
        self.path.touch()

    def note(self, event, value=True):
        with self.path.open("a") as file:
            file.write(json.dumps([event, value]) + "\n")

    def read(self):
        events = {}
        for line in self.path.read_text().split("\n")[:-1]:
            events.setdefault(*json.loads(line))
        return events

    def __contains__(self, event):
        return event in self.read()


def resource_of(cluster, kind, name):
    options = {"schedule": {"every": 0.2}, "queue": {"retry_delay": 0}}.get(kind, {})
    return getattr(cluster, kind)(name, **options)


async def compete(runtime, resource, kind, granted):
    """Wait for the resource, and await `granted(grant)` while holding it."""
    if kind == "schedule":

        async def once(firing):
            await granted(firing)
            raise StopAsyncIteration

        with suppress(StopAsyncIteration):
            await result(resource.run(runtime.function(once), overlap=True, ends_on_error=True))
    else:
        method = {"election": "lead", "queue": "take", "read_write_lock": "write"}.get(kind, "hold")
        await runtime.within(getattr(resource, method)(), granted)


async def next_waiter(runtime, resource, kind, journal):
    """Start the rival that waits behind the holder."""

    async def granted(_):
        journal.note("next", "granted")

    async def wait():
        while "next" not in journal:
            try:
                await compete(runtime, resource, kind, granted)
            except folkmoot.FolkmootError as error:
                # In an embedded cluster it shares the stalled session, which can expire just
                # before or just after the holder's lease has freed the resource.
                if error_name(error) not in ("SessionExpired", "lost: expired"):
                    journal.note("next", type(error).__name__)

    async def is_waiting():
        found = await result(resource.describe())
        return found.waiting or "next" in journal

    runtime.start(wait)
    assert await runtime.until(is_waiting)


def error_name(error):
    if isinstance(error, folkmoot.GrantLost):
        return f"lost: {error.cause}"
    return type(error).__name__ if isinstance(error, Exception) else "interrupt"


class Holder:
    """The code under the grant. It has only a weak reference to the cluster."""

    def __init__(self, cell, name, journal, overtaken_by, runtime):
        self.cell, self.name, self.journal, self.runtime = cell, name, journal, runtime
        self.overtaken_by = overtaken_by
        """The events that should not wait for its cleanup. It gives them time to prove that."""
        self.clusters, self.lease, self.is_child = [], None, False
        self.scope = nullcontext() if cell.runtime == "threads" else anyio.CancelScope()

    def use(self, cluster):
        self.clusters.append(cluster)
        self.cluster = weakref.proxy(cluster)

    @property
    def resource(self):
        return resource_of(self.cluster, self.cell.kind, self.name)

    async def new_lease(self):
        self.lease = await result(self.cluster.lease(timeout_of(self.cell)))
        self.journal.note("lease", self.lease.number)
        return self.lease

    async def hold(self, rest=None):
        with self.scope:
            try:
                if successor := await (rest or FORMS[self.cell.form][self.cell.way].hold)(self):
                    self.runtime.start(self.hold, successor)
                    return
            except BaseException as error:
                if self.is_child:
                    os._exit(not isinstance(error, SystemExit))
                self.journal.note("error", error_name(error))
                if not isinstance(error, folkmoot.FolkmootError | KeyboardInterrupt):
                    raise
            else:
                self.journal.note("error", None)

    async def work(self, grant, fence=None, probe=None):
        self.fence = fence or grant.fence
        try:
            await self.wait(grant, probe)
        finally:
            if not self.is_child:
                await self.clean_up(self.fence)

    async def wait(self, grant, probe=None):
        """Work until told to stop, or until the program is done."""
        self.grant = grant

        async def is_over():
            if "fork" in self.journal and "child" not in self.journal:
                self.fork(grant)
            is_finished = "finish" in self.journal
            if await self.is_told(grant, probe):
                self.journal.note("told")
                return True
            # Ctrl-C reaches the main program, not the functions that run in the background.
            is_background = self.cell.form in ("pool", "shard") and self.cell.ending == "interrupt"
            is_main = self.cell.form != "campaign" and not is_background
            return is_finished and is_main and self.is_finished()

        self.journal.note("holding")
        try:
            await self.runtime.until(is_over)
        except BaseException:
            if not self.is_child:
                self.journal.note("told")
            raise

    async def is_told(self, grant, probe):
        if self.cell.runtime != "threads":  # a block must be cancelled
            return self.cell.form == "acquire" and not grant.held
        if probe is not None:  # the function has no grant, but its calls raise
            with suppress(folkmoot.SessionExpired, folkmoot.ResourceDeleted):
                if self.cell.ending == "exit":
                    self.cluster.counter("never").wait_for(at_least=1)
                probe()
        return grant is not None and grant.lost.is_set()

    def is_finished(self):
        is_finished = "finish" in self.journal
        if is_finished and self.cell.ending == "interrupt" and self.cell.runtime == "threads":
            raise KeyboardInterrupt
        return is_finished

    async def clean_up(self, fence):
        is_shielded = self.cell.cleanup != "unshielded"
        with self.runtime.shield() if is_shielded else self.noting_cancellation():
            await self.runtime.until(lambda: self.journal.read().keys() >= {*self.overtaken_by}, 8)
            is_brief = self.cell.form == "decorator"  # it cannot see `lost`, to get more time
            await self.runtime.sleep(0.1 if is_brief else CLEANUP_S.get(self.cell.ending, 0.1))
            try:
                await CLEANUPS[self.cell.cleanup](self, lambda *_: self.write(fence))
            except folkmoot.FolkmootError as error:
                self.journal.note("cleanup", error_name(error))
                await self.write(fence)

    @contextmanager
    def noting_cancellation(self):
        try:
            yield
        except anyio.get_cancelled_exc_class():
            self.journal.note("write", "cancelled")
            raise

    async def write(self, fence):
        try:
            await result(self.cluster.map("saved").set(self.name, 1, fence=fence))
        except (folkmoot.FolkmootError, ReferenceError):
            self.journal.note("write", "refused")
        else:
            self.journal.note("write", "applied")

    def fork(self, grant):
        """The child must hold nothing, and must be able to exit through the parent's block."""
        if child := os.fork():
            self.journal.note("child", os.waitpid(child, 0)[1])
            return
        self.is_child = True
        with suppress(folkmoot.UsageError):
            if getattr(grant, "held", False):
                os._exit(2)
        if self.cell.runtime != "threads":
            os._exit(0)  # an event loop does not survive a fork
        sys.exit(0)


async def release(h):
    pass


async def close(h):
    await result(h.cluster.close())


async def exit_program(h):
    sys.exit(0)


async def hand_over(h):
    async def save(offer):
        h.journal.note("offer", offer)

    await h.runtime.within(h.cluster.hand_over(), save)


async def expire(h):
    """Stall the client's event loop, as a paused process does."""

    def stall():
        time.sleep(EXPIRY_S + 0.2)

    thread.evaluate(stall) if h.cell.runtime == "threads" else stall()


async def evict(h):
    if h.cell.form == "lease":
        await result(h.cluster.revoke_lease(h.lease.number))
    elif h.cell.kind == "lock":
        await result(h.resource.break_lock())
    else:
        grant = h.grant
        await result(h.resource.evict(grant.number if h.cell.kind == "election" else grant.token))


async def delete(h):
    await result(h.cluster.delete(h.name))


async def fork(h):
    h.journal.note("fork")
    await h.runtime.until(lambda: "child" in h.journal)


async def interrupt(h):
    if h.cell.runtime != "threads":
        h.scope.cancel()


async def collect(h):
    h.clusters.clear()
    gc.collect()


ENDINGS = {
    "release": release,
    "close": close,
    "exit": exit_program,
    "hand-over": hand_over,
    "expiry": expire,
    "eviction": evict,
    "deletion": delete,
    "fork": fork,
    "interrupt": interrupt,
    "collection": collect,
}


def timeout_of(cell):
    """Return the timeout of sessions and leases: unless they should expire, no test outlasts it."""
    return EXPIRY_S if cell.ending == "expiry" else 120


async def program(h, has_rival):
    cell, journal, runtime = h.cell, h.journal, h.runtime
    if cell.kind == "queue":
        await result(h.resource.put("job"))
    runtime.start(h.hold)
    assert await runtime.until(lambda: "holding" in journal)
    if not cell.is_embedded:
        assert await runtime.until(lambda: "waiting" in journal)
    elif has_rival:
        # The rival stands for another process, so it may give a schedule its own function.
        schedule_jobs._JOBS.clear()
        await next_waiter(runtime, h.resource, cell.kind, journal)
    await ENDINGS[cell.ending](h)
    journal.note("ended")
    await runtime.until(lambda: "stop" in journal)
    os._exit(0)


def run_cell(cell, url, name, journal, overtaken_by, has_rival):
    cell = Cell(*cell)
    # On shared://, a stall ends a session only with heartbeats. The mutex tests the default there.
    expires = cell.ending == "expiry" and "mutex" not in cell.form
    lifetime = "heartbeat" if expires else "process"
    config = folkmoot.ClientConfig(session_timeout_s=timeout_of(cell), session_lifetime=lifetime)

    async def run(runtime, api):
        h = Holder(cell, name, Journal(journal), overtaken_by, runtime)
        h.use(await result(api.open(url, config=config).start()))
        return h

    async def with_asyncio():
        tasks = []
        runtime = Tasks(lambda body: tasks.append(asyncio.create_task(body())))
        await program(await run(runtime, folkmoot), has_rival)

    async def with_trio():
        try:
            async with anyio.create_task_group() as tasks:
                await program(h := await run(Tasks(tasks.start_soon), folkmoot), has_rival)
        except* SystemExit:
            await h.cluster.close()

    if cell.runtime == "threads":
        drive(program(drive(run(Threads(), folkmoot.sync)), has_rival))
    elif cell.runtime == "asyncio":
        asyncio.run(with_asyncio())
    else:
        anyio.run(with_trio, backend="trio")


def main():
    for backend in ("asyncio", "trio"):
        anyio.run(anyio.sleep, 0, backend=backend)  # imports it
    gc.freeze()
    print("ready", flush=True)
    for line in sys.stdin:
        arguments = json.loads(line)
        if not (child := os.fork()):
            signal.alarm(50)
            run_cell(**arguments)
            return
        Journal(arguments["journal"]).note("exited", os.waitpid(child, 0)[1])


if __name__ == "__main__":
    main()
