"""Exit codes, and the mapping from an error to a message, a hint and an exit code.

All commands use this mapping, and docs/command-line.md documents it. Codes from 64 to 78 follow
sysexits.h, and codes from 126 follow the shell's conventions.
"""

from __future__ import annotations

import enum
import errno
from collections.abc import Iterator
from typing import NamedTuple

from folkmoot.core import errors
from folkmoot.core.diagnostics.obstacles import Obstacle, obstacle_of


class ExitCode(enum.IntEnum):
    """The exit code of a command."""

    OK = 0
    REFUSED = 1
    """The cluster answered no: the key is absent, a condition did not hold, the resource is of
    another type."""
    USAGE = 2
    """The command line, the environment or the configuration file is wrong. Nothing was sent."""
    UNAVAILABLE = 69
    """No server was reached, there is no leader, or the cluster is overloaded. Nothing was applied,
    so it is safe to retry.
    """
    INTERNAL = 70
    """A bug in this program or in a state machine. A state machine's bug either stops the server at
    the failing log entry, or produces a result that cannot be sent.
    """
    CANNOT_START = 73
    """The server cannot start: its address is in use, or another process has its data directory; or
    it was removed from its cluster, or belongs to another one."""
    STORAGE = 74
    """The disk failed or holds damaged data, and the server stopped; or a write was refused because
    the cluster is low on disk space."""
    NOT_GRANTED = 75
    """The lock, the leadership or the permits were not granted in time; the command was not run."""
    PROTOCOL = 76
    """The server does not speak this protocol version, or belongs to another cluster."""
    DENIED = 77
    """This client lacks the right, or its token is not accepted. Nothing was applied."""
    GRANT_LOST = 79
    """The lock or the leadership was lost while the command ran; the command was stopped."""
    OUTCOME_UNKNOWN = 80
    """The request got no response, so it was applied once or not at all. Also used when a command
    fails after it has made a change.
    """
    NOT_EXECUTABLE = 126
    NOT_FOUND = 127
    INTERRUPTED = 130


class CannotStart(errors.FolkmootError):
    """The server cannot start, because something that its configuration needs is unavailable."""

    code = "cannot_start"


class Absent(errors.FolkmootError):
    """There is no key or resource of that name."""

    code = "absent"


class StillHeld(errors.FolkmootError):
    """A session has ended, but its process keeps its grants."""

    code = "still_held"


class NoSession(errors.ConnectionLost):
    """No session was opened in time. Servers may be reachable, but lack a quorum, for example."""


class NotFound(errors.FolkmootError):
    """There is no such program to run."""

    code = "command_not_found"


class NotExecutable(errors.FolkmootError):
    """The program to run is there, but it cannot be run."""

    code = "command_not_executable"


class TooLong(NotExecutable):
    """The program's arguments or environment exceed the operating system's size limit."""


class ServerDied(errors.FolkmootError):
    """A server process exited unexpectedly. The message includes its last lines of output."""

    code = "server_died"


_DISK = {errno.ENOSPC, errno.EDQUOT, errno.EIO}
"""The error numbers that indicate a full or failing disk."""


class Failure(NamedTuple):
    """An error as the user sees it."""

    exit_code: int
    code: str
    """The stable identifier of the error, as in `folkmoot.core.errors`."""
    message: str
    hint: str
    applied: str
    """Whether the operation has changed anything: "no", "maybe" or "yes"."""


_NOTHING_APPLIED = (ExitCode.UNAVAILABLE, ExitCode.NOT_GRANTED, ExitCode.DENIED)
"""The exit codes that promise that nothing has changed."""
_CHECK_STATE = "check the state before you retry"
_CHECK_URL = (
    "check that the cluster is running and that --url or FOLKMOOT_URL is correct; `folkmoot up` "
    "starts a local cluster"
)
_SHARED_SERVER = "its server runs while a process has it open, and logs to .shared/server.log"
_HINT_BY_OBSTACLE = {
    Obstacle.OTHER_RELEASE: (
        "the servers run another release: use the CLI of that release, and see docs/upgrading.md"
    ),
    Obstacle.SESSION_LIMIT: (
        "`folkmoot status --sessions` lists the sessions, and `folkmoot session end ID` ends one"
    ),
    Obstacle.PLAINTEXT: (
        "`folkmoot certs issue client NAME` creates a certificate; see docs/security.md"
    ),
    Obstacle.PEER_PORT: "use the server's client address in --url or FOLKMOOT_URL",
    Obstacle.SERVER_EXPIRED: (
        "renew the server's certificate, or correct the clock; see docs/security.md"
    ),
    Obstacle.TLS_FAILED: (
        "client and server must both use TLS, with the same CA; see docs/security.md"
    ),
}

# The first match wins, so each class must precede its base classes.
_TABLE: tuple[tuple[type[errors.FolkmootError], ExitCode, str], ...] = (
    (
        NoSession,
        ExitCode.UNAVAILABLE,
        f"{_CHECK_URL}; `folkmoot status` shows which members are up",
    ),
    (errors.ConnectionLost, ExitCode.UNAVAILABLE, _CHECK_URL),
    (errors.NoLeader, ExitCode.UNAVAILABLE, "`folkmoot status` shows which members are up"),
    (errors.Overloaded, ExitCode.UNAVAILABLE, "nothing was applied: try again later"),
    (errors.Unavailable, ExitCode.UNAVAILABLE, "nothing was applied: it is safe to try again"),
    (
        errors.LockTimeout,
        ExitCode.NOT_GRANTED,
        "`folkmoot inspect NAME` shows the holder and waiters",
    ),
    (
        errors.SemaphoreTimeout,
        ExitCode.NOT_GRANTED,
        "`folkmoot inspect NAME` shows the permit holders and waiters",
    ),
    (errors.RateLimited, ExitCode.NOT_GRANTED, "no permit was used: pass --wait to wait for them"),
    (
        errors.TaskTimeout,
        ExitCode.NOT_GRANTED,
        "`folkmoot inspect NAME` shows the state of the queue",
    ),
    (
        errors.ElectionTimeout,
        ExitCode.NOT_GRANTED,
        "`folkmoot inspect NAME` shows the current leader",
    ),
    (errors.OperationTimeout, ExitCode.UNAVAILABLE, "`folkmoot status` shows which members are up"),
    (errors.GrantLost, ExitCode.GRANT_LOST, ""),
    (errors.SessionEnded, ExitCode.UNAVAILABLE, "nothing was applied: it is safe to try again"),
    (
        errors.OutcomeUnknown,
        ExitCode.OUTCOME_UNKNOWN,
        "it was applied once or not at all: check the state before you retry",
    ),
    (errors.ResourceTypeError, ExitCode.REFUSED, "`folkmoot ls` shows the type of each name"),
    (errors.PermissionDenied, ExitCode.DENIED, ""),
    (errors.AnswerTooLarge, ExitCode.INTERNAL, ""),
    (errors.ResultExpired, ExitCode.INTERNAL, ""),
    (errors.CommandError, ExitCode.REFUSED, ""),
    (errors.OtherCluster, ExitCode.PROTOCOL, ""),
    (
        errors.RemoteProtocolError,
        ExitCode.PROTOCOL,
        "check that this is the client address of a Folkmoot server",
    ),
    (errors.DirectoryLocked, ExitCode.CANNOT_START, ""),
    (errors.NotAMember, ExitCode.CANNOT_START, ""),
    (CannotStart, ExitCode.CANNOT_START, ""),
    (NotFound, ExitCode.NOT_FOUND, ""),
    (NotExecutable, ExitCode.NOT_EXECUTABLE, ""),
    (
        errors.StorageFull,
        ExitCode.STORAGE,
        "`folkmoot status` shows each server's free space",
    ),
    (errors.ReplayMismatch, ExitCode.INTERNAL, ""),
    (errors.StorageError, ExitCode.STORAGE, ""),
    (errors.UsageError, ExitCode.USAGE, ""),
    (errors.FolkmootError, ExitCode.REFUSED, ""),
)


def leaves(error: BaseException) -> Iterator[BaseException]:
    """Yield the individual exceptions, flattening any nested exception groups."""
    if isinstance(error, BaseExceptionGroup):
        for inner in error.exceptions:
            yield from leaves(inner)
    else:
        yield error


def after_change(failure: Failure, applied: errors.Applied) -> Failure:
    """Adjust a failure if the command had already applied all or part of its change.

    The original exit code and hint could imply that nothing changed, and that a retry is safe.
    """
    if applied == "no":
        return failure
    done = "the change was made" if applied == "yes" else "a part of the change was made"
    return failure._replace(
        exit_code=ExitCode.OUTCOME_UNKNOWN,
        message=f"{failure.message}; before that, {done}",
        hint=_CHECK_STATE,
        applied=applied,
    )


def _hint_for_cause(error: errors.FolkmootError, exit_code: ExitCode, *, is_shared: bool) -> str:
    """Return advice for a known cause of a failed connection, or an empty string."""
    if exit_code not in (ExitCode.UNAVAILABLE, ExitCode.PROTOCOL):
        return ""
    if obstacle := obstacle_of(error):
        return _HINT_BY_OBSTACLE[obstacle]
    has_answered = isinstance(error, errors.Overloaded | errors.SessionEnded | errors.OtherCluster)
    return _SHARED_SERVER if is_shared and not has_answered else ""


def failure_of(error: BaseException, *, is_shared: bool = False) -> Failure | None:
    """Describe an expected error, or return None for an exception that indicates a bug in the CLI.

    In an exception group, the first `FolkmootError` is reported, because the other exceptions are
    usually its consequences. `is_shared` says that the command's URL is a `shared://` one.
    """
    found = list(leaves(error))
    for leaf in found:
        if isinstance(leaf, errors.FolkmootError):
            for kind, exit_code, hint in _TABLE:
                if isinstance(leaf, kind):
                    message = Exception.__str__(leaf)
                    if leaf.applied == "maybe" and exit_code in _NOTHING_APPLIED:
                        code = ExitCode.OUTCOME_UNKNOWN
                        return Failure(code, leaf.code, message, _CHECK_STATE, leaf.applied)
                    own = _hint_for_cause(leaf, exit_code, is_shared=is_shared) or leaf.hint
                    return Failure(exit_code, leaf.code, message, own or hint, leaf.applied)
    for leaf in found:
        # Match the class by name, because its module is slow to import.
        if any(kind.__name__ == "MachineFault" for kind in type(leaf).__mro__):
            return Failure(ExitCode.INTERNAL, "machine_fault", str(leaf), "", "maybe")
        if isinstance(leaf, OSError) and not isinstance(leaf, BrokenPipeError):
            where = f"{leaf.filename}: " if leaf.filename else ""
            message = f"{where}{leaf.strerror or leaf}"
            exit_code = ExitCode.STORAGE if leaf.errno in _DISK else ExitCode.CANNOT_START
            return Failure(exit_code, "os", message, "", "no")
    return None
