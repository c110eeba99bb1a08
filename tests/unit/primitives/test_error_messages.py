"""Clients reword the errors of built-in machines, while the replicated texts stay the same."""

import ast
import re
from contextlib import contextmanager

import pytest

import folkmoot
from folkmoot.core import errors
from folkmoot.core.diagnostics.server_texts import reword
from folkmoot.primitives.locking.lock_machine import LockMachine
from folkmoot.primitives.messaging import queue_jobs
from folkmoot.primitives.messaging.queue_machine import QueueMachine
from folkmoot.testing import MachineHarness
from tests import ROOT
from tests.support.low_bounds import set_bound


@contextmanager
def fails(kind, start):
    with pytest.raises(kind) as caught:
        yield caught
    assert str(caught.value).startswith(start)


async def test_data_errors_name_the_resource(cluster):
    version = await cluster.map("m").set("{0}", 1)
    with fails(folkmoot.ConditionFailed, f"map 'm': key '{{0}}' has version {version}") as got:
        await cluster.map("m").set("{0}", 2, if_version=0)
    assert (got.value.data, got.value.applied) == (version, "no")
    with fails(folkmoot.NotDone, "map 'm': 'create' has nothing to do (its condition"):
        async with cluster.transaction() as t:
            t.do(cluster.map("m").create, "{0}", 1)
    with fails(folkmoot.ConditionFailed, "value 'v': the value has version 0, not 9"):
        await cluster.value("v").set(1, if_version=9)
    with fails(folkmoot.OutOfBounds, "counter 'c': -1 is outside the bounds (0, 5)"):
        await cluster.counter("c", bounds=(0, 5)).add(-1)
    with fails(folkmoot.OutOfBounds, "list 'l': index -1 is out of range for length 0"):
        await cluster.list("l").pop()

    tree = cluster.tree("t")
    with fails(folkmoot.ConditionFailed, "tree 't': '/a/b' has no parent; pass parents=True"):
        await tree.create("/a/b", 1)
    await tree.create("/a/b", 1, parents=True, owned=True)
    with fails(folkmoot.ConditionFailed, "tree 't': '/a/b' was created with owned=True"):
        await tree.create("/a/b/c", 1)
    with fails(folkmoot.ConditionFailed, "tree 't': '/a' has children; pass recursive=True"):
        await tree.delete("/a")


async def test_limit_errors_name_the_limit(monkeypatch):
    set_bound(monkeypatch, queue_jobs, "DELIVERED_MAX", 1)
    async with folkmoot.open("memory://") as cluster:
        queue = cluster.queue("q", size=2)
        await queue.put(1)
        await queue.put(2)
        with fails(folkmoot.LimitExceeded, "queue 'q': full (size=2); retry later"):
            await queue.put(3)
        async with queue.take():
            with fails(folkmoot.LimitExceeded, "queue 'q': the limit of 1 jobs in progress"):
                await queue.obtain(timeout=0)
        with fails(folkmoot.LimitExceeded, "semaphore 's': requested permits=3, but the size is 2"):
            await cluster.semaphore("s", permits=2).acquire(3)
        with fails(folkmoot.LimitExceeded, "rate limiter 'r': requested 3 permits, but burst=2"):
            await cluster.rate_limiter("r", rate=2).acquire(3)


async def test_coordination_errors_name_the_resource(cluster):
    async with cluster.lock("k") as held:
        pass
    with fails(folkmoot.Fenced, f"map 'm': the grant passed as fence= (token {held.token}"):
        await cluster.map("m").set("a", 1, fence=held)
    with fails(folkmoot.NotHeld, "lock 'k': the grant with token 99 is not held"):
        await cluster.resource(LockMachine, "k").command("release", 99)
    await cluster.barrier("b", parties=2).abort()
    with fails(folkmoot.BarrierBroken, "barrier 'b': aborted; call reset()"):
        await cluster.barrier("b", parties=2).wait()
    with fails(folkmoot.NotHeld, "double barrier 'd': this party is not inside"):
        await cluster.double_barrier("d", parties=2).leave()
    await cluster.latch("l").reset(2)
    with fails(folkmoot.ConditionFailed, "latch 'l': already initialized with count=2, not 3"):
        await cluster.latch("l", count=3).count_down()


def test_the_replicated_text_is_unchanged():
    queue = MachineHarness(QueueMachine, {"size": 1})
    queue.command(1, "put", b"a")
    with pytest.raises(folkmoot.LimitExceeded, match=r"^the queue has 1 items, which is its size$"):
        queue.command(1, "put", b"b")


def test_a_custom_message_passes_through():
    error = folkmoot.LimitExceeded("no seats left")
    reword(error, "theatre", "main")
    assert str(error) == "no seats left"


REWORDED = [
    (
        errors.BadCommand,
        "key 'a' is watched of what has no keys: watch the prefix '', which is everything",
        "cannot watch key 'a', because this resource has no keys",
    ),
    (
        errors.BadCommand,
        "a prefix of 300 characters is watched: 256 are allowed, so watch a shorter one, or a "
        "single key",
        "the watched prefix has 300 characters, and the limit is 256",
    ),
    (
        errors.BadCommand,
        "a quota of 0 sessions or operations: deny by a rule instead",
        "the sessions and rate quotas cannot be 0",
    ),
    (
        errors.BadCommand,
        "a session owns some of these keys: set them one by one",
        "set_many() cannot overwrite keys that a session owns",
    ),
    (
        errors.BadCommand,
        "a token is for one client, and 'client/*' is none",
        "a token needs the name of one client, not 'client/*'",
    ),
    (
        errors.BadCommand,
        "'bob' names nobody: write client/NAME or node/NAME, with a * at the end for several",
        "'bob' is not a valid identity",
    ),
    (
        errors.BadCommand,
        "session 7 is the one that asks: close it instead",
        "session 7 cannot end itself",
    ),
    (
        errors.BadCommand,
        "revision 9 is above the newest, 5",
        "revision 9 is above the newest revision, 5",
    ),
    (
        errors.BadCommand,
        "the directory is known to fail at entry 5: not applied",
        "the command was not applied, because the resource directory has a recorded fault (at "
        "entry 5)",
    ),
    (
        errors.BadCommand,
        "'delete' of the directory is not done together with others",
        "the directory command 'delete' cannot be part of a transaction",
    ),
    (
        errors.BadCommand,
        "'get' of map 'm' is no command: it reads",
        "'get' is a query, not a command",
    ),
    (
        errors.BadCommand,
        "'set' of map 'm' is no query: it writes",
        "'set' is a command, not a query",
    ),
    (
        errors.BadCommand,
        "queue 'q' cannot do 'put', 'ack' in one transaction: give it one of them",
        "cannot combine 'put', 'ack' in one transaction",
    ),
    (
        errors.BadCommand,
        "put: a bound has raised ValueError",
        "checking the arguments of put raised ValueError",
    ),
    (
        errors.ConditionFailed,
        "client/ops could not change the rules any more after this: keep `admin` on '*' for it, "
        "or let another administrator do it",
        "this change would leave client/ops unable to change the rules",
    ),
    (
        errors.LimitExceeded,
        "as many wait as can pass in years",
        "the waiting requests would take years at this rate",
    ),
    (
        errors.LimitExceeded,
        "so many wait and hold something that no deadlock is looked for",
        "deadlock detection has reached its limit of tasks that wait while holding a grant",
    ),
    (
        errors.LimitExceeded,
        "session 7 has too many resources open to take over",
        "taking over would exceed the limit on open resources for session 7",
    ),
    (
        errors.LimitExceeded,
        "the topic has 100 cursors: delete one",
        "the limit of 100 cursors is reached",
    ),
    (
        errors.LimitExceeded,
        "there are 100 resources, as many as resources_max allows",
        "the cluster has reached its limit of 100 resources",
    ),
    (
        errors.LimitExceeded,
        "there may be 100 rules: remove some",
        "the limit of 100 rules is reached",
    ),
    (
        errors.LimitExceeded,
        "this transaction may be more than 100 events for those who watch or wait: do less at once",
        "this transaction could send more than 100 events to watchers and waiters",
    ),
    (
        errors.LimitExceeded,
        "'/a' and what is below it are more than 100 events for those who watch them: delete "
        "some nodes first",
        "deleting '/a' and its descendants would send more than 100 events to watchers",
    ),
    (
        errors.LimitExceeded,
        "50 keys set at once are more than 100 events for those who watch them: set fewer at once",
        "setting 50 keys would send more than 100 events to watchers",
    ),
    (
        errors.LimitExceeded,
        "100 claims hold already: try again later",
        "the limit of 100 holders is reached",
    ),
    (
        errors.LimitExceeded,
        "50 claims wait already; what waits here takes 200 bytes, values included, and 100 are "
        "allowed: try again later",
        "50 waiting requests use 200 bytes, including their values, and the limit is 100",
    ),
    (
        errors.LimitExceeded,
        "100 wait for this already: try again later",
        "the limit of 100 waiters is reached",
    ),
    (
        errors.LimitExceeded,
        "100 keys were counted: count more without keys",
        "the limit of 100 distinct keys is reached",
    ),
    (
        errors.LimitExceeded,
        "100 other ranges with two bounds are waited for already: wait for one bound, or for one"
        " value",
        "the limit of 100 awaited ranges is reached",
    ),
    (
        errors.LimitExceeded,
        "100 keys and prefixes of this resource are watched: watch common prefixes instead",
        "the limit of 100 watched keys and prefixes is reached",
    ),
    (
        errors.LimitExceeded,
        "client/app has reached its quota of 5 resources: give some up, or have an administrator"
        " raise it by `folkmoot access quota client/app --resources N`",
        "client/app has reached its quota of 5 resources: use fewer, or ask an administrator to "
        "run `folkmoot access quota client/app --resources N`",
    ),
    (
        errors.NotDone,
        "not done, as the command at position 1 beside it was refused",
        "not applied, because the command at position 1 of the transaction was rejected",
    ),
    (
        errors.NotHeld,
        "the holder of token 7 was asked to give it back",
        "the grant with token 7 cannot be extended, because its holder was asked to release it",
    ),
    (
        errors.NotHeld,
        "token 7 does not consume cursor 'c'",
        "the grant with token 7 does not hold cursor 'c'",
    ),
    (
        errors.OutOfBounds,
        "no value lies between 7 and 9 and within 0 to 5",
        "no value from 7 to 9 is within the bounds (0, 5)",
    ),
    (
        errors.OutOfBounds,
        "'k' would be 9223372036854775808, which has more than 64 bits",
        "the value of 'k' would be 9223372036854775808, which does not fit in 64 bits",
    ),
    (
        errors.PermissionDenied,
        "this offer is another identity's: take it over as the same one",
        "another identity started this hand-over",
    ),
    (
        errors.ResourceDeleted,
        "there is no resource 7: it was deleted, or never was; open it by name",
        "resource 7 was deleted, or never existed",
    ),
]


def is_pinned(kind, message):
    """Whether the message fits a replicated template, other than one without words."""
    lines = (ROOT / "tests/data/golden/texts.txt").read_text(encoding="utf-8")
    for literal in re.findall(rf"^{kind.__name__}\((.*[a-z]{{2}}.*)\)$", lines, re.MULTILINE):
        parts = re.split(r"\{.*?\}", ast.literal_eval(literal))
        if re.fullmatch(".+".join(map(re.escape, parts)), message):
            return True
    return False


@pytest.mark.heavy
@pytest.mark.parametrize(("kind", "replicated", "start"), REWORDED)
def test_a_replicated_message_is_reworded_once(kind, replicated, start):
    assert is_pinned(kind, replicated)
    error = kind(replicated)
    for _ in range(2):  # the commands of a transaction can share one error
        reword(error, "counter_map", "x")
        assert str(error).startswith(f"counter map 'x': {start}")


@pytest.mark.parametrize(
    "message",
    [
        "rate_limiter 'x' has no command 'enqueue'",
        "map 'x' has no query 'settings'",
        "there is no quota 'leases': there are sessions, rate",
        "set: ttl is -5: it must lie between -1 and 100",
    ],
)
def test_messages_that_identify_an_older_server_pass_through(message):
    error = errors.BadCommand(message)
    reword(error, "map", "x")
    assert error.args[0] == message
