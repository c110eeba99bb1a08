"""Parameter and response types that several routes share. They define the OpenAPI document."""

from typing import Annotated, Any, Literal, NotRequired

from fastapi import Body, Header, Path, Query
from pydantic import BaseModel, ConfigDict, Field, Strict, with_config
from typing_extensions import TypedDict

from folkmoot.api.detached_grants import OMITTED
from folkmoot.gateway.settings import WAIT_MAX_S
from folkmoot.gateway.values import from_json

DURATION_MAX_S = 10**9
FENCE_PATTERN = r"^[0-9]{1,18}\.[0-9]{1,18}$"
LEASE_PATTERN = r"^lease-[1-9][0-9]{0,17}-[0-9a-f]{32}$"

CodecName = Literal["msgpack", "json", "bytes"]
Applied = Literal["yes", "no", "unknown"]
EffectiveSettings = Annotated[
    dict[str, float] | None,
    Field(description="The resource's actual settings, or null if they could not be read."),
]

BigInteger = TypedDict("BigInteger", {"$int": Annotated[str, Field(pattern=r"^-?[0-9]{1,20}$")]})
with_config(ConfigDict(extra="forbid"))(BigInteger)
Integer = Annotated[int, Strict()] | BigInteger

Name = Annotated[str, Path(min_length=1, description="The resource name.")]
Value = Annotated[Any, Body(description="Any JSON value. Tags: $bytes, $int, $float and $map.")]
Codec = Annotated[CodecName | None, Query(description="Overrides the recorded codec.")]
Fence = Annotated[
    str | None,
    Query(pattern=FENCE_PATTERN, description="Write only while the grant with this fence is held."),
]
Expiry = Annotated[
    float | None, Query(gt=0, le=DURATION_MAX_S, description="Seconds until the value expires.")
]
Delay = Annotated[
    float | None,
    Query(ge=-DURATION_MAX_S, le=DURATION_MAX_S, description="Seconds until the item is ready."),
]
GrantTtl = Annotated[
    float | None,
    Query(ge=0.1, le=DURATION_MAX_S, description="Requested validity in seconds; see `valid_for`."),
]
Lease = Annotated[
    str | None, Query(pattern=LEASE_PATTERN, description="The `id` of the lease that will own it.")
]
KeepPlace = Annotated[
    bool, Query(description="With `lease`, stay in the queue after `wait`, for the next poll.")
]
RequestKey = Annotated[
    str | None, Query(description="With `lease`, a name under which the request can be repeated.")
]
Label = Annotated[str, Query(max_length=64, description="Identifies the holder to operators.")]
Wait = Annotated[float, Query(ge=0, le=WAIT_MAX_S, description="Seconds to wait.")]
Count = Annotated[int, Query(ge=1, le=1 << 30)]
Priority = Annotated[int, Query(ge=-(1 << 31), le=1 << 31, description="Higher goes first.")]
LastEventId = Annotated[
    str | None,
    Header(pattern=r"^([0-9]{1,18}(-[0-9]{1,9})?)?$", description="Resume after this event."),
]


def parse_fence(text: str | None) -> Any:
    """Return the `fence=` argument for a validated `Fence`."""
    return None if text is None else tuple(map(int, text.split(".")))


class ProblemDocument(TypedDict):
    """An error (RFC 9457). `code` is stable, and `applied` says whether a retry is safe."""

    title: str
    status: int
    code: str
    detail: str
    applied: Applied
    retry_after: NotRequired[float]
    operation: NotRequired[int]
    cause: NotRequired[str]
    settings: NotRequired[EffectiveSettings]


class WithResult(BaseModel, extra="forbid", strict=True):
    """An item's `result`, which is stored if the item was added with `keep_result`."""

    result: Any = None

    def given_result(self) -> object:
        """Return the result, or OMITTED if there is none. Null is a result."""
        return from_json(self.result) if "result" in self.model_fields_set else OMITTED


class Written(TypedDict):
    """The revision of a write. For a key or value, it is also the new version."""

    revision: int


class Validity(TypedDict):
    """The grant is yours for `waited + valid_for` seconds from when you sent the request."""

    valid_for: float
    waited: float


class Leased(Validity):
    """Renew and release it at /v1/grants/{id}, on any gateway. Keep `id` secret."""

    id: str


class Granted(Leased):
    """A grant. Pass `fence` to writes on any gateway, and `token` to external systems."""

    token: int
    fence: str
