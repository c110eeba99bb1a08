"""Requests each member's status directly, and merges the responses into a `ClusterView`.

This works on an unhealthy cluster: it needs neither a session nor a leader, and an unreachable
member is reported as down.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, suppress
from typing import Any, TypeVar

import anyio

from folkmoot.cli.common.options import Options
from folkmoot.cli.common.server_questions import (
    ANYONE,
    Conversation,
    Expected,
    conversation,
    no_answer,
)
from folkmoot.client.url import addresses_of, shared_path
from folkmoot.core.diagnostics.obstacles import Obstacle, obstacle_of, with_obstacle
from folkmoot.core.errors import (
    ConfigError,
    ConnectionLost,
    FolkmootError,
    OtherCluster,
    Overloaded,
    PermissionDenied,
    RemoteProtocolError,
    StorageError,
)
from folkmoot.server.conversation import Dropped
from folkmoot.server.reports.members import ClusterView, MemberView, merge, newness

STATUS_TIMEOUT_S = 2.0
"""Without --timeout, how long a member has to respond before it counts as down."""
_RETRY_S = 0.25
_UNREPEATABLE = frozenset({"transfer_leader", "remove_member", "promote_member", "demote_member"})
"""The operations whose repetition could fail because the first attempt has succeeded."""
_EVICTION_RETRIES = 8
"""How often a request is repeated if the server closes its connection. A server that clients are
flooding can evict a connection before HELLO shows that it is an operator's.
"""
_T = TypeVar("_T")


class Unanswered(ConnectionLost):
    """No server has reported its status."""

    causes: Sequence[FolkmootError] = ()
    """The error of each address."""

    @property
    def is_refused(self) -> bool:
        """Whether a server is listening, and has rejected the caller."""
        return any(
            isinstance(one, Dropped | RemoteProtocolError)
            or obstacle_of(one) is Obstacle.TLS_FAILED
            for one in self.causes
        )

    @property
    def has_expired_server(self) -> bool:
        """Whether the caller has rejected a server, because the server's certificate expired."""
        return Obstacle.SERVER_EXPIRED in map(obstacle_of, self.causes)


async def ask(
    address: str, operation: str, *arguments: object, timeout_s: float, who: Expected = ANYONE
) -> Any:
    """Send an admin request to the server at `address`, which must match `who`.

    Returns the result, or raises the error that the server sent. Raises ConnectionLost with the
    address if the connection fails, and RemoteProtocolError if the peer is not a Folkmoot server.
    """

    async def once() -> object:
        async with conversation(address, timeout_s=timeout_s, who=who) as connection:
            return await connection.ask(operation, *arguments)

    async def attempt() -> object:
        try:
            with anyio.fail_after(timeout_s):
                for _ in range(0 if operation in _UNREPEATABLE else _EVICTION_RETRIES):
                    with suppress(Dropped, Overloaded):
                        return await once()
                return await once()
        except TimeoutError:
            raise no_answer(address, timeout_s) from None

    return await (attempt() if operation in _UNREPEATABLE else across_servers(address, attempt))


async def across_servers(address: str, attempt: Callable[[], Awaitable[_T]]) -> _T:
    """Run `attempt`. On `shared://`, run it again if the server changes meanwhile.

    That is routine there: a background server exits with the service or container that started it.
    """
    if (root := shared_path(address)) is None:
        return await attempt()
    from folkmoot.cli.common import shared_directory

    return await shared_directory.repeat_on_next_server(root, attempt)


async def ask_member(
    member: MemberView, operation: str, *arguments: object, timeout_s: float, or_any: bool = False
) -> Any:
    """Send an admin request to a member that `look` found, after verifying its identity.

    With `or_any`, any member of the same cluster may respond, as happens behind a load balancer.
    """
    address = member.address_from_here
    who = Expected(member.cluster_id, 0 if or_any else member.node_id)
    return await ask(address, operation, *arguments, timeout_s=timeout_s, who=who)


def best_informed(view: ClusterView, timeout_s: float) -> AbstractAsyncContextManager[Conversation]:
    """Open a conversation with the leader, or else with the member that has applied the most."""
    member = _best_informed(view)
    who = Expected(member.cluster_id)
    return conversation(member.address_from_here, timeout_s=timeout_s, who=who)


async def ask_best_informed(
    view: ClusterView, timeout_s: float, questions: Callable[[Conversation], Awaitable[_T]]
) -> _T:
    """Call `questions` with a connection from `best_informed`, and return its result.

    The call is repeated if the server of a `shared://` directory is replaced meanwhile.
    """

    async def attempt() -> _T:
        async with best_informed(view, timeout_s) as connection:
            return await questions(connection)

    return await across_servers(_best_informed(view).address_from_here, attempt)


def _best_informed(view: ClusterView) -> MemberView:
    view.check_joined()
    return view.leader or max(
        view.members, key=lambda one: one.status["applied_index"] if one.status else -1
    )


async def look(addresses: Sequence[str], *, timeout_s: float) -> ClusterView:
    """Request every member's status, using the member list of the most up-to-date server.

    Raises Unanswered naming every address when none answers.
    """
    answers = await _ask_all(addresses, timeout_s)
    known = [answer for answer in answers.values() if isinstance(answer, Mapping)]
    if not known:
        for answer in answers.values():
            if isinstance(answer, ConfigError | PermissionDenied | StorageError):  # permanent
                raise answer
        error = Unanswered("no server answers: " + "; ".join(map(str, answers.values())))
        error.causes = [one for one in answers.values() if isinstance(one, FolkmootError)]
        raise with_obstacle(error, max(map(obstacle_of, error.causes), default=Obstacle.NONE))
    _check_one_cluster(answers)
    newest = max(known, key=_authority)
    while others := {str(member["client_address"]) for member in newest["members"]} - {*answers}:
        answers |= await _ask_all(sorted(others), timeout_s)
        known = [answer for answer in answers.values() if isinstance(answer, Mapping)]
        newest = max([one for one in known if not _is_foreign(one, newest)], key=_authority)
    ours = [(address, one) for address, one in answers.items() if not _is_foreign(one, newest)]
    return merge(newest["members"], ours)


async def survey(options: Options, default_s: float = STATUS_TIMEOUT_S) -> ClusterView:
    """Ask all members of the cluster at --url. Each has --timeout, or `default_s`, to respond."""
    return await look(addresses_of(options.url), timeout_s=options.timeout_or(default_s))


async def find_leader(options: Options, default_s: float = STATUS_TIMEOUT_S) -> ClusterView:
    """Like `survey`, but wait longer than `default_s` only while no leader has responded.

    Otherwise one unresponsive member would use up a command's whole --timeout.
    """
    outcomes: list[ClusterView | FolkmootError] = []

    async def poll() -> None:
        while True:
            await anyio.sleep(_RETRY_S)
            with suppress(FolkmootError):
                view = await look(addresses_of(options.url), timeout_s=default_s)
                if view.leader is not None:
                    outcomes.append(view)
                    group.cancel_scope.cancel()

    async with anyio.create_task_group() as group:
        if options.timeout_or(default_s) > default_s:
            group.start_soon(poll)
        try:
            outcomes.append(await survey(options, default_s))
        except FolkmootError as error:
            outcomes.append(error)
        group.cancel_scope.cancel()
    if isinstance(outcomes[0], FolkmootError):
        raise outcomes[0]
    return outcomes[0]


def check_cluster_name(options: Options, view: ClusterView) -> None:
    """Raise OtherCluster if `client.cluster` names another cluster than the one in the view.

    A session checks that itself. A command that changes the cluster without one must call this.
    """
    expected = options.load().client.cluster
    # A cluster from a release that did not store its name has the name in each server's settings.
    names = {one.reported["cluster"]: one for one in view.members if one.reported["cluster"]}
    if expected and names and expected not in names:
        name, member = next(iter(names.items()))
        raise OtherCluster(
            f"{member.address_from_here} belongs to cluster {name!r:.80}, but client.cluster is "
            f"{expected!r}: correct the URL or the setting"
        )


def _is_foreign(answer: Mapping[str, Any] | FolkmootError, ours: Mapping[str, Any]) -> bool:
    """Say whether another cluster has answered, as it may at the address of a dead member."""
    return isinstance(answer, Mapping) and answer["cluster_id"] != ours["cluster_id"]


def _authority(status: Mapping[str, Any]) -> tuple[bool, int, bool, int]:
    """Return a sort key that is highest for the most authoritative status report.

    Within a term, the leader outranks its followers, because the rest of the view also comes from
    the leader. A server whose cluster has not been bootstrapped ranks lowest.
    """
    term, commit_index = newness(status)
    return bool(status["cluster_id"]), term, status["role"] == "leader", commit_index


def _check_one_cluster(answers: Mapping[str, Mapping[str, Any] | FolkmootError]) -> None:
    """Raise OtherCluster if the responses come from more than one cluster."""
    found = {
        str(status["cluster_id"]): address
        for address, status in answers.items()
        if isinstance(status, Mapping) and status["cluster_id"]
    }
    if len(found) > 1:
        where = " and ".join(f"{address} to {one}" for one, address in found.items())
        raise OtherCluster(f"these addresses lead to two clusters, {where}: correct the list")


async def _status(address: str, timeout_s: float) -> Any:
    if (root := shared_path(address)) is None:
        return await ask(address, "status", timeout_s=timeout_s)
    from folkmoot.cli.common import shared_directory

    await shared_directory.keep_serving(root)
    return shared_directory.with_address(await ask(address, "status", timeout_s=timeout_s), address)


async def _ask_all(
    addresses: Sequence[str], timeout_s: float
) -> dict[str, Mapping[str, Any] | FolkmootError]:
    answers: dict[str, Mapping[str, Any] | FolkmootError] = {}

    async def one(address: str) -> None:
        try:
            answers[address] = await _status(address, timeout_s)
        except FolkmootError as error:
            answers[address] = error

    async with anyio.create_task_group() as group:
        for address in addresses:
            group.start_soon(one, address)
    return answers
