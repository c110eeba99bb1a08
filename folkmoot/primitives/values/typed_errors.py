"""Says why data does not fit a declared type, without quoting the data.

Pure: no I/O, no clock, no randomness. For `typed_values.py`, and imported only with it.

These texts reach logs, dead letters and HTTP responses. Parsers and validators often put their
input into their messages, so a message is copied only if it is known to have none.
"""

from __future__ import annotations

import sys
from typing import Any

import cattrs
from cattrs.v import format_exception

_CONSTRAINTS = frozenset(
    {
        *("expected", "expected_schemes", "expected_version", "pattern", "discriminator"),
        *("class", "class_name", "field_type", "min_length", "max_length", "actual_length"),
        *("gt", "ge", "lt", "le", "multiple_of", "max_digits", "decimal_places", "whole_digits"),
    }
)
"""The placeholders in pydantic's messages that describe the model, and not its input."""


class WrongType(TypeError):
    """A value has another type than the declared one. The message names only the types."""


def problems_of(error: Exception, kind: object) -> str:
    """Return the place and nature of each problem that decoding a `kind` has raised."""
    if isinstance(error, cattrs.BaseValidationError):
        return "; ".join(cattrs.transform_error(error, format_exception=_problem))
    if isinstance(error, WrongType):
        return str(error)
    return _problem(ValueError() if isinstance(error, KeyError) else error, kind)


def _problem(error: BaseException, kind: Any) -> str:
    if isinstance(error, getattr(sys.modules.get("pydantic_core"), "ValidationError", ())):
        found: Any = error
        return ", ".join(map(_problem_of_model, found.errors(include_input=False)))
    if isinstance(error, KeyError | ValueError | WrongType):
        return format_exception(error, kind)
    return f"{format_exception(ValueError(), kind)} ({type(error).__name__})"


def _problem_of_model(problem: dict[str, Any]) -> str:
    is_safe = _CONSTRAINTS.issuperset(problem.get("ctx", ()))
    text = problem["msg"] if is_safe else f"invalid value ({problem['type']})"
    return f"{'.'.join(map(str, problem['loc']))}: {text}" if problem["loc"] else text
