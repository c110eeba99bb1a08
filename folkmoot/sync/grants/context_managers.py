"""Context managers that acquire on entry: `lock.hold()`, `cluster.locks()` and `with lock:`."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import ExitStack
from types import TracebackType
from typing import TYPE_CHECKING, Any, Generic, TypeVar

from folkmoot.client.blocks import Statements
from folkmoot.core.diagnostics.usage_hints import AS_DECORATOR, NeedsEntering
from folkmoot.core.errors import UsageError
from folkmoot.primitives.base import grant_proxy as _held
from folkmoot.primitives.grants import guarded_grant as _guarded_grant
from folkmoot.primitives.locking import locks
from folkmoot.sync.cluster import ClusterBase, Session
from folkmoot.sync.grants.classes import (
    Grant,
    release_when_collected,
)
from folkmoot.sync.grants.obtaining import (
    LockRequest,
    obtain,
    obtain_locks,
)
from folkmoot.sync.proxy import Proxy
from folkmoot.sync.runtime.blocks import outer_frame, statement_frame
from folkmoot.sync.runtime.statement import Unwatched, unless_left, watched
from folkmoot.sync.runtime.thread import (
    this_caller,
    this_process,
)

if TYPE_CHECKING:
    from folkmoot.api.cluster import Cluster as AsyncCluster


E = TypeVar("E", bound=_held.Entered)
G = TypeVar("G", bound=Grant)


class Guarded(NeedsEntering, Generic[G]):
    """A single-use context manager that acquires a grant on entry, and releases it on exit."""

    def __init__(
        self,
        cluster: ClusterBase,
        kind: Callable[[ClusterBase, Any], G],
        make: Callable[[], _guarded_grant.Guarded[Any]],
        title: str,
        _request: LockRequest | None = None,
    ) -> None:
        self._cluster = cluster
        self._kind = kind
        self._request = _request
        self._make: Callable[[], _guarded_grant.Guarded[Any]] | None = make
        self._title = title
        self._grant: G | None = None
        self._warn_if_unused(title, f"nothing was guarded: write `with` {AS_DECORATOR}")

    def obtain(self) -> G:
        """Acquire the grant without entering a `with` block.

        Returns:
            The grant. You must enter or release it.

        Raises:
            UsageError: This object was already used.
        """
        self._mark_used()
        make, self._make = self._make, None
        if make is None:
            raise UsageError(f"{self._title} was entered before: create a new one for each block")
        self._grant = obtain(self._cluster, self._kind, lambda: make().obtain(), self._request)
        return self._grant

    def __enter__(self) -> G:
        undo, grant = unless_left(self), None
        try:
            grant = self.obtain()
            undo.append(grant.abandon)
            if type(undo) is Unwatched:
                release_when_collected(grant)
            return grant.enter_block(outer_frame())
        except BaseException:  # such as Ctrl-C: `__exit__` will not be called
            if grant is not None:
                grant.abandon(was_received=False)
            raise

    @watched
    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        assert self._grant is not None, f"{self._title} was exited without being entered"
        self._grant.leave_block(error)

    def __repr__(self) -> str:
        return self._title


class Locks(NeedsEntering):
    """Several locks acquired together: `with cluster.locks("a", "b") as held`."""

    def __init__(self, cluster: ClusterBase, make: Callable[[AsyncCluster], locks.Locks]) -> None:
        session = cluster.session()
        checked = make(session.cluster)  # validate the arguments now, not on entry
        checked._mark_used()  # noqa: SLF001
        self._cluster = cluster
        self._make = make
        self._checked: tuple[Session, locks.Locks] | None = session, checked
        self._grants = locks.Grants[Grant]()
        self._stack = ExitStack()
        self._warn_if_unused(repr(checked), "nothing was locked: write `with`, or call obtain()")

    def obtain(self) -> locks.Grants[Grant]:
        """Acquire all the locks without entering a `with` block. Prefer `with`.

        Returns:
            The grants, keyed by lock name. You must release each one.

        Raises:
            LockTimeout: The timeout expired. None of the locks is held.
            Deadlock: Waiting would complete a cycle of holders that wait for each other.
        """
        self._mark_used()
        cluster, make = self._cluster, self._make
        checked, self._checked = self._checked, None
        return obtain_locks(cluster, lambda: make(cluster.session().cluster).obtain(), checked)

    def __enter__(self) -> locks.Grants[Grant]:
        """Acquire all the locks within the timeout, and return their grants by lock name."""
        if self._grants:
            raise UsageError("these locks were entered before: call cluster.locks() for each block")
        unless_left(self).append(self._abandon_all)
        try:
            self._grants = self.obtain()
            with ExitStack() as stack:
                for grant in self._grants.values():
                    release_when_collected(grant)
                    stack.enter_context(grant)
                self._stack = stack.pop_all()
        except BaseException:  # such as Ctrl-C: `__exit__` will not be called
            for grant in self._grants.values():
                grant.abandon(was_received=False)
            raise
        return self._grants

    def _abandon_all(self) -> None:
        for grant in self._grants.values():
            grant.abandon()

    @watched
    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._stack.__exit__(kind, error, trace)


class Entered(Proxy[E]):
    """Base class of the proxies that are context managers themselves, as in `with lock:`."""

    def __init__(self, cluster: ClusterBase, make: Callable[[AsyncCluster], E]) -> None:
        super().__init__(cluster, make)
        self._statements: Statements[object] = Statements()
        self._held: dict[object, Grant] = {}
        """The grant of each open `with` statement on this proxy, keyed by the grant's claim."""

    def __enter__(self) -> Grant:
        undo, frame = unless_left(self), statement_frame()
        request = LockRequest(self)
        grant = obtain(self._cluster, Grant, lambda: self._async.hold().obtain(), request)
        claim = grant._holder.claim  # noqa: SLF001
        try:
            undo.append(lambda: self._undo_enter(claim, grant))
            self._held[claim] = grant
            self._statements.add(claim, frame)
            return grant.enter_block(frame)
        except BaseException:
            self._undo_enter(claim, grant)
            raise

    @watched
    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        frame = statement_frame()
        claim = self._statements.take_only(frame)
        if claim is None:
            blocks = this_process().blocks.enclosing(this_caller())
            claim = self._statements.take(frame, [one.subject for one in blocks])
        if claim is None:
            raise UsageError(
                f"{self!r} has {len(self._held)} open blocks, and this code entered none of them: "
                "enter and leave the object that its hold() returns"
            )
        self._held.pop(claim).leave_block(error)

    def _undo_enter(self, claim: object, grant: Grant) -> None:
        self._statements.discard(claim)
        self._held.pop(claim, None)
        grant.abandon()
