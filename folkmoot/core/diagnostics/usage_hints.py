"""Errors for common mistakes in using the API, which show what to write instead.

For `with lock:` on an async lock, Python reports only that the protocol is unsupported. A class can
declare the correct form for each likely mistake:

    @instead({"with": "async with lock:"})
    class Lock: ...

The hints for missing attributes, such as the methods of other libraries, are in `guessed_names.py`.

The hints are added at run time, so type checkers still report the mistakes. Only two kinds of
method are wrapped, and so become slower: those that a hint names, such as "release()", and
non-async methods with keyword-only options, such as those that create watches and holds.

A hint for a statement defines its special method, so the class appears to support that protocol.
Caches, templates and dependency containers await, call or enter whatever appears to allow it. So
there are no hints for `await` or a call, for `async with` in the sync API, or for entering a
cluster. `tests/contracts/test_protocols.py` lists the statements that have one.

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
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping
from operator import attrgetter
from types import FunctionType
from typing import Any, NoReturn, TypeVar, cast

from folkmoot.core.diagnostics.guessed_names import CLIENT_GUESSES, GUESSES
from folkmoot.core.errors import UsageError
from folkmoot.core.lazy_attrs import Deferred

T = TypeVar("T")
F = TypeVar("F", bound=Callable[..., Any])

_PACKAGE = os.path.dirname(os.path.dirname(os.path.dirname(__file__))) + os.sep

_STATEMENTS = {
    "with": ("__enter__", "__exit__"),
    "async with": ("__aenter__", "__aexit__"),
    "for": ("__iter__",),
    "async for": ("__aiter__",),
    "in": ("__contains__",),
    "+=": ("__iadd__",),
    "-=": ("__isub__",),
    "len": ("__len__",),
    "x[key]": ("__getitem__",),
    "x[key] =": ("__setitem__",),
    "del x[key]": ("__delitem__",),
}
READER = {
    "with": "async with ... as items:",
    "for": "async for item in items:",
    "get": "item = await anext(items)",
}
"""Hints for streams that are entered with `async with` and then iterated."""
AS_DECORATOR = "(to hold a lock during each call of a function, use `@cluster.exclusive(name)`)"
"""Ends the "never entered" warning, which is also the result of `@lock.hold()`."""
_OPTIONS = {
    "ex": "ttl",
    "px": "ttl",
    "ttl_ms": "ttl",
    "timeout_ms": "timeout",
    "expire": "ttl",
    "expires": "ttl",
    "expires_in": "ttl",
    "lease": "ttl",
    "blocking_timeout": "timeout",
    "deadline": "timeout",
    "version": "if_version",
    "makepath": "parents",
    "ephemeral": "owned",
    "countdown": "delay",
    "eta": "delay",
    "token": "fence",
    "model": "type",
    "schema": "type",
    "cls": "type",
    "serializer": "codec",
    "maxsize": "size",
    "max_size": "size",
}
"""Maps option names from other libraries to Folkmoot's names."""
_VALUES = {
    "px": "in seconds",
    "ttl_ms": "in seconds",
    "timeout_ms": "in seconds",
    "deadline": "in seconds from now, to limit only this call (a key expires with ttl=; a job "
    "never expires)",
    "eta": "in seconds from now",
    "token": "with the grant itself",
}
"""How the value must change too, if renaming the option is not enough."""
_DESTRUCTIVE = {
    *("abort", "break", "clear", "configure", "delete", "discard", "evict", "forget", "leave"),
    *("limit", "modify", "pop", "popitem", "release", "remove", "replace", "reset", "resign"),
    *("close", "drain", "fail", "proclaim", "resize", "revoke", "set", "take", "touch", "update"),
}
"""The words in the names of methods that delete or overwrite data or settings."""
_OWN_FORMS: dict[type, Mapping[str, str]] = {}
"""The classes that answer guesses, each with the hints that it adds to `guessed_names.py`."""


def instead(forms: Mapping[str, str]) -> Callable[[type[T]], type[T]]:
    """Return a class decorator that makes each mistake raise an error with the correct form.

    `forms` maps mistakes to correct code. A mistake is a statement (see `_STATEMENTS`), the name of
    a missing attribute, an unsupported option such as "lock(timeout=)", or a call without a
    required argument, such as "release()".
    """

    def decorate(kind: type[T]) -> type[T]:
        for statement, methods in _STATEMENTS.items():
            if statement in forms:
                for method in methods:
                    assert method not in vars(kind), f"{kind.__name__} does have {method}"
                    setattr(kind, method, _refuse(statement, forms[statement]))
        if "len" in forms:  # otherwise a truth test would call `__len__`, which now raises
            setattr(kind, "__bool__", lambda _: True)  # noqa: B010 - mypy must not see it
        for name, member in list(vars(kind).items()):
            if isinstance(member, FunctionType) and (name == "__init__" or name[0] != "_"):
                setattr(kind, name, explained(member, forms))
            elif isinstance(member, Deferred) and name == "__init__":
                member.decorators += (functools.partial(explained, forms=forms),)
            elif isinstance(member, staticmethod):
                setattr(kind, name, staticmethod(explained(member.__func__, forms)))
        # Define `__getattr__` only if a hint needs it, because it slows every attribute lookup.
        names = {one: forms[one] for one in forms if one.isidentifier() and one not in _STATEMENTS}
        return answers_guesses(kind, names) if names or kind.__name__ in GUESSES else kind

    return decorate


def answers_guesses(kind: type[T], forms: Mapping[str, str] | None = None) -> type[T]:
    """Decorate a class so that a missing attribute gets its hint, and no destructive suggestion.

    `instead` does this for each class that has a table in `guessed_names.py`.
    """

    def missing(self: Any, name: str) -> object:
        if of_mixin := getattr(super(kind, self), "__getattr__", None):
            return of_mixin(name)
        actual: type = type(self)
        error, advice = _answer(actual, name)
        text = f"{actual.__name__!r} object has no attribute {name!r}{advice}"
        raise error(text, name=name, obj=self)

    if _OWN_FORMS.keys().isdisjoint(kind.__mro__):
        setattr(kind, "__getattr__", missing)  # noqa: B010 - mypy must not see it
    _OWN_FORMS[kind] = forms or {}
    return kind


def blocking_form(form: str) -> str:
    """Return a hint of the async API as it is written with `folkmoot.sync`."""
    form = re.sub(r"(?<!\w)\(await ([^()]*\(\w*\))\)", r"\1", form)
    return re.sub("await |async ", "", form).replace("folkmoot.open", "folkmoot.sync.open")


def explained(
    function: Callable[..., object], forms: Mapping[str, str], raises: type[Exception] = UsageError
) -> Callable[..., object]:
    """Add hints to a function's errors about wrong arguments.

    The function is wrapped only if `forms` names it, or it is not async and has keyword-only
    options.
    """
    is_named = any(form.startswith(f"{function.__name__}(") for form in forms)
    is_async = inspect.iscoroutinefunction(function)
    has_options = function.__code__.co_kwonlyargcount and not is_async
    if not is_named and not has_options:
        return function

    @functools.wraps(function)
    def call(*args: object, **options: object) -> object:
        try:
            return function(*args, **options)
        except TypeError as error:
            if not is_async and (error.__traceback__ is None or error.__traceback__.tb_next):
                raise  # the function's body raised it, so the arguments were accepted
            names = inspect.signature(function).parameters
            wrong = next((name for name in options if name not in names), "")
            form = forms.get(
                f"{function.__name__}({wrong}=)" if wrong else f"{function.__name__}()"
            )
            hint = f"write `{form}`" if form else _option_hint(wrong, names)
            if function.__name__ == "hold" and _OPTIONS.get(wrong) == "ttl":
                hint += ", which only tells the block to stop: acquire(ttl=) frees the grant"
            by_name = [f"{name}=" for name, one in names.items() if one.kind is one.KEYWORD_ONLY]
            if (
                by_name
                and not form
                and "positional argument" in str(error)
                and "given" in str(error)
            ):
                hint = f"pass these as keyword arguments: {', '.join(by_name)}"
            text = str(error)
            if "self" in names and args:  # the method may be defined in an internal base class
                public_name = f"{type(args[0]).__name__}.{function.__name__}"
                text = text.replace(function.__qualname__, public_name)
            raise raises(f"{text}: {hint}") from None

    return mark_as_async(call) if is_async else call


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


def unknown_option(
    where: str, options: Iterable[str], known: Iterable[str], methods: Collection[str] = ()
) -> UsageError:
    """Return the error for an unsupported option. `methods` lists the receiver's method names."""
    wrong = next(iter(options))
    if wrong == "nx" and "create" in methods:
        return UsageError(f"{where} takes no nx=: call create(), which never overwrites")
    return UsageError(f"{where} takes no {wrong}=: {_option_hint(wrong, known)}")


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


def _option_hint(wrong: str, names: Iterable[str]) -> str:
    known = [name for name in names if name != "self"]
    if _OPTIONS.get(wrong) in known:
        return f"write {_OPTIONS[wrong]}=" + (f", {_VALUES[wrong]}" if wrong in _VALUES else "")
    near = corrected(wrong, known)
    return f"write {near}=" if near else f"it takes {', '.join(known)}"


def _refuse(statement: str, form: str) -> Callable[..., NoReturn]:
    def method(self: object, *args: object) -> NoReturn:
        if hasattr(self, "is_told"):
            self.is_told = True
        if isinstance(self, NeedsEntering):
            self._mark_used()
        raise UsageError(f"{self!r} does not support `{statement}`: write `{form}`")

    return method


class MissingAttributeError(AttributeError):
    """An `AttributeError` to which Python appends no "Did you mean".

    The C code of Python 3.11 and 3.12 makes no suggestion for a subclass, and the `traceback`
    module makes none for an error without a `name`. All other code sees `name` and `obj` as usual.
    """

    __module__, __qualname__ = "builtins", "AttributeError"  # for tracebacks and doctests

    def __getattribute__(self, attribute: str) -> Any:
        caller = cast("Any", inspect.currentframe()).f_back
        if attribute == "name" and caller and caller.f_globals.get("__name__") == "traceback":
            return None
        return super().__getattribute__(attribute)

    def __reduce__(self) -> tuple[Any, ...]:
        return AttributeError, *super().__reduce__()[1:]  # which every release can load


@functools.lru_cache(maxsize=1024)  # `hasattr` asks too
def _answer(kind: type, name: str) -> tuple[type[AttributeError], str]:
    """Return the class of the error for a missing attribute, and the end of its message."""
    form, destructive = _attribute_hints(kind).get(name), _destructive_members(kind)
    if not (form or any(_may_be_suggested(one, name) for one in destructive)):
        return AttributeError, ""
    similar = [one for one in dir(kind) if _may_be_suggested(one, name)]
    if form:
        return MissingAttributeError if similar else AttributeError, f": write `{form}`"
    meant = corrected(name, [one for one in similar if one not in destructive and one[0] != "_"])
    return MissingAttributeError, f". Did you mean: {meant!r}?" if meant else ""


@functools.lru_cache
def _destructive_members(kind: type) -> list[str]:
    return [one for one in dir(kind) if not _DESTRUCTIVE.isdisjoint(one.split("_"))]


def _may_be_suggested(member: str, guess: str) -> bool:
    """Return whether the names are within the edit distance at which Python suggests a member.

    Counting the letters that differ never overestimates that distance.
    """
    allowed = (len(member) + len(guess) + 3) // 6
    shorter, longer = sorted([member.lower(), guess.lower()], key=len)
    if len(longer) - len(shorter) > allowed or len({*longer}.difference(shorter)) > allowed:
        return False
    return (Counter(longer) - Counter(shorter)).total() <= allowed


@functools.lru_cache
def _attribute_hints(kind: type) -> dict[str, str]:
    """Return the hint for each guessed name of a class, including those that it inherits."""
    rows: list[tuple[str, str]] = []
    for owner in filter(_OWN_FORMS.__contains__, reversed(kind.__mro__)):
        for (title, creation), table in CLIENT_GUESSES.items():
            if owner.__name__ in (title, "Cluster"):
                first = "" if owner.__name__ == title else f"{creation}` and `"
                rows += [(names, first + form) for names, form in table.items()]
        rows += [*GUESSES.get(owner.__name__, {}).items(), *_OWN_FORMS[owner].items()]
    is_blocking = any(one.__module__.startswith("folkmoot.sync.") for one in kind.__mro__)
    written = blocking_form if is_blocking else str
    return {name: written(form) for names, form in rows for name in names.split()}
