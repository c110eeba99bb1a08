"""Records which codec a resource's values use, and checks the codec that a client claims.

Pure: no I/O, no clock, no randomness.

A *claim* is the codec that a client sends along with a command. Servers keep claims out of the log
until the cluster's feature level supports them.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from folkmoot.core.protocol.codec_record import CODEC_KEY, CodecClaim, CodecMismatch, followed

if TYPE_CHECKING:
    from folkmoot.core.state.applying.context import EntryContext
    from folkmoot.core.state.resources.resource import Resource
    from folkmoot.core.state.sessions.table import SessionTable
    from folkmoot.core.state.snapshot_freeze import Changes

_RECORDING_RIGHTS = frozenset({"write", "publish", "consume", "lock"})
"""A client needs one of these rights for its codec to be recorded as a resource's codec.

A client that may only read must not decide how other clients encode their values.
"""


class CodecRecords:
    """Maintains `Resource.codec`. A resource of None is one that the command will create."""

    def __init__(self, directory: Resource, sessions: SessionTable, changes: Changes) -> None:
        self._directory = directory
        self._sessions = sessions
        self._changes = changes

    @staticmethod
    def check(name: str, record: str, claim: CodecClaim) -> None:
        """Raise CodecMismatch if a client wants the recorded codec but has assumed another."""
        if claim.follows and claim.codec != followed(record):
            text = f"{name!r} uses codec {followed(record)}, not {claim.codec}: repeat the call"
            raise CodecMismatch(text, record)

    def after(self, identity: str, name: str, resource: Resource | None, claim: CodecClaim) -> str:
        """Return the value that `Resource.codec` will have if a command succeeds.

        The client's codec is adopted only if the resource has neither a codec nor values yet, and
        the client has one of `_RECORDING_RIGHTS`. Call this before the command can add values.
        """
        if resource is not None and (resource.codec or not claim.codec or _has_values(resource)):
            return resource.codec
        policy = self._sessions.policy
        if policy.is_on and _RECORDING_RIGHTS.isdisjoint(policy.rights_of(identity).on(name)):
            return ""
        return claim.codec

    def set(self, context: EntryContext, resource: Resource, record: str) -> None:
        """Set a resource's recorded codec, and notify its sessions if they must switch codecs."""
        if record == resource.codec:
            return
        self._changes.touch_record(resource)
        before, resource.codec = resource.codec, record
        if resource.sessions and followed(before) != followed(record):
            # The event is the directory's, so that it reaches none of the resource's listeners.
            sessions = sorted(resource.sessions)
            context.publish_for(self._directory, sessions, CODEC_KEY, [resource.id, record])


def _has_values(resource: Resource) -> bool:
    """Return whether a resource stores values, by `folkmoot_has_values` or else by its size.

    A machine that raises is assumed to have values.
    """
    try:
        return bool(getattr(resource.machine, "folkmoot_has_values", resource.hooks.stored_bytes))
    except Exception:  # noqa: BLE001 - a user's machine must not stop the server here
        return True
