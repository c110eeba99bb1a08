"""The one error tree, and the one table that maps errors to wire codes.

Ground layer: imports nothing of the package and may be imported by every layer.

Each class says WHO is at fault and WHETHER THE OPERATION HAS CHANGED ANYTHING (`applied`): "no", so
it is safe to repeat; "maybe", so look before you repeat it; "yes", it took effect all the same. A
message names the thing, the value, and what to do.

    FolkmootError
      UsageError            you misused the library; never retried
      CommandError          a deterministic answer of a state machine, which refused the command
      Unavailable           certainly not applied; safe to retry
      OutcomeUnknown        sent, no answer: it may or may not have been applied
      SessionEnded          SessionExpired, SessionClosed
      GrantLost             LockLost, LeadershipLost, LeaseLost
      RemoteProtocolError   the peer's bytes were refused; that connection closes
      NotAMember            the cluster does not know this server, which stops
      StorageError          the server stops; StorageFull may also be the answer to a command, which
                            was refused so that it need not
"""

from __future__ import annotations

import copy
import math
import re
from collections.abc import Callable
from typing import Any, ClassVar, Literal, cast

from folkmoot.core.public_names import publish

Applied = Literal["no", "maybe", "yes"]

# Also matches an ID that was cut short or mistyped, but not a name such as "lease-7-production".
_LEASE_ID = re.compile(r"(?i)(lease-\d+-)(?:[0-9a-f]{8}\w*|\w{30,})")
# The secret of an access token, even if it was cut short. An image digest has the same form.
TOKEN_SECRET = re.compile(r"(?<!sha256):[0-9a-f]{48,}")


def without_secrets(text: str) -> str:
    """Return the text with the secret part of each lease ID and access token hidden."""
    text = TOKEN_SECRET.sub(":(hidden)", text)
    # A template string would import a module, which fails while the interpreter exits.
    return _LEASE_ID.sub(lambda found: f"{found[1]}(hidden)", text)


class FolkmootError(Exception):
    """Base class of all Folkmoot errors.

    Test `applied` rather than the class: `Map.delete_prefix`, `MultiMap.delete` and
    `Tree.create(parents=True)` can take several commands, and report `"maybe"` on any error after
    partial progress. Call them again to finish.
    """

    code: str = "error"
    """A stable identifier for the kind of error."""
    applied: Applied = "no"
    """Whether the operation took effect: `"no"` (safe to retry), `"maybe"` or `"yes"`."""
    hint: ClassVar[str] = ""

    def __str__(self) -> str:
        text = super().__str__()
        return f"{text} ({self.hint})" if self.hint else text


class UsageError(FolkmootError):
    """The library was called incorrectly. Nothing was sent."""

    code = "usage"

    def __init__(self, *args: object) -> None:
        # The message repeats a wrong argument, which may be a lease's ID.
        super().__init__(*(without_secrets(one) if type(one) is str else one for one in args))


class ClosedError(UsageError):
    """The cluster object, watch or grant is already closed."""

    code = "closed"


class WouldBlock(FolkmootError):
    """A non-blocking call could not succeed immediately. Nothing changed."""

    code = "would_block"
    retry_after: float | None = None
    """Seconds until a retry can succeed. Set by rate limiters, otherwise `None`."""


class RateLimited(WouldBlock):
    """A rate limiter has too few permits. None was used."""

    code = "rate_limited"
    retry_after: float = 0.0
    """Seconds until the permits are available."""
    allowance: Any
    """An `Allowance`, with the limiter's name, its limit, and the permits that remain."""

    @property
    def headers(self) -> dict[str, str]:
        """The HTTP headers for a 429 response: `Retry-After`, and those of `allowance`."""
        return {"Retry-After": str(math.ceil(self.retry_after)), **self.allowance.headers}


class ConfigError(UsageError):
    """A setting is unknown, has an invalid value or conflicts with another setting."""

    code = "config"


class TooLarge(UsageError):
    """A value, key, name or request exceeds its size limit. Nothing was sent."""

    code = "too_large"


class CommandError(FolkmootError):
    """A state machine rejected the command. Nothing changed.

    Args:
        message: A description of the problem.
        data: Details for the caller, as plain msgpack data. Available as `error.data`.
    """

    code = "command"

    def __init__(self, message: str, data: Any = None) -> None:
        super().__init__(message)
        self.data = data


class BadCommand(CommandError):
    """The resource does not support the operation, or its arguments are invalid."""

    code = "bad_command"


class ResourceTypeError(CommandError):
    """The name is already used by a resource of another type."""

    code = "resource_type"
    hint = "each name has one type: use it as that type, or choose another name"


class ResourceDeleted(CommandError):
    """The resource was deleted. Open it by name again to use a new one."""

    code = "resource_deleted"


class ResourceBroken(CommandError):
    """The resource's state machine failed on all servers, and the resource is unusable.

    The message gives the log entry, the cause, and the command that saves the resource's earlier
    state. Deleting the resource frees its name and discards that state.

    A resource becomes broken if its machine:

    * Raises anything but a `CommandError` from a command, or raises one after publishing,
      retaining, superseding or changing a deadline.
    * Raises from a callback such as `on_deadline`, `session_ended`, `cut_subscriptions`,
      `holds_grant` or `idle`, or from its constructor after the configuration was admitted.
    * Is interrupted in a command or callback, because it exceeded `machine_timeout_s`.
    * Gives results or events on which no majority of the members agrees.
    * Returns a result that is not plain data or is nested more than five levels.
    * Calls `retain` twice, outside a command, under `STATE`, or for more than 2²⁴ items.
    * Supersedes an item that it does not own, or uses a context after its call has returned.
    * Publishes a kind that is not a string, or a `keep=True` event too large for a session.

    Other failures of a machine have other results:

    * If one member's outcome differs from the majority's, that member stops. Restart it with the
      majority's code.
    * A server whose code fails on an entry that it has applied before refuses to start, and loses
      no data. Restart it with the previous code.
    * If `snapshot` or `remainder` raises, compaction is postponed. All members retry at one entry,
      and a failure there breaks the resource.
    * If `trim` raises, the entry is kept whole.
    * If a restore method raises, the server cannot start.
    * `MemoryError`, `OSError` and `KeyboardInterrupt` stop the server.
    """

    code = "resource_broken"


class ConditionFailed(CommandError):
    """A precondition, such as an expected version, was not met. Nothing changed."""

    code = "condition_failed"


class NotDone(CommandError):
    """This operation of a transaction had no effect, or another was rejected. Nothing changed."""

    code = "not_done"


class OutOfBounds(CommandError):
    """A counter value or list index is out of range. Nothing changed."""

    code = "out_of_bounds"


class Fenced(CommandError):
    """The grant passed as `fence=` has ended, so the write was rejected."""

    code = "fenced"


class LimitExceeded(CommandError):
    """A quota, or a limit on resources, waiters or items, was reached. Nothing changed."""

    code = "limit_exceeded"


class PermissionDenied(CommandError):
    """The client lacks permission, or its token was rejected. Nothing changed."""

    code = "permission_denied"


class ResultExpired(CommandError):
    """The answer to this sequence was acknowledged before, so it is gone.

    A protocol error of the client.
    """

    code = "result_expired"
    applied = "maybe"


class AnswerTooLarge(CommandError):
    """The operation was applied, but its result is too large to send."""

    code = "answer_too_large"
    applied = "yes"


class SequenceGap(CommandError):
    """A command arrived ahead of its turn; nothing changed.

    `data` is the sequence that is expected.
    """

    code = "sequence_gap"


class BarrierBroken(CommandError):
    """The barrier is broken, or was aborted or reset during the wait."""

    code = "barrier_broken"


class Deadlock(CommandError):
    """The request was rejected because it would complete a cycle of waiting holders.

    Release what the caller holds, then retry.
    """

    code = "deadlock"
    hint = "acquire several locks together with cluster.locks(...)"


class NotHeld(CommandError):
    """The operation requires a grant that the caller does not hold. Nothing changed."""

    code = "not_held"


class Unavailable(FolkmootError):
    """The cluster could not accept the operation. It was not applied and is safe to retry."""

    code = "unavailable"


class NotLeader(Unavailable):
    """The server is not the Raft leader."""

    code = "not_leader"


class NoLeader(Unavailable):
    """There is no known leader: an election is in progress or a quorum is unreachable."""

    code = "no_leader"


class Overloaded(Unavailable):
    """The capacity limit named in the message was reached. Back off and retry.

    When a cluster is overloaded, excess requests queue in the clients:

    * A write without a timeout waits, unless `client.outbox_max` operations are already queued.
    * Once a client's queue has been growing for two seconds, a write with a timeout waits a quarter
      of that timeout and then raises `Overloaded` without being sent. This lasts until the queue is
      empty. A single burst, or a fixed number of tasks that await their results, does not trigger
      it.
    * Before that point, or if the timeout is under a few tenths of a second, writes can raise
      `OperationTimeout` or `OutcomeUnknown` instead.
    * A write that times out or is cancelled while queued at the server is usually dropped there.
      Its outcome is still unknown to the caller.
    * A rejected release or withdrawal keeps its position and is resent after 50 ms. Sequential
      reads wait for it. A closing client does not resend, so a completed queue job may be delivered
      again.
    * Waiting for a lock does not count as overload. Neither does a slower disk or network, while a
      write takes less than about a quarter of the session timeout.
    """

    code = "overloaded"


class ConnectionLost(Unavailable):
    """No server could be reached. The message names the addresses that were tried."""

    code = "connection_lost"


class OutcomeUnknown(FolkmootError):
    """The operation was sent but no response arrived. It may or may not have been applied."""

    code = "outcome_unknown"
    applied = "maybe"


class SessionEnded(FolkmootError):
    """The session has ended, along with its grants and owned keys.

    The log entry that ends a session also releases what it held. For a session with thousands of
    resources, this takes a few more entries. A session that accumulates too many unread grants is
    ended early, but its grants are reassigned only after its timeout.

    A session that an operator ends raises the same errors as one that expires, such as
    `SessionExpired`, and their message gives the reason.
    """

    code = "session_ended"


class SessionExpired(SessionEnded):
    """The session expired, on the cluster or by the client's own deadline.

    The operation was not applied.

    After a long pause, such as a breakpoint, the next call uses a new session if the client held no
    grant or group membership.

    If the client held a grant from a bare `acquire()`, the next write without `fence=` raises this
    error. That is only a safety net, so pass `fence=` too. It stops one write, and only in the task
    or thread that called `acquire()`. It does not apply once `check()`, `held` or `lost` has
    reported the loss.
    """

    code = "session_expired"


class SessionClosed(SessionEnded):
    """The client closed the session; this operation was not applied."""

    code = "session_closed"


class GrantLost(FolkmootError):
    """A grant ended before the block that it guarded. Earlier writes may have been applied.

    Args:
        message: A description of the loss.
        cause: Why it ended, such as `"expired"`, `"closed"`, `"released"`, `"evicted"`,
            `"handed over"`, `"deleted"` or `"broken"`. Available as `error.cause`.
        index: The log index at which it ended, or 0 if unknown. Available as `error.index`.
    """

    code = "grant_lost"
    applied: Applied = "maybe"

    def __init__(self, message: str, *, cause: str = "", index: int = 0) -> None:
        super().__init__(message)
        self.cause = cause
        self.index = index


class LockLost(GrantLost):
    """The lock was lost before the guarded block ended."""

    code = "lock_lost"


class SemaphoreLost(GrantLost):
    """Permits were lost while held, or a resize made a waiting request impossible."""

    code = "semaphore_lost"


class TaskLost(GrantLost):
    """A queue item or scheduled run was lost while it was being processed."""

    code = "task_lost"


class LeadershipLost(GrantLost):
    """Leadership was lost, or a waiting candidate was removed."""

    code = "leadership_lost"


class LeaseLost(GrantLost):
    """The lease has expired or was revoked, and no longer owns anything."""

    code = "lease_lost"


class OperationTimeout(FolkmootError, TimeoutError):
    """The timeout expired and the operation was not applied.

    A write that times out after it was sent raises `OutcomeUnknown` instead.
    """

    code = "timeout"


class LockTimeout(OperationTimeout):
    """The lock was not granted in time; the waiter has been withdrawn."""

    code = "lock_timeout"


class SemaphoreTimeout(OperationTimeout):
    """The permits were not granted in time; the waiter has been withdrawn."""

    code = "semaphore_timeout"


class TaskTimeout(OperationTimeout):
    """No queue item arrived in time; the request has been withdrawn."""

    code = "task_timeout"


class ElectionTimeout(OperationTimeout):
    """Leadership was not won in time; the candidacy has been withdrawn."""

    code = "election_timeout"


class RemoteProtocolError(FolkmootError):
    """The peer sent invalid data, or has the wrong protocol version or cluster ID.

    The connection is closed.
    """

    code = "protocol"


class OtherCluster(RemoteProtocolError):
    """The server belongs to a different cluster than the client expects.

    If a whole cluster is rolled back, a running client ends with this error when it finds the log
    shorter than it has seen, or its own session without writes that were acknowledged. It cannot
    notice a rollback that shows neither.
    """

    code = "other_cluster"


class NotAMember(FolkmootError):
    """This server is no member of the cluster that its members belong to, so it stops.

    It was removed, or its data directory is not the one that they know.
    """

    code = "not_a_member"


class StorageError(FolkmootError):
    """The data directory cannot be used safely; the server stops."""

    code = "storage"


class StorageCorrupt(StorageError):
    """Stored data failed verification. Nothing was truncated or repaired.

    The message gives the file and offset.
    """

    code = "storage_corrupt"


class ReplayMismatch(StorageError):
    """A custom machine's new code would change what earlier commands did, so it cannot start.

    The data is unchanged, and the previous code still opens it. The message names the command or
    resource, and the remedies.
    """

    code = "folkmoot.replay_mismatch"  # the prefix leaves the plain name to custom machines
    index: int | None = None
    """The log index of the difference, or `None` if another process ran the replay."""


class StorageFull(StorageError):
    """A server is out of disk space or memory, or nearly so. A rejected command is not applied.

    After a rejected command, the session, reads and commands that free space continue to work. The
    message names the server and what it lacks.

    Retrying a rejected write does not grow the log. While disk space is low, deletes are slowed so
    that compaction keeps up, to no less than 8 KiB/s with the default segment size. A single burst
    of writes that could not be compacted is refused, even above the reserve.

    If other programs fill the disks, the affected members still store heartbeats, and deletes with
    up to 1 KiB of arguments, such as by position or prefix. Once the log has no space at all,
    nothing commits until you free some. A server stops only if another program takes the space in
    the moment between its check and its write, or fills a copy-on-write file system such as Btrfs.
    Closing an embedded cluster then raises this error with `applied == "maybe"`.

    Available memory is the lowest of what the host, its cgroups (counting cached files as free)
    and `ulimit -v` allow.
    """

    code = "storage_full"


class DirectoryLocked(StorageError):
    """Another process, named in the message, is using the data directory."""

    code = "directory_locked"


PASSING = (SessionExpired, OutcomeUnknown, Unavailable, StorageFull)
"""What the cluster gets over. Whatever runs for ever (`run`, a worker) pauses, and asks again."""


def _tree(root: type[FolkmootError]) -> list[type[FolkmootError]]:
    return [root] + [found for child in root.__subclasses__() for found in _tree(child)]


BY_CODE: dict[str, type[FolkmootError]] = {error.code: error for error in _tree(FolkmootError)}
"""Wire code -> class. Codes are unique (checked below) and never change their meaning."""

assert len(BY_CODE) == len(_tree(FolkmootError)), "two errors share a wire code"

LEASE_LOST_CODE = "folkmoot.lease_lost"
"""LeaseLost on the wire. Custom machines may already use "lease_lost" for errors of their own."""
BY_CODE[LEASE_LOST_CODE] = BY_CODE.pop(LeaseLost.code)


def partly_done(error: FolkmootError, done: str) -> FolkmootError:
    """Return the error for a method of several commands that has failed after it had `done` some.

    It says "maybe", since "yes" would say that all was done. It is a copy, as one error may be the
    answer to many calls.
    """
    partly = copy.copy(error)
    partly.args = (f"{Exception.__str__(error)}; before that, {done}",)
    partly.applied = "maybe"
    return partly


_OF_SERVERS = (SequenceGap, ResultExpired, ResourceDeleted, ResourceBroken, AnswerTooLarge)
"""Command errors by which servers speak of a session, a resource or an answer."""
_CODE_MAX = 64
"""Characters of a machine's own code."""


def by_machine(error: CommandError) -> CommandError:
    """Return what a machine's refusal is answered with: it never speaks for the servers.

    Some codes are acted upon: the session has ended, the resource was deleted, send it again. A
    machine that uses one of them is answered with a plain CommandError, which has it in its text.
    """
    try:
        # A machine may raise one exception again and again. Each time its traceback would grow, and
        # keep what the frames of it hold.
        error.__traceback__ = None
        found, data = cast("Any", error.code), getattr(error, "data", None)
    except BaseException as failure:  # noqa: BLE001 - they may be properties of a class of its own
        name = type(error).__name__
        return CommandError(f"{name}, whose code or data raised {type(failure).__name__}")
    code = found if type(found) is str else type(found).__name__
    kind = BY_CODE.get(code, CommandError)
    is_free = issubclass(kind, CommandError) and kind not in _OF_SERVERS
    if is_free and code is found and code.isascii() and len(code) <= _CODE_MAX:
        return error
    return CommandError(f"{text_of(error, Exception.__str__)} [{code}]", data)


SERVERS_OWN = (MemoryError, OSError, KeyboardInterrupt)
"""Errors of a machine that can come up on one server and not on another, for the same entry."""


def text_of(error: BaseException, say: Callable[[BaseException], str] = str) -> str:
    """Return what an exception says. One that is not ours may fail even at that."""
    try:
        return say(error)
    except BaseException as failure:  # noqa: BLE001 - whatever it is, it is not to end the server
        return f"{type(error).__name__}, whose text raised {type(failure).__name__}"


def lease_refused(message: str, cause: str = "expired", index: int = 0) -> LeaseLost:
    """Return LeaseLost for an operation that was not applied, rather than for a block."""
    error = LeaseLost(message, cause=cause, index=index)
    error.applied = "no"
    return error


def from_wire(code: str, message: str, data: object = None) -> FolkmootError:
    """Build the error that a server sent.

    A code that is not known here, of a user's own machine or of a newer server, stands in `code` of
    a CommandError.
    """
    kind = BY_CODE.get(code)
    if kind is None:
        error = CommandError(f"{message} [{code}]", data)
        error.code = code
        return error
    if issubclass(kind, CommandError):
        return kind(message, data)
    if kind is LeaseLost:
        return lease_refused(message)
    return kind(message)


publish(globals())
