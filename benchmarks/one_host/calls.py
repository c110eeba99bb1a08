"""`calls.py SYSTEM FOLDER`: one client of Folkmoot or Redis, for `everyday.py`.

It prints its rows in JSON. Each line of input then gives a row and the seconds of a turn, and is
answered with the turn's number of calls and duration.
"""

from __future__ import annotations

import asyncio
import itertools
import json
import os
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial

import folkmoot.sync
from benchmarks.harness import redis_server, secure
from benchmarks.harness.secure import Call
from benchmarks.one_host.async_calls import Payment, payment
from benchmarks.one_host.workers import VALUE, hold

RECORD = {"name": "x" * 40, "limit": 10, "tags": ["a", "b"]}
BATCH = {str(key): VALUE for key in range(1000)}
PAIR = {"a": 1, "b": 2}
PERMITS = 3
THREADS, TASKS = 4, 32
REDIS_QUOTA = """
local used = redis.call('INCR', KEYS[1])
if used == 1 then redis.call('EXPIRE', KEYS[1], ARGV[2]) end
return {ARGV[1] - used, redis.call('PTTL', KEYS[1])}
"""
REDIS_PERMIT = """
local now = redis.call('TIME')[1]
redis.call('ZREMRANGEBYSCORE', KEYS[1], 0, now - 30)
if redis.call('ZCARD', KEYS[1]) >= tonumber(ARGV[2]) then return redis.error_reply('no permit') end
return redis.call('ZADD', KEYS[1], now, ARGV[1])
"""
OWN = str(os.getpid())
"""The key and lock name that no other worker uses."""


def repeat(call: Call, seconds: float) -> tuple[int, float]:
    """Make a call at least once. Return the number of calls and their duration."""
    start, done, spent = time.perf_counter(), 0, 0.0
    while spent < seconds:
        call()
        done, spent = done + 1, time.perf_counter() - start
    return done, spent


def repeat_in_threads(call: Call, seconds: float) -> tuple[int, float]:
    """Like `repeat`, in `THREADS` threads at once."""
    with ThreadPoolExecutor(THREADS) as pool:
        start = time.perf_counter()
        done = sum(count for count, _ in pool.map(partial(repeat, call), [seconds] * THREADS))
        return done, time.perf_counter() - start


def repeat_in_tasks(
    system: str, folder: str, new_name: Callable[[], str], seconds: float
) -> tuple[int, float]:
    """Like `repeat`, for the README's example in `TASKS` tasks that share one async client."""

    async def work(pay_once: Payment, ends_at: float) -> int:
        done = 0
        while not done or time.perf_counter() < ends_at:
            await pay_once(new_name())
            done += 1
        return done

    async def turn(pay_once: Payment, seconds: float) -> tuple[int, float]:
        start = time.perf_counter()
        counts = await asyncio.gather(*(work(pay_once, start + seconds) for _ in range(TASKS)))
        return sum(counts), time.perf_counter() - start

    async def connect_and_measure() -> tuple[int, float]:
        async with payment(system, folder) as pay_once:
            await turn(pay_once, 0)  # opens the connections
            return await turn(pay_once, seconds)

    return asyncio.run(connect_and_measure())


def new_names(prefix: str = "") -> Callable[[], str]:
    return map(f"{prefix}{{}}".format, itertools.count(os.getpid() << 32)).__next__


def folkmoot_calls(url: str) -> dict[str, Call]:
    cluster, new_name = folkmoot.sync.open(url), new_names()
    users, values, receipts = map(cluster.map, ("users", "values", "receipts"))
    mutex, semaphore = cluster.mutex(f"mutex/{OWN}"), cluster.semaphore("pool", permits=PERMITS)

    def pay_once() -> None:
        number = new_name()
        with cluster.lock(f"invoice/{number}").hold(timeout=5) as held:
            if not receipts.contains(number):
                receipts.set(number, "paid", fence=held)

    users.set("key", RECORD)
    values.set_many(PAIR | {OWN: VALUE})
    calls = {
        "mutex": partial(hold, mutex),
        "lock": lambda: hold(cluster.lock(new_name())),
        "semaphore": lambda: hold(semaphore.hold()),
        "example": secure.example(cluster),
        "readme": pay_once,
        "set": partial(users.set, "key", RECORD),
        "get": partial(users.get, "key"),
        "get-new-proxy": lambda: cluster.map("users").get("key"),
        "set_many-2": partial(values.set_many, PAIR),
        "get_many-2": partial(values.get_many, list(PAIR)),
        "set_many": partial(cluster.map("batch").set_many, BATCH),
        "workers-write": partial(values.set, OWN, VALUE),
        "workers-read": partial(values.get, OWN),
        "workers-lock": partial(hold, cluster.lock(f"lock/{OWN}")),
        "workers-mutex": partial(hold, mutex),
    }
    with suppress(AttributeError, TypeError):  # a baseline may lack these calls
        calls["cache-hit"] = partial(users.get_or_compute, "key", RECORD.copy)
        calls["quota"] = cluster.rate_limiter("quota", rate=10**9, window="day").acquire_nowait
    return calls


def redis_calls(folder: str, system: str) -> dict[str, Call]:
    kinds, new_name = redis_server.servers_of(system), new_names()
    locks, data = (redis_server.connect(folder, kind) for kind in kinds)
    use_quota, take_permit = data.register_script(REDIS_QUOTA), locks.register_script(REDIS_PERMIT)

    def hold_permit() -> None:
        take_permit(["pool"], [OWN, PERMITS])
        locks.zrem("pool", OWN)

    def pay() -> None:
        number = new_name()
        with locks.lock(f"invoice/{number}", timeout=30, blocking_timeout=5):
            data.set(f"receipts/{number}", "paid")

    def pay_once() -> None:
        number = new_name()
        with locks.lock(f"invoice/{number}", timeout=30, blocking_timeout=5):
            if not data.exists(f"receipts/{number}"):
                data.set(f"receipts/{number}", "paid")

    def get() -> object:
        return json.loads(data.get("key"))

    data.mset({"key": json.dumps(RECORD), OWN: VALUE})
    data.hset("values", mapping=PAIR)
    hold_mutex = partial(hold, locks.lock(f"mutex/{OWN}", timeout=30))
    return {
        "mutex": hold_mutex,
        "lock": lambda: hold(locks.lock(new_name(), timeout=30)),
        "semaphore": hold_permit,
        "example": pay,
        "readme": pay_once,
        "set": lambda: data.set("key", json.dumps(RECORD)),
        "get": get,
        "get-new-proxy": get,
        "cache-hit": get,
        "quota": lambda: use_quota([f"quota/{time.strftime('%F')}"], [10**9, 86400]),
        "set_many-2": partial(data.hset, "values", mapping=PAIR),
        "get_many-2": partial(data.hmget, "values", list(PAIR)),
        "set_many": partial(data.hset, "batch", mapping=BATCH),
        "workers-write": partial(data.set, OWN, VALUE),
        "workers-read": partial(data.get, OWN),
        "workers-lock": hold_mutex,
        "workers-mutex": hold_mutex,
    }


def main(system: str, folder: str) -> None:
    is_redis = system.startswith("redis")
    calls = (
        redis_calls(folder, system) if is_redis else folkmoot_calls(f"shared://{folder}/{system}")
    )
    turns = {row: partial(repeat, call) for row, call in calls.items()}
    turns["threads"] = partial(repeat_in_threads, calls["readme"])
    turns["tasks"] = partial(repeat_in_tasks, system, folder, new_names("task/"))
    print(json.dumps(list(turns)), flush=True)
    for line in sys.stdin:
        row, seconds = line.split()
        print(json.dumps(turns[row](float(seconds))), flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
