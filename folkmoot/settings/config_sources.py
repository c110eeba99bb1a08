"""Builds the classes of `core/config.py` from a file, the environment and flags.

The caller reads the file and the environment, and passes in text and mappings. The list of settings
is derived from the attrs classes, so there is no second list to keep in step.

A setting has one path, "raft.heartbeat_s". It comes, in rising order of precedence, from its
default, from the file (table `[raft]`, key `heartbeat_s`), from the environment
(FOLKMOOT_RAFT_HEARTBEAT_S), from a flag. Errors name the source of the value. Unknown names are
errors too, except in the environment, which deployments share with other tools.
"""

from __future__ import annotations

import difflib
import re
import tomllib
import types
import typing
from collections.abc import Callable, Iterator, Mapping
from functools import cache
from typing import Any

import attrs

from folkmoot.client.url import SCHEME, SECURE_SCHEME, addresses_of
from folkmoot.core.config import ClientConfig, Member, NodeConfig
from folkmoot.core.diagnostics.usage_hints import corrected
from folkmoot.core.errors import ConfigError, UsageError
from folkmoot.core.protocol.address import check_reachable, parse_address
from folkmoot.core.types import NodeId
from folkmoot.core.util.parsing import parse_boolean, parse_duration, parse_size
from folkmoot.core.util.toml_keys import KEY_PARTS_MAX, line_of_long_key
from folkmoot.runtime import loggers

DEFAULT = "default"
HIDDEN = "(hidden)"
"""Shown in place of a secret."""
ROOTS: tuple[tuple[str, type], ...] = (("", NodeConfig), ("client", ClientConfig))
"""The TOML table of each root class: node settings are at the top level, and client settings are
under [client].
"""
ENV_PREFIX = "FOLKMOOT_"
ENV_OTHERS = frozenset(
    {"URL", "TEST_URL", "CONFIG", "HISTORY", "LEASE"}
    | {"TOKEN", "LOCK", "ELECTION", "SEMAPHORE", "QUEUE", "VALUE", "ATTEMPT", "RESULT", "DUE"}
)
"""Variables of ours that are not settings: those that users set, and those that the command line
gives to the programs that it runs.
"""
# Kubernetes puts such variables into every container of a namespace with a service named
# "folkmoot...".
_ENV_KUBERNETES = re.compile(
    r"(^|_)(SERVICE_(HOST|PORT)(_\w+)?|PORT(_\d+_(TCP|UDP|SCTP)(_(PROTO|PORT|ADDR))?)?)$"
)
_CRITICAL_WORDS = frozenset(
    {"URL", "URLS", "URI", "DSN", "TLS", "MTLS", "SSL", "CA", "CERT", "CERTS", "CERTIFICATE"}
    | {"TOKEN", "PASSWORD", "SECURE", "INSECURE", "KEYRING", "ENCRYPTION", "AUDIT"}
)
_CRITICAL_PREFIXES = (
    "URL",
    "TEST_URL",
    "CONFIG",
    "TLS_",
    "AUDIT_",
    "ADMIN_",
    "STORAGE_KEYRING",
    "CLIENT_CLUSTER",
)
"""Variables that select the cluster or protect it. Ignoring a misspelling of one is unsafe."""


@attrs.frozen
class Setting:
    """A single setting, identified by its dotted path."""

    path: str
    owner: type
    """The attrs class that the field belongs to."""
    field: attrs.Attribute[Any]
    kind: object
    """The field's type: int, float, bool, str, `str | None`, or a tuple of members."""

    @property
    def env(self) -> str:
        """The environment variable that sets it."""
        return ENV_PREFIX + self.path.replace(".", "_").upper()

    @property
    def default(self) -> object:
        """The value where none is given."""
        return self.field.default

    @property
    def parser(self) -> Callable[[str], object] | None:
        """The parser of a boolean, size or duration. A setting's name carries its unit."""
        if self.kind is bool:
            return parse_boolean
        if self.kind is int and "bytes" in self.field.name:
            return parse_size
        return parse_duration if self.kind is float and self.path.endswith("_s") else None

    @property
    def is_secret(self) -> bool:
        """Whether its value is never shown."""
        return not self.field.repr


@attrs.frozen
class Given:
    """A setting's value, with a description of its source for use in messages."""

    value: Any = attrs.field(repr=False)  # it may be a secret
    origin: str


@attrs.frozen
class Loaded:
    """A whole configuration, checked, with the origin of each value."""

    node: NodeConfig
    client: ClientConfig
    given: Mapping[str, Given]
    """Every setting's value and origin, by path. An unset value has the origin "default"."""


def _settings(owner: type, prefix: str, prefixes: dict[type, str]) -> Iterator[Setting]:
    prefixes[owner] = prefix
    hints = typing.get_type_hints(owner)
    for field in attrs.fields(owner):
        kind, path = hints[field.name], prefix + field.name
        if not attrs.has(kind):
            yield Setting(path, owner, field, getattr(kind, "__supertype__", kind))
        elif kind not in prefixes:
            yield from _settings(kind, path + ".", prefixes)


_PREFIXES: dict[type, str] = {}
"""The path prefix of each configuration class. A class that is nested in two others has a single
prefix: for example, `limits` applies to both the node and the client.
"""
SETTINGS: Mapping[str, Setting] = {
    setting.path: setting
    for table, owner in ROOTS
    for setting in _settings(owner, table + "." if table else "", _PREFIXES)
}
TABLES = frozenset(path.rpartition(".")[0] for path in SETTINGS) - {""}


def _nearest(word: str, known: typing.Iterable[str]) -> str:
    near = corrected(word, sorted(known))
    return f"; did you mean {near}?" if near else ""


# --- the three sources ----------------------------------------------------------------------------


def from_document(text: str, source: str) -> dict[str, Given]:
    """Read a TOML text. Raises ConfigError naming the file and the line, table or key that is
    wrong."""
    if line := line_of_long_key(text):
        raise ConfigError(
            f"{source}: line {line} has a key with more than {KEY_PARTS_MAX} parts. "
            "Use a setting name such as raft.heartbeat_s."
        )
    try:
        return dict(_flatten(tomllib.loads(text.removeprefix("\ufeff")), "", source))
    # Besides syntax errors, this catches huge integers and excessive nesting.
    except (ValueError, RecursionError) as error:
        raise ConfigError(f"{source}: {error}{_syntax_hint(text, error)}") from None


def _syntax_hint(text: str, error: Exception) -> str:
    """Explain a common TOML error. The line is not shown, because it may contain a secret."""
    if not isinstance(error, tomllib.TOMLDecodeError) or "overwrite" in str(error):
        return ""
    at = re.search(r"\(at line (\d+), column \d+\)$", str(error))
    line = text.split("\n")[int(at[1]) - 1 if at else -1]
    if "\xa0" in line:
        return "; the line has a non-breaking space: replace it with a regular one"
    is_bare = re.match(r"[^=]+=\s*[\w./]", line)
    return '; values such as "5s", "1GB", "on" and "host:port" need quotes' if is_bare else ""


def _flatten(table: Mapping[str, object], prefix: str, source: str) -> Iterator[tuple[str, Given]]:
    for key, value in table.items():
        path = prefix + key
        if path in SETTINGS:
            origin = f"{source}, {path}"
            yield path, Given(_checked(SETTINGS[path], value, origin), origin)
        elif path in TABLES and isinstance(value, dict):
            yield from _flatten(value, path + ".", source)
        elif path in TABLES:
            raise ConfigError(f"{source}: {path} is a table: write [{path}] and its keys below it")
        else:
            known = [*TABLES, *SETTINGS] if isinstance(value, dict) else SETTINGS
            raise ConfigError(f"{source}: there is no setting {path}{_nearest(path, known)}")


def from_environment(environment: Mapping[str, str]) -> dict[str, Given]:
    """Read the FOLKMOOT_* variables. Raises ConfigError for a bad value or an unsafe typo."""
    by_name = {setting.env: setting for setting in SETTINGS.values()}
    found = {}
    for name, text in sorted(environment.items()):
        rest = name.removeprefix(ENV_PREFIX)
        if rest == name or rest in ENV_OTHERS:
            continue
        if name in by_name:
            setting, origin = by_name[name], f"environment, {name}"
            found[setting.path] = Given(from_text(setting, text, origin), origin)
        elif not _ENV_KUBERNETES.search(rest):
            _report_unknown(name)
    return found


@cache  # one warning per process; errors are not cached
def _report_unknown(name: str) -> None:
    # Compare without the prefix, which makes all names look alike.
    rest = name.removeprefix(ENV_PREFIX).upper()
    known = {one.env.removeprefix(ENV_PREFIX) for one in SETTINGS.values()} | ENV_OTHERS
    near = [one for one in sorted(known) if sorted(one) == sorted(rest)]  # swapped letters
    near += difflib.get_close_matches(rest, known, n=1, cutoff=0.78 if len(rest) > 3 else 0.65)
    words = _CRITICAL_WORDS.intersection(rest.split("_"))
    if words & {"URL", "URLS", "URI", "DSN"}:
        near.append("URL")
    hint = f"; did you mean {ENV_PREFIX}{near[0]}?" if near else ""
    if words or (near and near[0].startswith(_CRITICAL_PREFIXES)):
        hint = hint or _nearest(name, (ENV_PREFIX + one for one in known))
        raise ConfigError(
            f"environment: there is no setting {name}{hint or '.'} It looks like a URL or security "
            "setting, so correct or unset it."
        )
    loggers.general.warning(
        "ignoring the unknown environment variable %s%s",
        name,
        hint,
        extra={"folkmoot_event": "unknown_variable"},
    )


def from_assignments(assignments: typing.Iterable[str], flag: str) -> dict[str, Given]:
    """Parse the "path=value" arguments of the command-line option `flag`."""
    found = {}
    for assignment in assignments:
        path, equals, text = assignment.partition("=")
        # Mask everything after a colon in error messages. Tokens contain a colon, and if the
        # setting's name is mistyped, nothing else shows that the value is secret.
        assignment = re.sub(r":.+", f":{HIDDEN}", assignment)
        if not equals:
            raise ConfigError(f"{flag} {assignment}: write {flag} NAME=VALUE")
        if path not in SETTINGS:
            raise ConfigError(
                f"{flag} {assignment}: there is no setting {path}{_nearest(path, SETTINGS)}"
            )
        origin = f"flag {flag} {path}"
        found[path] = Given(from_text(SETTINGS[path], text, origin), origin)
    return found


_FLAGS = {
    "peer_address": "address",
    "client_address": "address",
    "join.addresses": "join",
    "join.replaces": "replaces",
    "join.votes": "reader",
    "tls.directory": "tls",
    "tls.insecure": "insecure",
    "allowed_users": "allow-user",
}
"""Settings whose flags have another name."""


def from_flags(values: Mapping[str, object]) -> dict[str, Given]:
    """Take the flags that are named after a setting, such as --data-dir; None is a flag that was
    not given."""
    found = {}
    for path, value in values.items():
        if value is not None and value != ():
            origin = "flag --" + _FLAGS.get(path, path.replace("_", "-"))
            found[path] = Given(_checked(SETTINGS[path], value, origin), origin)
    return found


# --- one value ------------------------------------------------------------------------------------


def parse_member(text: str) -> Member:
    """Read "1=host:peerport,host:clientport". Raises ConfigError."""
    number, equals, addresses = text.partition("=")
    peer, comma, client = addresses.partition(",")
    if not equals or not comma or not number.strip().isdecimal():
        raise ConfigError(f"member {text!r}: write NODE_ID=HOST:PEER_PORT,HOST:CLIENT_PORT")
    return _member(_number(number, int), peer.strip(), client.strip())


def parse_addresses(text: str) -> tuple[str, str]:
    """Read "host:peerport,host:clientport". Raises ConfigError."""
    peer, comma, client = text.partition(",")
    if not comma:
        raise ConfigError(f"address {text!r}: write HOST:PEER_PORT,HOST:CLIENT_PORT")
    for address in (peer, client):
        check_reachable(address.strip())
    return peer.strip(), client.strip()


def _member(node_id: object, peer_address: Any, client_address: Any) -> Member:
    if type(node_id) is not int or node_id < 1:
        raise ConfigError(f"a member's node_id is {node_id!r}: it must be a positive integer")
    for address in (peer_address, client_address):
        if not isinstance(address, str):
            raise ConfigError(f"member {node_id}: {address!r} is not an address, HOST:PORT")
        try:
            _, port = parse_address(address)
        except ConfigError as error:
            raise ConfigError(f"member {node_id}: {error}") from None
        if port == 0:
            raise ConfigError(f"member {node_id}: address {address!r} needs a fixed port, not 0")
    return Member(node_id=NodeId(node_id), peer_address=peer_address, client_address=client_address)


def from_text(setting: Setting, text: str, origin: str) -> object:
    """Parse and validate a setting's value from an environment variable or a flag."""
    value: object = text
    if setting.kind in (int, float):
        value = _number(text, setting.kind)
    elif typing.get_origin(setting.kind) is tuple:
        try:
            value = tuple(parse_member(part) for part in re.split(r"[;\s]+", text.strip()) if part)
        except ConfigError as error:
            raise ConfigError(f"{error} (from {origin})") from None
    elif _optional(setting.kind):
        value = text or None
    return _checked(setting, value, origin)


def _number(text: str, kind: Callable[[str], object]) -> object:
    try:
        return kind(text)
    except ValueError:
        return text  # later validation parses any unit, or reports the error


def _optional(kind: object) -> bool:
    return isinstance(kind, types.UnionType) and type(None) in typing.get_args(kind)


_NEEDED = {int: "a whole number", float: "a number", bool: "true or false", str: "a string"}


def _checked(setting: Setting, value: Any, origin: str) -> object:
    """Validate a value's type and bounds, and return it converted to the setting's type.

    Raises ConfigError, naming the setting, the value, the bound and the value's origin.
    """
    kind: Any = str if _optional(setting.kind) else setting.kind
    if typing.get_origin(kind) is tuple:
        return value if isinstance(value, tuple) else _members(value, origin)
    if setting.parser is not None and isinstance(value, str):
        try:
            value = setting.parser(value)
        except ValueError as error:
            raise ConfigError(f"{setting.path} is {value!r}: {error} (from {origin})") from None
    if isinstance(value, str) and setting.path.endswith(("_address", "listen")):
        value = value.strip()
    fits = type(value) is kind or (kind is float and type(value) is int)
    if not fits and not (value is None and _optional(setting.kind)):
        shown = HIDDEN if setting.is_secret else repr(value)
        raise ConfigError(f"{setting.path} is {shown}: expected {_NEEDED[kind]} (from {origin})")
    if setting.field.validator is not None:
        try:
            setting.field.validator(object.__new__(setting.owner), setting.field, value)
        except ConfigError as error:
            message = str(error).replace(
                f"{setting.owner.__name__}.{setting.field.name}", setting.path, 1
            )
            raise ConfigError(f"{message} (from {origin})") from None
    return float(value) if kind is float else value


def _members(value: object, origin: str) -> tuple[Member, ...]:
    names = [field.name for field in attrs.fields(Member)]
    if not isinstance(value, list) or not all(isinstance(item, dict) for item in value):
        raise ConfigError(
            f"members is {value!r}: write one [[members]] table for each (from {origin})"
        )
    found = []
    for item in value:
        for key in item:
            if key not in names:
                raise ConfigError(
                    f"a member has no setting {key}; use {', '.join(names)} (from {origin})"
                )
        if missing := [name for name in names if name not in item]:
            raise ConfigError(f"a member lacks {', '.join(missing)} (from {origin})")
        try:
            found.append(_member(**item))
        except ConfigError as error:
            raise ConfigError(f"{error} (from {origin})") from None
    return tuple(found)


# --- the whole ------------------------------------------------------------------------------------


def build(*sources: Mapping[str, Given]) -> Loaded:
    """Merge the sources and build the configuration. Later sources take precedence.

    Raises ConfigError. If several settings conflict, the message gives the origin of each.
    """
    given = _defaults()
    for source in sources:
        given.update(source)
    given["join.addresses"] = _join_addresses(given["join.addresses"], given["tls.directory"].value)
    return Loaded(_make(NodeConfig, given), _make(ClientConfig, given), given)


def _join_addresses(given: Given, tls_directory: str) -> Given:
    """Normalize `join.addresses`, which accepts the same forms as a client's URL."""
    url = ",".join(filter(None, map(str.strip, given.value.split(","))))
    if not url:
        return given
    try:
        addresses = addresses_of(url if url.startswith((SCHEME, SECURE_SCHEME)) else SCHEME + url)
    except UsageError as error:
        raise ConfigError(f"join.addresses: {error} (from {given.origin})") from None
    if url.startswith(SECURE_SCHEME) and not tls_directory:
        raise ConfigError(
            f"join.addresses: {url!r} needs a certificate for this server: pass --tls DIR or set "
            f"tls.directory (from {given.origin})"
        )
    return Given(",".join(addresses), given.origin)


def client_from_environment(environment: Mapping[str, str]) -> ClientConfig:
    """Build a client's configuration from the environment alone.

    Raises ConfigError for an invalid variable, even one that only servers use.
    """
    client: ClientConfig = _make(ClientConfig, _defaults() | from_environment(environment))
    return client


def _defaults() -> dict[str, Given]:
    return {path: Given(setting.default, DEFAULT) for path, setting in SETTINGS.items()}


def _make(owner: type, given: Mapping[str, Given]) -> Any:
    prefix, hints = _PREFIXES[owner], typing.get_type_hints(owner)
    values = {}
    for field in attrs.fields(owner):
        kind = hints[field.name]
        values[field.name] = (
            _make(kind, given) if attrs.has(kind) else given[prefix + field.name].value
        )
    try:
        return owner(**values)
    except ConfigError as error:
        named = [
            f"{prefix}{name} from {given[prefix + name].origin}"
            for name in values
            if prefix + name in given and name in getattr(error, "_settings", ())
        ]
        raise ConfigError(f"{error} ({'; '.join(named)})" if named else str(error)) from None
