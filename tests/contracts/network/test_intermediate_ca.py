"""`ca.crt` may hold an intermediate CA, as cert-manager writes it if the chain has no root."""

from datetime import UTC, datetime

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from folkmoot.core.errors import ConfigError
from folkmoot.transport.credentials import Credentials


class Certificate:
    def __init__(self, name, issuer=None, *, ca=True):
        self.key = Ed25519PrivateKey.generate()
        self.name = x509.Name.from_rfc4514_string(f"CN={name}")
        issuer = issuer or self
        valid = datetime(2020, 1, 1, tzinfo=UTC), datetime(2120, 1, 1, tzinfo=UTC)
        uri = x509.UniformResourceIdentifier(f"folkmoot://test/node/{name}")
        self.pem = (
            x509.CertificateBuilder(issuer.name, self.name, self.key.public_key(), 1, *valid)
            .add_extension(x509.BasicConstraints(ca, None), critical=True)
            .add_extension(x509.SubjectAlternativeName([uri]), critical=False)
            .sign(issuer.key, None)
            .public_bytes(Encoding.PEM)
        )


def test_intermediate_is_trusted_but_its_sibling_is_not(tmp_path):
    """Loading credentials performs a handshake, which verifies the chain on both sides."""
    root = Certificate("root")
    middle, sibling = Certificate("middle", root), Certificate("sibling", root)
    leaf = Certificate("1", middle, ca=False)
    key = leaf.key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    (tmp_path / "tls.key").write_bytes(key)
    (tmp_path / "tls.crt").write_bytes(leaf.pem + middle.pem)
    for trusted in (root, middle):
        (tmp_path / "ca.crt").write_bytes(trusted.pem)
        assert Credentials(tmp_path).subject == "node/1"
    (tmp_path / "ca.crt").write_bytes(sibling.pem)
    with pytest.raises(ConfigError, match="cannot be used"):
        Credentials(tmp_path)
