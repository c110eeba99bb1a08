"""cattrs hooks that delegate pydantic models to pydantic.

Pure: no I/O, no clock, no randomness.

pydantic is never imported here: a program that has a model has already imported it. Models are
stored in their JSON form and by field name, because input and output aliases can differ.
Only a field that the stored data lacks is read by its alias (`typed_aliases.py`).
"""

from __future__ import annotations

import json
import sys
from collections.abc import Callable, Set
from copy import deepcopy
from dataclasses import is_dataclass
from functools import cache, lru_cache
from operator import attrgetter
from types import UnionType
from typing import Annotated, Any, Union, get_args, get_origin

import cattrs

from folkmoot.primitives.values.typed_aliases import Aliases

_CLASSES_CACHED = 256
_TYPE_RULE_MODULES = (
    "pydantic._internal._generate_schema",
    "pydantic._internal._serializers",
    "pydantic._internal._validators",
    "pydantic.networks",
)
"""The modules of the functions with which pydantic converts types such as enums, paths and URLs."""


def is_model(kind: object) -> bool:
    """Return whether a type is a pydantic 2 model."""
    main = sys.modules.get("pydantic.main")
    is_subclass = main is not None and main.BaseModel in getattr(kind, "__mro__", ())
    return is_subclass and hasattr(kind, "model_fields")


def is_pydantic_dataclass(kind: object) -> bool:
    """Return whether a type is a pydantic 2 dataclass. cattrs converts it like any dataclass."""
    origin = get_origin(kind) or kind
    return is_dataclass(origin) and "__pydantic_validator__" in vars(origin)


def model_items(model: Any) -> dict[str, object]:
    """Return the fields that must survive a round trip, including extra fields."""
    fields = type(model).model_fields
    declared = {name: getattr(model, name) for name, field in fields.items() if not field.exclude}
    return declared | (model.model_extra or {})


def validated_items(model: Any) -> dict[str, object]:
    """Return `model_items` as the model's validation makes them, or nothing if that fails."""
    items = deepcopy(model_items(model))  # a validator may change its argument
    for name in _placeholders(model):
        del items[name]
    given = items["root"] if model.__pydantic_root_model__ else items
    try:
        return model_items(model.model_validate(given, strict=False, by_alias=False, by_name=True))
    except ValueError:
        return {}


@lru_cache(maxsize=_CLASSES_CACHED)
def has_validators(kind: Any) -> bool:
    """Return whether validating a model may run code other than pydantic's idempotent rules."""
    return _runs_other_code(dict(kind.__pydantic_core_schema__))


def _runs_other_code(schema: object) -> bool:
    if isinstance(schema, list | tuple):
        return any(map(_runs_other_code, schema))
    if not isinstance(schema, dict):
        return False
    function = schema.get("function")
    if callable(function) and not _is_type_rule(function):
        return True
    has_hook = schema.get("post_init") or schema.get("custom_init")
    return bool(has_hook) or _runs_other_code([*schema.values()])


def _is_type_rule(function: object) -> bool:
    is_enum_value = isinstance(function, attrgetter)  # for `use_enum_values`
    return is_enum_value or getattr(function, "__module__", None) in _TYPE_RULE_MODULES


def _placeholders(model: Any) -> list[str]:
    """Return the fields that hold a default which their type rejects, as in `age: int = None`."""
    kind: type = type(model)
    found = ((name, getattr(model, name), one) for name, one in _invalid_defaults(kind).items())
    return [name for name, item, one in found if type(item) is type(one) and item == one]


@lru_cache(maxsize=_CLASSES_CACHED)
def _invalid_defaults(kind: Any) -> dict[str, object]:
    pydantic, invalid = sys.modules["pydantic"], {}
    for name, field in kind.model_fields.items():
        if field.is_required() or field.default_factory or field.exclude:
            continue
        rules = [one for one in field.metadata if not hasattr(one, "func")]  # without validators
        try:
            adapter = pydantic.TypeAdapter(Annotated[field.annotation, None, *rules])
            adapter.validate_python(deepcopy(field.default), strict=False)
        except pydantic.ValidationError:
            invalid[name] = field.default
        except (TypeError, RuntimeError, pydantic.PydanticUserError):
            continue  # the type needs the model's configuration
    return {} if kind.__pydantic_root_model__ else invalid


def register_models(converter: cattrs.Converter) -> None:
    """Register the cattrs hooks for pydantic models."""
    converter.register_structure_hook_factory(_is_delegated, _reader)
    converter.register_unstructure_hook_factory(_is_delegated, _writer)


def _is_delegated(kind: object) -> bool:
    if get_origin(kind) in (Union, UnionType, Annotated):
        return any(map(_is_delegated, get_args(kind)))
    return is_model(kind)


def _adapter(kind: object) -> Any:
    pydantic = sys.modules["pydantic"]
    if tuple(map(int, pydantic.VERSION.split(".")[:2])) < (2, 11):  # for by_name=
        raise TypeError(f"models need pydantic 2.11 or later, and {pydantic.VERSION} is installed")
    return pydantic.TypeAdapter(kind)


def _reader(kind: object) -> Callable[[object, object], object]:
    adapter = _adapter(kind)

    def validate(data: object, _: object) -> object:
        # Strict models accept a date as a string only in JSON.
        return adapter.validate_json(json.dumps(data), by_alias=False, by_name=True)

    return with_aliases(kind, validate)


def with_aliases(
    kind: object, read: Callable[[object, object], object]
) -> Callable[[object, object], object]:
    """Wrap the decoding hook of a pydantic type, so that absent fields take their aliases."""

    @cache  # on first use, because the type may refer to one that is not defined yet
    def prepare() -> tuple[Any, Aliases]:
        adapter = sys.modules["pydantic"].TypeAdapter(kind)
        return adapter, Aliases(dict(adapter.core_schema))  # a deferred schema is a lazy mapping

    def decode(data: object, _: object) -> object:
        adapter, aliases = prepare()
        value = read(data := aliases.rename(data), kind)
        aliases.check(
            value, lambda: adapter.validate_json(json.dumps(data), by_alias=True, by_name=True)
        )
        return value

    return decode


def _writer(kind: object) -> Callable[[object], object]:
    dump = _adapter(kind).dump_python
    # Warnings are redundant: the caller reads the data back and rejects any difference.
    return lambda value: _normalize(
        value, dump(value, mode="json", by_alias=False, round_trip=True, warnings=False)
    )


def _normalize(value: Any, data: Any) -> Any:
    """Sort the sets in `data`, the JSON form of `value`, and omit its `_placeholders`.

    Equal models then have equal data in every process, and a placeholder is read back as itself.
    """
    if not isinstance(data, list | dict):
        return data
    if getattr(value, "__pydantic_root_model__", False):
        return _normalize(value.root, data)
    if isinstance(data, list) and isinstance(value, Set | list | tuple) and len(value) == len(data):
        items = list(map(_normalize, value, data))
        return sorted(items, key=repr) if isinstance(value, Set) else items
    if not isinstance(data, dict):
        return data
    if isinstance(value, dict) and len(value) == len(data):
        return dict(zip(data, map(_normalize, value.values(), data.values()), strict=True))
    omitted = _placeholders(value) if is_model(type(value)) else ()
    return {
        name: _normalize(getattr(value, name, None), item) if type(item) in (list, dict) else item
        for name, item in data.items()
        if name not in omitted
    }
