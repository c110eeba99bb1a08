"""Loads certificates and authenticates peers. This is the only module that creates TLS contexts.

Connections use mutual TLS 1.3. A certificate's identity is the single URI among its subject
alternative names. Common names and host names are ignored.

    folkmoot://CLUSTER/node/NAME       a server
    folkmoot://CLUSTER/client/NAME     a client

A client that uses a token has only the CA certificate. It verifies the server as usual, but is
anonymous at this layer, so only listeners with `anonymous=True` accept it.

Changed files are reloaded, so certificates can be renewed without a restart. If the new files are
invalid, the old certificates stay in use and an error is logged. TLS sessions are never resumed, so
every connection is fully verified.
"""

from __future__ import annotations

import math
import os
import re
import ssl
import time
from collections.abc import Iterable, Sequence
from pathlib import Path
from ssl import SSLContext  # noqa: TID251 - only this module may create contexts
from typing import Any, Literal

from folkmoot.core import lazy_attrs
from folkmoot.core.config import TlsConfig
from folkmoot.core.errors import ConfigError, RemoteProtocolError, UsageError
from folkmoot.runtime import loggers
from folkmoot.runtime.system.disk import read_key_file
from folkmoot.runtime.system.ownership import secret_advice
from folkmoot.transport.client_token import ClientToken

logger = loggers.transport

Role = Literal["node", "client"]
AUTHORITY, CERTIFICATE, KEY = "ca.crt", "tls.crt", "tls.key"
NODE = "node/"
"""The prefix of a server's identity."""
_NAME = r"[A-Za-z0-9][A-Za-z0-9._@-]{0,99}"
_SUBJECT = re.compile(rf"folkmoot://({_NAME})/((?:node|client)/{_NAME})")
_HANDSHAKE_STEPS = 10
_RETRY_S = 60.0
_UNKNOWN_AUTHORITY = "the certificate is not signed by an authority in ca.crt"
_WRONG_CERTIFICATE = {
    **dict.fromkeys((7, 18, 19, 20, 21), _UNKNOWN_AUTHORITY),
    26: "the certificate needs both extended key usages, serverAuth and clientAuth",
}
"""Clearer replacements for OpenSSL's messages, by X509_V_ERR code."""
_WRONG_HANDSHAKE = {
    "UNSUPPORTED_PROTOCOL": "the other side does not speak TLS 1.3",
    "WRONG_VERSION_NUMBER": "the other side speaks plain text",
    "PEER_DID_NOT_RETURN_A_CERTIFICATE": "the other side presented no certificate",
    "KEY_VALUES_MISMATCH": "tls.key is not the key of tls.crt",
}


def check_name(name: str, what: str) -> None:
    """Raise UsageError if `name` is not valid in a certificate's identity."""
    if re.fullmatch(_NAME, name) is None:
        raise UsageError(
            f"{what} {name!r}: a name has up to 100 letters, digits and . _ @ -, and begins with "
            "a letter or digit"
        )


def subject_of(uris: Sequence[str]) -> tuple[str, str]:
    """Return the cluster name and subject, such as "node/1", from a certificate's URIs.

    Raises RemoteProtocolError unless there is exactly one URI, and it is well formed.
    """
    found = _SUBJECT.fullmatch(uris[0]) if len(uris) == 1 else None
    if found is None:
        named = ", ".join(map(repr, uris))[:200] or "nobody"
        raise RemoteProtocolError(
            f"the certificate names {named}: it needs one URI, "
            "folkmoot://CLUSTER/node/NAME or .../client/NAME"
        )
    return found[1], found[2]


@lazy_attrs.frozen
class Proof:
    """A peer's authenticated identity, and the conditions under which it stays valid."""

    subject: str
    """The peer's identity, such as "node/1". Empty if it presented no certificate."""
    ends_at: float
    """When the peer's certificate or one of `authorities` next expires, in Unix seconds. Infinite
    if the peer presented no certificate.
    """
    authorities: frozenset[bytes]
    """All CAs trusted at the handshake. Python does not report which one signed the certificate."""


@lazy_attrs.frozen
class Trust:
    """The identity and TLS contexts loaded from one version of the certificate files."""

    cluster: str
    subject: str
    client: SSLContext
    server: SSLContext
    anonymous: SSLContext
    """Like `server`, but the other side need not present a certificate."""
    authorities: frozenset[bytes]
    authorities_end_at: tuple[float, ...]
    ends_at: float
    """When this process's own certificate or an authority expires, in Unix seconds."""

    def identify(self, connection: ssl.SSLObject) -> Proof:
        """Return the peer's identity after a completed handshake.

        Raises RemoteProtocolError if the certificate has no identity in this cluster, or if the
        peer of an outgoing connection is not a server.
        """
        certificate = connection.getpeercert()
        if certificate is None and connection.context is self.anonymous:
            return Proof("", math.inf, frozenset())
        cluster, subject = subject_of(_uris(certificate))
        if cluster != self.cluster:
            raise RemoteProtocolError(
                f"the certificate belongs to {subject} of the cluster {cluster!r}, but this "
                f"cluster is {self.cluster!r}"
            )
        if not (connection.server_side or subject.startswith(NODE)):
            raise RemoteProtocolError(
                f"the certificate belongs to {subject}, which is not a server"
            )
        now = _now()
        ends = [_end_of(certificate), *(at for at in self.authorities_end_at if at > now)]
        return Proof(subject, min(ends), self.authorities)


class Credentials:
    """The certificates of one process.

    - `cluster` and `subject` never change.
    """

    def __init__(self, directory: str | os.PathLike[str], *, anonymous_in: str = "") -> None:
        """Load the certificate files. Raises ConfigError if they are missing or inconsistent.

        `anonymous_in` is the cluster name, for a client that presents no certificate.
        """
        self._anonymous_in = anonymous_in
        self._directory = Path(directory).absolute()  # the program may change its directory
        names = (AUTHORITY,) if anonymous_in else (AUTHORITY, CERTIFICATE, KEY)
        self._files = [self._directory / name for name in names]
        self._seen = _versions_of(self._files)
        self._trust = self._read()
        self.has_reload_failed = False
        """Whether the files were unusable when `current` last read them."""
        self._retry_at = math.inf
        """When to retry a failed reload. The certificate may simply not have been valid yet."""

    @property
    def cluster(self) -> str:
        """The cluster's name, as certificates and tokens have it."""
        return self._trust.cluster

    @property
    def subject(self) -> str:
        """This process's identity, such as "node/1". Empty if it has no certificate."""
        return self._trust.subject

    @property
    def ends_at(self) -> float:
        """When the certificate in use or an authority expires, in Unix seconds."""
        trust = self._trust
        return min(trust.ends_at, max(trust.authorities_end_at, default=math.inf))

    def current(self) -> Trust:
        """Return the active certificates, after reloading the files if they have changed.

        If a reload fails, the previous certificates stay active, and the reload is retried later.
        """
        seen, now = _versions_of(self._files), time.monotonic()
        if seen != self._seen or now >= self._retry_at:
            self._seen, self._retry_at = seen, now + _RETRY_S
            try:
                self._trust, self._retry_at = self._renewed(), math.inf
                self.has_reload_failed = False
                logger.info("reloaded the certificates in %s", self._directory)
            except ConfigError as error:
                self.has_reload_failed = True
                logger.error("%s; the previous certificates stay in use", error)
        return self._trust

    def lapse_of(self, proof: Proof) -> str:
        """Return why a peer's authentication is no longer valid, or "" if it still is."""
        if _now() >= proof.ends_at:
            return f"the certificate of {proof.subject}, or an authority, has expired"
        if not proof.authorities <= self._trust.authorities:
            return f"an authority was removed from {AUTHORITY}"
        return ""

    def _renewed(self) -> Trust:
        new = self._read()
        if (new.cluster, new.subject) != (self.cluster, self.subject):
            raise ConfigError(
                f"the certificate in {self._directory} now belongs to {new.subject} of "
                f"{new.cluster!r}, but this process is {self.subject} of {self.cluster!r}: renew "
                "it under the same name"
            )
        return new

    def _read(self) -> Trust:
        try:
            for path in self._files:
                read_key_file(path)  # OpenSSL reads any amount, and does not name a missing file
            client = self._new_context(ssl.PROTOCOL_TLS_CLIENT)
            server = self._new_context(ssl.PROTOCOL_TLS_SERVER)
            anonymous = self._new_context(ssl.PROTOCOL_TLS_SERVER)
            anonymous.verify_mode = ssl.CERT_OPTIONAL  # a certificate is still verified if sent
            cluster, subject, ends_at = self._anonymous_in, "", math.inf
            if not self._anonymous_in:
                own = _own_certificate(client, server)
                (cluster, subject), ends_at = subject_of(_uris(own)), _end_of(own)
        except FileNotFoundError as error:
            raise ConfigError(
                f"missing file {error.filename}: use a directory created by `folkmoot certs "
                "issue`, such as certs/node-1. A client with FOLKMOOT_TLS_TOKEN needs only ca.crt"
            ) from None
        except PermissionError as error:
            raise ConfigError(
                f"the certificates in {self._directory} cannot be used: {why(error)}; "
                f"{secret_advice(Path(error.filename or self._directory))}"
            ) from error
        except (OSError, ValueError, RemoteProtocolError) as error:
            raise ConfigError(
                f"the certificates in {self._directory} cannot be used: {why(error)}"
            ) from error
        authorities = frozenset(server.get_ca_certs(binary_form=True))
        ends = tuple(_end_of(one) for one in server.get_ca_certs())
        ends_at = min([ends_at, *(at for at in ends if at > _now())])
        return Trust(cluster, subject, client, server, anonymous, authorities, ends, ends_at)

    def _new_context(self, side: int) -> SSLContext:
        context = ssl.SSLContext(side)  # noqa: TID251 - looked up late: gevent replaces the class
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        context.check_hostname = False  # peers are identified by URI instead
        context.verify_mode = ssl.CERT_REQUIRED
        context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # ca.crt may hold an intermediate
        if side == ssl.PROTOCOL_TLS_SERVER:
            context.num_tickets = 0  # a resumed session would skip the check of the certificate
        folder = self._directory
        context.load_verify_locations(folder / AUTHORITY)
        if not self._anonymous_in:
            # Without a password OpenSSL would ask the terminal for one, if the key is encrypted.
            context.load_cert_chain(folder / CERTIFICATE, folder / KEY, password="")
        return context


class HttpsCertificate:
    """A server certificate for ordinary HTTPS clients. It is reloaded when its files change."""

    def __init__(self, certificate: str, key: str) -> None:
        """Read the PEM files. Raises ConfigError."""
        self._files = certificate, key
        self._seen = _versions_of(map(Path, self._files))
        self.context = self._current = self._read()
        self.ends_at = _end_of_chain(certificate)
        """When the chain in use expires, in Unix seconds. Infinite if that is unknown."""
        self.context.sni_callback = self._on_handshake
        self.has_reload_failed = False
        """Whether the files were unusable when `current` last read them."""

    def current(self) -> SSLContext:
        """Return the context for new connections, after reloading files that have changed."""
        if (seen := _versions_of(map(Path, self._files))) != self._seen:
            self._seen = seen
            try:
                self._current, self.has_reload_failed = self._read(), False
                self.ends_at = _end_of_chain(self._files[0])
            except ConfigError as error:
                self.has_reload_failed = True
                logger.error("%s; the previous certificate stays in use", error)
        return self._current

    def _on_handshake(self, connection: Any, _name: object, _context: object) -> None:
        connection.context = self.current()

    def _read(self) -> SSLContext:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)  # noqa: TID251
        try:
            for path in filter(os.path.isfile, self._files):  # a pipe can be read only once
                read_key_file(path)
            context.load_cert_chain(*self._files, password="")
        except OSError as error:
            raise ConfigError(
                f"cannot serve HTTPS with {' and '.join(self._files)}: {why(error)}; expected a "
                "PEM certificate and its unencrypted key"
            ) from error
        return context


def _end_of_chain(file: str) -> float:
    """Return when a chain expires. Ignore expired issuers, which chains carry for old clients."""
    from cryptography import x509

    try:
        chain = x509.load_pem_x509_certificates(read_key_file(file))
    except (OSError, ValueError, x509.InvalidVersion) as error:  # stricter than OpenSSL
        logger.warning("cannot read the expiry of %s, so /metrics omits it: %s", file, error)
        return math.inf
    own, *issuers = (one.not_valid_after_utc.timestamp() for one in chain)
    return min([own, *(at for at in issuers if at > _now())])


def _versions_of(paths: Iterable[Path]) -> list[tuple[int, ...]]:
    found: list[tuple[int, ...]] = []
    for path in paths:
        try:
            status = path.stat()
            found.append((status.st_ino, status.st_ctime_ns, status.st_size))
        except OSError:
            found.append(())
    return found


def _own_certificate(client: SSLContext, server: SSLContext) -> object:
    """Return this process's parsed certificate, obtained by an in-memory handshake with itself.

    The handshake also verifies that the CA signed the certificate, and that it is currently valid.
    """
    there, back = ssl.MemoryBIO(), ssl.MemoryBIO()
    near = client.wrap_bio(back, there)
    far = server.wrap_bio(there, back, server_side=True)
    for _ in range(_HANDSHAKE_STEPS):
        waiting = 0
        for side in (near, far):
            try:
                side.do_handshake()
            except ssl.SSLWantReadError:
                waiting += 1
        if not waiting:
            return far.getpeercert()
    raise ValueError("the test handshake with this certificate did not finish")


def _uris(certificate: object) -> list[str]:
    names = certificate.get("subjectAltName", ()) if isinstance(certificate, dict) else ()
    return [value for kind, value in names if kind == "URI"]


def _end_of(certificate: Any) -> float:
    return ssl.cert_time_to_seconds(certificate["notAfter"])


def _now() -> float:
    return time.time()  # noqa: TID251 - certificates expire by the wall clock


def why(error: Exception) -> str:
    """Return a readable description of a certificate or handshake error."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return _WRONG_CERTIFICATE.get(error.verify_code, error.verify_message)
    if isinstance(error, ssl.SSLError) and error.reason:
        words = re.sub(r".*_ALERT_", "the other side refuses: ", error.reason)
        return _WRONG_HANDSHAKE.get(error.reason, words.replace("_", " ").lower())
    if isinstance(error, ssl.SSLError) and "PEM lib" in str(error):
        return "the certificate or the key is not valid PEM"
    return getattr(error, "strerror", None) or Exception.__str__(error)


def credentials_in(config: TlsConfig, *, of_server: bool = False) -> Credentials | None:
    """Load the configured credentials, or return None if TLS is off.

    Raises ConfigError if they are unusable, or if a server is given a client's certificate.
    """
    config.check_token()
    cluster = "" if of_server else ClientToken(config).cluster
    found = Credentials(config.directory, anonymous_in=cluster) if config.directory else None
    if of_server and found is not None and not found.subject.startswith(NODE):
        raise ConfigError(
            f"tls.directory is {config.directory}, with the certificate of {found.subject}: a "
            "server needs a node certificate from `folkmoot certs issue node NAME`"
        )
    return found
