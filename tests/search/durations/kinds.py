"""Every kind of duration that outlasts the client that starts it.

Each function starts a duration in a new resource, and returns a function that tells any later
client whether the duration still runs.
"""

from datetime import UTC, datetime

import anyio

LEASE_S = 1


async def map_ttl(cluster, name, seconds):
    await cluster.map(name).set("key", 1, ttl=seconds)
    return lambda cluster: cluster.map(name).contains("key")


async def touch(cluster, name, seconds):
    still_runs = await map_ttl(cluster, name, 5)
    await cluster.map(name).touch("key", seconds)
    return still_runs


async def expires_at(cluster, name, seconds):
    moment = datetime.fromtimestamp(anyio.current_time() + seconds, UTC)
    await cluster.map(name).set("key", 1, expires_at=moment)
    return lambda cluster: cluster.map(name).contains("key")


async def set_ttl(cluster, name, seconds):
    await cluster.set(name).add("element", ttl=seconds)
    return lambda cluster: cluster.set(name).contains("element")


async def pair_ttl(cluster, name, seconds):
    await cluster.multi_map(name).put("key", 1, ttl=seconds)
    return lambda cluster: cluster.multi_map(name).contains("key", 1)


async def value_ttl(cluster, name, seconds):
    await cluster.value(name).set(1, ttl=seconds)
    return lambda cluster: cluster.value(name).get()


async def counter_window(cluster, name, seconds):
    await cluster.counter_map(name).add("key", ttl=seconds, ensure_expiry=True)
    return lambda cluster: cluster.counter_map(name).get("key")


async def job_delay(cluster, name, seconds):
    await cluster.queue(name).put(1, delay=seconds)
    return lambda cluster: cluster.queue(name).delayed()


async def retry_delay(cluster, name, seconds):
    queue = cluster.queue(name, retry_delay=seconds)
    await queue.put(1)
    await (await queue.obtain()).fail()
    return lambda cluster: cluster.queue(name).delayed()


async def rate_limit(cluster, name, seconds):
    async def is_exhausted(cluster):
        await cluster.counter("clock").add()  # a read sees the time of the latest entry
        return not (await cluster.rate_limiter(name, rate=1, per=seconds).describe())["available"]

    await cluster.rate_limiter(name, rate=1, per=seconds).acquire_nowait()
    return is_exhausted


async def topic_age(cluster, name, seconds):
    async def is_retained(cluster):
        return (await cluster.topic(name).describe()).retained

    await cluster.topic(name, count=10, age=seconds).publish(1)
    return is_retained


async def lock_delay(cluster, name, seconds):
    lock = cluster.lock(name, lock_delay=seconds - LEASE_S)
    await lock.acquire(lease=await cluster.lease(LEASE_S))
    return _is_taken(name)


async def lease_ttl(cluster, name, seconds):
    await cluster.lock(name).acquire(lease=await cluster.lease(seconds))
    return _is_taken(name)


async def handover(cluster, name, seconds):
    await cluster.lock(name).acquire()
    async with cluster.hand_over(within=seconds):
        pass
    return _is_taken(name)


def _is_taken(name):
    async def is_taken(cluster):
        found = await cluster.lock(name).describe()
        return found.holder or found.delayed

    return is_taken


KINDS = {
    one.__name__: one
    for one in (
        *(map_ttl, touch, expires_at, set_ttl, pair_ttl, value_ttl, counter_window),
        *(job_delay, retry_delay, rate_limit, topic_age, lock_delay, lease_ttl, handover),
    )
}
