"""Writes that hold nothing. Their effect is judged against a twin that got the write once."""

import operator

from tests.contracts.outcomes.cell import Row

ROWS = []
SETTINGS = {
    "barrier": {"parties": 2},
    "latch": {"count": 3},
    "rate_limiter": {"rate": 1},
    "semaphore": {"permits": 3},
    "topic": {"count": 9},
}
by = operator.methodcaller


def writes(kind, prepare, read):
    """Return a function that adds a row for a write to a resource that `prepare` has filled."""

    def proxy(cluster, name="r"):
        return getattr(cluster, kind)(name, **SETTINGS.get(kind, {}))

    def add(name, *args, leases=(False,), has_steps=False, **options):
        def write(target, **more):
            return getattr(target, name.partition(".")[2])(*args, **options, **more)

        async def setup(w):
            w.observed, twin = proxy(w.other), proxy(w.other, "twin")
            if prepare:
                await prepare(w.observed)
                await prepare(twin)
            await write(twin)
            w.states = [await read(w.observed), await read(twin)]
            return proxy(w.mine)

        async def effect(w):
            found = await read(w.observed)
            return w.states.index(found) if found in w.states else 0.5 if has_steps else 2

        for is_leased in leases:
            title = name + " [lease]" * is_leased
            ROWS.append(
                Row(
                    title,
                    lambda w: write(w.subject, **w.options),
                    effect,
                    setup,
                    is_leased=is_leased,
                )
            )

    return add


def described(field):
    async def read(proxy):
        return getattr(await proxy.describe(), field)

    return read


BOTH = False, True
FILL = by("set_many", {"a": 1, "b": 1, "c": 1})

row = writes("counter", by("set", 1), by("get"))
row("Counter.add", 1)
row("Counter.get_and_add", 1)
row("Counter.set", 2)
row("Counter.compare_and_set", 1, 2)

row = writes("map", FILL, by("items"))
row("Map.set", "a", 2)
row("Map.get_and_set", "a", 2)
row("Map.replace", "a", 2, if_value=1)
row("Map.modify", "a", lambda n: n + 1)
row("Map.pop", "a")
row("Map.delete", "a", if_value=1)
row("Map.delete_many", ["a", "b"])
row("Map.clear")
row("Map.set_many", {"d": 1, "e": 2})
row("Map.create", "d", 1, leases=BOTH)
writes("map", FILL, described("expiring"))("Map.touch", "a", ttl=600)
row = writes("map", by("set_many", {f"k{n}": 1 for n in range(1001)}), by("size"))
row("Map.delete_prefix", "k", has_steps=True)

row = writes("sorted_map", FILL, by("items"))
row("SortedMap.pop_first")
row("SortedMap.pop_last")
writes("counter_map", by("add", "a"), by("items"))("CounterMap.add", "a")

row = writes("value", by("set", 1), by("get"))
row("Value.set", 2)
row("Value.get_and_set", 2)
row("Value.replace", 2, if_value=1)
row("Value.modify", lambda n: n + 1)
row("Value.delete")
writes("value", None, by("get"))("Value.create", 1)

row = writes("list", by("extend", [1, 1, 1]), by("all"))
row("List.append", 2)
row("List.extend", [2, 3])
row("List.insert", 0, 2)
row("List.set", 0, 2)
row("List.pop")
row("List.remove", 1)
row("List.clear")

row = writes("set", by("add", "a"), by("size"))
row("Set.add", "b", leases=BOTH)
row("Set.add_many", ["b", "c"])
row("Set.discard", "a")
row("Set.clear")
writes("set", by("add", "a"), described("expiring"))("Set.touch", "a", ttl=600)

row = writes("multi_map", by("put", "a", 1), by("size"))
row("MultiMap.put", "a", 2, leases=BOTH)
row("MultiMap.remove", "a", 1)
row("MultiMap.delete", "a")
row("MultiMap.clear")
writes("multi_map", by("put", "a", 1), described("expiring"))("MultiMap.touch", "a", 1, ttl=600)

row = writes("tree", by("create", "/x/y", 1, parents=True), by("items"))
row("Tree.create", "/a/b/c", 1, parents=True, has_steps=True)
row("Tree.set", "/x", 2)
row("Tree.delete", "/x", recursive=True)

writes("queue", None, by("size"))("Queue.put", 1)
writes("topic", by("publish", 0), described("retained"))("Topic.publish", 1)
row = writes("latch", by("count_down"), by("count"))
row("Latch.count_down")
row("Latch.reset", 5)
writes("barrier", None, described("is_broken"))("Barrier.abort")
writes("barrier", by("abort"), described("is_broken"))("Barrier.reset")

for kind, name, settings in [
    ("counter", "Counter.configure", {"bounds": (0, 9)}),
    ("map", "Map.configure", {"history": 9}),
    ("lock", "Lock.configure", {"lock_delay": 1}),
    ("queue", "Queue.configure", {"size": 9}),
    ("queue", "Queue.limit", {"size": 9}),
    ("rate_limiter", "RateLimiter.configure", {"burst": 9}),
    ("semaphore", "Semaphore.configure", {"permits": 9}),
    ("semaphore", "Semaphore.resize", {"permits": 9}),
    ("topic", "Topic.configure", {"count": 5}),
]:
    writes(kind, None, by("settings"))(name, **settings)
    if name.endswith(".configure"):
        undo = name.replace("configure", "reset_settings")
        writes(kind, by("configure", **settings), by("settings"))(undo)
