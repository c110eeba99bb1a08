"""Logs in which quotas refuse and defer commands. The simulator's stores are too small for that.

Record them at the newest feature level whenever a release changes how quotas are checked:

    python -m tests.releases.quota_logs tests/data/releases/VERSION-quotas.logs.xz
"""

import sys
from pathlib import Path
from random import Random

from folkmoot.core.config import LimitsConfig, replicated_limits
from folkmoot.core.protocol.batch import Group, Kind
from folkmoot.core.protocol.codec import pack
from folkmoot.core.protocol.levels import PROGRAM_LEVEL
from folkmoot.core.state.apply_results import Untaken
from folkmoot.core.state.machine import Registry
from folkmoot.primitives import BUILTIN_MACHINES
from tests.releases import old_logs
from tests.releases.released import levels_at
from tests.support.core.scratch import Log, named, session_of

IDENTITIES = "client/ann", "client/bob"


class QuotaLog(Log):
    def __init__(self, level, machines=(), **quota):
        super().__init__(LimitsConfig(), Registry.of([*BUILTIN_MACHINES, *machines]))
        self.batch(Group(Kind.CONFIGURATION, 1, pack({"levels": levels_at(level)})))
        self.root = self.client(identity="client/root")
        self.root.do(0, "set_rules", "client/*", "", ["admin"], True)
        self.root.do(0, "enforce_rules", True)
        self.root.do(0, "set_quota", "client/*", quota)
        self.deferred = 0

    def send_frames(self, client, frames):
        results = self.batch(*(client.group(*frame) for frame in frames)).results
        self.deferred += sum(one.untaken is Untaken.LATE for one in results)
        client.sequence = client.low_water = session_of(client).sequence


def crowded(level):
    """Send large batches for an identity that has many resources."""
    log = QuotaLog(level, bytes=10**8, watches=10**6)
    ann = log.client(identity=IDENTITIES[0])
    target = ann.open("map", "map")
    for begin in range(0, 600, 100):
        names = map(str, range(begin, begin + 100))
        log.send_frames(ann, [[[named(name, "counter"), "add", [1]] for name in names]])
    write = [target, "set", ["key", b""]]
    log.send_frames(ann, [[write]] * 400)
    log.send_frames(ann, [[write, [target, "delete", ["key"]], write]] * 400)
    log.send_frames(ann, [[[target, "subscribe", ["key", str(n)]] for n in range(400)]])
    log.send_frames(ann, [[[named(f"new {n}", "counter"), "add", [1]] for n in range(400)]])
    return log


def random_steps(seed, level, count=300, machines=()):
    """Yield a log after each step of clients that stay close to their quotas."""
    random, log = Random(seed), QuotaLog(level, machines, bytes=1500, watches=6)
    clients = [log.client(identity=who) for who in IDENTITIES * 2]
    for _ in range(count):
        at, chance = random.randrange(len(clients)), random.random()
        client, who = clients[at], IDENTITIES[at % 2]
        if log.mux.sessions.get(client.id) is None:
            clients[at] = log.client(identity=who)
        elif chance < 0.03:
            client.close()
        elif chance < 0.05:
            log.root.do(0, "end_session", client.id)
        elif chance < 0.1:
            allows = random.choice([False, None, None])
            log.root.do(0, "set_rules", who, random.choice("abc"), ["write", "lock"], allows)
        elif chance < 0.13:
            quota = {"bytes": random.choice([-1, 1500, 3000]), "watches": random.choice([-1, 6])}
            log.root.do(0, "set_quota", "client/*", quota)
        elif chance < 0.2:
            log.tick(200)
        else:
            units = [_commands(random, log, machines) for _ in range(random.randint(1, 5))]
            log.send_frames(client, [[command for unit in units for command in unit]])
        yield log


def _commands(random, log, machines):
    def refer(name, type_name):
        found = log.mux.directory.named(name)
        return found.id if found and random.random() < 0.7 else named(name, type_name)

    def to_map(name, *args):
        return [refer(random.choice("abc"), "map"), name, [*args]]

    key, value, request = random.choice("xyz"), bytes(random.randrange(400)), random.randint(1, 5)
    some_id = random.choice([*sorted(log.mux.directory.resources), 1])
    custom = [
        [[refer(kind.type_name, kind.type_name), name, [*args]]]
        for kind in machines
        for name, args in kind.calls
    ]
    return random.choice(
        [
            *[[to_map("set", key, value, random.choice([0, 300]), -1, random.choice([0, -1]))]] * 4,
            *[[[0, "together", [2]], to_map("set", key, value), to_map("set", "t", value)]] * 2,
            [[0, "together", [2]], to_map("subscribe", "key", key), to_map("delete", key)],
            [to_map("delete", key)],
            [to_map("clear")],
            *[[to_map("subscribe", "key", key)]] * 2,
            [to_map("unsubscribe", "key", key)],
            [[refer("counter", "counter"), "wait_for", [request, request, None]]],
            [[refer("counter", "counter"), "set", [random.randrange(5)]]],
            [[refer("election", "election"), "campaign", [request, value[:20], 0, None]]],
            [[0, "close", [[some_id]]]],
            [[0, "delete", [some_id]]],
            *custom,
        ]
    )


def record(level):
    logs = [crowded(level), *([*random_steps(seed, level)][-1] for seed in range(4))]
    print(f"{logs[0].deferred} frames were deferred")
    for log in logs:
        limits = replicated_limits(log.limits)
        yield old_logs.OldLog(limits, log.batches, [*old_logs._digests(limits, log.batches)])


if __name__ == "__main__":
    old_logs.save(Path(sys.argv[1]), record(PROGRAM_LEVEL))
