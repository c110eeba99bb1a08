"""Creates a cluster's certificate authority (CA), and issues server and client certificates.

Import this module lazily: it loads cryptography, which most programs do not need.
`transport/credentials.py` reads and interprets the identity in a certificate.

Each server or client gets a directory with three files. They are named as in a Kubernetes TLS
secret, so a secret from cert-manager works too:

* `ca.crt`: the CA that must have signed the peers' certificates.
* `tls.crt`: the holder's certificate.
* `tls.key`: the holder's private key, readable only by its owner.
"""

from __future__ import annotations

import os
import re
from collections.abc import Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from pathlib import Path

import attrs
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    load_pem_private_key,
)
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from folkmoot.core.errors import ConfigError, UsageError
from folkmoot.runtime import new_directory
from folkmoot.runtime.system import disk
from folkmoot.runtime.system.disk import read_key_file
from folkmoot.transport.credentials import AUTHORITY, CERTIFICATE, KEY, Role, check_name, subject_of

AUTHORITY_KEY = "ca.key"
AUTHORITY_DAYS = 3650
DAYS = 365
SERVER_NAME = "folkmoot.internal"
"""A host name in every server certificate, for programs that verify one, such as Prometheus."""
BEGINS_BEFORE = timedelta(hours=1)
"""Certificates are backdated by this much, to allow for clock differences between hosts."""


@attrs.frozen
class Signer:
    """A certificate authority's certificate and private key."""

    certificate: x509.Certificate
    key: ec.EllipticCurvePrivateKey


@attrs.frozen
class Holder:
    """The identity and validity period in a certificate. Times are in UTC."""

    subject: str
    """The identity, such as "node/1" or "client/anna". For a CA certificate it is "authority"."""
    cluster: str
    begins: datetime
    ends: datetime


def make_authority(directory: Path, cluster: str, days: int = AUTHORITY_DAYS) -> Holder:
    """Create a cluster's CA. Its key can issue server certificates, so keep it off the servers."""
    check_name(cluster, "cluster")
    if not all(cluster.split(".")):  # the name becomes the host of a URI
        raise UsageError(
            f"cluster {cluster!r}: remove the final or doubled dot, because programs in Go, such "
            "as Prometheus, cannot read certificates with such a name"
        )
    if (directory / AUTHORITY_KEY).exists():
        raise UsageError(f"{directory / AUTHORITY_KEY} already exists: choose another directory")
    key = ec.generate_private_key(ec.SECP256R1())
    extensions = [
        x509.BasicConstraints(ca=True, path_length=0),
        _usage("key_cert_sign", "crl_sign"),
    ]
    name = _name(cluster, f"authority of {cluster}")
    made = _certify(name, key, extensions, timedelta(days=days), None)
    _check_replaceable(directory / AUTHORITY)
    new_directory.check_path(directory)
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    _write(directory / AUTHORITY_KEY, _pem_of_key(key), mode=0o600)
    _write(directory / AUTHORITY, made.public_bytes(Encoding.PEM))
    return _holder(made)


def issue(
    authority: Path, role: Role, name: str, days: int = DAYS, hosts: Sequence[str] = ()
) -> tuple[Path, Holder]:
    """Issue a server or client certificate into a subdirectory of the CA's directory.

    `hosts` are the names and addresses by which browsers reach a server.
    """
    if hosts and role != "node":
        raise UsageError("--host applies only to server certificates")
    check_name(name, role)
    signer = _read_authority(authority)
    cluster = _holder(signer.certificate).cluster
    left = signer.certificate.not_valid_after_utc - _now()
    if left < timedelta(days=1):
        raise UsageError(f"the CA in {authority} expires within a day: create a new one")
    key = ec.generate_private_key(ec.SECP256R1())
    uri = f"folkmoot://{cluster}/{role}/{name}"
    names = [_host(one) for one in (SERVER_NAME, *hosts)] if role == "node" else []
    extensions = [
        x509.BasicConstraints(ca=False, path_length=None),
        _usage("digital_signature"),
        x509.ExtendedKeyUsage([ExtendedKeyUsageOID.CLIENT_AUTH, ExtendedKeyUsageOID.SERVER_AUTH]),
        x509.SubjectAlternativeName([x509.UniformResourceIdentifier(uri), *names]),
    ]
    lasts = min(timedelta(days=days), left)
    made = _certify(_name(cluster, name), key, extensions, lasts, signer)
    folder = authority / f"{role}-{name}"
    _check_replaceable(folder / KEY, folder / CERTIFICATE, folder / AUTHORITY)
    folder.mkdir(mode=0o700, exist_ok=True)
    _write(folder / KEY, _pem_of_key(key), mode=0o600)
    _write(folder / CERTIFICATE, made.public_bytes(Encoding.PEM))
    # Copy every trusted CA certificate: there are two while the CA is being rotated.
    trusted = x509.load_pem_x509_certificates(read_key_file(authority / AUTHORITY))
    _write(folder / AUTHORITY, b"".join(one.public_bytes(Encoding.PEM) for one in trusted))
    return folder, _holder(made)


def show(path: Path) -> Holder:
    """Return a certificate's identity and validity. `path` is the file or its directory."""
    if path.is_dir():
        path = path / (CERTIFICATE if (path / CERTIFICATE).exists() else AUTHORITY)
    try:
        return _holder(x509.load_pem_x509_certificate(read_key_file(path)))
    except OSError as error:
        raise UsageError(f"{path} cannot be read: {error.strerror}") from None
    except (ValueError, x509.ExtensionNotFound):
        raise UsageError(f"{path} is not a Folkmoot certificate") from None


def _host(text: str) -> x509.GeneralName:
    with suppress(ValueError):
        return x509.IPAddress(ip_address(text))
    if not re.fullmatch(r"[\w-]+(\.[\w-]+)*", text, re.ASCII):
        raise UsageError(
            f"{text!r} is not a valid host: use a name or an IP address, without a port"
        )
    return x509.DNSName(text)


def _holder(certificate: x509.Certificate) -> Holder:
    """Read a certificate. Raises ExtensionNotFound or RemoteProtocolError if it is not
    Folkmoot's.
    """
    extensions = certificate.extensions
    if extensions.get_extension_for_class(x509.BasicConstraints).value.ca:
        names = certificate.subject.get_attributes_for_oid(NameOID.ORGANIZATION_NAME)
        cluster, subject = "".join(str(one.value) for one in names), "authority"
    else:
        named = extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        cluster, subject = subject_of(named.get_values_for_type(x509.UniformResourceIdentifier))
    begins, ends = certificate.not_valid_before_utc, certificate.not_valid_after_utc
    return Holder(subject, cluster, begins, ends)


def _read_authority(directory: Path) -> Signer:
    try:
        trusted = x509.load_pem_x509_certificates(read_key_file(directory / AUTHORITY))
        key = load_pem_private_key(read_key_file(directory / AUTHORITY_KEY), None)
    except FileNotFoundError as error:
        raise UsageError(
            f"{error.filename} does not exist: create the certificate authority with `folkmoot "
            "certs init`"
        ) from None
    except (OSError, ValueError, TypeError) as error:
        raise ConfigError(f"the authority in {directory} cannot be read: {error}") from None
    if not isinstance(key, ec.EllipticCurvePrivateKey):
        raise ConfigError(f"the authority in {directory} was not made by `folkmoot certs init`")
    for certificate in trusted:
        if certificate.public_key() == key.public_key():
            return Signer(certificate, key)
    raise ConfigError(
        f"{directory / AUTHORITY_KEY} does not match any CA in {AUTHORITY}: specify the directory "
        "of the current CA"
    )


def _certify(
    name: x509.Name,
    key: ec.EllipticCurvePrivateKey,
    extensions: Sequence[x509.ExtensionType],
    lasts: timedelta,
    signer: Signer | None,
) -> x509.Certificate:
    """Make a certificate; without a signer it signs itself."""
    now = _now()
    signing_key = key if signer is None else signer.key
    builder = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name if signer is None else signer.certificate.subject)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - BEGINS_BEFORE)
        .not_valid_after(now + lasts)
    )
    found: list[x509.ExtensionType] = [
        x509.SubjectKeyIdentifier.from_public_key(key.public_key()),
        x509.AuthorityKeyIdentifier.from_issuer_public_key(signing_key.public_key()),
    ]
    for one in [*extensions, *found]:
        is_critical = isinstance(one, x509.BasicConstraints | x509.KeyUsage)
        builder = builder.add_extension(one, critical=is_critical)
    return builder.sign(signing_key, SHA256())


def _usage(*used: str) -> x509.KeyUsage:
    names = (
        *("digital_signature", "content_commitment", "key_encipherment", "data_encipherment"),
        *("key_agreement", "key_cert_sign", "crl_sign", "encipher_only", "decipher_only"),
    )
    return x509.KeyUsage(**{name: name in used for name in names})


def _name(cluster: str, name: str) -> x509.Name:
    """Return the X.509 subject name, which certificate viewers display."""
    fields = (NameOID.ORGANIZATION_NAME, cluster), (NameOID.COMMON_NAME, name[:64])
    return x509.Name([x509.NameAttribute(*field) for field in fields])


def _now() -> datetime:
    return datetime.now(UTC)  # noqa: TID251 - certificate validity uses wall-clock time


def _pem_of_key(key: ec.EllipticCurvePrivateKey) -> bytes:
    return key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())


def _check_replaceable(*paths: Path) -> None:
    for path in paths:
        if disk.is_special(path):
            raise UsageError(f"{path} is not a regular file: move it away, and try again")


def _write(path: Path, data: bytes, mode: int = 0o644) -> None:
    """Replace a file atomically, so that a server that reloads it never reads a partial file."""
    beside = path.with_name(f".{path.name}.new")
    beside.unlink(missing_ok=True)
    descriptor = disk.open_file(beside, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode)
    with os.fdopen(descriptor, "wb") as file:
        file.write(data)
        file.flush()
        disk.sync(file.fileno())
    disk.replace(beside, path)
