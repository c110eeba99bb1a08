"""The blocking handle for a resource of a custom state machine."""

from __future__ import annotations

from typing import Any, TypeVar, TypeVarTuple, Unpack, overload

from folkmoot.core.client import resource
from folkmoot.core.client.resource import Fence, Operation
from folkmoot.core.types import Consistency, Duration
from folkmoot.sync.lease import Lease, async_lease
from folkmoot.sync.proxy import Proxy

R = TypeVar("R")
Args = TypeVarTuple("Args")


class ResourceHandle(Proxy[resource.ResourceHandle]):
    """A handle for calling a state machine's commands and queries. See `Cluster.resource()`."""

    @overload
    def command(
        self,
        operation: Operation[Unpack[Args], R],
        *args: Unpack[Args],
        timeout: Duration | None = None,
        fence: Fence | tuple[int, int] | None = None,
        lease: Lease | None = None,
    ) -> R: ...
    @overload
    def command(
        self,
        operation: str,
        *args: object,
        timeout: Duration | None = None,
        fence: Fence | tuple[int, int] | None = None,
        lease: Lease | None = None,
    ) -> Any: ...
    def command(  # type: ignore[misc]  # mypy does not match *Args with Any
        self,
        operation: Any,
        *args: Any,
        timeout: Duration | None = None,
        fence: Fence | tuple[int, int] | None = None,
        lease: Lease | None = None,
    ) -> Any:
        """Run a command. Without `timeout` or the client's `operation_timeout_s`, it waits for as
        long as the session lasts.

        Args:
            operation: The machine's method, or its name.
            *args: The operation's arguments, as plain data.
            timeout: Seconds to wait for the response. `None` uses `operation_timeout_s`.
            fence: A grant that must still be held when the command is applied.
            lease: Act for this lease: the machine sees its number as `context.session`.

        Returns:
            The command's result.

        Raises:
            CommandError: The machine rejected the command.
            OperationTimeout: The timeout expired before the command was sent.
            OutcomeUnknown: The command was sent, but the timeout or session expired first.
            SessionExpired: The session expired and the command was not applied.
        """
        return self._run(
            lambda: self._async.command(
                operation, *args, timeout=timeout, fence=fence, lease=async_lease(lease)
            )
        )

    @overload
    def query(
        self,
        operation: Operation[Unpack[Args], R],
        *args: Unpack[Args],
        consistency: Consistency | str = Consistency.LINEARIZABLE,
        at_least: int = 0,
        timeout: Duration | None = None,
    ) -> tuple[R, int]: ...
    @overload
    def query(
        self,
        operation: str,
        *args: object,
        consistency: Consistency | str = Consistency.LINEARIZABLE,
        at_least: int = 0,
        timeout: Duration | None = None,
    ) -> tuple[Any, int]: ...
    def query(  # type: ignore[misc]  # mypy does not match *Args with Any
        self,
        operation: Any,
        *args: Any,
        consistency: Consistency | str = Consistency.LINEARIZABLE,
        at_least: int = 0,
        timeout: Duration | None = None,
    ) -> tuple[Any, int]:
        """Run a read-only query.

        Args:
            operation: The machine's method, or its name.
            *args: The operation's arguments, as plain data.
            consistency: The consistency level.
            at_least: The oldest revision that the result may reflect.
            timeout: Seconds to wait for the response. `None` uses `operation_timeout_s`.

        Returns:
            The result and the log index at which it was evaluated.

        Raises:
            CommandError: The machine rejected the query.
            OperationTimeout: The timeout expired.
        """
        return self._run(
            lambda: self._async.query(
                operation, *args, consistency=consistency, at_least=at_least, timeout=timeout
            )
        )
