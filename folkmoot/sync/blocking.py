"""A statically typed wrapper around the blocking form of a custom proxy (`custom.py`).

Python's type system cannot derive a blocking class from an async one, but it can convert the
signature of one method at a time.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from typing import TYPE_CHECKING, Any, Concatenate, Generic, ParamSpec, TypeVar, overload

from folkmoot.core.errors import UsageError
from folkmoot.primitives.base.proxy import Proxy
from folkmoot.sync.generated import Cluster, ResourceHandle

if TYPE_CHECKING:
    import folkmoot
    from folkmoot import kit
    from folkmoot.sync.grants.classes import Grant
    from folkmoot.sync.grants.context_managers import Guarded
    from folkmoot.sync.reader import Watch

P = TypeVar("P", bound=Proxy)
R = TypeVar("R")
Args = ParamSpec("Args")


class Blocking(Generic[P]):
    """A custom proxy in the sync API, with arguments and results that type checkers understand.

    ```python
    board = Blocking(Board, cluster.resource(BoardMachine, "chess"))
    is_best = board.call(Board.submit, "ada", 30)
    ```
    """

    proxy: Any
    """The untyped blocking proxy. Use it for attributes, `with`, transactions, `wait_any()`, and
    methods whose parameters are annotated with async classes, such as `kit.Lease`.
    """

    @overload
    def __init__(
        self,
        kind: Callable[Concatenate[folkmoot.ResourceHandle, Args], P],
        source: ResourceHandle,
        /,
        *args: Args.args,
        **options: Args.kwargs,
    ) -> None: ...
    @overload
    def __init__(
        self,
        kind: Callable[Concatenate[folkmoot.Cluster, Args], P],
        source: Cluster,
        /,
        *args: Args.args,
        **options: Args.kwargs,
    ) -> None: ...
    def __init__(self, kind: Any, source: object, /, *args: Any, **options: Any) -> None:
        """Create the proxy.

        Args:
            kind: A subclass of `kit.Proxy`.
            source: Its constructor's first argument: a resource or cluster of `folkmoot.sync`.
            *args: The constructor's other arguments.
            **options: The constructor's keyword arguments.
        """
        self._kind = kind
        if not (isinstance(kind, type) and issubclass(kind, Proxy)):
            raise UsageError(f"Blocking({kind!r}, ...): pass a subclass of kit.Proxy")
        if not isinstance(source, ResourceHandle | Cluster):
            raise UsageError(
                f"Blocking({kind.__name__}, {source!r}): pass a resource or cluster of "
                "folkmoot.sync"
            )
        self.proxy = self._kind(source, *args, **options)

    @overload
    def call(
        self,
        method: Callable[Concatenate[P, Args], Coroutine[Any, Any, kit.Grant]],
        /,
        *args: Args.args,
        **options: Args.kwargs,
    ) -> Grant: ...
    @overload
    def call(
        self,
        method: Callable[Concatenate[P, Args], Coroutine[Any, Any, None]],
        /,
        *args: Args.args,
        **options: Args.kwargs,
    ) -> None: ...
    @overload
    def call(
        self,
        method: Callable[Concatenate[P, Args], Coroutine[Any, Any, kit.Grant | None]],
        /,
        *args: Args.args,
        **options: Args.kwargs,
    ) -> Grant | None: ...
    @overload
    def call(
        self,
        method: Callable[Concatenate[P, Args], Coroutine[Any, Any, R]],
        /,
        *args: Args.args,
        **options: Args.kwargs,
    ) -> R: ...
    @overload
    def call(
        self,
        method: Callable[Concatenate[P, Args], kit.Guarded[kit.Grant]],
        /,
        *args: Args.args,
        **options: Args.kwargs,
    ) -> Guarded[Grant]: ...
    @overload
    def call(
        self,
        method: Callable[Concatenate[P, Args], kit.Watch[R]],
        /,
        *args: Args.args,
        **options: Args.kwargs,
    ) -> Watch[R]: ...
    @overload
    def call(
        self,
        method: Callable[Concatenate[P, Args], AbstractAsyncContextManager[R]],
        /,
        *args: Args.args,
        **options: Args.kwargs,
    ) -> AbstractContextManager[R]: ...
    @overload
    def call(
        self,
        method: Callable[Concatenate[P, Args], AsyncIterator[R]],
        /,
        *args: Args.args,
        **options: Args.kwargs,
    ) -> Iterator[R]: ...
    @overload
    def call(
        self, method: Callable[Concatenate[P, Args], R], /, *args: Args.args, **options: Args.kwargs
    ) -> R: ...
    def call(self, method: Any, /, *args: Any, **options: Any) -> Any:
        """Call a method of the proxy and wait for its result.

        Args:
            method: A public method of the proxy's class, such as `Board.submit`.
            *args: The method's arguments.
            **options: The method's keyword arguments.

        Returns:
            The result. A grant, watch, context manager or iterator is in its blocking form.
        """
        for base in self._kind.__mro__:
            for name, member in vars(base).items():
                if member is method and not name.startswith("_"):
                    return getattr(self.proxy, name)(*args, **options)
        raise UsageError(f"call({method!r}): pass a public method of {self._kind.__name__}")

    def __repr__(self) -> str:
        return f"Blocking({self.proxy!r})"
