"""Binds a request to a handler's parameters, more strictly and cheaply than FastAPI does.

A misspelled `fence` or an unsupported `If-Match` must not become an unconditional write, so an
unexpected parameter, precondition or body is an error. A body is JSON whatever its Content-Type,
which suits `curl -d`. FastAPI derives the OpenAPI document from the same signatures.
"""

import inspect
import re
from collections.abc import Callable
from typing import Annotated, Any, NotRequired, get_args
from urllib.parse import parse_qsl, unquote

from fastapi import APIRouter, Depends, params
from fastapi.security import HTTPBearer
from pydantic import TypeAdapter, ValidationError
from typing_extensions import TypedDict

from folkmoot.gateway.call import Call
from folkmoot.gateway.problems import invalid
from folkmoot.gateway.values import NUMBER_FORMS, loads

Caller = Annotated[Call, Depends(HTTPBearer(description="Required if the cluster uses TLS."))]
"""The type of the first parameter of every handler under /v1. The FastAPI dependency never runs: it
only adds the bearer token to the OpenAPI document.
"""

_PRECONDITIONS = frozenset({b"if-match", b"if-none-match"})
_EMPTY_BODY = re.compile(rb"(?:\xef\xbb\xbf)?\s*(?:(?:\{\s*\}|null)\s*)?")
"""What some HTTP libraries send for a request without a body."""
_ESCAPES = {",": "", ",.": ".", ",..": ".."}
"""The escapes for the path segments "", "." and "..".

HTTP clients remove "." and ".." from paths, even if they are percent-encoded. An empty segment
usually comes from an unset variable, so the empty key needs an escape too.
"""
_EXPECTED = {
    "fence": "a grant's `fence` field, such as 12.41 (not its `token` or `id`)",
    "if_match": "a list of ETags, or *",
    "last_event_id": "the `id` of an event",
}
"""For error messages: a description of the expected format of each parameter that has a pattern."""
_SECRET = frozenset({"id", "lease"})
"""Parameters that take a lease's ID. The ID is a secret, so error messages must not quote it."""


class Parameters:
    """A handler's parameters, compiled into one validator. The body is the one named `body`."""

    def __init__(self, handler: Callable[..., Any]) -> None:
        fields: dict[str, Any] = {}
        self._headers: dict[bytes, str] = {}
        self._query: list[str] = []
        for name, parameter in list(inspect.signature(handler).parameters.items())[1:]:
            hint = parameter.annotation
            fields[name] = hint if parameter.default is parameter.empty else NotRequired[hint]
            sources = set(map(type, get_args(hint)))
            if params.Header in sources:
                self._headers[name.replace("_", "-").encode()] = name
            elif params.Path not in sources and name != "body":
                self._query.append(name)
        self._query.append("numbers")
        self._takes_body = "body" in fields
        self._unsupported = _PRECONDITIONS - self._headers.keys()
        shape = TypedDict("shape", fields)  # type: ignore[misc]
        self._validate: Callable[[object], Any] = TypeAdapter(shape).validator.validate_python

    def bind(self, call: Call, segments: dict[str, str], query: bytes) -> Any:
        """Return the validated keyword arguments, or raise a Problem."""
        try:
            given = self._from_url(segments, query)
        except UnicodeDecodeError:
            raise invalid("the URL is not percent-encoded UTF-8") from None
        if (numbers := given.pop("numbers", None)) is not None:
            if numbers not in NUMBER_FORMS:
                raise invalid(f"numbers is {numbers!r:.60}: expected `plain` or `tagged`")
            call.to_json = NUMBER_FORMS[numbers]
        for header, name in self._headers.items():
            if header in call.headers:
                given[name] = call.headers[header].decode("latin-1")
        for header in self._unsupported:
            if header in call.headers:
                raise invalid(f"this operation does not support {header.decode()}: remove it")
        if call.body and self._takes_body:
            given["body"] = loads(bytes(call.body))
        elif call.body and not _EMPTY_BODY.fullmatch(call.body):
            raise invalid("this operation takes no body: put options in the query string")
        try:
            return self._validate(given)
        except ValidationError as error:
            first = error.errors(include_url=False)[0]
            place = ".".join(map(str, first["loc"]))
            if place in _SECRET:
                raise invalid(f"{place} is malformed: pass the whole `id` of a lease") from None
            if expected := _EXPECTED.get(place):
                raise invalid(f"{place} is {first['input']!r:.60}: expected {expected}") from None
            raise invalid(f"{place:.200}: {first['msg']:.400}") from None

    def _from_url(self, segments: dict[str, str], query: bytes) -> dict[str, Any]:
        given: dict[str, Any] = {}
        for name, text in segments.items():
            if not text:
                raise invalid(f"the {name} is empty: name one, or write `,` for the empty {name}")
            given[name] = _ESCAPES[text] if text in _ESCAPES else unquote(text, errors="strict")
        if query:
            for name, text in parse_qsl(query.decode(), keep_blank_values=True, errors="strict"):
                if name not in self._query:
                    known = ", ".join(self._query)
                    raise invalid(f"unknown parameter {name!r:.60}: this operation takes {known}")
                if name in given:
                    raise invalid(f"the parameter {name!r} is repeated: pass it once")
                given[name] = text
        return given


def router_for(collection: str) -> APIRouter:
    """Return a router for the paths under /v1/COLLECTION."""
    return APIRouter(
        prefix=f"/v1/{collection}",
        tags=[collection],
        generate_unique_id_function=lambda route: route.name,
    )
