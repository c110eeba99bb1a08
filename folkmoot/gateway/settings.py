"""The gateway's options and limits."""

import attrs

from folkmoot import ClientConfig

WAIT_MAX_S = 300
NESTING_MAX = 64
PAGE_KEYS_MAX = 1000
OPERATIONS_MAX = 100


@attrs.frozen(kw_only=True)
class Limits:
    """Limits on the connections, memory and time that callers can use in one gateway."""

    connections: int = 8192
    header_bytes: int = 32 << 10
    body_bytes: int = 1 << 20
    pending_body_bytes: int = 32 << 20
    streams: int = 4096
    waiters: int = 2048
    tokens: int = 256
    unverified_tokens: int = 32
    transfer_s: float = 15.0
    """Time allowed to send a request, or to resume reading a response."""
    idle_client_s: float = 60.0
    heartbeat_s: float = 15.0


@attrs.frozen(kw_only=True)
class Settings:
    """The options of `folkmoot gateway`."""

    url: str
    listen: str
    max_ttl_s: float
    client: ClientConfig = attrs.field(factory=ClientConfig)
    timeout_s: float = 10.0
    https_cert: str | None = None
    https_key: str | None = None
    insecure: bool = False
    allowed_users: tuple[str, ...] = ()
    allowed_hosts: tuple[str, ...] = ()
    allowed_origins: tuple[str, ...] = ()
    limits: Limits = Limits()
