"""Audit records: which identity performed an operation, or was denied it.

Pure: no I/O, no clock, no randomness.

`server/audit_trail.py` writes the records. They contain the names of identities, resources and
operations, and never a key, a value or a secret.
"""

from __future__ import annotations

from collections.abc import Mapping

from folkmoot.core import lazy_attrs

DENIED = "denied"
BULK_DELETION = "bulk deletion"
_CHANGES = ("rule", "authorization", "quota", "token issued", "token revoked", "members")


@lazy_attrs.frozen
class Audited:
    """One event for the audit trail."""

    event: str
    identity: str
    details: Mapping[str, object]
    index: int = 0
    """The index of the log entry that caused the event, or 0 if the event is local to a server."""

    @property
    def is_change(self) -> bool:
        """Whether this is a cluster-wide change, which only an administrator can make."""
        if self.event == "admin":
            return "name" not in self.details and self.details["operation"] != "join"
        return self.event in _CHANGES
