"""Random writes to one resource of each kind, and the state that they leave."""

import json
import time
import zlib
from contextlib import suppress
from dataclasses import dataclass, field
from typing import NamedTuple

import folkmoot
from tests.support.odd_values import INTEGERS, exact, odd_text, odd_value

MAPS = ("map", "sorted_map", "counter_map")
KEYED = (*MAPS, "set", "multi_map", "tree", "value")
EXPORTED = (*KEYED, "list", "counter")
KINDS = (*EXPORTED, "queue", "topic")
WITH_CODEC = ("map", "sorted_map", "multi_map", "tree", "value", "list", "queue", "topic")
OWNED = "owned"
"""Part of every key that a lease owns, and of no other."""
HOUR_S = 3600
FAR_AHEAD = 4_000_000_000
REFUSALS = (folkmoot.OutOfBounds, folkmoot.ConditionFailed, folkmoot.TaskTimeout)


@dataclass
class Record:
    body: str
    tags: list[str] = field(default_factory=list)


class Zipped:
    def encode(self, value):
        return zlib.compress(json.dumps(value, sort_keys=True).encode())

    def decode(self, data):
        return json.loads(zlib.decompress(data))


FORMS = {
    "default": {},
    "json": {"codec": "json"},
    "bytes": {"codec": "bytes"},
    "custom": {"codec": Zipped()},
    "typed": {"type": Record},
    "typed json": {"type": Record, "codec": "json"},
}


class Setup(NamedTuple):
    forms: dict  # a key of FORMS for each kind that has a codec
    suffix: str  # of the resources' names

    def proxy(self, cluster, kind):
        options = FORMS[self.forms[kind]] if kind in WITH_CODEC else {}
        return getattr(cluster, kind)(kind + self.suffix, **options)


class Write(NamedTuple):
    kind: str
    method: str
    args: tuple
    options: dict


def _value(random, form):
    if form.startswith("typed"):
        return Record(odd_text(random), random.choice(([], ["x"])))
    if form != "bytes" and random.random() < 0.03:
        return "v" * 70_000
    return odd_value(random, "json" if form == "custom" else form)


class Writer:
    """Makes writes from a few keys and values, so that they meet."""

    def __init__(self, random, kinds):
        self._random, self._kinds = random, kinds
        forms = {kind: random.choice([*FORMS]) for kind in WITH_CODEC}
        self.setup = Setup(forms, odd_text(random)[:30])
        self._keys = [odd_text(random) for _ in range(5)]
        self._values = {kind: [_value(random, forms[kind]) for _ in range(4)] for kind in forms}
        self._values["counter_map"] = [0, 1, 53, -7, 2**62]

    def some(self, count_max):
        kinds = self._random.choices(self._kinds, k=self._random.randint(3, count_max))
        return [Write(kind, *self._random.choice(self._choices(kind))) for kind in kinds]

    def _choices(self, kind):
        pick = self._random.choice
        key, value = pick(self._keys), pick(self._values.get(kind, INTEGERS))
        expiry = pick(({}, {}, {"ttl": pick((2, 4)) * HOUR_S}, {"expires_at": FAR_AHEAD}))
        touch, leased = expiry or {"ttl": None}, {"lease": True}
        names = "a", "a-b", self._keys[0].replace("/", "_") or "x"
        path = "".join(f"/{pick(names)}" for _ in range(pick((1, 2, 3))))
        job = {
            "priority": pick((0, 3)),
            "delay": pick((None, None, HOUR_S)),
            "key": pick(("", "k")),
        }
        return {
            "map": [
                *[("set", (key, value), expiry)] * 3,
                ("set_many", (dict.fromkeys(self._keys[:3], value),), expiry),
                ("set", (OWNED, value), leased | expiry),
                ("touch", (key,), touch), ("delete", (key,), {}), ("delete_prefix", (key,), {}),
            ],
            "set": [
                *[("add", (key,), expiry)] * 3,
                ("add", (OWNED,), leased), ("touch", (key,), touch), ("discard", (key,), {}),
            ],
            "multi_map": [
                *[("put", (key, value), expiry)] * 4,
                ("put", (OWNED, value), leased), ("remove", (key, value), {}),
                ("delete", (key,), {}),
            ],
            "tree": [
                *[("create", (path, value), {"parents": True})] * 2,
                ("create", (f"{path}/{OWNED}", value), {"parents": True} | leased),
                ("set", (path, value), {}), ("delete", (path,), {"recursive": True}),
            ],
            "value": [*[("set", (value,), expiry)] * 3, ("delete", (), {})],
            "list": [("append", (value,), {}), ("insert", (0, value), {}), ("pop", (0,), {})],
            "counter": [("add", (3,), {}), ("set", (value,), {})],
            "queue": [
                *[("put", (value,), job)] * 5,
                *[("obtain", (fate,), {}) for fate in ("release", "put_back", "fail")],
                ("obtain", (None,), leased), ("configure", (), {"attempts": pick((1, 2))}),
            ],
            "topic": [*[("publish", (value,), {})] * 4, ("configure", (), {"count": pick((1, 9))})],
        }["map" if kind in MAPS else kind]  # fmt: skip


def perform(proxy, write, lease):
    options = write.options | ({"lease": lease()} if "lease" in write.options else {})
    with suppress(*REFUSALS):
        if write.method != "obtain":
            getattr(proxy, write.method)(*write.args, **options)
        else:
            task, [fate] = proxy.obtain(timeout=0, **options), write.args
            if fate:
                getattr(task, fate)(**{"delay": 0} if fate == "fail" else {})


def _expiry(ttl):
    """Describe an expiry in a way that does not change while a test runs."""
    if ttl and ttl > 24 * HOUR_S:  # set with `expires_at`
        return round((time.time() + ttl - FAR_AHEAD) / HOUR_S), "from the date"  # noqa: TID251
    return ttl and round(ttl / HOUR_S)


def _entries(found):
    return {key: (one.value, _expiry(one.ttl), one.version) for key, one in found.items() if one}


def _jobs(found):
    return [(job.id, job.value, job.attempts, job.reason, _expiry(job.delay)) for job in found]


def read_state(cluster, setup):
    """Return the contents by kind. A keyed kind has a dict of `(value, expiry, version)`."""
    proxies = {kind: setup.proxy(cluster, kind) for kind in KINDS}
    pairs, tree, queue = proxies["multi_map"], proxies["tree"], proxies["queue"]
    return {
        **{kind: _entries(proxies[kind].entries()) for kind in MAPS},
        "set": dict.fromkeys(proxies["set"].elements(), ()),
        "multi_map": {
            f"{key}={exact(value)}": (pairs.contains(key, value),)
            for key, values in pairs.items().items()
            for value in values
        },
        "tree": _entries({path: tree.entry(path) for path, _ in tree.items()}),
        "value": _entries({"": proxies["value"].entry()}),
        "list": proxies["list"].all(),
        "counter": proxies["counter"].get(),
        "queue": [_jobs(found) for found in (queue.next(1000), queue.delayed(), queue.dead())],
        "running": [(job.id, job.value, job.attempt) for job in queue.running()],
        "topic": [(one.revision, one.value) for one in proxies["topic"].tail(1000)],
        "expiring": [proxies[kind].describe().expiring for kind in ("set", "multi_map")],
    }
