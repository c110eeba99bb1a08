"""Who may speak to whom: certificates, and the only place that makes a TLS context.

Both sides of each connection prove who they are, by TLS 1.3. What a certificate says of its holder
is exactly one URI among its alternative names, and nothing else counts, no common name and no host:

    folkmoot://CLUSTER/node/NAME       a server
    folkmoot://CLUSTER/client/NAME     a client

A client with a token has only the authority's certificate. It checks the server like any other, and
is ANONYMOUS to this layer: only a listener that asks for it lets it in.

The files are read again when they have changed, so certificates are renewed while all goes on.
Where the new ones are no good the old ones stay, and the log says so.
"""

from __future__ import annotations

import logging
import os
import re
import ssl
from collections.abc import Sequence
from pathlib import Path
from typing import Literal

import attrs

from folkmoot.core.config import TlsConfig
from folkmoot.core.errors import ConfigError, RemoteProtocolError, UsageError

logger = logging.getLogger("folkmoot.transport")

Role = Literal["node", "client"]
AUTHORITY, CERTIFICATE, KEY = "ca.crt", "tls.crt", "tls.key"
NODE = "node/"
"""How the identity of a server begins."""
_NAME = r"[A-Za-z0-9][A-Za-z0-9._@-]{0,99}"
_SUBJECT = re.compile(rf"folkmoot://({_NAME})/((?:node|client)/{_NAME})")
_HANDSHAKE_STEPS = 10


def check_name(name: str, what: str) -> None:
    """Raise UsageError for a name that no certificate can have."""
    if re.fullmatch(_NAME, name) is None:
        raise UsageError(
            f"{what} {name!r}: a name has up to 100 letters, digits and . _ @ -, and begins with "
            "a letter or digit"
        )


def subject_of(uris: Sequence[str]) -> tuple[str, str]:
    """Return the cluster, and who it is there. Raises RemoteProtocolError unless there is exactly
    one name, and it is right.
    """
    found = _SUBJECT.fullmatch(uris[0]) if len(uris) == 1 else None
    if found is None:
        raise RemoteProtocolError(
            f"the certificate names {', '.join(uris)[:200] or 'nobody'}: it needs one URI, "
            "folkmoot://CLUSTER/node/NAME or .../client/NAME"
        )
    return found[1], found[2]


@attrs.frozen
class _Loaded:
    """What the files held when they were read."""

    seen: tuple[tuple[int, int], ...]
    """When each was written, and its size."""
    cluster: str
    subject: str
    server: ssl.SSLContext
    client: ssl.SSLContext
    anonymous: ssl.SSLContext
    """Like `server`, but the other side need not present a certificate."""


class Credentials:
    """The certificates of one process."""

    def __init__(self, directory: str | os.PathLike[str], *, anonymous_in: str = "") -> None:
        """Read them. Raises ConfigError where they are missing, or do not fit together.

        `anonymous_in` is the cluster of a client that presents no certificate.
        """
        self._anonymous_in = anonymous_in
        self._directory = Path(directory)
        self._loaded = self._read()
        self._refused = self._loaded.seen
        """What was seen of files that were no good."""

    @property
    def cluster(self) -> str:
        """The cluster's name, as certificates and tokens have it."""
        return self._loaded.cluster

    @property
    def subject(self) -> str:
        """Who this process is: "node/1"; empty without a certificate."""
        return self._loaded.subject

    def context(self, *, accepts: bool, anonymous: bool = False) -> ssl.SSLContext:
        """Return the context for a connection that this process accepts, or makes."""
        self._look()
        if accepts and anonymous:
            return self._loaded.anonymous
        return self._loaded.server if accepts else self._loaded.client

    def identify(self, connection: ssl.SSLObject | None, *, accepts: bool) -> str:
        """Return who the other side has proved to be. Raises RemoteProtocolError for a certificate
        that names nobody of this cluster, or for one of a client where this process has connected:
        there it asked for a server.
        """
        certificate = None if connection is None else connection.getpeercert()
        if accepts and connection is not None and certificate is None:
            return ""  # where one is required, the handshake has failed
        cluster, subject = subject_of(_uris(certificate))
        if cluster != self._loaded.cluster:
            raise RemoteProtocolError(
                f"the certificate is of {subject} of the cluster {cluster!r}, and this is "
                f"{self._loaded.cluster!r}"
            )
        if not (accepts or subject.startswith(NODE)):
            raise RemoteProtocolError(f"the certificate is of {subject}, which is no server")
        return subject

    def _look(self) -> None:
        """Read the files again if they have changed."""
        seen = self._seen()
        if seen in (self._loaded.seen, self._refused):
            return
        try:
            self._loaded = self._read()
            logger.info("the certificates in %s were read again", self._directory)
        except ConfigError as error:
            self._refused = seen
            logger.error("%s; those that were read before stay in use", error)

    def _seen(self) -> tuple[tuple[int, int], ...]:
        found = []
        for name in (AUTHORITY, CERTIFICATE, KEY):
            try:
                status = (self._directory / name).stat()
                found.append((status.st_mtime_ns, status.st_size))
            except OSError:
                found.append((0, 0))
        return tuple(found)

    def _read(self) -> _Loaded:
        seen = self._seen()
        try:
            server, client = self._new_context(accepts=True), self._new_context(accepts=False)
            anonymous = self._new_context(accepts=True)
            anonymous.verify_mode = ssl.CERT_OPTIONAL  # one that is presented must be good
            cluster, subject = self._anonymous_in, ""
            if not self._anonymous_in:
                cluster, subject = subject_of(_uris(_own_certificate(server, self._files)))
        except FileNotFoundError:
            missing = next(
                name
                for name in (AUTHORITY, CERTIFICATE, KEY)
                if not (self._directory / name).exists()
            )
            raise ConfigError(
                f"there is no {self._directory / missing}: `folkmoot certs issue` makes what a "
                "server or client needs"
            ) from None
        except (OSError, ValueError, RemoteProtocolError) as error:
            raise ConfigError(
                f"the certificates in {self._directory} cannot be used: {_why(error)}"
            ) from error
        return _Loaded(seen, cluster, subject, server, client, anonymous)

    @property
    def _files(self) -> tuple[Path, Path]:
        return self._directory / CERTIFICATE, self._directory / KEY

    def _new_context(self, *, accepts: bool) -> ssl.SSLContext:
        kind = ssl.PROTOCOL_TLS_SERVER if accepts else ssl.PROTOCOL_TLS_CLIENT
        context = ssl.SSLContext(kind)
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        context.check_hostname = False  # the URI says who it is
        context.verify_mode = ssl.CERT_REQUIRED
        context.load_verify_locations(self._directory / AUTHORITY)
        if not self._anonymous_in:
            context.load_cert_chain(*self._files)
        return context


def _own_certificate(server: ssl.SSLContext, files: tuple[Path, Path]) -> object:
    """Return what one's own certificate says, by shaking hands with oneself. So it is also known
    whether the authority has signed it, and whether it is in force.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE  # the other side is looked at
    context.load_cert_chain(*files)
    there, back = ssl.MemoryBIO(), ssl.MemoryBIO()
    near = context.wrap_bio(back, there)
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
    raise ssl.SSLError("no handshake with itself")


def _uris(certificate: object) -> list[str]:
    names = certificate.get("subjectAltName", ()) if isinstance(certificate, dict) else ()
    return [value for kind, value in names if kind == "URI"]


def _why(error: Exception) -> str:
    if isinstance(error, ssl.SSLCertVerificationError):
        return error.verify_message
    return getattr(error, "strerror", None) or str(error)


def credentials_in(config: TlsConfig, *, of_server: bool = False) -> Credentials | None:
    """Read what a configuration names; None: plain text. Raises ConfigError, also where a server
    has a client's certificate.
    """
    config.check_token()
    cluster = "" if of_server else config.token.partition(":")[0]
    found = Credentials(config.directory, anonymous_in=cluster) if config.directory else None
    if of_server and found is not None and not found.subject.startswith(NODE):
        raise ConfigError(
            f"tls.directory is {config.directory}, with the certificate of {found.subject}: a "
            "server needs one of its own, `folkmoot certs issue node NAME`"
        )
    return found
