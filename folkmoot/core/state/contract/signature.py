"""Argument checks derived from the annotations of a machine's operations.

Pure: no I/O, no clock, no randomness.

Annotations are read once: when a custom class is defined, or when a built-in one is first served.
The server that receives a command checks its types and bounds before proposing it. When the entry
is applied, only the types are checked (`Operation.bare`). Bounds can therefore change between
releases without changing the effect of entries that are already in the log.

The supported annotations are::

    int | None                              exactly one of these types: True is not an int
    Annotated[int, Between(0, 100)]         a number in a range
    Annotated[bytes, Size(100)]             a size limit in bytes (UTF-8 for a str)
    Annotated[str, Size("key_bytes_max")]   a size limit from the cluster's configuration
    list[str], dict[str, bytes]             containers whose elements are also checked
    Annotated[list[str], Count(100)]        a limit on the number of elements
    Any                                     any value that a frame can carry

Snapshots can encode only 64-bit integers. The bounds of `Milliseconds` and `Index` leave enough
headroom for a machine to add such values.
"""

from __future__ import annotations

import inspect
import sys
import types
import typing
from collections.abc import Callable, Collection, Iterator, Sequence
from typing import Annotated, Any, ClassVar, Protocol

import attrs

from folkmoot.core import lazy_attrs
from folkmoot.core.config import LimitsConfig
from folkmoot.core.diagnostics.internal_members import internal
from folkmoot.core.errors import BadCommand, UsageError, text_of
from folkmoot.core.public_names import publish

DURATION_MAX_MS = 1 << 50
"""The longest duration, about 35,000 years."""
INDEX_MAX = 1 << 62

Check = Callable[[Any], str | None]
"""Takes a value of the right type, and returns why it is invalid, or None if it is valid."""

_PLAIN = frozenset({str, bytes, int, float, bool, list, dict, type(None)})
_BOUNDED = _PLAIN - {type(None)}


class Bound(Protocol):
    """A constraint on a value beyond its type. It never applies to `None`.

    A bound with a `kinds` attribute applies only to values of those types.
    """

    def under(self, limits: LimitsConfig) -> Check:
        """Return the check for a cluster with these limits."""
        ...


@internal("under")
@lazy_attrs.frozen
class Between:
    """An `Annotated` constraint: a number from `least` to `most`, inclusive."""

    least: int
    most: int
    kinds: ClassVar[frozenset[type]] = frozenset({int, float, bool})

    def under(self, limits: LimitsConfig) -> Check:
        """Return the check for a cluster with these limits."""
        return RangeCheck(self.least, self.most)


@internal("under")
@lazy_attrs.frozen
class Size:
    """An `Annotated` constraint: a string or bytes of at most `most` bytes.

    `most` is a number or the name of a cluster limit.
    """

    most: int | str
    least: int = 0
    kinds: ClassVar[frozenset[type]] = frozenset({str, bytes})

    def under(self, limits: LimitsConfig) -> Check:
        """Return the size check. If `most` names a cluster limit, look it up in `limits`."""
        if isinstance(self.most, str):
            return SizeCheck(self.least, getattr(limits, self.most), f" ({self.most})")
        return SizeCheck(self.least, self.most)


@internal("under")
@lazy_attrs.frozen
class Count:
    """An `Annotated` constraint on the maximum length of a list or dict."""

    most: int
    kinds: ClassVar[frozenset[type]] = frozenset({list, dict})

    def under(self, limits: LimitsConfig) -> Check:
        """Return the check for a cluster with these limits."""
        most = self.most

        def check(value: list[object] | dict[object, object]) -> str | None:
            return None if len(value) <= most else f"has {len(value)} elements: {most} are allowed"

        return check


@lazy_attrs.frozen
class RangeCheck:
    """Checks that a number lies in an inclusive range."""

    least: int
    most: int

    def __call__(self, value: int) -> str | None:
        """Return why the value is invalid, or None if it is valid."""
        if self.least <= value <= self.most:
            return None
        return f"is {value}: it must lie between {self.least} and {self.most}"


@lazy_attrs.frozen
class SizeCheck:
    """Checks the size in bytes of a string or byte string."""

    least: int
    most: int
    origin: str = ""

    def __call__(self, value: str | bytes) -> str | None:
        """Return why the value is invalid, or None if it is valid."""
        size_bytes = len(value.encode() if isinstance(value, str) else value)
        if self.least <= size_bytes <= self.most:
            return None
        return f"has {size_bytes} bytes: {self.least} to {self.most} are allowed{self.origin}"

    def short(self, kind: type) -> int:
        """Return the `len()` up to which a value is certainly valid, or -1 if there is none."""
        if self.least:
            return -1
        return self.most if kind is bytes else self.most // 4  # UTF-8 needs up to 4 bytes


@lazy_attrs.frozen
class _Elements:
    """A bound that applies rules to a list's elements, or to a dict's keys and values."""

    rules: tuple[Rule, ...]

    def __str__(self) -> str:
        return f"[{', '.join(map(str, self.rules))}]"

    def under(self, limits: LimitsConfig) -> Check:
        rules = [rule.under(limits) for rule in self.rules]
        unbounded = {kind for kind, checks in rules[0].checks.items() if not checks}

        def check(value: list[object] | dict[object, object]) -> str | None:
            if type(value) is list and unbounded.issuperset(map(type, value)):
                return None
            columns = (value,) if type(value) is list else (value, value.values())  # type: ignore[union-attr]
            for column, rule in zip(columns, rules, strict=True):
                problem = rule.fault_among(column)
                if problem is not None:
                    return f"has an element that {problem}"
            return None

        return check


@lazy_attrs.frozen
class Rule:
    """The type and the bounds of one value."""

    kinds: dict[type, tuple[Bound, ...]] | None
    """The accepted types, each with its bounds. None accepts any value."""
    checks: dict[type, tuple[Check, ...]] = attrs.field(factory=dict, eq=False, repr=False)
    """The checks for each type, which `under` compiles from the bounds."""
    short: dict[type, int] = attrs.field(factory=dict, eq=False, repr=False)
    """For each type that has only size checks, the `len()` up to which a value is valid."""

    def under(self, limits: LimitsConfig) -> Rule:
        """Return the rule with its checks compiled for a cluster with these limits."""
        kinds = self.kinds or {}
        checks = {
            kind: tuple(bound.under(limits) for bound in bounds) for kind, bounds in kinds.items()
        }
        short = {
            kind: min(check.short(kind) for check in own if isinstance(check, SizeCheck))
            for kind, own in checks.items()
            if own and all(isinstance(check, SizeCheck) for check in own)
        }
        return Rule(self.kinds, checks, short)

    def without_bounds(self) -> Rule:
        """Return a rule that checks only types, including those of elements."""
        if self.kinds is None:
            return self
        kinds: dict[type, tuple[Bound, ...]] = {
            kind: tuple(
                _Elements(tuple(rule.without_bounds() for rule in bound.rules))
                for bound in bounds
                if isinstance(bound, _Elements)
            )
            for kind, bounds in self.kinds.items()
        }
        return Rule(kinds)

    def __str__(self) -> str:
        """Format the types as an annotation."""
        if self.kinds is None:
            return "Any"
        names = (
            kind.__name__ + "".join(str(one) for one in bounds if isinstance(one, _Elements))
            for kind, bounds in self.kinds.items()
        )
        return " | ".join(sorted(names)).replace("NoneType", "None")

    def of(self, kind: type) -> tuple[Check, ...]:
        """Return the checks for values of an accepted type."""
        return self.checks.get(kind, ())

    def fault(self, value: object) -> str | None:
        """Return why the value is invalid, or None if it is valid."""
        if self.kinds is not None and type(value) not in self.kinds:
            return self._type_mismatch(type(value))
        return _first_fault(self.of(type(value)), value)

    def fault_among(self, values: Collection[object]) -> str | None:
        """Return why one of the values is invalid, or None if all are valid.

        Checking in bulk takes about 20 ms for a million values instead of a second, even if only
        the last one is invalid.
        """
        if self.kinds is None:
            return None
        kinds = set(map(type, values))
        unexpected = kinds - self.kinds.keys()
        if unexpected:
            return self._type_mismatch(min(unexpected, key=_name))
        for kind in sorted(kinds, key=_name):
            checks = self.of(kind)
            if not checks:
                continue
            unchecked: Collection[Any] = values
            if len(kinds) > 1:
                unchecked = [one for one in values if type(one) is kind]
            if (short := self.short.get(kind)) is not None:
                if max(map(len, unchecked)) <= short:
                    continue
                unchecked = [one for one in unchecked if len(one) > short]
            for one in unchecked:
                problem = _first_fault(checks, one)
                if problem is not None:
                    return problem
        return None

    def _type_mismatch(self, kind: type) -> str:
        return f"is {kind.__name__}, not {' or '.join(sorted(map(_name, self.kinds or ())))}"


def _first_fault(checks: tuple[Check, ...], value: object) -> str | None:
    return next((problem for check in checks if (problem := check(value)) is not None), None)


def _name(kind: type) -> str:
    return kind.__name__


def rule_of(annotation: object) -> Rule:
    """Convert an annotation to a rule. Raises UsageError if it does not describe plain data."""
    if annotation in (Any, object):
        return Rule(None)
    kinds: dict[type, tuple[Bound, ...]] = {}
    inapplicable: list[Bound] = []
    for part, given in _parts(annotation, ()):
        kind = typing.get_origin(part) or part
        if kind not in _PLAIN:
            raise UsageError(
                f"{annotation} is not plain data; use str, bytes, int, float, bool, list, dict"
            )
        bounds = tuple(one for one in given if kind in getattr(one, "kinds", _BOUNDED))
        inapplicable += [one for one in given if one not in bounds]
        elements = tuple(map(rule_of, typing.get_args(part)))
        if any(element.kinds is not None for element in elements):
            bounds = (*bounds, _Elements(elements))
        kinds[kind] = bounds
    for one in inapplicable:
        if not any(one in bounds for bounds in kinds.values()):
            raise UsageError(
                f"{annotation}: {one} does not apply to these types: use Between for numbers, "
                "Size for str or bytes, and Count for list or dict"
            )
    return Rule(kinds)


def _parts(annotation: Any, bounds: tuple[Bound, ...]) -> Iterator[tuple[Any, tuple[Bound, ...]]]:
    """Yield each member of a union, with the `Annotated` bounds that apply to it."""
    origin = typing.get_origin(annotation)
    if origin is Annotated:
        yield from _parts(annotation.__origin__, (*bounds, *annotation.__metadata__))
    elif origin in (types.UnionType, typing.Union):
        for member in typing.get_args(annotation):
            yield from _parts(member, bounds)
    else:
        yield annotation, bounds


_FITTING_MAX = 64
"""The most combinations of argument types cached per operation. Others get the full check."""
_LIMITS = LimitsConfig()

_Checks = tuple[
    tuple[tuple[int, int], ...], tuple[tuple[int, int, int], ...], tuple[tuple[int, Check], ...]
]
"""The value checks that remain once the argument types are known to be valid.

The three tuples hold size checks as (position, longest certainly valid length), range checks as
(position, minimum, maximum), and all others as (position, check). A position is an index into the
call's arguments.
"""


@lazy_attrs.frozen
class Operation:
    """One operation of a machine: how it is called and what its arguments must be."""

    name: str
    function: Callable[..., Any]
    parameters: tuple[tuple[str, Rule], ...]
    """The name and rule of each parameter."""
    required: int
    frees: Callable[..., bool] | None = None
    """A predicate on the arguments: whether the call is accepted while space is low.

    None means never. See the `frees` decorator.
    """
    bare: Operation | None = attrs.field(default=None, eq=False, repr=False)
    """A copy of this operation that checks only argument types, not sizes or ranges.

    It is used for calls that are already in the log, whose effect must not change if a limit does.
    """
    plain: set[tuple[type, ...]] = attrs.field(factory=set, eq=False, repr=False)
    """Combinations of argument types for which a logged call needs no further check."""
    fitting: dict[tuple[type, ...], _Checks] = attrs.field(
        factory=dict, init=False, eq=False, repr=False
    )
    """A cache from valid combinations of argument types to their remaining value checks.

    Most calls therefore cost one lookup, and one comparison for each bounded argument.
    """
    made: list[tuple[LimitsConfig, Operation]] = attrs.field(
        factory=list, init=False, eq=False, repr=False
    )
    """The cached last result of `under`, which is called whenever the state is rebuilt.

    That happens for every snapshot that a server receives, and very often in tests.
    """

    @classmethod
    def deferred(cls, _owner: str, function: Callable[..., object]) -> Operation:
        """Like `operation_of`, but the signature is analyzed when a field first needs it."""
        operation = object.__new__(cls)
        object.__setattr__(operation, "function", function)
        return operation

    if not typing.TYPE_CHECKING:

        def __getattr__(self, name: str) -> object:
            if name in self.__slots__ and name != "function":
                analyzed = operation_of(self.function.__module__, self.function)
                for field in attrs.fields_dict(Operation):
                    object.__setattr__(self, field, getattr(analyzed, field))
            return object.__getattribute__(self, name)

    def under(self, limits: LimitsConfig) -> Operation:
        """Return the operation with its checks compiled for a cluster with these limits."""
        for known, operation in self.made:
            if known is limits or known == limits:
                return operation
        parameters = tuple((name, rule.under(limits)) for name, rule in self.parameters)
        found = attrs.evolve(self, parameters=parameters)
        self.made[:] = [(limits, found)]
        return found

    def check(self, args: list[Any]) -> None:
        """Raise BadCommand if `args` violates the signature, or if a custom bound raises."""
        try:
            found = self.fitting.get(tuple(map(type, args)))
            if found is None:
                found = self._fit(args)
            short, ranges, checks = found
            for position, length in short:
                if len(args[position]) > length:
                    self._check_value(position, args[position])
            for position, least, most in ranges:
                if not least <= args[position] <= most:
                    self._check_value(position, args[position])
            for position, check in checks:
                if check(args[position]) is not None:
                    self._check_value(position, args[position])
        except (BadCommand, KeyboardInterrupt):
            raise
        except BaseException as error:  # even MemoryError is safe: nothing is in the log yet
            raise BadCommand(f"{self.name}: a bound has raised {text_of(error)}") from error

    def is_freeing(self, args: list[object]) -> bool:
        """Return whether a call is accepted while the disk is almost full (see `frees`)."""
        try:
            return self.frees is not None and bool(self.frees(*args))
        except KeyboardInterrupt:
            raise
        except BaseException:  # noqa: BLE001 - the condition may be a user's
            return False

    def shape(self) -> list[Any]:
        """Return the signature as [required argument count, *argument types].

        Servers exchange these signatures to check that their machines accept the same commands.
        """
        return [self.required, *(str(rule) for _, rule in self.parameters)]

    def fits_all(self, calls: Sequence[list[object]]) -> bool:
        """Return True if all calls certainly pass `check`. Otherwise each must be checked.

        This checks the first argument of all calls together, then the second, and so on. That costs
        about a tenth as much as checking call by call.
        """
        if len(set(map(len, calls))) > 1:
            return False
        columns = list(zip(*calls, strict=True))
        kinds = [set(map(type, column)) for column in columns]
        found = self.fitting.get(tuple(kind for one in kinds for kind in one))
        if found is None or found[2] or any(len(one) > 1 for one in kinds):
            return False
        return all(
            least <= min(columns[position]) and max(columns[position]) <= most
            for position, least, most in found[1]
        ) and all(max(map(len, columns[position])) <= length for position, length in found[0])

    def _check_value(self, position: int, value: object) -> None:
        name, rule = self.parameters[position]
        problem = rule.fault(value)
        if problem is not None:
            raise BadCommand(f"{self.name}: {name} {problem}")

    def _fit(self, args: list[object]) -> _Checks:
        count, most = len(args), len(self.parameters)
        if not self.required <= count <= most:
            takes = f"{most}" if self.required == most else f"{self.required} to {most}"
            names = ", ".join(name for name, _ in self.parameters)
            raise BadCommand(f"{self.name} takes {takes} arguments ({names}), got {count}")
        short: list[tuple[int, int]] = []
        ranges: list[tuple[int, int, int]] = []
        checks: list[tuple[int, Check]] = []
        for position, value in enumerate(args):
            self._check_value(position, value)
            for check in self.parameters[position][1].of(type(value)):
                if isinstance(check, SizeCheck) and not check.least:
                    short.append((position, check.short(type(value))))
                elif isinstance(check, RangeCheck):
                    ranges.append((position, check.least, check.most))
                else:
                    checks.append((position, check))
        found = tuple(short), tuple(ranges), tuple(checks)
        if len(self.fitting) < _FITTING_MAX:
            kinds = tuple(map(type, args))
            self.fitting[kinds] = found
            if not any(found):
                self.plain.add(kinds)
        return found


def signature_of(
    function: Callable[..., object], *, follow_wrapped: bool = True
) -> inspect.Signature:
    """Like `inspect.signature()`, but an annotation may name a class that is not defined."""
    if sys.version_info >= (3, 14):
        from annotationlib import Format

        return inspect.signature(
            function, follow_wrapped=follow_wrapped, annotation_format=Format.FORWARDREF
        )
    return inspect.signature(function, follow_wrapped=follow_wrapped)


def operation_of(owner: str, function: Callable[..., object]) -> Operation:
    """Build an `Operation` from a method's parameters after `self` and the context.

    Raises UsageError if the signature is not supported.
    """
    code = function.__code__
    if code.co_flags & 0x0C or code.co_kwonlyargcount:
        raise UsageError(
            f"{owner}.{function.__name__}: an operation takes plain positional arguments only: "
            "remove *args, **kwargs and keyword-only parameters"
        )
    names = code.co_varnames[2 : code.co_argcount]
    annotations = function.__annotations__
    missing = [name for name in names if name not in annotations]
    if missing or code.co_argcount < 2:
        raise UsageError(
            f"{owner}.{function.__name__}: an operation must take (self, context, ...) "
            f"and annotate every further parameter (missing annotations: {missing})"
        )
    defaults = function.__defaults__ or ()
    for name, value in zip(names[len(names) - len(defaults) :], defaults, strict=True):
        if not isinstance(value, str | bytes | int | float | None):
            raise UsageError(
                f"{owner}.{function.__name__}: the default of {name} is a {type(value).__name__}, "
                "which may be mutable and differ between servers: "
                "use None, a number, a str or bytes"
            )
    # Evaluate only these annotations: the context's type may be imported only for type checkers.
    relevant = types.SimpleNamespace(__annotations__={name: annotations[name] for name in names})
    hints = typing.get_type_hints(relevant, function.__globals__, include_extras=True)
    try:
        rules = [(name, rule_of(hints[name])) for name in names]
    except UsageError as error:
        raise UsageError(f"{owner}.{function.__name__}: {error}") from error
    parameters = tuple((name, rule.under(_LIMITS)) for name, rule in rules)
    bare = tuple((name, rule.without_bounds().under(_LIMITS)) for name, rule in rules)
    required = len(names) - len(defaults)
    frees = getattr(function, "folkmoot_frees", None)
    in_log = Operation(function.__name__, function, bare, required)
    return Operation(function.__name__, function, parameters, required, frees, in_log, in_log.plain)


Key = Annotated[str, Size("key_bytes_max")]
"""A key or prefix, limited to `key_bytes_max` bytes."""
Value = Annotated[bytes, Size("value_bytes_max")]
"""An encoded value or message, limited to `value_bytes_max` bytes."""
Milliseconds = Annotated[int, Between(0, DURATION_MAX_MS)]
"""A duration in log time."""
Index = Annotated[int, Between(0, INDEX_MAX)]
"""The index of an entry: a revision, a version, a token."""
Request = Annotated[int, Between(1, INDEX_MAX)]
"""The number that a client assigned to one of its requests."""


publish(globals())
