"""A record of the audit trail: who did what, or was refused.

Pure: no I/O, no clock, no randomness. `core/server/audit_trail.py` writes them down. They have
names of identities, resources and operations, and never a key, a value or a secret.
"""

from __future__ import annotations

from collections.abc import Mapping

from folkmoot.core import lazy_attrs

DENIED = "denied"
_CHANGES = ("rule", "authorization", "quota", "token issued", "token revoked", "members")


@lazy_attrs.frozen
class Audited:
    """One thing that has happened."""

    event: str
    identity: str
    details: Mapping[str, object]
    index: int = 0
    """The entry that did it, on all servers; 0: it happened on this one."""

    @property
    def is_change(self) -> bool:
        """Whether it is about the whole cluster, which only its administrators can bring about."""
        if self.event == "admin":
            return "name" not in self.details and self.details["operation"] != "join"
        return self.event in _CHANGES
