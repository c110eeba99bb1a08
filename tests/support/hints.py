"""Runs one piece of code, such as the code in a hint, in either API."""

import ast
import inspect
import re

import pytest

import folkmoot
import folkmoot.sync

SETUPS = {
    "Barrier": "barrier = cluster.barrier(name, parties=1)",
    "Counter": "counter = cluster.counter(name)",
    "CounterMap": "counts = cluster.counter_map(name)",
    "Election": "election = cluster.election(name); term = await election.acquire()",
    "Group": "group = cluster.group(name)",
    "IdGenerator": "ids = cluster.id_generator(name)",
    "Latch": "latch = cluster.latch(name, count=0)",
    "List": "items = cluster.list(name); await items.append(value)",
    "Lock": "lock = cluster.lock(name)",
    "Map": "m = cluster.map(name)",
    "MultiMap": "m = cluster.multi_map(name)",
    "Queue": "queue = cluster.queue(name); await queue.put(value)",
    "RateLimiter": "limiter = cluster.rate_limiter(name, rate=10, per=1)",
    "ReadWriteLock": "lock = cluster.read_write_lock(name)",
    "Registry": "registry = cluster.registry(name)",
    "Semaphore": "semaphore = cluster.semaphore(name, permits=3)",
    "Set": "s = cluster.set(name)",
    "SortedMap": "m = cluster.sorted_map(name)",
    "Topic": "topic = cluster.topic(name)",
    "Tree": "tree = cluster.tree(name); await tree.create(path, value)",
    "Value": "value = cluster.value(name)",
}
NAMES = {"key": "k", "value": 7, "values": {"k": 7}, "position": 0, "path": "/a", "message": 7}
NAMES |= {"element": "e", "elements": ["e"], "old": 1, "new": 2}


class Program:
    """Runs async code as it is, or without `async` and `await` on a sync cluster."""

    def __init__(self, cluster):
        self.api = folkmoot if isinstance(cluster, folkmoot.Cluster) else folkmoot.sync
        self.names = {"cluster": cluster, "folkmoot": folkmoot, "name": "resource", **NAMES}

    async def run(self, code):
        await self.run_verbatim(code if self.api is folkmoot else re.sub("await |async ", "", code))

    async def run_verbatim(self, code):
        result = eval(compile(code, "hint", "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT), self.names)
        if inspect.iscoroutine(result):
            await result

    async def error(self, mistake):
        with pytest.raises((folkmoot.UsageError, AttributeError)) as caught:
            await self.run(mistake)
        return str(caught.value)

    async def follow(self, hint):
        """Run the steps of a hint, or its first alternative, and return the last step's value."""
        code, indent = "", ""
        for step in hint.split("` or `")[0].split("` to wait, or `")[0].split("` and then `"):
            for line in step.split("` and `"):
                is_block = line.partition("  # ")[0].endswith(":")
                is_statement = is_block or line.startswith("del ")
                code += indent + (line if is_statement else f"result = {line}") + "\n"
                indent += " " * is_block
        await self.run_verbatim(f"{code}{indent}pass")
        return self.names.get("result")


async def program_in_api(request):
    """Yield a `Program` for the API that a fixture's parameter names."""
    if request.param == "sync":
        with folkmoot.sync.open("memory://") as cluster:
            yield Program(cluster)
    else:
        async with folkmoot.open("memory://") as cluster:
            yield Program(cluster)
