"""Completes the OpenAPI document with what FastAPI cannot derive from the handlers."""

from typing import Any, NotRequired

from pydantic import TypeAdapter
from typing_extensions import TypedDict

from folkmoot.gateway.idempotency import KEY_PATTERN, takes_key
from folkmoot.gateway.problems import MEDIA_TYPE
from folkmoot.gateway.routes.elections import Leader
from folkmoot.gateway.routes.maps import Item
from folkmoot.gateway.routes.registries import Instance
from folkmoot.gateway.schemas import Integer, ProblemDocument
from folkmoot.gateway.values import NUMBER_FORMS

_SCHEMAS = "#/components/schemas/"
_NUMBERS = {
    "name": "numbers",
    "in": "query",
    "description": "With `plain`, responses and events have no $int tags, nor finite $float tags.",
    "schema": {"type": "string", "enum": list(NUMBER_FORMS)},
}
_KEY = {
    "name": "Idempotency-Key",
    "in": "header",
    "description": (
        "Applies the write exactly once. Send a new random key, such as a UUID, with each request, "
        "and the same key with its retries. For two minutes after a success, a copy gets the same "
        "response from any gateway. A grant or lease has its validity measured anew, or the status "
        "is 410 if it has ended. The same key with another request gets 422. A refusal stores no "
        "key."
    ),
    "schema": {"type": "string", "pattern": KEY_PATTERN},
}
_REPLAYED = {
    "Idempotent-Replayed": {
        "description": "Present if an earlier request with this Idempotency-Key was applied.",
        "schema": {"type": "string", "enum": ["true"]},
    }
}
_ETAG = {"ETag": {"description": "The version, for If-Match.", "schema": {"type": "string"}}}
_WITH_ETAG = frozenset({"get_key", "set_key", "get_value", "set_value"})


class KeyedInstance(Instance):
    """A registered instance, and the key by which events name it."""

    key: str


_EVENTS: dict[str, dict[str, dict[str, Any]]] = {
    "watch_map": {
        "resync": {"items": list[Item], "next": str | None},
        "set": {"key": str, "value": Any},
        "deleted": {"key": str, "reason": str},
    },
    "watch_value": {
        "resync": {"value": NotRequired[Any]},
        "set": {"value": Any},
        "deleted": {"reason": str},
    },
    "watch_counter": {"resync": {"value": Integer}, "set": {"value": Integer}},
    "watch_leader": {
        "resync": {"leader": Leader | None},
        "elected": {"leader": Leader},
        "proclaimed": {"leader": Leader},
        "vacant": {"leader": None, "cause": str},
    },
    "watch_service": {
        "resync": {"instances": list[KeyedInstance]},
        "set": KeyedInstance.__annotations__,
        "deleted": {"key": str},
    },
    "subscribe": {"ready": {}, "resync": {}, "message": {"value": Any}},
}
"""For each stream's operation, its events and the fields of their data besides `revision`."""


def complete(document: dict[str, Any]) -> None:
    """Add errors, events, headers and the options that all operations share."""
    schemas = document["components"]["schemas"]
    del schemas["HTTPValidationError"], schemas["ValidationError"]
    for schema in schemas.values():
        for field in schema.get("properties", {}).values():
            # openapi-typescript would treat a field with a default as required.
            field.pop("default", None)
    schemas["Problem"] = TypeAdapter(ProblemDocument).json_schema()
    for path, operations in document["paths"].items():
        for method, operation in operations.items():
            _complete_responses(operation, schemas)
            operation.setdefault("security", []).append({})
            for parameter in operation.get("parameters", ()):
                # A parameter can be omitted, but has no way to express null.
                parameter["schema"] |= parameter["schema"].pop("anyOf", [{}])[0]
            if path.startswith("/v1/"):
                operation.setdefault("parameters", []).append(_NUMBERS)
            if takes_key(method.upper(), operation["operationId"]):
                _add_key(operation)


def _add_key(operation: dict[str, Any]) -> None:
    operation["parameters"].append(_KEY)
    for status, response in operation["responses"].items():
        if status.startswith("2"):
            response["headers"] = response.get("headers", {}) | _REPLAYED


def _complete_responses(operation: dict[str, Any], schemas: dict[str, Any]) -> None:
    name, responses = operation["operationId"], operation["responses"]
    responses.pop("422", None)
    content = {MEDIA_TYPE: {"schema": {"$ref": f"{_SCHEMAS}Problem"}}}
    for status in ("4XX", "5XX"):
        responses[status] = {"description": "Error", "content": content}
    if name in _WITH_ETAG:
        for status in responses.keys() & {"200", "304"}:
            responses[status]["headers"] = _ETAG
    if name in _EVENTS:
        title = name.title().replace("_", "") + "Event"
        schemas[title] = _event_schema(_EVENTS[name], schemas)
        responses["200"] = {
            "description": "Server-Sent Events. The schema describes one, with its data parsed.",
            "content": {"text/event-stream": {"schema": {"$ref": _SCHEMAS + title}}},
        }


def _event_schema(events: dict[str, dict[str, Any]], schemas: dict[str, Any]) -> dict[str, Any]:
    data = {"problem": {"$ref": f"{_SCHEMAS}Problem"}}
    for kind, fields in events.items():
        shape = TypedDict("Data", {**fields, "revision": int})  # type: ignore[misc]
        schema = data[kind] = TypeAdapter(shape).json_schema(ref_template=_SCHEMAS + "{model}")
        for title, definition in schema.pop("$defs", {}).items():
            schemas.setdefault(title, definition)
    return {
        "oneOf": [
            {
                "type": "object",
                "properties": {"event": {"const": kind}, "id": {"type": "string"}, "data": schema},
                "required": ["event", "data"],
            }
            for kind, schema in data.items()
        ]
    }
