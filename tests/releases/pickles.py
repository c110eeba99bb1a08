"""Writes or uses pickles of clusters, proxies and mutexes, with whichever release is imported.

    python tests/releases/pickles.py write FILE
    python tests/releases/pickles.py use FILE shared:///PATH

Releases up to 0.4.0 pickle only clusters, and ef5a9e7b nothing at all.
"""

import asyncio
import base64
import json
import lzma
import pickle  # noqa: TID251 - the subject of these tests
import sys
from pathlib import Path

import folkmoot
import folkmoot.sync

ADDRESS = "127.0.0.1:1"
"""A placeholder, which `load` replaces."""
PROTOCOL = 3
"""The latest without frames, whose lengths would change with the address."""
TOKEN_FILE = "cron.token"

PROXIES = {
    "barrier": {"parties": 2},
    "counter": {},
    "counter_map": {},
    "double_barrier": {"parties": 2},
    "election": {},
    "group": {},
    "id_generator": {},
    "latch": {"count": 2},
    "list": {},
    "lock": {"lock_delay": 1},
    "map": {"type": int, "codec": "json"},
    "multi_map": {},
    "queue": {},
    "rate_limiter": {"rate": 2, "per": 1},
    "read_write_lock": {},
    "registry": {},
    "schedule": {"every": 60},
    "semaphore": {"permits": 2},
    "set": {},
    "sorted_map": {},
    "topic": {},
    "tree": {},
    "value": {},
}
"""The options for each method of `Cluster` that returns a proxy."""
QUOTAS = {"hourly": {"window": 3600}, "daily": {"window": "day", "timezone": "Europe/Berlin"}}
LARGE_QUOTA = 1 << 53
CONFIG = folkmoot.ClientConfig(name="queued job", session_timeout_s=30)


def samples():
    """Return a pickle of everything that this release can pickle, by API and kind."""
    objects = {}
    for api, module in ("async", folkmoot), ("sync", folkmoot.sync):
        cluster = module.open(f"folkmoot://{ADDRESS}", config=CONFIG, tls="certificates")
        objects[f"{api} cluster"] = cluster
        if hasattr(folkmoot.sync, "Mutex"):
            from folkmoot.primitives.data.counter_machine import CounterMachine

            for kind, options in PROXIES.items():
                objects[f"{api} {kind}"] = getattr(cluster, kind)(kind, **options)
            objects[f"{api} resource"] = cluster.resource(CounterMachine, "resource")
    if hasattr(folkmoot.sync, "Mutex"):
        objects["sync mutex"] = cluster.mutex("mutex", reentrant=True)
        objects["sync dict"] = cluster.map("dict").as_dict()
        objects["sync custom"] = folkmoot.Counter(cluster.resource(CounterMachine, "custom"))
    return {name: pickle.dumps(one, PROTOCOL) for name, one in objects.items()}


def samples_with_new_settings():
    """Return pickles that earlier releases refuse, because they lack one of the settings."""
    if not hasattr(getattr(folkmoot.ClientConfig(), "tls", None), "token_file"):
        return {}
    tls = folkmoot.TlsConfig(directory="certificates", token_file=TOKEN_FILE)
    return {"setting token_file": pickle.dumps(folkmoot.ClientConfig(tls=tls), PROTOCOL)}


def samples_of_quotas():
    """Return pickles of quotas and of an `Allowance`, which a job may keep for a refund."""
    if not hasattr(folkmoot, "Allowance"):
        return {}
    with folkmoot.sync.open("memory://") as cluster:
        objects = {"result allowance": cluster.rate_limiter("limiter", rate=5).acquire(2)}
    for api, module in ("async", folkmoot), ("sync", folkmoot.sync):
        cluster = module.open(f"folkmoot://{ADDRESS}", config=CONFIG)
        for kind, window in QUOTAS.items():
            objects[f"{api} {kind}"] = cluster.rate_limiter(kind, rate=5, **window)
    return {name: pickle.dumps(one, PROTOCOL) for name, one in objects.items()}


def samples_since_0_11():
    """Return pickles of pools, large quotas, and what a job can return or raise about them."""
    if not hasattr(folkmoot, "Pool"):
        return {}
    objects = {"error no_result": folkmoot.NoResult("job 1 is dead", cause="dead", reason="why")}
    with folkmoot.sync.open("memory://") as cluster:
        pool = cluster.pool("pool", ["a", 1])
        with pool.hold(label="job"):
            objects["result pool_description"] = pool.describe()
    for api, module in ("async", folkmoot), ("sync", folkmoot.sync):
        cluster = module.open(f"folkmoot://{ADDRESS}", config=CONFIG)
        objects[f"{api} pool"] = cluster.pool("pool", ["a", 1])
        objects[f"{api} large_quota"] = cluster.rate_limiter(api, rate=LARGE_QUOTA, window="day")
    return {name: pickle.dumps(one, PROTOCOL) for name, one in objects.items()}


def write(path, chosen=None):
    chosen = chosen or (
        samples() | samples_with_new_settings() | samples_of_quotas() | samples_since_0_11()
    )
    encoded = {name: base64.b16encode(data).decode() for name, data in chosen.items()}
    Path(path).write_bytes(lzma.compress(json.dumps(encoded).encode()))


def read(path):
    encoded = json.loads(lzma.decompress(Path(path).read_bytes()))
    return {name: base64.b16decode(text) for name, text in encoded.items()}


def load(data, address):
    old, new = (len(one).to_bytes(4, "little") + one for one in map(str.encode, (ADDRESS, address)))
    assert old in data
    return pickle.loads(data.replace(old, new))


def request(kind, thing):
    """Send a request whose result is true. In the async API, return its awaitable."""
    if kind == "cluster":
        return thing.counter("runs").add(1)
    if kind == "resource":
        return thing.query("describe")
    if kind == "mutex":
        with thing, thing:
            return thing.locked()
    if kind == "dict":
        return thing.setdefault("key", 1)
    if kind == "map":
        return thing.set("key", 1)
    if kind in QUOTAS:
        return thing.acquire_nowait()
    if kind == "large_quota":
        return thing.acquire_nowait(LARGE_QUOTA)
    return thing.describe()


async def request_async(kind, thing):
    async with thing if kind == "cluster" else thing.cluster as cluster:
        config = cluster.client.config
        assert (config.name, config.session_timeout_s) == ("queued job", 30)
        return await request(kind, thing)


def use(path, url):
    with folkmoot.sync.open(url) as keeps_the_server:
        keeps_the_server.wait_ready()
        for name, data in read(path).items():
            api, kind = name.split()
            if name == "setting token_file":
                assert pickle.loads(data).tls.token_file == TOKEN_FILE
            elif name == "result allowance":
                allowance = pickle.loads(data)
                assert (allowance.count, allowance.remaining) == (2, 3)
                keeps_the_server.rate_limiter("limiter", rate=5).refund(allowance, 1)
            elif name == "result pool_description":
                described = pickle.loads(data)
                assert (described.holders["a"].label, described.free) == ("job", (1,))
            elif name == "error no_result":
                error = pickle.loads(data)
                assert (type(error), error.cause, error.reason) == (
                    folkmoot.NoResult,
                    "dead",
                    "why",
                )
            elif api == "sync":
                assert request(kind, load(data, url)), name
            else:
                assert asyncio.run(request_async(kind, load(data, url))), name
            print(name)


if __name__ == "__main__":
    {"write": write, "use": use}[sys.argv[1]](*sys.argv[2:])
