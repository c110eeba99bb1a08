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
      GrantLost             LockLost, LeadershipLost
      RemoteProtocolError   the peer's bytes were refused; that connection closes
      NotAMember            the cluster does not know this server, which stops
      StorageError          the server stops; StorageFull may also be the answer to a command, which
                            was refused so that it need not
"""

from __future__ import annotations

import copy
from collections.abc import Callable
from typing import Any, ClassVar, Literal, cast

Applied = Literal["no", "maybe", "yes"]


class FolkmootError(Exception):
    """Base of every error that the package raises on purpose."""

    code: str = "error"
    applied: Applied = "no"
    """Whether the operation has changed anything. Its class says it, but for `partly_done`."""
    hint: ClassVar[str] = ""

    def __str__(self) -> str:
        text = super().__str__()
        return f"{text} ({self.hint})" if self.hint else text


class UsageError(FolkmootError):
    """The caller misused the library. Nothing was sent."""

    code = "usage"


class ClosedError(UsageError):
    """The cluster object (or the watch, or the grant) was closed before this call."""

    code = "closed"


class WouldBlock(FolkmootError):
    """A `*_nowait` call could not be satisfied at once. Nothing changed."""

    code = "would_block"
    retry_after: float | None = None
    """So many seconds later it can be, if that is known: a rate limiter says it."""


class ConfigError(UsageError):
    """A configuration value is unknown, of the wrong type, out of bounds or contradicts another."""

    code = "config"


class TooLarge(UsageError):
    """A value, key, name or frame is over its limit. Refused before anything was sent."""

    code = "too_large"


class CommandError(FolkmootError):
    """A state machine's deterministic answer: the command was refused, and changed nothing.

    `code` is stable and travels on the wire; `data` is plain msgpack data that goes with it.
    """

    code = "command"

    def __init__(self, message: str, data: Any = None) -> None:
        super().__init__(message)
        self.data = data


class BadCommand(CommandError):
    """The operation is not known to this resource's type, or its arguments are malformed."""

    code = "bad_command"


class ResourceTypeError(CommandError):
    """The name exists with another type. The message names both types."""

    code = "resource_type"
    hint = "each name has one type: use it as that type, or take another name"


class ResourceDeleted(CommandError):
    """The resource was deleted (and perhaps made anew: open it by name to use the new one)."""

    code = "resource_deleted"


class ResourceBroken(CommandError):
    """The resource's machine failed, on all servers alike: nothing can be done with it any more.

    The message says at which entry and how. Delete the resource to use its name again.
    """

    code = "resource_broken"


class ConditionFailed(CommandError):
    """A condition of the command (version, value, absence) did not hold; nothing changed."""

    code = "condition_failed"


class NotDone(CommandError):
    """Another command that was to be done together with this one was refused; nothing changed."""

    code = "not_done"


class OutOfBounds(CommandError):
    """The result would leave the resource's bounds; nothing changed."""

    code = "out_of_bounds"


class Fenced(CommandError):
    """The write named a grant that has ended; nothing changed."""

    code = "fenced"


class LimitExceeded(CommandError):
    """A replicated limit (resources, waiters, items) or a quota is reached; nothing changed."""

    code = "limit_exceeded"


class PermissionDenied(CommandError):
    """This client lacks the right, or its token is not accepted; nothing changed."""

    code = "permission_denied"


class ResultExpired(CommandError):
    """The answer to this sequence was acknowledged before, so it is gone.

    A protocol error of the client.
    """

    code = "result_expired"
    applied = "maybe"


class AnswerTooLarge(CommandError):
    """The operation was done, a command took effect, but its answer is too large to be sent."""

    code = "answer_too_large"
    applied = "yes"


class SequenceGap(CommandError):
    """A command arrived ahead of its turn; nothing changed.

    `data` is the sequence that is expected.
    """

    code = "sequence_gap"


class BarrierBroken(CommandError):
    """The barrier was aborted or reset while this waited, or is broken; nothing changed."""

    code = "barrier_broken"


class Deadlock(CommandError):
    """The grant would never have come: others wait for what this task holds. It is not waited for.

    Leave the body of what is held, and begin again.
    """

    code = "deadlock"
    hint = "to take several locks at once is safe: cluster.locks(...)"


class NotHeld(CommandError):
    """Release, resign or proclaim by a client that does not hold the grant; nothing changed."""

    code = "not_held"


class Unavailable(FolkmootError):
    """The cluster could not take the operation. It was certainly not applied; retrying is safe."""

    code = "unavailable"


class NotLeader(Unavailable):
    """This server does not lead."""

    code = "not_leader"


class NoLeader(Unavailable):
    """No leader is known: an election is under way or a majority is unreachable."""

    code = "no_leader"


class Overloaded(Unavailable):
    """A named limit is reached; the message says which. Slow down and try again."""

    code = "overloaded"


class ConnectionLost(Unavailable):
    """No server could be reached. The message names the addresses that were tried."""

    code = "connection_lost"


class OutcomeUnknown(FolkmootError):
    """Sent, and no answer will come: the operation may or may not have been applied."""

    code = "outcome_unknown"
    applied = "maybe"


class SessionEnded(FolkmootError):
    """The session is gone, and everything that it owned with it."""

    code = "session_ended"


class SessionExpired(SessionEnded):
    """The cluster (or the conservative local deadline) ended the session.

    This operation was not applied.
    """

    code = "session_expired"


class SessionClosed(SessionEnded):
    """The client closed the session; this operation was not applied."""

    code = "session_closed"


class GrantLost(FolkmootError):
    """A grant ended before the guarded code did. The guarded code was cancelled.

    `cause` says why ("expired", "closed", "released", "evicted", "handed over", "deleted",
    "broken"), `index` is
    the log index that ended the grant where it is known, else 0. Work that the body sent before may
    have been applied.
    """

    code = "grant_lost"
    applied = "maybe"

    def __init__(self, message: str, *, cause: str = "", index: int = 0) -> None:
        super().__init__(message)
        self.cause = cause
        self.index = index


class LockLost(GrantLost):
    """The lock was lost while the body ran."""

    code = "lock_lost"


class SemaphoreLost(GrantLost):
    """Permits of a semaphore were lost while the body ran."""

    code = "semaphore_lost"


class TaskLost(GrantLost):
    """An item of a queue was lost while the body worked on it: another worker gets it."""

    code = "task_lost"


class LeadershipLost(GrantLost):
    """The leadership was lost while the body ran."""

    code = "leadership_lost"


class OperationTimeout(FolkmootError, TimeoutError):
    """The caller's `timeout=` ran out before the operation was sent; it was not applied."""

    code = "timeout"


class LockTimeout(OperationTimeout):
    """The lock was not granted in time; the waiter has been withdrawn."""

    code = "lock_timeout"


class SemaphoreTimeout(OperationTimeout):
    """The permits were not granted in time; the waiter has been withdrawn."""

    code = "semaphore_timeout"


class TaskTimeout(OperationTimeout):
    """No item of the queue came in time; the wait has been withdrawn."""

    code = "task_timeout"


class ElectionTimeout(OperationTimeout):
    """Leadership was not won in time; the candidacy has been withdrawn."""

    code = "election_timeout"


class RemoteProtocolError(FolkmootError):
    """The peer's bytes were refused (malformed, too large, unknown version, wrong cluster).

    The connection closes.
    """

    code = "protocol"


class OtherCluster(RemoteProtocolError):
    """A server belongs to another cluster than its client."""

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
    """Durable bytes do not verify. The message names file and offset.

    Nothing was cut or repaired.
    """

    code = "storage_corrupt"


class StorageFull(StorageError):
    """The disk is full, or disk or memory so nearly that the command was refused; not applied.

    A command that is refused leaves everything as it was: the session lives, reads go on, and so do
    commands that free something. The message names the server and
    which of the two it is. A server that a full disk stopped
    has acknowledged nothing that was not durable.
    """

    code = "storage_full"


class DirectoryLocked(StorageError):
    """Another process has this data directory open; the message says which."""

    code = "directory_locked"


PASSING = (SessionExpired, OutcomeUnknown, Unavailable, StorageFull)
"""What the cluster gets over. Whatever runs for ever (`run`, a worker) pauses, and asks again."""


def _tree(root: type[FolkmootError]) -> list[type[FolkmootError]]:
    return [root] + [found for child in root.__subclasses__() for found in _tree(child)]


BY_CODE: dict[str, type[FolkmootError]] = {error.code: error for error in _tree(FolkmootError)}
"""Wire code -> class. Codes are unique (checked below) and never change their meaning."""

assert len(BY_CODE) == len(_tree(FolkmootError)), "two errors share a wire code"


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
    return kind(message)
