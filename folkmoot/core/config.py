"""Every setting and every limit, with unit, default, reason and bound.

Ground layer: imports nothing of the package but the rest of the ground.

All classes are frozen and keyword-only. Values are checked once, when an object is made; a wrong
one raises `ConfigError` naming the field, the value and the bound. Durations are seconds (float),
sizes are bytes; the unit stands last in the name. A limit's comment says what happens at it:
nothing grows without end and nothing is dropped in silence.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import attrs

from folkmoot.core.errors import ConfigError
from folkmoot.core.types import NodeId
from folkmoot.core.usage_hints import instead

_TRAVELS = 16 << 20
"""The largest bound of whatever travels in one frame: a link between members closes at 64 MiB
unsent, and what is larger than a frame may be would be sent again for ever.
"""


@attrs.frozen
class _Bounds:
    """The values that a number may have."""

    least: float
    most: float

    def __call__(self, instance: object, attribute: attrs.Attribute[Any], value: object) -> None:
        where = f"{type(instance).__name__}.{attribute.name}"
        if isinstance(value, bool) or not isinstance(value, (int, float)):
            raise ConfigError(f"{where} is {value!r}: a number is needed")
        if isinstance(value, float) and "float" not in str(attribute.type):
            raise ConfigError(f"{where} is {value}: a whole number is needed")
        if not self.least <= value <= self.most:
            raise ConfigError(
                f"{where} is {value}: it must lie between {self.least} and {self.most}"
            )


def _text(instance: object, attribute: attrs.Attribute[Any], value: object) -> None:
    if not isinstance(value, str):
        raise ConfigError(
            f"{type(instance).__name__}.{attribute.name} is {value!r}: text is needed"
        )


def _flag(instance: object, attribute: attrs.Attribute[Any], value: object) -> None:
    if not isinstance(value, bool):
        raise ConfigError(
            f"{type(instance).__name__}.{attribute.name} is {value!r}: True or False is needed"
        )


def _stripped(text: Any) -> Any:
    """What is read from a file ends in a line break."""
    return text.strip() if isinstance(text, str) else text


def _token(instance: object, attribute: attrs.Attribute[Any], value: object) -> None:
    if not isinstance(value, str) or (value and not all(value.partition(":"))):
        raise ConfigError(
            f"{type(instance).__name__}.{attribute.name} is not of the form CLUSTER:SECRET: give "
            "the whole token, as it was issued"
        )


def _whole(value: Any, attribute: Any) -> Any:
    """Convert a float such as 1e9 for an integer setting."""
    is_whole = isinstance(value, float) and value.is_integer()
    return int(value) if is_whole and "float" not in str(attribute.type) else value


def _number(default: object, low: float, high: float) -> Any:
    converter = attrs.Converter(_whole, takes_field=True)
    return attrs.field(default=default, converter=converter, validator=_Bounds(low, high))


@instead({})
@attrs.frozen(kw_only=True)
class RaftConfig:
    """Consensus. Times are seconds on the server's monotonic clock."""

    heartbeat_s: float = _number(0.1, 0.001, 60)
    """A leader speaks to each follower at least this often.

    Idle cost is proportional to 1 / heartbeat.
    """
    election_timeout_s: float = _number(0.5, 0.01, 600)
    """T: a follower that hears no leader for a time drawn from [T, 2T) asks for (pre-)votes
    (§3.4).
    """
    clock_drift: float = _number(0.1, 0.0, 0.5)
    """Largest assumed relative drift between two servers' clocks; shortens leases (§6.4.1)."""
    append_bytes_max: int = _number(1 << 20, 1 << 10, _TRAVELS)
    """Bytes of batches in one append message; a larger single batch travels alone."""
    window_batches: int = _number(256, 1, 1 << 16)
    """Batches in flight per follower; then the leader waits for a reply."""
    window_bytes: int = _number(8 << 20, 1 << 12, 2 * _TRAVELS)
    """Bytes in flight per follower; then the leader waits for a reply."""
    uncommitted_bytes_max: int = _number(64 << 20, 1 << 16, 1 << 32)
    """Bytes proposed and not yet committed; beyond it proposals are refused with Overloaded."""
    cache_bytes: int = _number(32 << 20, 1 << 12, 1 << 34)
    """Bytes of recent batches kept in memory; older ones are read back from the log."""
    pending_reads_max: int = _number(100_000, 1, 1 << 24)
    """Reads waiting for a read index; beyond it reads are refused with Overloaded."""

    def __attrs_post_init__(self) -> None:
        if self.heartbeat_s * 2 > self.election_timeout_s:
            raise ConfigError(
                f"heartbeat_s is {self.heartbeat_s}, "
                f"election_timeout_s {self.election_timeout_s}: "
                "at least two heartbeats must fit into an election timeout"
            )


@instead({})
@attrs.frozen(kw_only=True)
class StorageConfig:
    """The log on disk."""

    segment_bytes: int = _number(8 << 20, 1 << 12, 1 << 30)
    """A segment is preallocated to this size, zero-filled, and sealed when the next batch does not
    fit.
    """
    batch_bytes_max: int = _number(8 << 20, 1 << 10, _TRAVELS)
    """A leader's turn makes no larger batch (one entry may always stand alone)."""
    compaction_log_bytes: int = _number(6 << 20, 1 << 10, 1 << 40)
    """So much log is written behind the compaction index before the next compaction begins, but
    never less than what the last one wrote of records (sessions, locks): how far it stays behind.
    """
    compaction_dead_share: float = _number(0.4, 0.05, 0.95)
    """A file of the snapshot is rewritten once this part of it is dead: less disk, more copying."""
    compaction_duty: float = _number(0.1, 0.01, 1.0)
    """The part of one core's time that a compaction takes, while it runs: more only where the log
    grows faster than that.
    """
    compaction_bytes_per_s: int = _number(32 << 20, 1 << 10, 1 << 40)
    """A compaction writes no faster, so that it does not compete with the log for the disk."""
    log_keep_bytes: int = _number(32 << 20, 0, 1 << 40)
    """Log that is kept although the snapshot speaks for it: a follower that was away briefly is
    brought up to date from it.
    """
    log_keep_bytes_max: int = _number(256 << 20, 0, 1 << 40)
    """The same, while a follower that answers still needs it. Beyond it, it is sent the snapshot.
    """
    transfer_bytes_per_s: int = _number(16 << 20, 1 << 10, 1 << 40)
    """A server sends snapshots no faster, to all followers and into all backups together. The limit
    is lifted for a follower without which nothing can be committed.
    """
    keyring: str = attrs.field(default="", validator=_text)
    """The file with the keys that encrypt log, snapshots and backups, as `folkmoot keyring init`
    makes it; the same keys on all members. Empty: nothing on the disk is encrypted.
    """
    fsync: bool = True
    """False only for tests and measurements: an acknowledgement then survives no power cut."""
    inline_sync_max_s: float = _number(0.002, 0.0, 0.1)
    """Syncs are done in the loop itself while they have lately been faster than this and nothing
    else waits.
    """
    reserve_bytes: int = _number(128 << 20, 0, 1 << 40)
    """While the leader's disk has less free than this, commands are refused with StorageFull,
    except those that free something. At least 4 segments; 0: none, the disk may fill up, which
    stops the server.
    """
    memory_reserve_bytes: int = _number(0, 0, 1 << 40)
    """The same for what the leader's process may still take of memory: a restart and a compaction
    need some beside the state. 0: none, for an embedded node, whose host decides. `folkmoot server`
    takes 256 MiB where nothing is given, or a quarter of what it may take at its start.
    """

    @property
    def log_room_bytes(self) -> int:
        """What compactions leave free for the log, as a write of its own that fails stops the
        server: the segment that it goes on in, twice over.
        """
        return 2 * self.segment_bytes

    def reserve_beside(self, needed_bytes: int) -> int:
        """Return the reserve of a disk on which the next compaction needs so much room."""
        beyond_bytes = max(needed_bytes - self.reserve_bytes // 4, 0)
        return self.reserve_bytes and self.reserve_bytes + beyond_bytes

    def __attrs_post_init__(self) -> None:
        least = 4 * self.segment_bytes
        if 0 < self.reserve_bytes < least:
            raise ConfigError(
                f"reserve_bytes is {self.reserve_bytes}: it must be at least 4 segments "
                f"(segment_bytes is {self.segment_bytes}, so {least}), or 0 for none"
            )


@instead({})
@attrs.frozen(kw_only=True)
class LimitsConfig:
    """Limits of one cluster: sizes, counts, and clients.

    Those that are replicated decide what entries do. A cluster keeps to the ones that it began with
    (core/snapshot/bootstrap.py).
    """

    frame_bytes_max: int = _number(1 << 20, 1 << 12, _TRAVELS)
    """A client's frame; a larger one closes the connection."""
    frame_operations_max: int = _number(1024, 1, 1 << 16)
    """Commands or reads in one frame of a client; one with more closes the connection."""
    hello_bytes_max: int = _number(16 << 10, 2 << 10, 1 << 20)
    """The first frame of a connection, before it has said who it is."""
    hello_timeout_s: float = _number(5.0, 0.01, 600)
    """A connection that has not said who it is by then is closed."""
    connections_max: int = _number(4096, 1, 1 << 20)
    """Client connections per server, as far as there are file descriptors for them. A further one
    takes the place of one without a session, then of one whose address has most; else it is refused
    with Overloaded.
    """
    send_buffer_bytes_max: int = _number(64 << 20, 1 << 25, 1 << 32)
    """Unsent bytes per connection; beyond it the connection is closed. Answers and events wait
    until there is room, so only what is sent unasked comes near it. The largest answer must fit.
    """
    unsent_bytes_max: int = _number(256 << 20, 1 << 20, 1 << 40)
    """Unsent bytes of all client connections of a server that do not take what they are sent.

    Beyond it the one that has not read for the longest is closed (its answers and events stay in
    its session).
    """
    sessions_max: int = _number(100_000, 1, 1 << 24)
    """Replicated. Open sessions. A further one takes the place of one that was never used, or is
    answered with LimitExceeded. The last quarter is for addresses that have few.
    """
    session_window: int = _number(4096, 1, 1 << 20)
    """Replicated. Commands of a session in flight, and cached results.

    Refused with Overloaded beyond it.
    """
    session_window_bytes: int = _number(2 << 20, 1 << 12, 1 << 30)
    """Bytes of a session's commands in flight: what others send stands behind them in the log.

    A client that sends more is not read until some are answered. (One frame may always be.)
    """
    session_result_bytes_max: int = _number(64 << 20, 1 << 12, 1 << 32)
    """Replicated. Memory of a session's cached results; refused with Overloaded beyond it."""
    session_timeout_min_s: float = _number(0.1, 0.01, 3600)
    session_timeout_max_s: float = _number(3600.0, 0.1, 1e7)
    """A session's timeout is brought between these two; the reply says what it is."""
    session_events_max: int = _number(65_536, 16, 1 << 24)
    """Replicated. Unacknowledged events per session.

    Beyond it its subscriptions are cut with a Resync. A session with so many grants unread ends.
    """
    session_event_bytes_max: int = _number(16 << 20, 1 << 12, 1 << 32)
    """Replicated. The same in bytes of memory: an empty message takes 100, too."""
    kept_bytes_max: int = _number(1 << 28, 1 << 14, 1 << 40)
    """Replicated. Memory of unacknowledged answers and events of all sessions. Beyond it each may
    keep its share of that in answers and in events that can be dropped, and where grants alone take
    a quarter, the sessions with most of them end. An event counts once for each session that it is
    for, and a compaction takes as much again for a moment.
    """
    resources_max: int = _number(1_000_000, 1, 1 << 26)
    """Replicated. Named resources; creating a further one is answered with LimitExceeded."""
    name_bytes_max: int = _number(512, 1, 1 << 16)
    """Replicated. A resource's name, encoded as UTF-8."""
    key_bytes_max: int = _number(4096, 1, 1 << 20)
    """Replicated. A key."""
    value_bytes_max: int = _number(512 << 10, 1, _TRAVELS)
    """Replicated. A value or message."""
    pending_bytes_max: int = _number(64 << 20, 1 << 16, 1 << 32)
    """Commands of a server's clients that wait for the log. Beyond it clients are not read; the
    last quarter is for those who send little.
    """
    pending_reads_per_client: int = _number(16_384, 2, 1 << 20)
    """Reads of one connection that wait; refused with Overloaded beyond it."""
    pending_read_bytes_per_client: int = _number(8 << 20, 1 << 12, 1 << 32)
    """The same in bytes. Clients keep to half of it. (One frame may always wait.)"""
    pending_read_bytes_max: int = _number(64 << 20, 1 << 14, 1 << 40)
    """Bytes of all reads that wait on a server. Beyond it a connection is closed: the one with the
    most, of the address with the most.
    """

    @property
    def read_bytes_max(self) -> int:
        """What the waiting reads of one client may take: never more than half of the server's."""
        return min(self.pending_read_bytes_per_client, self.pending_read_bytes_max // 2)

    def __attrs_post_init__(self) -> None:
        if 2 * self.session_event_bytes_max > self.send_buffer_bytes_max:
            raise ConfigError(
                f"session_event_bytes_max is {self.session_event_bytes_max}: all events of one "
                "entry travel together, so it may be half of send_buffer_bytes_max "
                f"({self.send_buffer_bytes_max}) at most"
            )
        if 2 * self.value_bytes_max > self.unsent_bytes_max:
            raise ConfigError(
                f"unsent_bytes_max is {self.unsent_bytes_max}: it must be at least twice "
                f"value_bytes_max ({self.value_bytes_max}), or who reads a value is sent away"
            )
        room = self.frame_bytes_max - 4096
        if self.value_bytes_max + self.key_bytes_max + self.name_bytes_max > room:
            raise ConfigError(
                f"value_bytes_max {self.value_bytes_max} with key and name does not fit into "
                f"frame_bytes_max {self.frame_bytes_max} (less 4096 bytes of overhead)"
            )


@instead({})
@attrs.frozen(kw_only=True)
class Member:
    """One member of the cluster: its stable id and where it listens."""

    node_id: NodeId = attrs.field(converter=NodeId)
    peer_address: str
    """host:port where the other members reach it."""
    client_address: str
    """host:port where clients reach it."""


@instead({})
@attrs.frozen(kw_only=True)
class AdminConfig:
    """The admin port: the page, metrics, health and status over HTTP."""

    listen: str = attrs.field(default="", validator=_text)
    """Its address, host:port. Empty: there is none. With `tls.directory` it speaks HTTPS."""
    anonymous_actions: bool = attrs.field(default=False, validator=_flag)
    """True lets whoever reaches the page of a server without certificates break locks, end sessions
    and move leadership. With certificates the access rules decide.
    """


@instead({})
@attrs.frozen(kw_only=True)
class AuditConfig:
    """The audit trail: who was refused, and what administrators have done."""

    directory: str = attrs.field(default="", validator=_text)
    """The folder for its files of JSON lines, one for each server. Empty: there is no trail."""
    bytes_max: int = _number(256 << 20, 1 << 16, 1 << 40)
    """All its files together; beyond it the oldest lines go."""


@instead({})
@attrs.frozen(kw_only=True)
class JoinConfig:
    """The cluster that takes a server in which has no data yet."""

    addresses: str = attrs.field(default="", validator=_text)
    """Client addresses of its servers, host:port,host:port. Empty: the server joins no cluster, but
    begins one. Once there is a data directory this is ignored, so it may stay where it is.
    """
    replaces: int = _number(0, 0, 1 << 62)
    """The member whose place this server takes once it has caught up; 0: nobody's."""
    votes: bool = True
    """False: it gets the log and serves reads, and has no vote."""


@instead({})
@attrs.frozen(kw_only=True)
class TlsConfig:
    """Encryption, and who may connect."""

    directory: str = attrs.field(default="", validator=_text)
    """The folder with ca.crt, tls.crt and tls.key, as `folkmoot certs issue` makes it. Empty: plain
    text, which a server speaks on loopback only.
    """
    insecure: bool = attrs.field(default=False, validator=_flag)
    """True lets a server without certificates listen beyond loopback: whoever reaches its ports may
    then do everything. It warns at each start.
    """
    token: str = attrs.field(default="", converter=_stripped, validator=_token, repr=False)
    """CLUSTER:SECRET, which a client presents instead of a certificate; its folder then needs only
    ca.crt. It is never shown, and servers ignore it.
    """

    def check_token(self) -> None:
        """Raise ConfigError for a token that would travel in plain text.

        Not checked when this is made: the folder may still come from another source.
        """
        if self.token and not self.directory:
            raise ConfigError(
                "tls.token is set and tls.directory is not: a token is sent over TLS only. Name "
                "the folder with the cluster's ca.crt, by tls=DIR or FOLKMOOT_TLS_DIRECTORY"
            )


@instead({})
@attrs.frozen(kw_only=True)
class NodeConfig:
    """One member."""

    node_id: NodeId = attrs.field(default=NodeId(1), converter=NodeId)
    """Which of the members this is: a positive number, for ever the same."""
    cluster: str = "default"
    """The cluster's name, the same on each first member. A directory of another one is refused, but
    where this is the default.
    """
    members: tuple[Member, ...] = ()
    """The first members, the same list on each. Empty: an embedded cluster of this one node, which
    `folkmoot server` does not run.

    All of them must be up once for the cluster to begin. From then on the members are those that
    the cluster has agreed on, and this list is ignored.
    """
    peer_address: str = ""
    """host:port where the other members reach this one, if it is in no list of first members: it
    joins a cluster, or begins one that is to grow.
    """
    client_address: str = ""
    """host:port where clients reach it then."""
    join: JoinConfig = attrs.field(factory=JoinConfig)
    priority: int = _number(1, 0, 100)
    """Leadership goes to a server with the highest priority, once it is up to date. One with 0
    leads only where no other can.
    """
    zone: str = attrs.field(default="", validator=_text)
    """Where the server is: a data centre, say. A lost one is replaced from its own zone first."""
    replace_after_s: float = _number(0.0, 0.0, 1e7)
    """A voter that the leader has not heard of for so long is replaced by a learner that is up to
    date, if there is one. 0: never, an operator decides.
    """
    slow_operation_s: float = _number(0.25, 0.0, 3600)
    """A write or read that takes this server longer is logged, with where its time went; one in
    five seconds. 0: none is.
    """
    peer_listen: str = ""
    """host:port to listen on for members; empty: this member's own peer_address."""
    client_listen: str = ""
    """host:port to listen on for clients; empty: this member's own client_address."""
    data_dir: str | None = None
    """None keeps everything in memory: gone when the process ends."""
    raft: RaftConfig = attrs.field(factory=RaftConfig)
    storage: StorageConfig = attrs.field(factory=StorageConfig)
    admin: AdminConfig = attrs.field(factory=AdminConfig)
    audit: AuditConfig = attrs.field(factory=AuditConfig)
    limits: LimitsConfig = attrs.field(factory=LimitsConfig)
    tls: TlsConfig = attrs.field(factory=TlsConfig)

    def __attrs_post_init__(self) -> None:
        if type(self.node_id) is not int or self.node_id < 1:
            raise ConfigError(f"node_id is {self.node_id!r}: it must be a positive integer")
        if not all(isinstance(member, Member) for member in self.members):
            raise ConfigError(f"members is {self.members}: write folkmoot.Member(...) for each")
        ids = [member.node_id for member in self.members]
        if len(set(ids)) != len(ids):
            raise ConfigError(f"members name a node id twice: {sorted(ids)}")
        if self.members and self.node_id not in ids:
            raise ConfigError(f"node_id {self.node_id} is not among the members {sorted(ids)}")
        if bool(self.peer_address) != bool(self.client_address):
            raise ConfigError(
                f"peer_address is {self.peer_address!r}, client_address {self.client_address!r}: "
                "a server needs both"
            )
        if self.members and self.peer_address:
            raise ConfigError(
                "members lists the first members of a new cluster, peer_address is for a server "
                "that is in no such list: give one or the other"
            )
        if self.join.addresses and self.is_embedded:
            raise ConfigError("join.addresses needs peer_address and client_address, too")

    @property
    def is_embedded(self) -> bool:
        """Whether this is a cluster of one node, reached in memory."""
        return not self.members and not self.peer_address

    def as_node(self, node_id: NodeId) -> NodeConfig:
        """Return it for the member that the data directory says that this is."""
        if node_id == self.node_id:
            return self
        if self.is_embedded:
            return attrs.evolve(self, node_id=node_id)
        peer, client = self.member().peer_address, self.member().client_address
        return attrs.evolve(
            self, node_id=node_id, members=(), peer_address=peer, client_address=client
        )

    def member(self) -> Member:
        """Where this member is reached; an embedded one in memory, by its name."""
        for member in self.members:
            if member.node_id == self.node_id:
                return member
        return Member(
            node_id=self.node_id,
            peer_address=self.peer_address or f"peer-{self.node_id}:1",
            client_address=self.client_address or f"node-{self.node_id}:1",
        )


@instead({})
@attrs.frozen(kw_only=True)
class ClientConfig:
    """A client's session and connection."""

    session_timeout_s: float = _number(5.0, 0.01, 3600)
    """The cluster ends the session after this long without a sign of life.

    The client stops guarded code before that.
    """
    drift_margin: float = _number(0.1, 0.0, 0.5)
    """Part of the timeout that the local deadline lies before the cluster's, for clock drift and
    scheduling.
    """
    name: str = attrs.field(default="", validator=_text)
    """Shown in describe() and status; empty: host name, program and process id."""
    connect_timeout_s: float = _number(2.0, 0.01, 600)
    """One attempt at one address."""
    reconnect_delay_s: float = _number(0.02, 0.0, 60)
    reconnect_delay_max_s: float = _number(1.0, 0.0, 600)
    """Delay between rounds over all addresses.

    Doubled from the first to the second, with full jitter.
    """
    prefer_leader: bool = True
    """Go to the leader when another server leads, once it has shown that it takes this client."""
    frame_bytes: int = _number(256 << 10, 1 << 10, 1 << 26)
    """Commands are gathered into frames of about this size."""
    window_bytes: int = _number(16 << 20, 1 << 12, 1 << 30)
    """Bytes of commands in flight, where the servers allow as many; further ones wait here."""
    outbox_max: int = _number(65_536, 1, 1 << 24)
    """Operations of this client that wait to be sent; a further one is refused with Overloaded."""
    limits: LimitsConfig = attrs.field(factory=LimitsConfig)
    tls: TlsConfig = attrs.field(factory=TlsConfig)


def limits_for_clients(limits: LimitsConfig) -> dict[str, int]:
    """The limits that a server tells its clients in the greeting, by name."""
    told = {name: getattr(limits, name) for name in _TOLD}
    # No client may send more at once than the server has room for.
    told["session_window_bytes"] = min(limits.session_window_bytes, limits.pending_bytes_max // 2)
    told["pending_read_bytes_per_client"] = limits.read_bytes_max
    # One is for the client's question whether the server serves.
    told["pending_reads_per_client"] = limits.pending_reads_per_client - 1
    return told


def _unchecked(kind: type, fields: list[attrs.Attribute[Any]]) -> list[attrs.Attribute[Any]]:
    return [field.evolve(validator=None) for field in fields]


@attrs.frozen(kw_only=True, field_transformer=_unchecked)
class ToldLimits(LimitsConfig):
    """A client's limits: its own, with those in their place that a server has told.

    They are not checked, alone or together: the server's were where they were configured, and may
    be of a release that has other ranges and rules, or that did not tell all of them.
    """

    def __attrs_post_init__(self) -> None:
        pass


def with_told_limits(limits: LimitsConfig, told: Mapping[str, Any]) -> LimitsConfig:
    """Return `limits` with what a server has told in the greeting in its place.

    Names that this version does not know are passed over. Raises ConfigError for what is no limit.
    """
    values = {name: told[name] for name in _TOLD if name in told}
    for name, value in values.items():
        if type(value) is not int or value < 1:
            raise ConfigError(f"{name} is {value!r}: a number above 0 is needed")
    if not values:
        return limits
    own = {field.name: getattr(limits, field.name) for field in attrs.fields(LimitsConfig)}
    return ToldLimits(**own | values)


_TOLD = (
    "frame_bytes_max",
    "frame_operations_max",
    "send_buffer_bytes_max",
    "session_window",
    "session_window_bytes",
    "session_result_bytes_max",
    "session_events_max",
    "session_event_bytes_max",
    "name_bytes_max",
    "key_bytes_max",
    "value_bytes_max",
    "pending_reads_per_client",
    "pending_read_bytes_per_client",
)


def replicated_limits(limits: LimitsConfig) -> dict[str, int]:
    """The limits that decide what entries do, by name."""
    return {name: getattr(limits, name) for name in _REPLICATED}


def with_replicated_limits(limits: LimitsConfig, kept: Mapping[str, Any]) -> LimitsConfig:
    """Return `limits` with those that a cluster keeps to in their place.

    Raises ConfigError where the others do not go with these.
    """
    return attrs.evolve(limits, **{name: kept[name] for name in _REPLICATED if name in kept})


_REPLICATED = (
    "sessions_max",
    "session_window",
    "session_result_bytes_max",
    "session_events_max",
    "session_event_bytes_max",
    "kept_bytes_max",
    "resources_max",
    "name_bytes_max",
    "key_bytes_max",
    "value_bytes_max",
)
