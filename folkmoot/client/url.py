"""Parses cluster URLs, which name remote servers, a data directory or an in-memory server.

`folkmoot.open` accepts every form. The command line accepts only servers and shared directories.
The address of a shared directory is its URL with an absolute path. The only I/O in this module is
checking whether a path exists.

A mistyped address must not be mistaken for a directory, because the program would then run on a
private cluster where every lock is granted. Text that looks like an address is therefore never a
directory, even if one exists: HOST:PORT is a server, and other such text is rejected. A bare word
may be a host name, so it creates a directory only as an argument of `open()`, never from the
environment or a setting. A `Path` is always a directory.
"""

from __future__ import annotations

import contextlib
import os
import re
from pathlib import Path

from folkmoot.core.errors import ConfigError, UsageError
from folkmoot.core.protocol.address import format_address, parse_address
from folkmoot.runtime.data_layout import MANIFEST

SCHEME = "folkmoot://"
SECURE_SCHEME = "folkmoots://"
"""The scheme for servers that must be reached over TLS."""
MEMORY = "memory://"
"""The URL of an in-memory server that is embedded in this process."""
SHARED = "shared://"
"""A directory that the processes of one machine share. The rest of the URL is a literal path."""
URL_VARIABLE = "FOLKMOOT_URL"
"""The environment variable that holds the default cluster URL."""
DEFAULT_PORT = 7400
"""The client port that is used if an address has none."""

_ADVISED_URL_LENGTH_MAX = 1000
_SERVERS = f"write {SCHEME}HOST:PORT,HOST:PORT"
_ACCEPTED = (
    f"{_SERVERS} for a cluster, ./NAME or a Path for the directory of one "
    f"durable node, {MEMORY} for one in memory, {SHARED}./NAME to share a directory"
)
_HOST = re.compile(r"[\w.-]+|[0-9a-f:.]+(%\w+)?", re.IGNORECASE)
_NOT_REDIS = f"Folkmoot cannot use a Redis server; {_ACCEPTED}"
_NO_PASSWORD = "a URL cannot contain a user, password or query"  # noqa: S105
_LIKE_AN_ADDRESS = re.compile(
    r"folkmoots?//|(//)?[^/]*[:,]|(localhost|\d+(\.\d+){3})/?$", re.IGNORECASE
)
"""Matches text that was probably meant as an address, not a path.

That is a scheme without its colon, a colon or comma before the first slash, `localhost`, or an IPv4
address.
"""
_HTTP = re.compile(r"https?://", re.IGNORECASE)
_OTHER_SCHEME = re.compile(r"^(folkmoots?:?/*|(?!file:)[a-z][a-z0-9+.-]*://+|//)", re.IGNORECASE)


def with_scheme(url: str) -> str:
    """Turn "host:port,host:port" into a URL. Return any other text unchanged."""
    try:
        hosts = [parse_address(part)[0] for part in url.split(",")]
    except ConfigError:
        return url
    return SCHEME + url if all(map(_HOST.fullmatch, hosts)) else url


def place_of(url: object, said: str) -> tuple[list[str] | None, str | None]:
    """Parse a URL into `(addresses, directory)`. One is set, or neither for `memory://`.

    Raises UsageError for an invalid URL. `said` is the call or setting that supplied the URL, for
    use in the error message.
    """
    if isinstance(url, os.PathLike) and isinstance(os.fspath(url), str):
        return None, os.fspath(url)
    if not isinstance(url, str) or not url:
        # The URL objects of other libraries may show a password.
        shown = f"a URL of type {type(url).__name__}" if _may_have_password(repr(url)) else said
        raise UsageError(f"{shown}: {_ACCEPTED}")
    if url == MEMORY:
        return None, None
    if with_scheme(url).startswith((SCHEME, SECURE_SCHEME, SHARED)):
        return addresses_of(url), None
    # Remove any Windows drive, or the colon in C:\data would make the path look like an address.
    path = os.path.splitdrive(url)[1]
    if _LIKE_AN_ADDRESS.match(path) or url != url.strip():
        if _may_have_password(url):
            is_redis = re.match(r"\s*rediss?://", url)
            raise UsageError(f"{_NO_PASSWORD}; {_NOT_REDIS if is_redis else _ACCEPTED}")
        text = f"{said}: {_instead(url)}"
        raise UsageError(text if "://" in url else f"{text}; a directory is Path({url!r})")
    if url.startswith("~"):
        raise UsageError(f"{said}: ~ is not expanded: write Path({url!r}).expanduser()")
    return None, url


def shared_path(url: str) -> str | None:
    """Return the absolute path in a `shared://` URL, or None for any other URL or address."""
    if not url.startswith(SHARED):
        return None
    path = url.removeprefix(SHARED)
    if not path.strip() or "\0" in path:
        raise UsageError(f"{url!r} has no valid path: write {SHARED}./data or {SHARED}/srv/data")
    if path.startswith("~"):
        raise UsageError(f"{url!r}: ~ is not expanded: write the full path")
    return str(Path(path).absolute())


def is_ambiguous(url: object) -> bool:
    """Return whether a valid URL is a bare word that names no directory, and so may be a host."""
    return isinstance(url, str) and not os.path.dirname(with_scheme(url)) and not os.path.isdir(url)


def check_new_share(url: object) -> str:
    """Raise UsageError if a `shared://` URL names a new directory, but surely means something else.

    If it only may be a mistake, return what to write instead. Otherwise return "".
    """
    if not isinstance(url, str) or not url.startswith(SHARED):
        return ""
    path = url.removeprefix(SHARED)
    top, _, rest = path.partition("/")
    if os.path.isabs(path) or top in (os.curdir, os.pardir) or os.path.exists(path):
        return ""
    here = f"{SHARED}./{path} for a new directory here"
    if _LIKE_AN_ADDRESS.match(os.path.splitdrive(path)[1]) and not os.path.exists(top):
        raise UsageError(f"{url!r} looks like an address: {_SERVERS} for a cluster, or {here}")
    advice = f"write {SHARED}/{path} for /{path}, or {here}"
    if os.path.exists(f"/{path}/{MANIFEST}"):
        raise UsageError(f"{url!r} is a relative path, but /{path} is a store: {advice}")
    return advice if rest and os.path.isdir(f"/{top}") and not os.path.exists(top) else ""


def configured_url(url: str | None, setting: str) -> str | None:
    """Validate and return a URL that was read from an environment variable or a setting."""
    if url is not None:
        said = f"{setting}={url!r}"
        place_of(url, said)
        if is_ambiguous(url):
            raise UsageError(
                f"{said}: no such directory; write './{url}' to create one for a durable "
                f"node, or '{SCHEME}{url}' for a cluster"
            )
    return url


def check_secure(url: object, tls_directory: str) -> None:
    """Raise UsageError if a `folkmoots://` URL has no certificate directory.

    Such a URL is also rejected if it contains a user, password or query.
    """
    if isinstance(url, str) and url.startswith(SECURE_SCHEME):
        _check_no_password(url)
    if isinstance(url, str) and url.startswith(SECURE_SCHEME) and not tls_directory:
        raise UsageError(
            f"{url!r} needs a certificate: pass tls=DIR or set FOLKMOOT_TLS_DIRECTORY; `folkmoot "
            "certs issue client NAME` creates one"
        )


def addresses_of(url: str) -> list[str]:
    """Return the addresses in "folkmoot://host:port,host:port". The scheme is optional.

    A `shared://` URL gives one address. Anything else raises UsageError, including a directory or
    `memory://`, because an embedded server has no address to connect to.
    """
    if (path := shared_path(url)) is not None:
        return [SHARED + path]
    _check_no_password(url)
    url = with_scheme(url)
    if url.startswith(SECURE_SCHEME):
        url = SCHEME + url.removeprefix(SECURE_SCHEME)
    if not url.startswith(SCHEME):
        right = _server_advice(url) or (
            f"{_SERVERS} in --url or FOLKMOOT_URL; `folkmoot up` starts a cluster here, and "
            f"{SHARED}PATH opens a directory"
        )
        raise UsageError(f"{url!r} is not a server URL: {right}")
    found = []
    parts = url.removeprefix(SCHEME).rstrip("/").split(",")
    if url.split() != [url] or not all(parts):
        raise UsageError(f"{url!r}: {_server_advice(url) or _SERVERS}")
    for part in parts:
        has_port = ":" in part and not part.endswith("]")
        try:
            host, port = parse_address(part if has_port else f"{part}:{DEFAULT_PORT}")
        except ConfigError as error:
            raise UsageError(f"{url!r}: {_server_advice(url) or error}") from None
        if not _HOST.fullmatch(host):
            raise UsageError(f"{url!r}: {host!r} is not a valid host; {_SERVERS}")
        if port == 0:
            raise UsageError(f"{url!r}: cannot connect to port 0; {_SERVERS}")
        found.append(format_address(host, port))
    return found


def _check_no_password(url: str) -> None:
    """Reject a URL with credentials or a query. The error omits the URL, since it may be logged."""
    if _may_have_password(url):
        raise UsageError(f"{_NO_PASSWORD}: {_SERVERS}, and put any token in FOLKMOOT_TLS_TOKEN")


def _may_have_password(url: str) -> bool:
    return "@" in url or "?" in url or "password=" in url.lower()


def _instead(url: str) -> str:
    """Return advice on what to write in place of an invalid URL."""
    if re.fullmatch(r":?memory:?/*", url.strip()):
        return f"write {MEMORY!r}"
    if slip := re.fullmatch(r"(?:folkmoot\+)?shared?:(?://)?(\D.*)", url.strip(), re.IGNORECASE):
        return f"write {SHARED + slip[1]!r}"
    if re.match(r"rediss?://", url):
        return _NOT_REDIS
    return _server_advice(url) or _ACCEPTED


def _server_advice(url: str) -> str:
    """Return advice with the server URL that a mistyped one probably means, or "" if none fits."""
    if len(url) > _ADVISED_URL_LENGTH_MAX:
        return ""
    listed = re.split(r"[\s,;]+", url.strip().strip(","))
    parts = [_OTHER_SCHEME.sub("", part, count=1).strip("/") for part in listed]
    meant = SCHEME + ",".join(parts)
    with contextlib.suppress(UsageError):
        if meant != url and (addresses := addresses_of(meant)):
            servers = [parse_address(one) for one in addresses]
            if _HTTP.match(url.strip()) and any(port != DEFAULT_PORT for _, port in servers):
                usual = ",".join(format_address(host, DEFAULT_PORT) for host, _ in servers)
                return (
                    "clients do not use the HTTP port of the console or gateway: write "
                    f"{SCHEME + usual!r}, or the server's client port if it is not {DEFAULT_PORT}"
                )
            return f"write {meant!r} for the servers there"
    return ""
