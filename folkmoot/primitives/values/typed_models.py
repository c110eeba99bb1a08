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
from dataclasses import is_dataclass
from functools import cache
from types import UnionType
from typing import Annotated, Any, Union, get_args, get_origin

import cattrs

from folkmoot.primitives.values.typed_aliases import Aliases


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


def register_models(converter: cattrs.Converter, *, is_brief: bool) -> None:
    """Register the cattrs hooks for pydantic models.

    With `is_brief`, sets are written in sorted order, so that equal models give equal data. That
    data is only compared, never stored.
    """
    converter.register_structure_hook_factory(_is_delegated, _reader)
    converter.register_unstructure_hook_factory(
        _is_delegated, _brief_writer if is_brief else _writer
    )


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
    return lambda value: dump(value, mode="json", by_alias=False, round_trip=True, warnings=False)


def _brief_writer(kind: object) -> Callable[[object], object]:
    write = _writer(kind)
    return lambda value: _sort_sets(value, write(value))


def _sort_sets(value: Any, data: Any) -> Any:
    """Sort the lists in `data` that represent sets in `value`."""
    if getattr(value, "__pydantic_root_model__", False):
        return _sort_sets(value.root, data)
    if isinstance(data, list) and isinstance(value, Set | list | tuple) and len(value) == len(data):
        items = list(map(_sort_sets, value, data))
        return sorted(items, key=repr) if isinstance(value, Set) else items
    if not isinstance(data, dict):
        return data
    if isinstance(value, dict) and len(value) == len(data):
        return dict(zip(data, map(_sort_sets, value.values(), data.values()), strict=True))
    return {name: _sort_sets(getattr(value, name, None), item) for name, item in data.items()}
