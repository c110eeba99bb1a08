"""Which cluster a client belongs to, and whether all of its addresses lead there.

Pure: no I/O, no clock, no randomness. Driven by `addresses.py` and `connector.py`.

A client belongs to the first cluster that serves it. That could be the wrong one if an address is
mistyped, or if another cluster has reused a dead member's address. Each program would then use
whichever cluster responds first, and two programs could hold the same lock.

The client therefore checks each given address that the cluster does not advertise, by asking the
server there for its cluster ID. If the ID differs, the client closes. The session opens after the
first round of checks. Addresses that did not respond are checked again at growing intervals.

Until it has a session, the client may switch to another cluster at a given address, because the
first server may have been left over from a dead cluster. The checks then start over.

Members can be replaced while a client runs, so a given address can become *outdated*. From then on,
only the current members can end the client, because anything may answer at the old address. A
client that is derived from another, as in a fork, inherits the members and the cluster's ID.
"""

from __future__ import annotations

import math
from collections.abc import Sequence

from folkmoot.core.diagnostics.reminder import Reminder
from folkmoot.core.errors import OtherCluster, RemoteProtocolError

_ADVERTISED_MAX = 256


class OwnCluster:
    """The cluster of one client, and what is known about the addresses that it was given.

    - `id` is empty until a cluster has served the client. It then changes only if that cluster
      loses its quorum and is recovered under a new ID.
    """

    def __init__(self, given: Sequence[str], expected_name: str = "") -> None:
        self.given = list(dict.fromkeys(given))
        self.id = b""
        self.seen_id = b""
        """The cluster ID in the latest accepted WELCOME. Equal to `id` once that is set."""
        self.members: Sequence[str] = ()
        """The members' addresses, as last advertised."""
        self._advertised: set[str] = set()
        """The addresses that the cluster has advertised. A load balancer's is not among them."""
        self._first_members: set[str] = set()
        """The addresses that the cluster had advertised when it first served the client."""
        self._failed: set[str] = set()
        """Given addresses that have failed since this cluster last answered there."""
        self.rejoining: set[str] = set()
        """Given addresses that a recovered cluster has not advertised yet."""
        self.recoveries = 0
        """How often the client has followed its cluster through a recovery from quorum loss."""
        self.is_checked = False
        """Whether the first round of asking the configured addresses for their cluster IDs is over,
        or none was needed.
        """
        self.next_round = Reminder(-math.inf)
        self._ours: set[str] = set()
        """Given addresses at which this cluster has answered."""
        self._foreign: set[str] = set()
        """Given and members' addresses whose latest response came from another cluster."""
        self._silent: set[str] = set()
        """Addresses that have not responded in this round of checks."""
        self._mismatched_address = ""
        """The given address at which a check found another cluster, if any."""
        self._expected_name = expected_name
        self._wrong_name = ""
        """The error message for the last server that reported an unexpected cluster name."""
        self._rollback = ""
        """The error message, once the cluster has lost something that it had acknowledged."""

    def inherit(self, other: OwnCluster) -> None:
        """Belong to the cluster that has served another client with the same given addresses.

        Those addresses need no checks, because servers refuse a client with another cluster's ID.
        """
        self.id = self.seen_id = other.id
        self.members = list(other.members)
        self._advertised, self._failed = set(other._advertised), set(other._failed)
        self._first_members = other._first_members
        self.rejoining = set(other.rejoining)
        self.is_checked, self.next_round.at = True, math.inf

    def advertised(self, *addresses: str) -> None:
        """Record addresses that a server has named as its cluster's."""
        if len(self._advertised) > _ADVERTISED_MAX:
            self._advertised &= {*self.given, *self.members}
        self._advertised.update(filter(None, addresses))
        self.rejoining.difference_update(addresses)

    def failed(self, address: str) -> None:
        """Record that a connection or attempt has failed."""
        if address in self.given:
            self._failed.add(address)

    @property
    def has_moved(self) -> bool:
        """Whether all members that the client first knew have left."""
        return self._knows_members and self._first_members.isdisjoint(self.members)

    @property
    def outdated(self) -> list[str]:
        """The given addresses that no longer belong to a member.

        An address that was never advertised may be a load balancer's or an alias. It counts only if
        the whole cluster has moved and the address has failed.
        """
        if not self._knows_members:
            return []
        suspects = self._advertised | self._failed if self.has_moved else self._advertised
        return [one for one in self.given if one in suspects and one not in self.members]

    @property
    def _knows_members(self) -> bool:
        """Whether `members` has every member's own address.

        A server lists only the other members. Its own entry is the address that the client dialed,
        which may be an alias.
        """
        return bool(self.id and self.members) and self.members[0] in self._advertised

    @property
    def deciding(self) -> set[str]:
        """The addresses whose refusals can end the client."""
        return set(self.members if self.outdated else self.given)

    def accept_any_name(self) -> None:
        """Expect no particular cluster name, because a test's server replaces the cluster."""
        self._expected_name = ""

    def check_name(self, address: str, name: object, *, is_check: bool) -> None:
        """Raise RemoteProtocolError unless the server reports the expected cluster name, if any."""
        if self._expected_name in ("", name):
            return
        self.refused(address, is_check=is_check)
        self._wrong_name = (
            f"{address} belongs to cluster {name!r:.80}, but client.cluster is "
            f"{self._expected_name!r}: correct the URL or the setting"
        )
        raise OtherCluster(self._wrong_name)

    def welcomed(
        self, address: str, cluster_id: bytes, succeeds: Sequence[bytes], *, is_check: bool
    ) -> None:
        """Check a server's cluster ID. Raises RemoteProtocolError if the client must not use it."""
        if not cluster_id:
            if self.seen_id:
                raise RemoteProtocolError(f"{address} belongs to a cluster that has not formed yet")
            return
        if self.seen_id and self.seen_id in succeeds:
            if is_check:  # the old cluster still responds, so the recovery was premature
                raise RemoteProtocolError(
                    f"{address} belongs to a cluster that was recovered from this one"
                )
            self.seen_id = cluster_id
            if self.id:
                self.id, self.rejoining = cluster_id, set(self.given)
                self.recoveries += 1
            self._foreign.clear()
        elif cluster_id != self.seen_id:
            self._switch_cluster(address, cluster_id, is_check=is_check)
        self._foreign.discard(address)
        self._failed.discard(address)
        if address in self.given:
            self._ours.add(address)

    def _switch_cluster(self, address: str, cluster_id: bytes, *, is_check: bool) -> None:
        """Switch to a newly seen cluster, or raise OtherCluster if that is not allowed."""
        if not self.seen_id and address not in self.given:
            raise OtherCluster(
                f"{address} was advertised by a server whose cluster has not formed yet, and may "
                "belong to another cluster: list all members in the URL"
            )
        if self.id or is_check or address not in self.given:
            self.refused(address, is_check=is_check)
            raise OtherCluster(
                f"{address} belongs to cluster {cluster_id.hex()}, this client to "
                f"{self.seen_id.hex()}: the list of addresses mixes clusters"
            )
        self.seen_id, self.is_checked, self.next_round = cluster_id, False, Reminder(-math.inf)
        self._ours.clear()
        self._advertised.clear()
        self._silent.clear()

    def served(self) -> None:
        """Bind the client to the cluster last seen, which has given it a session."""
        self.id, self.is_checked = self.seen_id, True
        self._first_members = self._first_members or set(self._advertised)

    def refused(self, address: str, *, is_check: bool) -> None:
        """Record that the server at `address` belongs to another cluster."""
        if address in self.given or address in self.members:
            self._foreign.add(address)
            if is_check and address not in self.outdated:
                self._mismatched_address = address

    def rolled_back(self, address: str, evidence: str) -> None:
        """Record a fatal error: the cluster has lost state that this client has already seen.

        The client must close, because the cluster will reuse revisions and fencing tokens that the
        application may still have.
        """
        self._rollback = (
            f"the cluster at {address} was rolled back, as by restoring an older copy of its data "
            f"directory ({evidence}): restart the application or call folkmoot.open() again"
        )

    @property
    def to_check(self) -> list[str]:
        """The configured addresses to ask for their cluster ID in this round of checks. Excludes
        those that are confirmed, are advertised by the cluster, are outdated, or have already
        failed in this round.
        """
        done = self._ours.union(self.members, self._silent, self.outdated)
        return [address for address in self.given if address not in done]

    def check_failed(self, address: str) -> None:
        """Record that a check ended without confirming the address. This round skips it from now
        on.
        """
        self._silent.add(address)

    def end_round(self, now: float) -> None:
        """Finish a round of checks, and schedule another if any address is still unconfirmed."""
        self.is_checked = True
        self._silent.clear()
        self.next_round.is_due(now)
        if not self.to_check:
            self.next_round.at = math.inf

    def fatal_error(self) -> OtherCluster | None:
        """Return the error that makes further attempts pointless, or None if there is none."""
        if self._rollback:
            return OtherCluster(self._rollback)
        if self._mismatched_address:
            return OtherCluster(
                f"{self._mismatched_address} belongs to another cluster than the other "
                "addresses: correct the list, or clients may connect to different clusters"
            )
        if self._foreign and self._foreign.issuperset(self.deciding):
            return OtherCluster(
                self._wrong_name
                or "a different cluster now answers at all of this client's addresses, as after a "
                "restore from a backup or a restart without the data directory: restart the "
                "application or call folkmoot.open() again (`folkmoot up --data DIR` keeps a local "
                "cluster)"
            )
        return None
