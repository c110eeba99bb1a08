"""Checks the fourth field of an operation: a fence, or a lease scope that may include one.

Pure: no I/O, no clock, no randomness. Called before the command is applied. A fence is
(resource ID, token) for each of its grants. Only the resource's machine knows which tokens are held
(`Machine.holds_grant`).
"""

from __future__ import annotations

from typing import Any

from folkmoot.core.errors import Fenced
from folkmoot.core.protocol.client_frames import DIRECTORY
from folkmoot.core.protocol.joint_fence import grants_in
from folkmoot.core.protocol.lease_scope import SCOPE_FIELDS
from folkmoot.core.state.applying.context import EntryContext
from folkmoot.core.state.leases.table import Lease
from folkmoot.core.state.resources.directory import Directory


def check_fence(context: EntryContext, directory: Directory, resource_id: int, token: int) -> None:
    """Raise Fenced unless the grant with this fencing token is still held in the resource.

    If the resource's machine raises when asked, the resource breaks and the grant counts as ended.
    """
    resource = directory.resources.get(resource_id)
    is_held = resource is not None and context.ask(resource, "holds_grant", token, answer=bool)
    if not is_held:
        raise Fenced(
            f"the grant with token {token} of resource {resource_id} has ended: nothing was written"
        )


def check_scope(context: EntryContext, directory: Directory, operation: list[Any]) -> Lease | None:
    """Check an operation's lease and fence. Return the lease that it acts for, if any."""
    reference, _, _, fields = operation
    if len(fields) != SCOPE_FIELDS:
        for resource_id, token in grants_in(fields):
            check_fence(context, directory, resource_id, token)
        return None
    fence_resource, fence_token, number, proof, attempt = fields
    lease = directory.check_lease(context, number, proof, attempt)
    if fence_resource is not None:
        check_fence(context, directory, fence_resource, fence_token)
    if reference != DIRECTORY:
        directory.check_open(directory.referred_to(reference), lease)
    return lease
