"""Random steps on a map, a value, a counter, a queue and a topic, and their promised results."""

from functools import partial
from typing import Any, NamedTuple

from tests.search.doors.ways_in import (
    ABSENT,
    OUT_OF_BOUNDS,
    REFUSED,
    Command,
    Library,
    Routes,
    Script,
    Transactions,
)
from tests.support.odd_values import INTEGERS, check_same, exact, odd_text, odd_value

WAYS = {
    "async": Library,
    "blocking": Library,
    "command": Command,
    "script": Script,
    "routes": Routes,
    "transactions": Transactions,
}
WIDEST = (-(2**63), 2**63 - 1)
HOUR_S = 3600


class Setup(NamedTuple):
    codec: str
    affix: str  # of the resources' names
    bounds: tuple


class Step(NamedTuple):
    way: str
    names_codec: bool
    kind: str
    operation: str
    args: tuple


class Job(NamedTuple):
    id: int
    value: Any
    priority: int
    delay: int | None
    key: str


def generate(random):
    pick = random.choice
    codec = pick(("msgpack", "msgpack", "json", "json", "bytes"))
    keys = [odd_text(random) for _ in range(4)]
    values = [odd_value(random, codec) for _ in range(5)]

    def step():
        kind, key = pick([("map", (pick(keys),))] * 3 + [("value", ())])
        value, ttl = pick(values), pick((None, None, HOUR_S, 24 * HOUR_S + 0.5))
        job = pick((0, 0, 1, -1, 2**31)), pick((None, None, HOUR_S)), pick(("", "", *keys[:2]))
        choices = [
            *[(kind, "set", key, value, ttl, pick((None, None, "current", 0, 1)))] * 5,
            *[(kind, "get", key)] * 3,
            *[(kind, "delete", key, pick(({}, {"if_value": value}, "current")))] * 2,
            *[("map", "items", pick(("", "", pick(keys)[:1], pick(keys))), pick((1, 2, 100)))] * 2,
            ("counter", "add", pick(INTEGERS)),
            *[("queue", "put", value, *job)] * 3,
            ("queue", "jobs", pick(("next", "dead"))),
            *[("queue", "take", pick(("ack", "put back", "bury")))] * 2,
            ("topic", "publish", value),
            ("topic", "read", random.randint(1, 3)),
        ]
        kind, operation, *args = pick(choices)
        way = pick([name for name, door in WAYS.items() if hasattr(door, operation)])
        names_codec = kind != "counter" and (codec == "bytes" or random.random() < 0.25)
        return Step(way, names_codec, kind, operation, tuple(args))

    setup = Setup(codec, odd_text(random)[:40], pick((WIDEST, (0, 100))))
    return setup, [step() for _ in range(40)]


class Model:
    """Each operation calls `perform`, a method of a way in, and checks and records its result."""

    def __init__(self, bounds):
        self.entries = {}
        """`(value, version, ttl)` by key: `(text,)` in the map, and `()` for the value."""
        self._bounds, self._count, self._revision = bounds, 0, 0
        self._jobs, self._dead, self._messages = [], [], []

    def _new(self, revision):
        is_new = type(revision) is int and revision > self._revision
        assert is_new, f"no new revision\n{revision!r} after {self._revision}"
        self._revision = revision
        return revision

    def set(self, perform, key, value, ttl, condition):
        version = self.entries[key][1] if key in self.entries else 0
        condition = version if condition == "current" else condition
        result = perform(key, value, ttl=ttl, if_version=condition)
        if condition in (None, version):
            self.entries[key] = value, self._new(result), ttl
        else:
            check_same("a false condition", result, REFUSED)

    def get(self, perform, key):
        found, wanted = perform(key), self.entries.get(key, ABSENT)
        if found is ABSENT or wanted is ABSENT:
            check_same("presence", found, wanted)
        else:
            check_same("the entry", found[:2], wanted[:2])
            check_same(
                "hours left", *(one[2] and round(one[2] / HOUR_S) for one in (found, wanted))
            )

    def delete(self, perform, key, condition):
        value = self.entries.get(key, [b""])[0]
        if condition == "current":  # the order of a dict's keys makes no difference
            reordered = dict(reversed(value.items())) if isinstance(value, dict) else value
            condition = {"if_value": reordered} if key in self.entries else {}
        matches = key in self.entries and exact(condition.get("if_value", value)) == exact(value)
        check_same("whether it deleted", perform(key, **condition), matches)
        if matches:
            del self.entries[key]

    def items(self, perform, prefix, limit):
        pairs = [(key[0], self.entries[key][0]) for key in sorted(self.entries) if key]
        wanted = [pair for pair in pairs if pair[0].startswith(prefix)]
        check_same("the items", perform(prefix, limit), wanted)

    def add(self, perform, number):
        fits = self._bounds[0] <= self._count + number <= self._bounds[1]
        check_same("the sum", perform(number), self._count + number if fits else OUT_OF_BOUNDS)
        self._count += number if fits else 0

    def put(self, perform, value, priority, delay, key):
        revision = perform(value, priority=priority, delay=delay, key=key)
        self._jobs.append(Job(self._new(revision), value, priority, delay, key))

    def _ready(self):
        """Return the jobs in the order of delivery. Only the oldest job of a key is ready."""
        oldest = {job.key or job.id: job for job in reversed(self._jobs)}.values()
        ready = [job for job in oldest if not job.delay]
        return sorted(ready, key=lambda job: (-job.priority, job.id))

    def jobs(self, perform, which):
        wanted = self._ready() if which == "next" else sorted(self._dead)
        check_same("the jobs", perform(which), [job[:2] for job in wanted])

    def take(self, perform, fate):
        job = next(iter(self._ready()), None)
        check_same("the job", perform(fate), job[:2] if job else ABSENT)
        if job and fate != "put back":
            self._jobs.remove(job)
            self._dead += [job] if fate == "bury" else []

    def publish(self, perform, value):
        self._messages.append((self._new(perform(value)), value))

    def read(self, perform, count):
        if wanted := self._messages[-count:]:
            since = max((revision for revision, _ in self._messages[:-count]), default=0)
            check_same("the messages", perform(since, len(wanted)), wanted)

    def check(self, door, target, operation, args):
        getattr(self, operation)(partial(getattr(door, operation), target), *args)
