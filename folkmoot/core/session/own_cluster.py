"""Which cluster a client belongs to, and whether all of its addresses lead there.

Pure: no I/O, no clock, no randomness. Driven by `addresses.py` and `connector.py`.

A client belongs to the first cluster that welcomes it at an address that it was given. That may be
the wrong one: an address has a typing error, or was a dead member's and is another cluster's by
now. Each program would then work with the cluster that happens to answer first, and two could hold
one lock. So the given addresses that the cluster does not name as its members' are CHECKED: the
server there is asked to which cluster it belongs. If it is another, the client ends.

The session is opened after the first round of checks. Addresses at which nobody answered are
checked again later, ever more seldom.
"""

from __future__ import annotations

import math
from collections.abc import Sequence

from folkmoot.core.errors import OtherCluster, RemoteProtocolError
from folkmoot.core.reminder import Reminder


class OwnCluster:
    """The cluster of one client, and what is known about the addresses that it was given.

    - `id` is empty until a cluster has welcomed the client. Then it changes only where that cluster
      lost its majority, and goes on as another one.
    """

    def __init__(self, given: Sequence[str]) -> None:
        self.given = list(dict.fromkeys(given))
        self.id = b""
        self.members: Sequence[str] = ()
        """Where they are, as a server has said last."""
        self.names_members = False
        """Servers of 0.1.0 do not, and with them nothing is checked."""
        self.next_check = Reminder(-math.inf)
        self._ours: set[str] = set()
        """Given addresses at which this cluster has answered."""
        self._foreign: set[str] = set()
        """Given addresses at which another one has answered last."""
        self._silent: set[str] = set()
        """Those at which nobody has answered in this round of checks."""
        self._stranger = ""
        """The address that has shown that the list mixes two clusters."""

    @property
    def is_checked(self) -> bool:
        """Whether the first round of checks is over."""
        return self.next_check.at > -math.inf

    def welcomed(
        self, address: str, cluster_id: bytes, succeeds: Sequence[bytes], *, is_check: bool
    ) -> None:
        """A server names its cluster. Raises RemoteProtocolError if that is not this one."""
        if not cluster_id:
            if self.id:
                raise RemoteProtocolError(f"{address} belongs to a cluster that has not begun yet")
            return
        if not self.id and address not in self.given:
            raise OtherCluster(
                f"{address} was named by a server whose cluster has not begun, and may be of "
                "another one: give the addresses of all members"
            )
        if self.id in succeeds:
            if is_check:  # while the old one serves, so somebody has begun a new one too early
                raise RemoteProtocolError(f"{address} belongs to the cluster that comes next")
            self._foreign.clear()
        elif self.id not in (b"", cluster_id):
            self.refused(address, is_check=is_check)
            raise OtherCluster(
                f"{address} belongs to cluster {cluster_id.hex()}, this client to "
                f"{self.id.hex()}: the list of addresses mixes clusters"
            )
        self.id = cluster_id
        if address in self.given:
            self._foreign.discard(address)
            self._ours.add(address)

    def refused(self, address: str, *, is_check: bool) -> None:
        """The server at an address belongs to another cluster."""
        if address in self.given:
            self._foreign.add(address)
            if is_check:
                self._stranger = address

    def check_failed(self, address: str) -> None:
        """Nobody has said to which cluster an address belongs."""
        self._silent.add(address)

    def to_check(self, now: float) -> str:
        """Return the address to check now; empty: none, and a round that was under way is over."""
        if not self.id or now < self.next_check.at:
            return ""
        known = self._ours.union(self.members) if self.names_members else self.given
        unknown = [address for address in self.given if address not in known]
        for address in unknown:
            if address not in self._silent:
                return address
        self._silent.clear()
        self.next_check.is_due(now)
        if not unknown:
            self.next_check.at = math.inf
        return ""

    def why_to_end(self) -> OtherCluster | None:
        """Say why no attempt can help this client any more; None if one can."""
        if self._stranger:
            return OtherCluster(
                f"{self._stranger} belongs to another cluster than the other addresses: each "
                "program would work with the one that answers first, so correct the list"
            )
        if self._foreign and self._foreign.issuperset(self.given):
            return OtherCluster(
                "another cluster answers at all of its addresses, so its own is gone: open it anew"
            )
        return None
