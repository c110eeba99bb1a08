"""The web console's actions. Each runs with the caller's permissions, and returns a message.

An action on a grant identifies the exact grant that the operator saw, because the lock may pass to
another holder while the console waits for confirmation.
"""

from __future__ import annotations

from contextlib import suppress

import anyio

from folkmoot.core.errors import ConditionFailed, NotHeld, ResourceDeleted, Unavailable, UsageError
from folkmoot.core.protocol.client_frames import DIRECTORY
from folkmoot.primitives.locking.lock_machine import LockMachine
from folkmoot.server.admin.page_data import Parameters
from folkmoot.server.admin.questions import Conversation
from folkmoot.server.reports.silent_holders import describe_holder, remedy_for_holder

TRANSFER_TIMEOUT_S = 3.0
RELEASE_TIMEOUT_S = 2.0
"""How long the process of an ended session has to release its grants before it is reported."""
_POLL_S = 0.05
_JOB_OUTCOMES = {
    "fail": "has failed this attempt",
    "requeue": "is back in the queue",
    "bury": "is a dead letter",
}


async def break_lock(connection: Conversation, given: Parameters) -> str:
    """Break a lock, if it is still held under the given token."""
    await _do(connection, given.number("id"), "break_lock", given.number("token"))
    return "The lock was taken from its holder."


async def end_delay(connection: Conversation, given: Parameters) -> str:
    """End a lock's delay, if it is still the one that lasts until the given log time."""
    command = LockMachine.folkmoot_end_delay.__name__
    await _do(connection, given.number("id"), command, given.number("until"))
    return "The lock delay was ended."


async def evict(connection: Conversation, given: Parameters) -> str:
    """Evict a holder of a semaphore or read-write lock, or a candidate in an election."""
    await _do(connection, given.number("id"), "evict", given.number("claim"))
    return "It was evicted."


async def elect(connection: Conversation, given: Parameters) -> str:
    """Have the leader of an election hand over to a candidate."""
    await _do(connection, given.number("id"), "transfer", given.number("claim"))
    return "The leader was asked to end its work and hand over."


async def revoke_job(connection: Conversation, given: Parameters) -> str:
    """Take a running job from its worker, if the job still has the given fencing token.

    The parameter `then` chooses whether the job fails, is requeued or becomes a dead letter.
    """
    job, then, token = given.number("job"), given.text("then"), given.number("token")
    if then not in _JOB_OUTCOMES or not token:
        raise UsageError(f"pass the job's token, and one of {', '.join(_JOB_OUTCOMES)} as `then`")
    await _do(
        connection, given.number("id"), "revoke", job, then, "revoked in the console", 0, token
    )
    return f"Job {job} {_JOB_OUTCOMES[then]}."


async def end_session(connection: Conversation, given: Parameters) -> str:
    """End a session. Raises ConditionFailed if its process then keeps what others wait for."""
    session = given.number("id")
    await _do(connection, DIRECTORY, "end_session", session)
    ended = connection.server.replica.multiplexer.sessions.find_holder(session)
    if ended is not None and not ended.outlasts_silence:
        return "The session has ended. Its locks are released when its timeout expires."
    deadline = anyio.current_time() + RELEASE_TIMEOUT_S
    while holder := await connection.ask("process_holder", session):
        if holder["is_silent"] or anyio.current_time() >= deadline:
            raise ConditionFailed(f"{describe_holder(holder)}: {remedy_for_holder(holder)}")
        await anyio.sleep(_POLL_S)
    return "The session has ended, and holds no locks."


async def revoke_lease(connection: Conversation, given: Parameters) -> str:
    """End a lease by its number."""
    await _do(connection, DIRECTORY, "revoke_lease", given.number("id"))
    return "The lease was revoked."


async def transfer_leader(connection: Conversation, given: Parameters) -> str:
    """Transfer Raft leadership to a member, and wait up to `TRANSFER_TIMEOUT_S` for it to lead."""
    wanted = given.number("id")
    if not wanted:
        raise UsageError("id is 0: name a member")
    await connection.ask("request_transfer", wanted)
    with anyio.move_on_after(TRANSFER_TIMEOUT_S):
        while connection.server.replica.raft.leader != wanted:  # noqa: ASYNC110 - there is no event
            await anyio.sleep(_POLL_S)
        return f"Member {wanted} leads."
    raise Unavailable(
        f"member {wanted} does not lead yet: it may be behind, or leadership has just been moved. "
        "Try again in a few seconds"
    )


ACTIONS = (
    break_lock,
    end_delay,
    evict,
    elect,
    revoke_job,
    end_session,
    revoke_lease,
    transfer_leader,
)
"""The console's actions. Each is served at /do/NAME, where NAME is the function's name."""


async def _do(connection: Conversation, resource: int, command: str, *arguments: object) -> None:
    with suppress(NotHeld, ResourceDeleted):
        if await connection.command(resource, command, *arguments):
            return
    raise ConditionFailed("it has already ended: nothing was changed")
