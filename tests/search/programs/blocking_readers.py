"""A part of a blocking program: an iterator or callback is disturbed while it reads a burst.

The events are numbered, and all have arrived before each step. So the program knows exactly what
each read must deliver, however far the reader has read ahead.
"""

import asyncio
import logging
import os
import queue
import threading
import warnings
from contextlib import ExitStack, suppress
from functools import partial
from unittest import mock

import attrs

import folkmoot
from folkmoot.sync.runtime import thread

WITHIN_S = 20.0
STEPS = {
    "iterator": ("write", "fork", "interrupt", "lose_grant", "share", "read_in_a_loop", "resume"),
    "callback": ("write", "fork", "fail"),
}
ENDINGS = ("close_reader", "close_handle", "close_cluster", "delete", "overflow", "expire")
BUFFER = 200
"""More than a program has unread, unless it is meant to overflow."""


@attrs.frozen(kw_only=True)
class Plan:
    source: str
    form: str
    steps: tuple[str, ...]
    ending: str

    @classmethod
    def draw(cls, random):
        form = random.choice(sorted(STEPS))
        return cls(
            source=random.choice(("map", "topic")),
            form=form,
            steps=tuple(random.choices(STEPS[form], k=random.randint(0, 6))),
            ending=random.choice(ENDINGS),
        )


class Reading:
    def __init__(self, program, plan):
        self.program, self.plan, self.rival = program, plan, program.rival
        self.random, self.counts, self.demand = program.random, program.counts, program.demand
        self.name, self.pid = program.prefix + "burst", os.getpid()
        self.is_topic, self.is_callback = plan.source == "topic", plan.form == "callback"
        self.written = self.received = 0
        self.calls, self.returns = queue.SimpleQueue(), queue.SimpleQueue()
        self.outcome = None
        """The exception with which the callback's current call will end."""

    def perform(self):
        with ExitStack() as stack:
            stack.enter_context(mock.patch.object(logging.getLogger("folkmoot.client"), "error"))
            self.cluster = stack.enter_context(
                folkmoot.sync.open(self.rival.url, **self.rival.options)
            )
            self.resource = getattr(self.cluster, self.plan.source)(self.name)
            self.open(stack, buffer=BUFFER if self.plan.ending == "overflow" else None)
            for step in (*self.plan.steps, self.plan.ending):
                count = self.random.choice((2, 2, 5, 63, 70))
                if self.written < self.received + count + 10:
                    self.write(count + 10)
                for _ in range(count):
                    self.receive(self.read())
                self.counts[f"reader: {step}"] += 1
                getattr(self, step)()
                self.check_revision()

    def open(self, stack, **options):
        if self.is_topic and self.is_callback:
            self.handle = self.reader = self.resource.on_message(self.function, **options)
        else:
            make = self.resource.subscribe if self.is_topic else self.resource.watch
            self.handle = self.reader = make(**options)
            if self.is_callback:
                self.handle = self.reader.on_change(self.function)
        stack.enter_context(self.handle)
        if self.is_callback:
            self.handle.restart_after_fork(self.is_topic)
            stack.callback(self.returns.put, None)
            stack.callback(self.handle.close)

    def function(self, item):
        """Pass the item to the main thread, and stay in this call until that wants the next."""
        if os.getpid() != self.pid:
            os._exit(item.value != self.received - 1)  # the parent is still handling that one
        self.calls.put(item)
        if (error := self.returns.get()) is not None:
            raise error

    def read(self):
        """Return the next item, or the type of the error that has ended the reader."""
        if self.is_callback:
            return self.next_call()
        try:
            is_timed = self.random.random() < 0.3
            return self.reader.get(timeout=WITHIN_S) if is_timed else next(self.reader)
        except (StopIteration, folkmoot.ClosedError):
            return folkmoot.ClosedError
        except folkmoot.FolkmootError as error:
            return type(error)

    def next_call(self):
        if self.received:
            self.returns.put(self.outcome)
            self.outcome = None
        for _ in range(int(WITHIN_S / 0.005)):
            has_ended = self.handle._run.finished.is_set()
            with suppress(queue.Empty):
                return self.calls.get(timeout=0.005)
            if has_ended:
                return type(self.handle.error) if self.handle.error else folkmoot.ClosedError
        return TimeoutError

    def receive(self, item):
        is_next = getattr(item, "value", None) == self.received
        self.demand(is_next, f"got {item!r:.80} instead of event {self.received}")
        self.received, self.revision = self.received + 1, getattr(item, "revision", None)

    def check_revision(self):
        if self.is_topic and not self.is_callback:
            revision = self.reader.revision
            self.demand(revision == self.revision, f"at {revision} after reading {self.revision}")

    def expect_end(self, kind):
        found = self.read()
        self.demand(found is kind, f"got {found!r:.80} after {self.plan.ending}")

    def read_the_rest(self):
        while self.received < self.written:
            self.receive(self.read())

    # steps

    def write(self, count=15):
        numbers = range(self.written, self.written + count)
        resource = partial(getattr(self.rival.cluster, self.plan.source), self.name)

        async def write():
            send = resource().publish if self.is_topic else partial(resource().set, "key")
            await asyncio.gather(*map(send, numbers))

        self.rival.call(write)
        self.written += count
        self.cluster.exists(self.name)  # the response follows the events

    def fork(self):
        if not (child := os.fork()):
            try:
                if self.is_topic and self.is_callback:
                    threading.Event().wait(WITHIN_S)
                elif not self.is_callback:
                    os._exit(next(self.reader).value != self.received)
                else:
                    os._exit(0)
            finally:
                os._exit(2)
        self.demand(os.waitpid(child, 0)[1] == 0, "a forked child continued elsewhere")

    def interrupt(self):
        """Interrupt a few reads, each at a random point."""
        items = []

        def read():
            for item in self.reader:
                items.append(item)
                break

        for _ in range(8):
            with suppress(KeyboardInterrupt):
                self.program.interrupt_at(self.random.randrange(self.random.choice((15, 70))), read)
            while items:
                self.receive(items.pop())
            self.check_revision()

    def lose_grant(self):
        with suppress(folkmoot.GrantLost), self.cluster.lock(self.name + " lock") as grant:
            self.receive(self.read())
            self.cluster.delete(self.name + " lock")
            grant.lost.wait(WITHIN_S)
            found = self.read()
            self.demand(found is folkmoot.LockLost, f"got {found!r:.80} without the grant")

    def share(self):
        """Read in two threads at once, which may be refused but must not disturb the order."""
        self.write(80)
        parts = [], []

        def read(part):
            while len(part) < 40:
                with suppress(folkmoot.UsageError):
                    part.append(next(self.reader))

        other = threading.Thread(target=read, args=(parts[1],), daemon=True)
        other.start()
        read(parts[0])
        other.join(WITHIN_S)
        by_value = partial(sorted, key=lambda item: item.value)
        self.demand(all(part == by_value(part) for part in parts), "a thread read out of order")
        for item in by_value(parts[0] + parts[1]):
            self.receive(item)

    def read_in_a_loop(self):
        async def read():
            return self.read()

        with warnings.catch_warnings(record=True) as caught:
            warnings.simplefilter("always")
            self.receive(asyncio.run(read()))
        self.demand("blocks the event loop" in str([*map(str, caught)]), "no warning in a loop")

    def resume(self):
        if self.is_topic:
            with self.resource.subscribe(since=self.reader.revision) as resumed:
                found = resumed.get(timeout=WITHIN_S)
            self.demand(found.value == self.received, f"resumed at {found}")

    def fail(self):
        self.outcome = ValueError("the callback has failed")

    # endings

    def close_reader(self):
        self.reader.close()
        self.expect_end(folkmoot.ClosedError)

    def close_handle(self):
        self.handle.close()
        self.expect_end(folkmoot.ClosedError)

    def close_cluster(self):
        self.cluster.close()
        self.read_the_rest()
        self.expect_end(folkmoot.ClosedError)

    def delete(self):
        self.cluster.delete(self.name)
        self.read_the_rest()
        self.expect_end(folkmoot.ResourceDeleted)

    def overflow(self):
        """Fill the buffer exactly, and make a map's overflow by one event."""
        self.write(BUFFER - (self.written - self.received))
        self.receive(self.read())
        self.write(2)
        self.expect_recovery()

    def expire(self):
        client = self.cluster.session().cluster.client

        async def expire():
            client.core.deadline_passed(client.now())
            client._take_turn()

        thread.run(expire)
        self.expect_recovery()

    def expect_recovery(self):
        if self.is_topic:
            self.read_the_rest()
        else:
            found = self.read()
            is_current = getattr(found, "snapshot", None) == {"key": self.written - 1}
            self.demand(is_current, f"got {found!r:.80} instead of a Resync")
