"""The faults and workload of one run, drawn from its seed.

This is swarm testing: each kind of fault is disabled in some runs. Faults mask one another, and a
run in which everything fails makes too little progress to reach rare states.

Rates are events per simulated second. Timeouts are shortened so that a few seconds suffice: for
example, sessions in a cluster time out after 1.5 to 6 s.
"""

from __future__ import annotations

import json
import random
from typing import Any, NamedTuple

import attrs

from folkmoot.core.config import LimitsConfig, RaftConfig, StorageConfig
from tests.support.search_command import search_command

STORED_SEEDS = 3000
"""Seeds below this may be stored for planted bugs, so a new option must not change their runs."""
CHURN_RATE = 0.9
"""Membership changes per second in the "churn" variant, which is more than any seed draws."""
CHANGES = (
    "nothing",
    "members",
    "churn",
    "mix-ups",
    "policy",
    "releases",
    "low-bounds",
    "small-disks",
    "leases",
    "one-host",
)
"""The variants of a run that `--with` selects. `Options.with_changes` defines them.

"members" changes the membership, "churn" does so often, and "mix-ups" adds `strangers.py`. "policy"
changes access rules and quotas. "low-bounds" lowers the product's constants. The others, except
"nothing", each have a module of the same name.
"""
_USUAL_LIMITS = LimitsConfig()
_SMALL_LIMITS = LimitsConfig(
    session_window=6,
    session_events_max=16,
    pending_bytes_max=1 << 16,
    pending_reads_per_client=4,
    pending_read_bytes_per_client=1 << 14,
    kept_bytes_max=1 << 14,
)


class Fault(NamedTuple):
    """One injected fault, written as `crash@1.25/17`."""

    kind: str
    at_s: float
    position: int
    """The position in the nemesis's random stream from which the victim and duration are drawn."""

    def __str__(self) -> str:
        return f"{self.kind}@{self.at_s}/{self.position}"

    @classmethod
    def parse(cls, text: str) -> Fault:
        kind, at_s, position = text.replace("@", "/").split("/")
        return cls(kind, float(at_s), int(position))


@attrs.frozen(kw_only=True)
class Options:
    """The parameters of one run. The defaults inject no faults, and scripts start from them."""

    seed: int = 0
    nodes: int = 3
    clients: int = 3
    duration_s: float = 10.0
    one_host: bool = False
    """Whether to simulate one `shared://` server instead of a cluster (see `one_host.py`).
    `crash_rate` is then the combined rate of all kinds of fault.
    """

    # the network
    datagrams: bool = False
    """Whether frames between members are individually lost, duplicated and reordered."""
    drop: float = 0.0
    repeat: float = 0.0
    latency_s: float = 0.001
    tail: float = 0.0
    """The fraction of frames with a long delay, of up to `tail_s`."""
    tail_s: float = 0.5
    delay_rate: float = 0.0
    """How often all frames become slower for several seconds, as after a change of route."""
    break_rate: float = 0.0
    """How often a connection breaks, and loses some of its frames in flight."""
    silence_rate: float = 0.0
    """How often connections stop delivering without notice. New connections still work."""
    partition_rate: float = 0.0
    one_way_rate: float = 0.0

    # servers
    crash_rate: float = 0.0
    power_cut: float = 0.5
    """The fraction of crashes that are power cuts, which may lose any part of unsynced writes."""
    instant_restart: float = 0.5
    blackout_rate: float = 0.0
    """How often all servers lose power at once."""
    memory_rate: float = 0.0
    """How often a server has almost no free memory for a while."""
    pause_rate: float = 0.0
    transfer_rate: float = 0.0
    stop_rate: float = 0.0
    member_rate: float = 0.0
    """How often the voters and learners change. Disks are lost at half this rate."""
    mix_up_rate: float = 0.0
    """How often a server moves, or one of another cluster appears. See `strangers.py`.

    If this is nonzero, members bootstrap their cluster during the run, and use the real handshake.
    """
    clock_spread: float = 0.0
    """How far clock rates may differ from 1. See `uses_leases` and `Simulation.draw_rate`."""
    clock_change_rate: float = 0.0
    loop_s: float = 0.0
    """The delay between the arrival of input at a server and the turn that handles it."""

    # disks
    inline_sync: bool = False
    sync_s: float = 0.001
    slow_disk_rate: float = 0.0
    hung_disk_rate: float = 0.0
    """How often syncs hang for several seconds, on one server or on all."""
    disk_failure_rate: float = 0.0
    disk_bytes: int = 0
    """The capacity of the smallest disk for the whole run; 0: unlimited. See `small_disks.py`."""
    disk_spread: float = 0.0
    """Each disk's capacity lies between `disk_bytes` and `disk_bytes * (1 + disk_spread)`."""
    encrypts: bool = False
    """Disks are encrypted; where servers compact, keys are rotated as well."""

    # compaction
    compacts: bool = False
    """Whether servers compact often, with the low thresholds that `storage` draws."""
    step_s: float = 0.001
    """The mean duration of a compaction step or another housekeeping job."""
    want_rate: float = 0.0
    """How often a server is asked for a snapshot of its current state."""
    full_disk_rate: float = 0.0
    """How often a server's disk is almost full for a while."""
    away_rate: float = 0.0
    """How often a server stays down for so long that it may need a snapshot to catch up."""
    transfer_crash: float = 0.0
    """The probability that a server crashes when it sends or receives a snapshot chunk."""
    rot: float = 0.0
    """The probability that a bit flips on disk in a received snapshot chunk."""
    slice_bytes: int = 64 << 10
    """The bytes of snapshot records that a server serializes in one turn."""
    apply_bytes: int = 1 << 20
    """The approximate bytes of log that a server applies in one turn."""
    block_bytes: int = 64 << 10
    """The size of a snapshot file's blocks, and of a snapshot transfer's chunks."""

    # responses
    frame_bytes: int = 256 << 10
    """The size at which a frame of results or events is full. `scale.py` derives other limits from
    it, such as how much of one client's input a server handles in one iteration of its loop.
    """
    full_bytes: int = 1 << 20
    """A connection with more unsent bytes than this counts as full, which pauses its output."""

    # clients
    work_rate: float = 12.0
    """Operations per second of the main workload, over all clients, in bursts of up to `burst`."""
    burst: int = 3
    session_timeout_s: float = 2.0
    client_crash_rate: float = 0.0
    client_pause_rate: float = 0.0
    abandon: float = 0.0
    """The fraction of calls without a callback that the application tries to cancel."""
    addresses_given: int = 0
    """How many server addresses each client starts with, or 0 for all. Clients' lists differ."""
    prefer_leader: float = 0.7
    """The fraction of clients that move their connection to the leader."""
    read_part: float = 0.3
    hold_s: float = 0.3
    """The longest time for which an application means to hold a lock or a leadership."""

    # machines that fail
    fault_rate: float = 0.0
    """Each client's commands per second to `Fragile`, a state machine that fails on request."""
    mending: float = 0.0
    """The fraction of restarts that simulate a bug fix: the deliberately faulty state machine
    `Fragile` then no longer fails at old entries.
    """
    replays_first: bool = False
    """Whether a starting server replays its previously applied entries before it handles any input,
    as servers with custom state machines do.
    """
    replay_s: float = 0.0
    """The `compaction_replay_s` setting: the estimated time to replay the log at which a server
    compacts early. If it is nonzero, servers keep restore points as on a real disk, and a single
    server also finishes a compaction when it starts or stops.
    """
    life_s: float = 0.0
    """In one-host runs, the server is stopped or killed at most this long after each start. Zero
    disables this.
    """

    primitive_rate: float = 0.0
    """Each client's rate of random commands from `every_primitive.py`."""

    history_rate: float = 0.0
    """Each client's rate of commands to a map with a history."""

    across_rate: float = 0.0
    """Each client's rate of steps in `across.py`, such as nested locks and transactions."""

    keyed_rate: float = 0.0
    """Each client's rate of writes with an idempotency key, which other clients repeat."""

    lease_rate: float = 0.0
    """Each client's rate of lease operations. If it is nonzero, servers have wall clocks and boot
    IDs, and a power cut makes a server's clock jump.
    """
    wall_jump_rate: float = 0.0
    """How often a server's wall clock is set forward or back."""

    policy_rate: float = 0.0
    """How often access rules and quotas change. If nonzero, the run includes `tenants.py`."""
    upgrade_rate: float = 0.0
    """How often a server restarts with a machine's new release, or rolls back to the old one."""

    # limits
    small_limits: bool = False
    """Whether the configurable limits, such as windows and caches, are tiny."""
    low_bounds: bool = False
    """Whether constants in the product's code are lowered. See `tests/support/low_bounds.py`."""
    segment_bytes: int = 1 << 14
    padding: int = 0
    """The number of bytes appended to some values."""

    faults: tuple[Fault, ...] | None = None
    """Faults to inject instead of random ones, for `shrink.py`. Kinds with rate 0 are skipped."""

    @property
    def uses_leases(self) -> bool:
        """Whether clock drift is small enough for leader leases and clients' local deadlines."""
        return self.clock_spread <= 0.045

    def raft(self) -> RaftConfig:
        # Small disks have a small reserve of free space, which must hold all replication data in
        # flight. Scale the replication window down to match.
        if self.disk_bytes:
            return RaftConfig(append_bytes_max=4 << 10, window_bytes=16 << 10)
        if not self.small_limits:
            return RaftConfig()
        return RaftConfig(
            append_bytes_max=1 << 10,
            window_batches=2,
            window_bytes=1 << 12,
            uncommitted_bytes_max=1 << 16,
            cache_bytes=1 << 12,
            pending_reads_max=4,
        )

    def limits(self) -> LimitsConfig:
        return _SMALL_LIMITS if self.small_limits else _USUAL_LIMITS

    def disk_capacity(self, node_id: int) -> int | None:
        """The size of a server's disk; None: unlimited."""
        rng = random.Random(f"folkmoot disk {self.seed} {node_id}")
        extra = rng.choice((0.0, rng.random(), 1.0)) * self.disk_spread
        return int(self.disk_bytes * (1 + extra)) or None

    def storage(self, node_id: int) -> StorageConfig:
        """Return a server's storage settings, which may differ from the other servers'."""
        return attrs.evolve(self._storage(node_id), compaction_replay_s=self.replay_s)

    def _storage(self, node_id: int) -> StorageConfig:
        if self.disk_bytes:
            return _draw_small_storage(self.seed)
        if not self.compacts:
            return StorageConfig(segment_bytes=self.segment_bytes)
        rng = random.Random(f"folkmoot storage {self.seed} {node_id}")
        keep_bytes = rng.choice((0, 0, 0, 1 << 13))
        return StorageConfig(
            segment_bytes=rng.randint(1 << 12, 1 << 13),
            compaction_log_bytes=rng.choice((1 << 10, 1 << 12, 1 << 13)),
            compaction_dead_share=rng.choice((0.05, 0.4, 0.95)),
            log_keep_bytes=keep_bytes,
            log_keep_bytes_max=rng.choice((0, 1 << 12, 1 << 15)),
            transfer_bytes_per_s=rng.choice((1 << 11, 1 << 13, 1 << 15)),
            reserve_bytes=rng.choice((0, 1 << 15)),
            memory_reserve_bytes=1 << 15,
        )

    def describe(self) -> str:
        """Format the seed, the size of the run, and every other option that is not the default."""
        quiet = Options()
        fields = [field.name for field in attrs.fields(Options)]
        shown = [
            f"{name}={_short(getattr(self, name))}"
            for name in fields
            if name in ("seed", "nodes", "clients", "duration_s")
            or getattr(self, name) != getattr(quiet, name)
        ]
        return " ".join(shown)

    @classmethod
    def parse(cls, text: str) -> Options:
        """Read what `describe` wrote. Raises ValueError."""
        values: dict[str, Any] = {}
        for word in text.split():
            name, _, value = word.partition("=")
            if name not in attrs.fields_dict(cls):
                raise ValueError(f"there is no option {name!r}: see tests/search/sim/options.py")
            if name == "faults":
                values[name] = tuple(Fault.parse(one) for one in value.split(",") if one)
            else:
                values[name] = json.loads(value.lower())
        return cls(**values)

    def replay(self, bug: str = "") -> str:
        """Return the shortest shell command that replays this run, with a planted bug if given."""
        return search_command("sim", *self._arguments(), *(["--bug", bug] if bug else []))

    def _arguments(self) -> list[str]:
        for changes in ("", *CHANGES):
            if self == Options.draw(self.seed, changes=changes):
                return ["--seed", str(self.seed), *(["--with", changes] if changes else [])]
        return ["--options", self.describe()]

    @property
    def greets(self) -> bool:
        """Whether members check each other's identity with the real handshake."""
        return self.mix_up_rate > 0.0

    def with_changes(self, changes: str) -> Options:
        """Return these options adapted to a variant, which is one of `CHANGES`."""
        if changes == "nothing":
            return self
        if changes == "low-bounds":
            return attrs.evolve(self, low_bounds=True)
        if changes == "small-disks":
            return self._with_small_disks()
        if changes == "leases":
            return self._with_leases()
        if changes == "one-host":
            return self._on_one_host()
        if changes == "policy":
            rate = random.Random(f"folkmoot policy {self.seed}").uniform(0.5, 4.0)
            return attrs.evolve(self, policy_rate=round(rate, 3))
        if changes == "releases":
            rate = random.Random(f"folkmoot releases {self.seed}").uniform(0.2, 0.8)
            return attrs.evolve(self.over_streams(), upgrade_rate=round(rate, 3))
        rate = random.Random(f"folkmoot members {self.seed}").uniform(0.1, 0.8)
        changed = attrs.evolve(
            self, member_rate=CHURN_RATE if changes == "churn" else round(rate, 3)
        )
        if changes in ("members", "churn"):
            return changed
        rate = random.Random(f"folkmoot mix-ups {self.seed}").uniform(0.1, 0.8)
        return attrs.evolve(changed.over_streams(), mix_up_rate=round(rate, 3))

    def _with_small_disks(self) -> Options:
        """Give the servers small disks of fixed capacity, which `small_disks.py` fills.

        Injected disk failures and shortages are disabled, so that only real usage fills a disk.
        Lowered limits are disabled too, because they would throttle the bulk writes.
        """
        rng = random.Random(f"folkmoot small disks {self.seed}")
        return attrs.evolve(
            self,
            disk_bytes=rng.randint(640, 1280) << 10,
            compacts=True,
            full_disk_rate=0.0,
            disk_failure_rate=0.0,
            small_limits=False,
            low_bounds=False,
            block_bytes=rng.choice((8 << 10, 64 << 10)),
            clients=2,
            work_rate=min(self.work_rate, 6.0),
            disk_spread=rng.choice((0.0, 0.1, 1.0)),
        )

    def _with_leases(self) -> Options:
        """Add leases. Some runs get a single server, whose downtime counts towards expiry."""
        rng = random.Random(f"folkmoot leases {self.seed}")
        options = attrs.evolve(
            self,
            lease_rate=rng.choice((3.0, 6.0, 10.0)),
            wall_jump_rate=Maybe(rng).rate(0.5, 0.1, 0.6),
            work_rate=min(self.work_rate, 6.0),
            duration_s=min(self.duration_s, 15.0),
        )
        if rng.random() < 0.75:
            return options.with_changes(rng.choice(("nothing", "nothing", "members", "policy")))
        return attrs.evolve(
            options,
            nodes=1,
            crash_rate=max(self.crash_rate, 0.3),
            **dict.fromkeys(("partition_rate", "one_way_rate", "break_rate", "transfer_rate"), 0.0),
        )

    def _on_one_host(self) -> Options:
        """Return a short run of one `shared://` server.

        The seed, the loop's delay, `small_limits` and the basic storage options are kept. All other
        options are drawn again or reset.
        """
        rng = random.Random(f"folkmoot one host {self.seed}")
        kept = "seed inline_sync sync_s loop_s compacts encrypts segment_bytes small_limits"
        return Options(
            **{name: getattr(self, name) for name in kept.split()},
            one_host=True,
            nodes=1,
            clients=rng.randint(2, 3),
            duration_s=3.0,
            crash_rate=rng.choice((1.0, 2.0, 4.0)),
            power_cut=rng.choice((0.2, 0.6)),
            instant_restart=1.0,
            work_rate=rng.choice((0.5, 4.0, 12.0)),
            session_timeout_s=rng.choice((0.6, 1.5)),
            hold_s=rng.choice((0.02, 0.2)),
            replays_first=True,
            replay_s=self.replay_s,
            life_s=rng.choice((0.0, 0.1, 0.5)) if self.replay_s else 0.0,
        )

    def over_streams(self) -> Options:
        """Disable datagrams, for runs that depend on the handshake of each connection."""
        return attrs.evolve(self, datagrams=False, drop=0.0, repeat=0.0)

    @classmethod
    def draw(cls, seed: int, nodes: int | None = None, changes: str = "") -> Options:
        """Draw the options of a seed. `nodes` and `changes` override the drawn values."""
        rng = random.Random(f"folkmoot options {seed}")
        maybe = Maybe(rng)
        drawn_nodes = rng.choice((3, 3, 5))
        network = _draw_network(rng, maybe)
        servers = _draw_servers(rng, maybe)
        options = cls(
            seed=seed,
            nodes=nodes or drawn_nodes,
            clients=rng.randint(2, 5),
            duration_s=round(rng.uniform(10.0, 30.0), 1),
            **network,
            **servers,
            work_rate=rng.choice((1.5, 6.0, 12.0, 20.0)),
            burst=rng.choice((1, 2, 4, 8)),
            session_timeout_s=rng.choice((1.5, 2.0, 3.0, 6.0)),
            client_crash_rate=maybe.rate(0.3, 0.02, 0.15),
            client_pause_rate=maybe.rate(0.4, 0.05, 0.3),
            abandon=maybe.rate(0.5, 0.02, 0.3),
            prefer_leader=rng.choice((0.0, 0.5, 1.0)),
            read_part=rng.choice((0.1, 0.3, 0.5)),
            hold_s=rng.choice((0.05, 0.5, 5.0)),
            small_limits=maybe.happens(0.25),
            segment_bytes=rng.choice((1 << 12, 1 << 14, 1 << 18)),
            **_draw_compaction(rng, maybe),
            **_draw_answers(random.Random(f"folkmoot answers {seed}")),
            fault_rate=maybe.rate(0.4, 0.5, 3.0),
            mending=maybe.rate(0.7, 0.2, 0.9),
            replays_first=Maybe(random.Random(f"folkmoot replay {seed}")).happens(0.6),
            primitive_rate=Maybe(random.Random(f"folkmoot primitives {seed}")).rate(0.5, 1.0, 8.0),
            across_rate=Maybe(random.Random(f"folkmoot across {seed}")).rate(0.4, 1.0, 8.0),
            encrypts=Maybe(random.Random(f"folkmoot encryption {seed}")).happens(0.2),
            **(_draw_later_faults(seed) if seed >= STORED_SEEDS else {}),
            replay_s=_draw_replay_s(seed) if seed >= STORED_SEEDS else 0.0,
            low_bounds=seed >= STORED_SEEDS and seed % 3 == 0,
        )
        for one in [changes] if changes else _draw_changes(seed):
            options = options.with_changes(one)
        return options


def _draw_replay_s(seed: int) -> float:
    return random.Random(f"folkmoot early compaction {seed}").choice((0.0, 0.001, 0.004, 0.1))


def _draw_small_storage(seed: int) -> StorageConfig:
    """The default sizes divided by 512, sometimes with less log and slower transfers."""
    rng = random.Random(f"folkmoot small storage {seed}")
    return StorageConfig(
        segment_bytes=16 << 10,
        compaction_log_bytes=12 << 10,
        log_keep_bytes=rng.choice((0, 64 << 10)),
        log_keep_bytes_max=rng.choice((32 << 10, 512 << 10)),
        transfer_bytes_per_s=rng.choice((16 << 10, 256 << 10)),
        reserve_bytes=256 << 10,
    )


def _draw_changes(seed: int) -> list[str]:
    rng = random.Random(f"folkmoot changes of members {seed}")
    drawn = rng.random()
    of_members = "mix-ups" if drawn < 0.2 else "members" if drawn < 0.5 else "nothing"
    return [of_members, *(one for one in ("policy", "releases") if rng.random() < 0.15)]


class Maybe:
    """Draws options that are disabled in some runs."""

    def __init__(self, rng: random.Random) -> None:
        self._rng = rng

    def happens(self, probability: float) -> bool:
        return self._rng.random() < probability

    def rate(self, probability: float, low: float, high: float) -> float:
        """With the given probability, return a value from `low` to `high`; otherwise zero."""
        value = round(self._rng.uniform(low, high), 3)
        return value if self.happens(probability) else 0.0


def _draw_network(rng: random.Random, maybe: Maybe) -> dict[str, Any]:
    datagrams = maybe.happens(0.3)
    drop, repeat = maybe.rate(0.7, 0.01, 0.15), maybe.rate(0.7, 0.01, 0.2)
    return {
        "datagrams": datagrams,
        "drop": drop if datagrams else 0.0,
        "repeat": repeat if datagrams else 0.0,
        "latency_s": rng.choice((0.0005, 0.002, 0.01)),
        "tail": maybe.rate(0.4, 0.005, 0.1),
        "tail_s": rng.choice((0.1, 0.4, 1.0)),
        "break_rate": maybe.rate(0.4, 0.2, 1.5),
        "partition_rate": maybe.rate(0.5, 0.1, 0.5),
        "one_way_rate": maybe.rate(0.3, 0.1, 0.5),
    }


def _draw_servers(rng: random.Random, maybe: Maybe) -> dict[str, Any]:
    return {
        "crash_rate": maybe.rate(0.6, 0.1, 0.9),
        "power_cut": rng.choice((0.0, 0.5, 1.0)),
        "instant_restart": rng.choice((0.2, 0.8)),
        "pause_rate": maybe.rate(0.4, 0.1, 0.5),
        "transfer_rate": maybe.rate(0.3, 0.1, 0.5),
        "stop_rate": maybe.rate(0.2, 0.05, 0.2),
        "clock_spread": rng.choice((0.0, 0.04, 0.04, 0.5)),
        "clock_change_rate": maybe.rate(0.3, 0.2, 1.0),
        "loop_s": rng.choice((0.0, 0.0005, 0.003)),
        "inline_sync": maybe.happens(0.3),
        "sync_s": rng.choice((0.0003, 0.002, 0.01)),
        "slow_disk_rate": maybe.rate(0.4, 0.1, 0.4),
        "disk_failure_rate": maybe.rate(0.2, 0.05, 0.2),
    }


def _draw_compaction(rng: random.Random, maybe: Maybe) -> dict[str, Any]:
    compacts = maybe.happens(0.7)
    want_rate, full_disk_rate = maybe.rate(0.6, 0.2, 1.5), maybe.rate(0.3, 0.05, 0.3)
    away_rate, transfer_crash = maybe.rate(0.5, 0.05, 0.3), maybe.rate(0.4, 0.01, 0.15)
    rot = maybe.rate(0.2, 0.01, 0.1)
    return {
        "compacts": compacts,
        "step_s": rng.choice((0.0, 0.001, 0.01, 0.05)),
        "want_rate": want_rate if compacts else 0.0,
        "full_disk_rate": full_disk_rate if compacts else 0.0,
        "away_rate": away_rate if compacts else 0.0,
        "transfer_crash": transfer_crash if compacts else 0.0,
        "rot": rot if compacts else 0.0,
        "slice_bytes": rng.choice((1, 256, 64 << 10)),
        "apply_bytes": rng.choice((1, 1 << 12, 1 << 20)),
        "block_bytes": rng.choice((128, 1 << 10, 64 << 10)),
        "padding": rng.choice((0, 0, 100, 500)),
    }


def _draw_answers(rng: random.Random) -> dict[str, Any]:
    """Draw sizes that are usually small enough to split responses and cause backpressure."""
    return {
        "frame_bytes": rng.choice((1, 64, 512, 256 << 10)),
        "full_bytes": rng.choice((32, 256, 2048, 1 << 20)),
    }


def _draw_later_faults(seed: int) -> dict[str, Any]:
    maybe = Maybe(random.Random(f"folkmoot later faults {seed}"))
    return {
        "blackout_rate": maybe.rate(0.3, 0.05, 0.3),
        "memory_rate": maybe.rate(0.3, 0.1, 0.6),
        "delay_rate": maybe.rate(0.25, 0.05, 0.2),
        "hung_disk_rate": maybe.rate(0.25, 0.05, 0.2),
        "silence_rate": maybe.rate(0.3, 0.05, 0.4),
        "history_rate": maybe.rate(0.4, 1.0, 6.0),
    }


def _short(value: Any) -> str:
    return ",".join(map(str, value)) if isinstance(value, tuple) else str(value)
