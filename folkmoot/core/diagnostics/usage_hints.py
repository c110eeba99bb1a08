"""Errors for common mistakes in using the API, which show what to write instead.

For `with lock:` on an async lock, Python reports only that the protocol is unsupported. A class can
declare the correct form with `refuses_with`. The hints for missing attributes, such as the methods
of other libraries, are in `guessed_names.py`.

The hints are added at run time, so type checkers still report the mistakes.

Any layer may import this module, which imports only that table and the foundation modules.
"""

from __future__ import annotations

import difflib
import functools
import inspect
import os
import re
import sys
import warnings
from collections.abc import Callable, Collection, Iterable
from operator import attrgetter
from typing import Any, NoReturn, TypeVar, cast

from folkmoot.core.diagnostics.guessed_names import CLIENT_GUESSES, GUESSES, OPTIONS
from folkmoot.core.errors import UsageError
from folkmoot.core.public_names import is_ours

T = TypeVar("T")
F = TypeVar("F", bound=Callable[..., Any])

_PACKAGE = os.path.dirname(os.path.dirname(os.path.dirname(__file__))) + os.sep

AS_DECORATOR = "(to hold a lock during each call of a function, use `@cluster.exclusive(name)`)"
"""Ends the "never entered" warning, which is also the result of `@lock.hold()`."""


def refuses_with(form: str, *, and_async: bool = False) -> Callable[[type[T]], type[T]]:
    """Return a class decorator that makes `with`, and optionally `async with`, show `form`.

    The class then appears to support that protocol. Dependency containers enter whatever appears
    to allow it, so a cluster has no such hint, and a blocking class has none for `async with`.
    """

    def decorate(kind: type[T]) -> type[T]:
        for method in ("__enter__", "__exit__"):
            setattr(kind, method, _refuse("with", form))
        for method in ("__aenter__", "__aexit__") if and_async else ():
            setattr(kind, method, _refuse("async with", form))
        return kind

    return decorate


def answers_guesses(kind: type[T]) -> type[T]:
    """Decorate a class that has a table in `guessed_names.py`, so that those names get hints."""

    def missing(self: Any, name: str) -> object:
        if of_mixin := getattr(super(kind, self), "__getattr__", None):
            return of_mixin(name)
        actual: type = type(self)
        if (form := _attribute_hints(actual).get(name)) and not hasattr(actual, name):
            # Without `obj=`, Python appends no guess of its own.
            text = f"{actual.__name__!r} object has no attribute {name!r}: write `{form}`"
            raise AttributeError(text, name=name)
        # Python has discarded the original error, which may have come from inside a property.
        return object.__getattribute__(self, name)

    setattr(kind, "__getattr__", missing)  # noqa: B010 - mypy must not see it
    return kind


def blocking_form(form: str) -> str:
    """Return a hint of the async API as it is written with `folkmoot.sync`."""
    form = re.sub(r"(?<!\w)\(await ([^()]*\(\w*\))\)", r"\1", form)
    return re.sub("await |async ", "", form).replace("folkmoot.open", "folkmoot.sync.open")


def mark_as_async(function: Callable[..., T]) -> Callable[..., T]:
    """Make `inspect.iscoroutinefunction` accept a plain function that returns a coroutine."""
    if sys.version_info >= (3, 12):
        inspect.markcoroutinefunction(function)
    else:  # `inspect` reads this flag, but the bytecode alone decides how a call runs
        code = function.__code__
        function.__code__ = code.replace(co_flags=code.co_flags | inspect.CO_COROUTINE)
    return function


class NeedsEntering:
    """Base class of context managers that warn if they are garbage collected without any use."""

    _on_collection: Callable[[], object] = int
    """Either issues the warning or is `int`, a C function that has no effect."""
    # This finalizer runs only C functions. In a `def __del__`, a signal handler could run, and
    # Python would discard its exception.
    __del__ = property(attrgetter("_on_collection"))

    def _warn_if_unused(self, title: str, consequence: str) -> None:
        text = f"{title} was never entered, so {consequence}"
        self._on_collection = functools.partial(warnings.warn, text, RuntimeWarning)

    def _mark_used(self) -> None:
        self._on_collection = int


def counts_as_use(method: F) -> F:
    """Make the call of an async method a use, even if its task is cancelled before it starts."""

    @functools.wraps(method)
    def create(self: NeedsEntering, *args: object, **options: object) -> object:
        self._mark_used()
        return method(self, *args, **options)

    return cast("F", mark_as_async(create))


def warn(text: str, category: type[Warning] = UserWarning) -> None:
    """Issue a warning that points to the nearest calling line outside Folkmoot."""
    frame, level = inspect.currentframe(), 1
    while frame is not None and frame.f_code.co_filename.startswith(_PACKAGE):
        frame, level = frame.f_back, level + 1
    warnings.warn(text, category, stacklevel=level)


def has_caller() -> bool:
    """Return whether the application called into Folkmoot in this task, so `warn` can name a line.

    It has not if the event loop runs a call on behalf of a thread, or as a task of its own.
    """
    package = _outside_frame().f_globals.get("__name__", "").partition(".")[0]
    return package not in ("anyio", "trio", "uvloop") and package not in sys.stdlib_module_names


def _outside_frame() -> Any:
    frame: Any = inspect.currentframe()
    while frame.f_back is not None and frame.f_code.co_filename.startswith(_PACKAGE):
        frame = frame.f_back
    return frame


def warn_here() -> Callable[[str], None]:
    """Return a function that warns about the user's current line, from any task or thread."""
    frame = _outside_frame()
    path, line, names = frame.f_code.co_filename, frame.f_lineno, frame.f_globals

    def warn_there(text: str) -> None:
        seen = names.setdefault("__warningregistry__", {})
        warnings.warn_explicit(text, UserWarning, path, line, names.get("__name__", path), seen)

    return warn_there


def left_elsewhere(title: str) -> UsageError:
    """Return the error for an `async with` that one task enters and another leaves."""
    return UsageError(
        f"{title} was entered in one task and is left in another: fixtures of pytest-asyncio can "
        "cause this (use anyio's fixtures), as can asyncio.wait_for before Python 3.12 (use "
        "timeout=), or an unfinished generator that yields inside the block (close it with "
        "contextlib.aclosing)"
    )


def unknown_option(proxy: object, options: Iterable[str]) -> UsageError:
    """Return the error for keyword arguments that a method of a proxy does not take."""
    wrong = next(iter(options))
    if wrong == "nx" and hasattr(proxy, "create"):
        advice = "call create(), which never overwrites"
    elif wrong in OPTIONS:
        advice = f"where a method has this option, write {OPTIONS[wrong]}"
    else:
        advice = "see the method's docstring for its options"
    return UsageError(f"this method of {proxy!r} takes no {wrong}=: {advice}")


def corrected(word: str, known: Collection[str]) -> str:
    """Return the known word that `word` is a misspelling of, or "".

    A loose resemblance, as between "model" and "codec", would recommend something unrelated.
    """
    for one in difflib.get_close_matches(word, known, cutoff=0.5):
        is_swap = sorted(one) == sorted(word)
        is_one_off = len(one) == len(word) and sum(map(str.__ne__, one, word)) == 1
        if is_swap or is_one_off or difflib.SequenceMatcher(None, one, word).ratio() >= 0.8:
            return one
    return ""


def _refuse(statement: str, form: str) -> Callable[..., NoReturn]:
    def method(self: object, *args: object) -> NoReturn:
        if hasattr(self, "is_told"):
            self.is_told = True
        if isinstance(self, NeedsEntering):
            self._mark_used()
        raise UsageError(f"{self!r} does not support `{statement}`: write `{form}`")

    return method


@functools.lru_cache
def _attribute_hints(kind: type) -> dict[str, str]:
    """Return the hint for each guessed name of a class, including those that it inherits."""
    rows: list[tuple[str, str]] = []
    owners = [*filter(is_ours, reversed(kind.__mro__))]
    for owner in owners:
        for (title, creation), table in CLIENT_GUESSES.items():
            if owner.__name__ in (title, "Cluster"):
                first = "" if owner.__name__ == title else f"{creation}` and `"
                rows += [(names, first + form) for names, form in table.items()]
        rows += GUESSES.get(owner.__name__, {}).items()
    is_blocking = any(one.__module__.startswith("folkmoot.sync") for one in owners)
    written = blocking_form if is_blocking else str
    return {name: written(form) for names, form in rows for name in names.split()}
