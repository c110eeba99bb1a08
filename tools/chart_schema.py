"""JSON Schema for server settings. It must accept every value that the server accepts."""

from folkmoot.core.config import _Bounds
from folkmoot.core.util import parsing

_INTEGER = r"[-+]?[\d_]+"
_FLOAT = r"[-+]?[\d_.]+(e[-+]?[\d_]+)?"
_UNITS = "|".join("(?-i:m)" if one == "m" else one for one in parsing._SECONDS if one.isascii())


def _type(pattern, *types):
    # The server validates text that is not printable ASCII, and $(VARIABLE) once it is expanded.
    return {"type": [*types, "string", "null"], "pattern": rf"(?i)^ *({pattern}) *$|[^ -~]|\$\("}


DEFINITIONS = {
    "strSetting": {"type": ["string", "number", "boolean", "null"]},
    "intSetting": _type(_INTEGER, "integer"),
    "floatSetting": _type(_FLOAT, "number"),
    "sizeSetting": _type(rf"{_INTEGER}|[\d.]+ *([kmgt]i?)?b?", "integer"),
    "durationSetting": _type(rf"{_FLOAT}|([\d.]+ *({_UNITS}) *)+", "number"),
    "booleanSetting": _type("|".join(parsing._TRUE + parsing._FALSE), "boolean", "integer")
    | {"minimum": 0, "maximum": 1},
}


def schema_of(setting):
    name = (setting.parser or setting.kind).__name__.removeprefix("parse_")
    schema = {"$ref": f"#/definitions/{name}Setting"}
    if isinstance(bounds := setting.field.validator, _Bounds):
        return {"allOf": [schema], "minimum": bounds.least, "maximum": bounds.most}
    return schema
