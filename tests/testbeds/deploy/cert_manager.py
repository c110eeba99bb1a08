"""A stand-in for cert-manager's self-signed and CA issuers."""

from datetime import UTC, datetime, timedelta

from cryptography import x509
from cryptography.hazmat.primitives import serialization as pem
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.x509.oid import ExtendedKeyUsageOID

from folkmoot.core.util.parsing import parse_duration
from folkmoot.settings.certificates import _usage

EXTENDED_USAGES = {
    "server auth": ExtendedKeyUsageOID.SERVER_AUTH,
    "client auth": ExtendedKeyUsageOID.CLIENT_AUTH,
}


def issue_all(manifests, secrets):
    """Create or renew the secret of every Certificate, the CA first."""
    specs = [one["spec"] for (kind, _), one in manifests.items() if kind == "Certificate"]
    for spec in sorted(specs, key=lambda one: not one.get("isCA")):
        issuer = manifests["Issuer", spec["issuerRef"]["name"]]["spec"]
        ca = None if "selfSigned" in issuer else secrets[issuer["ca"]["secretName"]]
        secrets[spec["secretName"]] = _issue(spec, ca, secrets.get(spec["secretName"]))


def certificate_of(secret):
    return x509.load_pem_x509_certificate(secret["tls.crt"].encode())


def _key_of(secret):
    return pem.load_pem_private_key(secret["tls.key"].encode(), None)


def _issue(spec, ca, previous):
    assert (spec["privateKey"]["algorithm"], spec["privateKey"]["size"]) == ("ECDSA", 256)
    reuse = previous and spec["privateKey"].get("rotationPolicy") == "Never"
    key = _key_of(previous) if reuse else ec.generate_private_key(ec.SECP256R1())
    subject = x509.Name.from_rfc4514_string(f"CN={spec['commonName']}")
    now = datetime.now(UTC)  # noqa: TID251 - certificates use the wall clock
    builder = (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(certificate_of(ca).subject if ca else subject)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now)
        .not_valid_after(now + timedelta(seconds=parse_duration(spec["duration"])))
    )
    for extension, critical in _extensions(spec):
        builder = builder.add_extension(extension, critical)
    signed = builder.sign(_key_of(ca) if ca else key, SHA256())
    text = signed.public_bytes(pem.Encoding.PEM).decode()
    encoding = pem.Encoding.PEM, pem.PrivateFormat.TraditionalOpenSSL, pem.NoEncryption()
    return {
        "ca.crt": ca["tls.crt"] if ca else text,
        "tls.crt": text,
        "tls.key": key.private_bytes(*encoding).decode(),
    }


def _extensions(spec):
    is_ca = spec.get("isCA", False)
    usages = spec.get("usages", ["digital signature", "key encipherment"])
    yield x509.BasicConstraints(is_ca, None), True
    yield _usage(*(one.replace(" ", "_") for one in usages), *["key_cert_sign"] * is_ca), True
    if extended := [oid for name, oid in EXTENDED_USAGES.items() if name in usages]:
        yield x509.ExtendedKeyUsage(extended), False
    uris = map(x509.UniformResourceIdentifier, spec.get("uris", []))
    if names := [*map(x509.DNSName, spec.get("dnsNames", [])), *uris]:
        yield x509.SubjectAlternativeName(names), False
