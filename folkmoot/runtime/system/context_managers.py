"""A `contextmanager` for generators that suppress or replace the exception of their block.

On Python 3.12 and 3.13, the frame of a generator that has ended refers to the frame that last
resumed it. With `contextlib`, that makes a cycle: exception, traceback, generator, `__exit__`,
exception. The cycle keeps the block's proxies, and so their resources, open until it is collected.
"""

import contextlib
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from functools import wraps
from types import TracebackType
from typing import ParamSpec, TypeVar

P = ParamSpec("P")
T = TypeVar("T")


class _RestoringTraceback(AbstractContextManager[T]):
    def __init__(self, manager: AbstractContextManager[T]) -> None:
        self._manager = manager

    def __enter__(self) -> T:
        return self._manager.__enter__()

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> bool | None:
        try:
            return self._manager.__exit__(kind, error, traceback)
        finally:
            if error is not None:
                error.__traceback__ = traceback


def acyclic_contextmanager(
    function: Callable[P, Iterator[T]],
) -> Callable[P, AbstractContextManager[T]]:
    """Like `contextlib.contextmanager`, but keep the generator out of its block's traceback."""
    new_manager = contextlib.contextmanager(function)

    @wraps(function)
    def wrapper(*args: P.args, **kwargs: P.kwargs) -> AbstractContextManager[T]:
        return _RestoringTraceback(new_manager(*args, **kwargs))

    return wrapper
