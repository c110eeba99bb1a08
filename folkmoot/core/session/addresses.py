"""The addresses that a client can connect to, and what became of each attempt.

Pure: no I/O, no clock, no randomness. Driven by `core/session/connector.py`, which knows what for.

Addresses are tried in ROUNDS, each in a new random order, so that many clients spread over the
servers and do not come back in step. Within a round there is no delay; between rounds it is random
between zero and a bound that doubles (bugs K3; it grows slower where no server listens), and the
patience with each attempt doubles as well. A connection that has carried a session for a while
resets both, so that after a leader's crash the next server is tried at once.

A client need not be given the address of every member: servers TELL those of the others, also when
they change, and they are tried as well. They may be out of reach from here, behind a translation of
addresses say. So a round has all addresses that were given, those that were told and have served,
and behind them one of the rest, in turn; in every other round that is the leader, if it is one of
them. Once a cluster has moved to other machines, the addresses that were given are of that rest.
In each outage, the client goes through those anew, with current members before former ones.

FAILOVER is the first few seconds after a serving connection is lost, while the session's timeout
runs. Behind a load balancer, the only usable address fails whenever it leads to the dead server,
and the advertised ones may never answer. During failover, patience therefore does not double, and
one silent advertised address postpones all that have never served.

Servers say who leads, and the client goes there if it prefers to. That hint may be stale, or name
an address that cannot be reached from here, or a server that takes no more clients. So a leader is
AVOIDED for a while after an attempt at it failed, for twice as long each time. When another leads,
its clients do not all come at once. A server that names a leader and then does not answer may be
lagging, and so may the others: that leader is tried next, even by a client that does not prefer it.
"""

from __future__ import annotations

from collections.abc import Container, Sequence
from random import Random
from typing import Any

import attrs

from folkmoot.core import lazy_attrs
from folkmoot.core.config import ClientConfig
from folkmoot.core.errors import FolkmootError, OtherCluster, PermissionDenied, RemoteProtocolError
from folkmoot.core.protocol.client_frames import PROTOCOL_VERSION
from folkmoot.core.session.own_cluster import OwnCluster

NEVER = float("inf")
_CAUSES_MAX = 32
_TOLD_MAX = 32
_ADDRESS_CHARACTERS_MAX = 300
"""More than any host name and port have."""
_AVOID_S = 1.0
_AVOID_MAX_S = 300.0
_STABLE_S = 1.0
"""A connection that carried a session for this long was a good one."""
_GROWTH = 2.0
"""The bound on the delay between two rounds grows so much with each."""
_GROWTH_UNHEARD = 1.25
"""And so much where nobody listens: that bothers no server, and one that starts is found soon."""
_PATIENCE_S = 0.5
"""How long a server may take at first for each step until it serves."""
_PATIENCE_LATENCIES = 2
"""Or this many times the latency of a write, which takes two round trips. No step takes four."""
_GREETED_PER_S = 1024
"""Where a cluster has many clients, so many may have to be greeted in a second before this one.

Who gives up would go to the end of the queue, and leave work for nothing behind.
"""
_QUEUE_SHARE = 0.2
"""But no step is waited for longer than this part of the session's timeout, at first."""
_TLS_COST = 4
"""A TLS client counts as this many in a crowd, because of its handshake."""
_TLS_QUEUE_SHARE = 0.4
"""Replaces _QUEUE_SHARE with TLS, where a second attempt doubles the work that causes the wait."""
_DIAL_TURNS = 8
"""Opening a TCP connection takes about this many turns of the client's event loop."""
_HANDSHAKE_DIALS = 4
"""A TLS handshake may take this many times as long as opening its connection did. A slow opening
shows a busy process, a distant server, or an outage from which all clients return together.
"""
_DOUBT_S = 1.0
"""How long a server that owes an answer is trusted, and no longer than a fifth of the session's
timeout. Most elections are over by then.
"""
_SPREAD_S = 1.0
"""Within this time the clients go to a new leader."""
_MOVES_PER_S = 256
"""Of many so many a second, and only after a session's timeout: any server works for them, and the
new leader has others to see to first, whose sessions would else end.
"""
_WAIT_MAX_S = 30.0
_FEW = 256
"""So many clients may connect at once when a server has died."""
_RETURNS_PER_S = 4096
"""Of more, so many a second: the servers that are left have to elect a leader meanwhile."""
_RETURN_SHARE = 0.2
"""But none waits for more than this part of its session's timeout."""
_RETURN_JITTER = 0.25
"""The random share of that wait. The rest orders the clients by their deadlines."""
_FAILOVER_S = 3.0
"""Maximum duration of failover. Afterwards, patience grows to suit a slow network or server."""
_FAILOVER_GROWTH_MAX = 10.0
"""Limits the delay between rounds during failover to this multiple of the minimum."""
_POSTPONE_S = 1.25
"""How long unproven addresses are skipped during failover after one was silent."""
_STAGGER_SHARE = 0.05
"""Parallel attempts start at least this share of the session timeout apart."""
_STAGGER_MIN_S = 0.1
_STAGGER_CROWD, _STAGGERED_PER_S = 512, 2048
"""A larger crowd waits longer: its silence may be a queue, which more attempts would lengthen."""


@lazy_attrs.define(eq=False)
class Peer:
    """The server at the other end of one connection, or attempt, as it has introduced itself."""

    number: int
    """Of the connection: no other one of this client has it."""
    address: str
    is_connected: bool = False
    is_check: bool = False
    """It is only asked to which cluster it belongs."""
    is_standby: bool = False
    """It is kept idle for a failover (see standby.py)."""
    leads: int = 0
    """The node id of the leader that was said to be there; 0: it is tried for itself."""
    node_id: int = 0
    """0 until it has said WELCOME."""
    leader_id: int = 0
    leader_address: str = ""
    limits: dict[str, Any] = attrs.field(factory=dict)
    """What it takes, by name."""
    due_at: float = 0.0
    """The earliest time at which the attempt could have started."""
    ready_at: float | None = None
    """Since when it carries the session."""
    unfinished_bytes: int = 0
    """What had come of an unfinished frame when it was last looked at."""
    trial_until: float = NEVER
    """For a trial: when the time for its current step ends."""
    trial_rest_s: float = 0.0
    """How much longer it gets once `trial_until` has been noticed."""
    step_at: float = 0.0
    """When its current step began."""
    expected_s: float = 0.0
    """How long a step may take although the server works, because either side is busy."""
    is_accepted: bool = False
    """Whether the server's host has accepted the connection, which may still need a handshake."""


class Addresses:
    """Addresses, hints and what went wrong where."""

    def __init__(self, addresses: Sequence[str], config: ClientConfig, rng: Random) -> None:
        self.cluster = OwnCluster(addresses, config.cluster)
        self.attempts = 0
        self.causes: dict[str, str] = {}
        """Address -> why it failed last."""
        self.latency_s = 0.0
        """How long the latest write or keep-alive took."""
        self._denied: dict[str, str] = {}
        """Where this client was not accepted as who it is, since it was last, and why."""
        self._config = config
        self._rng = rng
        self._told: list[str] = []
        """What servers have told besides, the newest last; at most _TOLD_MAX."""
        self._served: set[str] = set()
        """Addresses at which this client was served."""
        self._told_left: list[str] = []
        """Those of them that are still to be tried before any is tried again."""
        self._told_last = ""
        """The one of them that the last round had."""
        self._round: list[str] = []
        self._rounds = 0
        """Rounds that failed since a connection was good."""
        self._unanswered = 0
        """So many servers let this client connect since it was served last, and did not greet it:
        they have much to do.
        """
        self.next_at = 0.0
        """When the next address may be tried."""
        self._failover_until = -NEVER
        self._postponed_until = -NEVER
        self._jitter = rng.uniform(1.0, 1.25)
        """What this client stretches its patience by, so that not all lose it at once."""
        self.doubt_s = min(_DOUBT_S, config.session_timeout_s / 5) * self._jitter
        self._avoided: dict[int, tuple[float, float]] = {}
        """Node id -> until when it is avoided, and how long that is."""
        self.sessions = 0
        """How many the cluster has, about, as a server has said last."""
        self._keep_alives_per_s = 0
        self._leader = 0
        self._leader_address = ""
        self._leader_at = 0.0
        """When to go to the leader: with the others, but not all at once."""
        self._referrer: Peer | None = None
        """The unresponsive server whose leader is tried next."""

    def next(self) -> Peer:
        """Begin an attempt at the next address."""
        referrer, self._referrer = self._referrer, None
        if referrer is not None:
            return self.to_leader(referrer)
        if not self._round:
            self._new_round("", self.next_at)
        return self._begin(self._round.pop())

    def next_beside(self, busy: Container[str]) -> Peer | None:
        """Begin an attempt at the next address that is not `busy`, if there is one."""
        if all(address in busy for address in self._round):
            self._new_round("", self.next_at)
        while self._round:
            if (address := self._round.pop()) not in busy:
                return self._begin(address)
        return None

    @property
    def stagger_s(self) -> float:
        """How long attempts may be silent before another one starts in parallel."""
        crowd_s = (self._crowd - _STAGGER_CROWD) / _STAGGERED_PER_S
        share_s = _STAGGER_SHARE * self._config.session_timeout_s
        return max(_STAGGER_MIN_S, share_s, crowd_s, self._distance_s)

    def dial_s(self, lag_s: float) -> float:
        """Estimate how long a process whose timers are `lag_s` late takes to open a connection."""
        return min(_DIAL_TURNS * lag_s, self._step_max_s)

    def handshake_s(self, dial_s: float) -> float:
        """Estimate the duration of a TLS handshake on a connection that took `dial_s` to open."""
        estimate_s = max(_HANDSHAKE_DIALS * dial_s, self._crowd / _GREETED_PER_S)
        return min(estimate_s, self._step_max_s)

    @property
    def _step_max_s(self) -> float:
        """Limits each estimate, so that the session has time left to try other servers."""
        return _QUEUE_SHARE * self._config.session_timeout_s

    @property
    def keep_alive_s(self) -> float:
        """The interval at which all sessions together would use up the keep-alive budget."""
        return self.sessions / self._keep_alives_per_s if self._keep_alives_per_s > 0 else NEVER

    def told_leader(self, peer: Peer, now: float, leader_id: int, leader_address: str) -> None:
        """A server says who leads (0: it does not know)."""
        peer.leader_id, peer.leader_address = leader_id, leader_address
        self._leader_address = leader_address or self._leader_address
        if leader_id not in (0, self._leader):
            wait_s = self._rng.uniform(0.0, max(_SPREAD_S, self._crowd / _MOVES_PER_S))
            if self._crowd > _FEW:
                wait_s += min(self._config.session_timeout_s, _WAIT_MAX_S)
            self._leader_at = now + (wait_s if self._leader else 0.0)
            self._leader = leader_id

    def leader_at(self, present: Peer) -> float:
        """When to go from a server to the leader that it names; infinity: there is no reason to."""
        return self._named_leader_at(present) if self._config.prefer_leader else NEVER

    def refer(self, silent: Peer, now: float) -> None:
        """A server has not answered in time. Try the leader that it names next, unless avoided."""
        if now >= max(self._named_leader_at(silent), self._postponed_until):
            self._referrer = silent

    def _named_leader_at(self, peer: Peer) -> float:
        """When the leader that a server names may be tried."""
        if peer.leader_id in (0, peer.node_id) or not peer.leader_address:
            return NEVER
        return max(self._leader_at, self._avoided.get(peer.leader_id, (0.0, 0.0))[0])

    def for_check(self, address: str) -> Peer:
        """Begin an attempt that only asks to which cluster an address belongs."""
        peer = self._begin(address)
        peer.is_check = True
        return peer

    def needs_standby(self, present: Peer) -> bool:
        """Whether this is a TLS crowd, and the servers have room for a second connection each."""
        is_possible = present.limits.get("standby") and present.limits.get("members")
        return bool(is_possible and self._config.tls.directory and self._crowd > _FEW)

    def standby_delay_s(self) -> float:
        """Draw a delay that outlasts a failover and spreads the crowd's handshakes."""
        spread_s = self._rng.uniform(0.0, self._crowd / _MOVES_PER_S)
        return min(self._config.session_timeout_s, _WAIT_MAX_S) + spread_s

    def for_standby(self, present: Peer) -> Peer:
        """Begin an attempt at an address that may lead to another server."""
        known = [*self.cluster.given, *self.cluster.members]
        others = [address for address in known if address != present.address]
        peer = self._begin(self._rng.choice(others or known))
        peer.is_standby = True
        return peer

    def to_leader(self, present: Peer) -> Peer:
        """Begin an attempt at the leader that a server names."""
        return self._begin(present.leader_address, present.leader_id)

    def _begin(self, address: str, leads: int = 0) -> Peer:
        self.attempts += 1
        return Peer(self.attempts, address, leads=leads, due_at=self.next_at)

    @property
    def _is_hurried(self) -> bool:
        """Whether failover suspends the backoff. A crowd keeps it, or would swamp the servers."""
        return self.next_at < self._failover_until and self._crowd <= _FEW

    def _is_unproven(self, address: str) -> bool:
        """Whether an address is only advertised, and has never served this client."""
        return address not in self._served and address not in self.cluster.given

    def _postpone_if_silent(self, peer: Peer, now: float) -> None:
        is_silent = not peer.node_id and now >= peer.due_at + _PATIENCE_S / 2
        if is_silent and self._is_unproven(peer.address):
            self._postponed_until = min(now + _POSTPONE_S, self._failover_until)
            peer.due_at = NEVER  # its eventual timeout is not a second silence

    @property
    def patience_s(self) -> float:
        """How long a server may take for each step until it serves."""
        if self._is_hurried:
            return min(self._backed_off_s, max(_PATIENCE_S, self._distance_s))
        return self._backed_off_s

    @property
    def _distance_s(self) -> float:
        """How long a step may take because the network or the disks are slow."""
        return min(_PATIENCE_LATENCIES * self.latency_s, self._step_max_s)

    @property
    def _crowd(self) -> int:
        """The cost of reconnecting all sessions, in plaintext connections."""
        return self.sessions * (_TLS_COST if self._config.tls.directory else 1)

    @property
    def _backed_off_s(self) -> float:
        share = _TLS_QUEUE_SHARE if self._config.tls.directory else _QUEUE_SHARE
        queue_s = min(self._crowd / _GREETED_PER_S, share * self._config.session_timeout_s)
        queue_s = max(queue_s, self._distance_s)
        least_s = max(_PATIENCE_S, queue_s)
        doublings = min(self._rounds + self._unanswered, 16)
        return min(least_s * (1 << doublings), max(self._config.connect_timeout_s, queue_s))

    def patience_with(self, trial: Peer) -> float:
        """The same for a second connection. The session waits for the first checks, so those get
        the least; later ones must not miss a slow server.
        """
        if not trial.is_check:
            patience_s = self._backed_off_s if trial.node_id else self.patience_s
            return max(patience_s, 2 * trial.expected_s)
        longest_s = max(self._config.connect_timeout_s, _PATIENCE_S)
        return longest_s if self.cluster.is_checked else _PATIENCE_S

    def welcomed(
        self,
        peer: Peer,
        now: float,
        version: int,
        cluster_id: bytes,
        node_id: int,
        leader_id: int,
        leader_address: str,
        limits: dict[str, Any],
    ) -> None:
        """A server has introduced itself. Raises RemoteProtocolError if it is not one of ours."""
        if version != PROTOCOL_VERSION:
            raise RemoteProtocolError(
                f"{peer.address} speaks protocol version {version}, this client {PROTOCOL_VERSION}"
            )
        succeeds = limits.get("succeeds", ())
        if type(succeeds) not in (list, tuple):
            raise RemoteProtocolError(f"{peer.address} tells earlier clusters that are no list")
        self.cluster.check_name(peer.address, limits.get("cluster"), is_check=peer.is_check)
        self.cluster.welcomed(peer.address, cluster_id, succeeds, is_check=peer.is_check)
        peer.node_id, peer.limits = node_id, limits
        sessions, budget = limits.get("sessions"), limits.get("keep_alives_per_s")
        self._keep_alives_per_s = budget if type(budget) is int else 0
        self.sessions = sessions if type(sessions) is int else 0
        self.told_members(peer, limits.get("members", []))
        self.told_leader(peer, now, leader_id, leader_address)

    def ready(self, peer: Peer, now: float) -> None:
        """A connection carries the session: a leader there is avoided no more."""
        self._denied.clear()
        self.cluster.served()
        peer.ready_at = now
        self._failover_until = self._postponed_until = -NEVER
        self._unanswered, self._referrer = 0, None
        self._told_left = []
        self._served = {
            peer.address,
            *self._served.intersection([*self.cluster.given, *self._told]),
        }
        self.causes.pop(peer.address, None)
        self._avoided.pop(peer.leads, None)
        peer.leads = 0

    def failed(self, peer: Peer, reason: str, now: float, leisure: float = 0.0) -> None:
        """An attempt failed, or a connection was lost; `leisure`: see `unsettled`."""
        self.note(peer, reason)
        if peer.is_check:
            self.cluster.check_failed(peer.address)
            return
        if peer.is_connected and not peer.node_id:
            self._unanswered += 1
        if peer.leads:
            self._avoid(peer.leads, now)
            return
        self._postpone_if_silent(peer, now)
        if peer.ready_at is not None:
            self.unsettled(peer, now, leisure)
            # A closed connection says little about a balancer: retry it before unproven addresses.
            self._round.sort(key=self._is_unproven, reverse=True)
        elif self._round:
            self.next_at = now
            return
        config = self._config
        growth = _GROWTH if peer.is_connected else _GROWTH_UNHEARD
        factor = growth ** min(self._rounds - 1, 32)
        if self._is_hurried and not peer.node_id:  # a balancer accepts even for a dead server
            factor = min(factor, _FAILOVER_GROWTH_MAX)
        bound_s = config.reconnect_delay_s * factor
        bound_s = bound_s if self._rounds else 0.0
        delay_s = self._rng.uniform(0.0, min(bound_s, config.reconnect_delay_max_s))
        self.next_at = max(self.next_at, now + delay_s)
        self._rounds += 1

    def unsettled(self, peer: Peer, now: float, leisure: float) -> None:
        """The server that carried the session does not serve any more: try all others first.

        `leisure` is 1 for who has as much time as any to come back, and 0 for who has least. In a
        crowd that one goes first.
        """
        if peer.ready_at is None:
            self._rounds += 1
            self._postpone_if_silent(peer, now)
        else:
            self._failover_until = now + _FAILOVER_S
            if now - peer.ready_at >= _STABLE_S:
                self._rounds = 0
        self._new_round(peer.address, now)
        crowd_s = max(self._crowd - _FEW, 0) / _RETURNS_PER_S
        most_s = min(crowd_s, _RETURN_SHARE * self._config.session_timeout_s)
        rank = (1 - _RETURN_JITTER) * leisure + _RETURN_JITTER * self._rng.random()
        self.next_at = now + most_s * rank

    def refused(self, peer: Peer, error: FolkmootError) -> None:
        """A server does not take the client."""
        if isinstance(error, PermissionDenied):
            self._denied[peer.address] = str(error)
        elif isinstance(error, OtherCluster):
            self.cluster.refused(peer.address, is_check=peer.is_check)

    def why_to_end(self) -> FolkmootError | None:
        """Say why this client cannot go on, whatever it tries; None if it can."""
        if self._denied and 2 * len(self._denied.keys() & set(self.cluster.given)) > len(
            self.cluster.given
        ):
            return PermissionDenied(next(iter(self._denied.values())))  # one alone may be behind
        return self.cluster.why_to_end()

    def note(self, peer: Peer, reason: str) -> None:
        """Remember what went wrong at an address."""
        if len(self.causes) < _CAUSES_MAX or peer.address in self.causes:
            self.causes[peer.address] = reason

    def describe(self) -> str:
        """Where the client has tried to connect, and what became of it."""
        tried = [f"{address} ({cause})" for address, cause in self.causes.items()]
        tried += [address for address in self.cluster.given if address not in self.causes]
        return "addresses: " + ", ".join(tried)

    def told_members(self, peer: Peer, others: object) -> None:
        """A server of this cluster tells where the others are."""
        if type(others) is not list or not all(type(other) is str for other in others):
            raise RemoteProtocolError(f"{peer.address} tells members that are no list of addresses")
        self.cluster.members = [peer.address, *others[:_TOLD_MAX]]
        for told in (peer.address, *others):
            is_new = told not in self.cluster.given and told not in self._told
            if is_new and 0 < len(told) <= _ADDRESS_CHARACTERS_MAX:
                self._told.append(told)
        del self._told[:-_TOLD_MAX]

    def _new_round(self, last: str, now: float) -> None:
        """Shuffle the addresses; attempts pop from the end, that of `last` comes last.

        Given addresses that have only ever failed come after the other given ones.
        """
        served = [address for address in self.cluster.members if address in self._served]
        if now < self._postponed_until:
            known = list(dict.fromkeys([*self.cluster.given, *served]))
            self._round = ([last] if last in known else []) + self._shuffled(known, last)
            return
        gone = [address for address in self.cluster.given if served and self._is_gone(address)]
        first = [address for address in (*self.cluster.given, *served) if address not in gone]
        rest = [address for address in (*self._told, *gone) if address not in first]
        left = [address for address in self._told_left if address != last and address in rest]
        left = left or self._shuffled(rest, last)
        left.sort(key=lambda address: address in self.cluster.members)
        leader = self._leader_address
        if leader in rest and leader not in (last, self._told_last):
            left = [*(address for address in left if address != leader), leader]
        self._round = [last] if last else []
        first = self._shuffled(list(dict.fromkeys(first)), last)
        first.sort(key=lambda address: address in self._served or address not in self.causes)
        self._round += left[-1:] + first
        self._told_left, self._told_last = left[:-1], left[-1] if left else ""

    def _is_gone(self, address: str) -> bool:
        """Whether no member is at an address that was given, as far as is known."""
        return address in self.causes and address not in self.cluster.members

    def _shuffled(self, addresses: list[str], last: str) -> list[str]:
        others = [address for address in addresses if address != last]
        self._rng.shuffle(others)
        return others

    def _avoid(self, node_id: int, now: float) -> None:
        if len(self._avoided) >= _CAUSES_MAX:
            self._avoided.clear()
        _, last_s = self._avoided.get(node_id, (0.0, 0.0))
        length_s = min(max(2 * last_s, _AVOID_S), _AVOID_MAX_S)
        self._avoided[node_id] = (now + length_s * self._jitter, length_s)
