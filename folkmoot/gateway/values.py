"""Converts between JSON text and stored values, with tags such as `$bytes` as in export files."""

import base64
import json
import math
from collections.abc import Callable
from functools import partial
from typing import Any

from folkmoot import Undecodable, UsageError
from folkmoot.gateway.settings import NESTING_MAX
from folkmoot.primitives.values import json_form

_encode = json.JSONEncoder(separators=(",", ":"), allow_nan=False, check_circular=False).encode

ToJson = Callable[[object], Any]

from_json = json_form.from_form


def _to_json(to_form: ToJson, value: object) -> Any:
    """Return a value's JSON form, or a tagged substitute if it is undecodable or nested too deeply.

    Raising an error instead would fail a whole listing or stream because of one value.
    """
    if isinstance(value, Undecodable):
        return {json_form.RAW: base64.b64encode(value.data).decode()}
    try:
        return to_form(value)
    except RecursionError:
        return {"$error": "the value is nested too deeply: read it with ?codec=bytes"}


def _survives_javascript(number: float) -> bool:
    """Whether a float survives a round trip through JavaScript's JSON.

    JavaScript writes -0.0 as 0, and large floats below 1e21 as integers with rounded digits.
    """
    if number == 0:
        return math.copysign(1, number) > 0
    return math.isfinite(number) and not 2**53 <= abs(number) < 1e21


NUMBER_FORMS: dict[str, ToJson] = {
    "tagged": partial(_to_json, partial(json_form.to_form, is_safe=_survives_javascript)),
    "plain": partial(_to_json, partial(json_form.to_form, int_max=math.inf)),
}
"""For each value of the option `numbers`, the function that returns a value's JSON form."""


def dumps(document: object) -> bytes:
    """Return one line of JSON."""
    return (_encode(document) + "\n").encode()


def loads(body: bytes) -> Any:
    """Parse a request's JSON. Raises UsageError."""
    try:
        return json_form.loads(body, NESTING_MAX)
    except json_form.TooDeep:
        problem = f"the body is nested more than {NESTING_MAX} levels deep: flatten it"
        raise UsageError(problem) from None
    except ValueError as error:
        raise UsageError(f"the body is not valid JSON (a string needs quotes): {error}") from None
