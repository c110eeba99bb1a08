"""A sequential model of each primitive: a function from a resource's calls to parts to check.

Pure: no I/O, no clock, no randomness.

Models must not import the state machines, or they would share their bugs. They ignore time and
allow any outcome that a history leaves open, so a correct cluster never fails the check.
"""

from collections.abc import Callable, Iterator

from folkmoot.history.calls import Resource
from folkmoot.history.models import barriers, grants, limiters, lists, maps, numbers, queues, topics
from folkmoot.history.models.part import Part

MODELS: dict[str, Callable[[Resource], Iterator[Part]]] = {
    "barrier": barriers.barrier,
    "counter": numbers.counter,
    "counter_map": maps.by_key,
    "double_barrier": barriers.double_barrier,
    "election": grants.holders,
    "group": maps.by_key,
    "id_generator": numbers.id_generator,
    "latch": numbers.latch,
    "list": lists.sequence,
    "lock": grants.holders,
    "map": maps.by_key,
    "multi_map": maps.by_key,
    "queue": queues.queue,
    "rate_limiter": limiters.rate_limiter,
    "read_write_lock": grants.holders,
    "registry": maps.by_key,
    "schedule": grants.schedule,
    "semaphore": grants.holders,
    "set": maps.by_key,
    "sorted_map": maps.by_key,
    "topic": topics.topic,
    "tree": maps.by_key,
    "value": maps.by_key,
}
