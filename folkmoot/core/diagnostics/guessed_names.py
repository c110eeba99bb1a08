"""Names that users know from other libraries, and what to write in their place.

The names come from redis-py, python-etcd3, aetcd, kazoo, Hazelcast, filelock and the standard
library. Each table belongs to the class of that name in both APIs, and to its subclasses. It maps
names, separated by spaces, to async code, from which `usage_hints.py` derives the blocking form.
A comment in the code warns of a difference that the caller must handle.
"""

_ANY_HOLDER = "  # true for any holder, not only for the caller"
_REVOKE = "await cluster.lock(name).acquire(lease=lease)` and then `await lease.revoke()"

GUESSES: dict[str, dict[str, str]] = {
    "Barrier": {
        "n_waiting": "(await barrier.describe()).waiting",
        "broken": "(await barrier.describe()).is_broken",
    },
    "Cluster": {
        "connect": "await cluster.start()",
        "stop disconnect shutdown aclose": "await cluster.close()",
        "ping": "await cluster.status(timeout=5)  # a server answers even without a quorum",
        "connected": "cluster.state is folkmoot.ConnectionState.CONNECTED",
        "add_listener": "async with cluster.states() as changes:",
        "pipeline": "async with cluster.transaction() as t:  # only for writes",
        "get_lease_info": "(await cluster.find_lease(lease_id)).remaining",
        "grant_lease": "await cluster.lease(60)",
        "refresh_lease": "await lease.renew()",
        "mutex": "async with cluster.lock(name):`, or in threads `folkmoot.sync.open().mutex(name)",
        "Lock get_lock": "cluster.lock(name)",
        "ReadLock WriteLock": "cluster.read_write_lock(name)",
        "NonBlockingLease": "lease = await cluster.lease(60)` and "
        "`await cluster.lock(name).acquire_nowait(lease=lease)",
        "Semaphore get_semaphore": "cluster.semaphore(name, permits=3)",
        "Election": "cluster.election(name)",
        "Barrier get_count_down_latch": "cluster.latch(name, count=1)",
        "DoubleBarrier": "cluster.double_barrier(name, parties=3)",
        "Party SetPartitioner": "cluster.group(name)",
        "Counter get_atomic_long": "cluster.counter(name)",
        "Queue LockingQueue get_queue": "cluster.queue(name)",
        "DataWatch ChildrenWatch": "async with cluster.tree(name).watch(path) as changes:",
        "get_map": "cluster.map(name)",
        "get_set": "cluster.set(name)",
        "get_list": "cluster.list(name)",
        "get_topic": "cluster.topic(name)",
    },
    "Counter": {
        "inc increment increment_and_get add_and_get": "await counter.add(1)",
        "dec decrement decrement_and_get": "await counter.add(-1)",
        "get_and_increment": "await counter.get_and_add(1)",
        "value": "await counter.get()",
        "reset": "await counter.set(0)",
    },
    "CounterMap": {
        "incr incrby": "await counts.add(key)",
        "decr decrby": "await counts.add(key, -1)",
    },
    "Election": {
        "is_leader": "term.held  # or is_leader on the result of election.campaign()",
        "release": "await term.resign()",
        "contenders": "await election.describe()",
    },
    "Latch": {
        "set remove": "await latch.count_down()  # the latch opens when its count reaches 0",
        "is_set": "await latch.count() == 0",
        "get_count": "await latch.count()",
        "await_latch": "await latch.wait(timeout=5)  # returns None, or raises OperationTimeout",
    },
    "Lease": {
        "release": "await lease.revoke()",
        "refresh": "await lease.renew()",
        "remaining_ttl": "lease.remaining",
    },
    "List": {
        "add": "await items.append(value)",
        "add_all": "await items.extend(values)",
        "remove_at": "await items.pop(position)",
        "get_all sub_list": "await items.all()",
        "index_of": "await items.index(value)  # None if it is absent",
    },
    "Lock": {
        "lock": "await lock.acquire()",
        "try_acquire try_lock": "await lock.acquire_nowait()  # raises WouldBlock if it is held",
        "unlock": "await lock.release()",
        "do_release": _REVOKE,
        "locked": "(await lock.describe()).holder",
        "is_locked": f"(await lock.describe()).holder is not None{_ANY_HOLDER}",
        "held owned is_acquired": "async with lock as held:` and `held.held",
        "token": "async with lock as held:` and `held.token",
        "reacquire refresh": "await lock.extend(held, 30)  # only if you acquired it with ttl=",
        "contenders": "await lock.describe()",
    },
    "Map": {
        "update put_all": "await m.set_many(values)",
        "setdefault": "await m.create(key, value)` and then `await m.get(key)",
        "add put_if_absent set_if_absent": "await m.create(key, value)  # None if the key exists",
        "compare_and_set replace_if_same": "await m.replace(key, new, if_value=old)",
        "execute_on_key": "await m.modify(key, function)",
        "remove": "await m.delete(key)",
        "remove_if_same": "await m.delete(key, if_value=old)",
        "set_ttl": "await m.touch(key, ttl=60)",
        "exists contains_key": "await m.contains(key)",
        "key_set": "await m.keys()",
        "entry_set": "await m.items()",
        "is_empty": "await m.size() == 0",
        "view": "async with m.cached() as view:",
        "add_entry_listener": "await m.on_change(function)",
        "incr incrby hincrby": 'await cluster.counter_map("counts").add(key)',
    },
    "Message": {"ack": "async with topic.cursor(name) as messages:"},
    "MultiMap": {
        "add set": "await m.put(key, value)",
        "remove_all": "await m.delete(key)",
        "contains_entry": "await m.contains(key, value)",
        "contains_key": "bool(await m.get(key))",
    },
    "Mutex": {
        "is_locked": f"mutex.locked(){_ANY_HOLDER}",
        "owned is_acquired": "with mutex:` and `mutex.grant.held",
        "token": "mutex.grant.token",
        "extend reacquire refresh": "with mutex:  # it has no TTL, so it needs no renewal",
        "do_release": _REVOKE,
        "contenders": "cluster.lock(mutex.name).describe()",
    },
    "Queue": {
        "put_nowait add offer lpush rpush": "await queue.put(value)",
        "get_nowait poll lpop rpop": "await queue.get(timeout=0)  # raises WouldBlock if empty",
        "task_done consume": "async with queue.take() as task:",
        "peek": "await queue.next()",
        "qsize llen": "await queue.size()",
        "empty is_empty": "await queue.size() == 0  # jobs may still be running",
        "remove delete": "await queue.discard(job)  # a job or its ID, not its value",
        "clear purge": "while jobs := await queue.next(1000) + await queue.delayed(1000):` and "
        "`for job in jobs:` and `await queue.discard(job)",
    },
    "RateLimiter": {"try_acquire": "await limiter.acquire_nowait()"},
    "ReadWriteLock": {
        "acquire": "await lock.acquire_read()` or `await lock.acquire_write()",
        "hold": "async with lock.read():` or `async with lock.write():",
    },
    "Registry": {"discover": 'await registry.instances("api")'},
    "Semaphore": {
        "try_acquire": "await semaphore.acquire_nowait()  # raises WouldBlock if none is free",
        "locked": "state = await semaphore.describe()` and `state.held >= state.size",
        "available_permits": "state = await semaphore.describe()` and `state.size - state.held",
        "drain_permits": "await semaphore.drain()",
        "lease_holders": "await semaphore.describe()",
    },
    "Set": {
        "update add_all": "await s.add_many(elements)",
        "remove delete": "await s.discard(element)",
        "members get_all": "await s.elements()",
    },
    "SortedMap": {"min": "await m.first()", "max": "await m.last()"},
    "Topic": {
        "send put": "await topic.publish(message)",
        "listen get get_message receive": "async with topic.subscribe() as messages:",
        "consume consumer": "async with topic.cursor(name) as messages:",
        "add_listener": "await topic.on_message(function)",
    },
    "Transaction": {
        "commit execute multi": "async with cluster.transaction() as t:  # commits at its end",
        "map set put set_data": "t.do(cluster.map(name).set, key, value)",
        "create": "t.do(cluster.map(name).create, key, value)",
        "delete": "t.do(cluster.map(name).delete, key)",
        "check watch": "t.do(cluster.map(name).check, key, if_version=version)",
    },
    "Tree": {"exists": "await tree.contains(path)"},
    "Value": {
        "value": "await value.get()",
        "compare_and_set": "await value.replace(new, if_value=old)",
        "alter alter_and_get": "await value.modify(function)",
    },
    "Worker": {"join": "await worker.wait()", "stop shutdown": "await worker.close()"},
}

CLIENT_GUESSES: dict[tuple[str, str], dict[str, str]] = {
    ("Counter", "counter = cluster.counter(name)"): {
        "incr incrby": "await counter.add(1)",
        "decr decrby": "await counter.add(-1)",
    },
    ("CounterMap", "counts = cluster.counter_map(name)"): {
        "hincrby": "await counts.add(key, 1)  # read it with counts.get(key)"
    },
    ("List", "items = cluster.list(name)"): {
        "rpush": "await items.append(value)  # for jobs, use queue.put",
        "lpush": "await items.insert(0, value)  # for jobs, use queue.put",
        "rpop": "await items.pop()  # raises OutOfBounds if the list is empty",
        "lpop": "await items.pop(0)  # raises OutOfBounds if the list is empty",
        "lrem": "await items.remove(value)  # removes only the first occurrence",
        "lrange": "await items.all()",
        "lindex": "await items.get(position)",
        "llen": "await items.size()",
    },
    ("Map", "m = cluster.map(name)"): {
        "get hget": "await m.get(key)",
        "mget hmget": "await m.get_many(keys)  # a dict of the keys that exist",
        "get_all": "await m.items()` or `await m.get_many(keys)",
        "hgetall hvals": "dict(await m.items())",
        "get_prefix": "await m.items(prefix=prefix)",
        "get_range": "await m.items(start=start, stop=stop)",
        "keys hkeys scan scan_iter": "await m.keys(prefix=prefix)",
        "hexists": "await m.contains(key)",
        "hlen": "await m.size()",
        "ttl": "entry = await m.entry(key)` and `entry and entry.ttl",
        "put": "await m.set(key, value)  # if the key has a lease, it still ends with it",
        "hset": "await m.set(key, value)",
        "setex": "await m.set(key, value, ttl=60)",
        "setnx hsetnx put_if_not_exists": "await m.create(key, value)  # None if the key exists",
        "mset hmset": "await m.set_many(values)",
        "getset": "await m.get_and_set(key, value)",
        "expire": "await m.touch(key, ttl=60)",
        "persist": "await m.touch(key, ttl=None)",
        "getdel": "await m.pop(key)",
        "hdel unlink": "await m.delete(key)",
        "delete_prefix": "await m.delete_prefix(prefix)",
        "watch add_watch_callback": "async with m.watch(key=key) as changes:",
        "watch_prefix": "async with m.watch(prefix=prefix) as changes:",
        "watch_once": "await m.wait_for(key)  # returns at once if the key exists",
    },
    ("Queue", "queue = cluster.queue(name)"): {
        "blpop brpop": "await queue.get(timeout=5)  # raises TaskTimeout if no job arrives",
        "blmove brpoplpush": "async with queue.take() as task:",
    },
    ("Set", "s = cluster.set(name)"): {
        "sadd": "await s.add(element)",
        "srem": "await s.discard(element)",
        "smembers": "await s.elements()",
        "sismember": "await s.contains(element)",
        "scard": "await s.size()",
    },
    ("Topic", "topic = cluster.topic(name)"): {
        "publish": "await topic.publish(message)",
        "pubsub subscribe": "async with topic.subscribe() as messages:",
        "psubscribe": "async with topic.subscribe() as messages:  # no patterns: filter them",
    },
    ("Tree", "tree = cluster.tree(name)"): {
        "create": "await tree.create(path, value)  # False if the node exists",
        "ensure_path": "await tree.create(path, value, parents=True)",
        "get_children": "await tree.children(path)",
    },
}
"""Methods that other libraries have on their client, by class and the code that creates one.

They are answered both on that class and on `Cluster`.
"""

OPTIONS = {
    "ex": "ttl=",
    "px": "ttl=, in seconds",
    "ttl_ms": "ttl=, in seconds",
    "timeout_ms": "timeout=, in seconds",
    "expire": "ttl=",
    "expires": "ttl=",
    "expires_in": "ttl=",
    "lease": "ttl=",
    "deadline": "timeout=, in seconds from now, to limit only this call (a key expires with ttl=)",
    "version": "if_version=",
    "makepath": "parents=",
    "ephemeral": "owned=",
    "countdown": "delay=",
    "eta": "delay=, in seconds from now",
    "token": "fence=, with the grant itself",
}
"""What to write for the keyword arguments of other libraries."""
