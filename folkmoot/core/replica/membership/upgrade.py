"""Finishes an upgrade, by raising the feature levels that do not rise automatically.

Pure: no I/O, no clock, no randomness.

An operator asks the leader for the newest levels. A command that uses a new feature asks for that
feature's level, through its client's server (serving/feature_gate.py):

    1. the server refuses the command's frame with FINISHING, and passes the request to the leader
    2. the leader appends a configuration with the new levels
    3. the client resends the frame until its server has applied that entry

No server stores a request. Step 3 repeats a lost one, and a request that cannot be met now will not
unexpectedly make a rollback impossible later.
"""

from __future__ import annotations

from contextlib import suppress

from folkmoot.core.diagnostics.status import UpgradeSection
from folkmoot.core.errors import BadCommand, FolkmootError
from folkmoot.core.protocol.levels import PROGRAM, Levels, higher, level_of
from folkmoot.core.protocol.releases import oldest_release, waiting_above
from folkmoot.core.replica.local_member import LocalMember
from folkmoot.core.replica.member_frames import encode_finish_upgrade
from folkmoot.core.replica.membership.changes import MemberChanges
from folkmoot.core.replica.membership.handshake import PeerHandshake
from folkmoot.core.replica.membership.machine_versions import MemberTypes
from folkmoot.core.replica.ports import Post
from folkmoot.core.state.machine import operates


class Upgrade:
    """Handles requests to finish an upgrade, and reports whether it is finished.

    Finishing activates a feature level that earlier releases do not support, so the cluster can no
    longer be rolled back to them.
    """

    def __init__(
        self,
        local: LocalMember,
        peer_handshake: PeerHandshake,
        member_types: MemberTypes,
        member_changes: MemberChanges,
        post: Post,
    ) -> None:
        self._member = local
        self._peer_handshake = peer_handshake
        self._member_types = member_types
        self._member_changes = member_changes
        self._post = post
        self._newest = local.multiplexer.directory.types.built_in_levels

    @operates
    def finish_upgrade(self, now: float) -> int | None:
        """Start activating the newest feature level.

        Returns that level once this server has applied the change, and None until then.
        """
        self._finish(self._newest, now, "`folkmoot upgrade finish`")
        applied = self._member.multiplexer.levels
        return level_of(applied, PROGRAM) if higher(applied, self._newest) == applied else None

    def request(self, now: float, feature: str) -> None:
        """Ask the leader to activate a feature that a client uses. All members must support it."""
        leader = self._member.raft.leader
        if leader is None or leader == self._member.node_id:
            self.requested(now, feature)
        else:
            self._post(leader, encode_finish_upgrade(feature))

    def requested(self, now: float, feature: str) -> None:
        """Activate the feature level that `feature` needs.

        The request is ignored unless this server leads, no other configuration change is in
        progress, and all members support that level.
        """
        directory = self._member.multiplexer.directory
        if level := directory.level_rules.features.get(feature):
            with suppress(FolkmootError):  # the client asks again
                self._finish(directory.types.levels_at(level), now, f"the first use of {feature}")

    def _finish(self, wanted: Levels, now: float, cause: str) -> None:
        self._peer_handshake.check_leader()
        present = self._member.raft.configuration.levels
        if higher(present, wanted) == present:
            return
        if obstacle := self._member_types.obstacle(wanted):
            raise BadCommand(f"the upgrade cannot be finished, because {obstacle}")
        oldest = oldest_release(wanted[PROGRAM])
        news = f"{cause} finished the upgrade to {oldest}: earlier releases cannot open the data"
        self._member_changes.raise_levels_to(wanted, now, news)

    def status(self) -> UpgradeSection:
        """Return this part of the server's status."""
        # Use the latest configuration: even uncommitted, it stops an earlier release from starting.
        present = self._member.raft.configuration.levels
        level = level_of(present, PROGRAM)
        is_finished = higher(present, self._newest) == present
        return {
            "upgrade": {
                "level": level,
                "oldest_release": oldest_release(level),
                "finished": is_finished,
                "finishing_brings": waiting_above(level),
                "obstacle": "" if is_finished else self._member_types.obstacle(self._newest),
            }
        }
