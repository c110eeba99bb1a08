"""TLS on one connection, without sockets: records in any pieces, and records without data."""

from __future__ import annotations

import ssl
from pathlib import Path
from types import FunctionType

import pytest
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.hashes import SHA384
from cryptography.hazmat.primitives.kdf.hkdf import HKDFExpand

from folkmoot.settings import certificates
from folkmoot.transport.credentials import Credentials
from folkmoot.transport.tls import ANONYMOUS_RECORDS_MAX, EMPTY_RECORDS_MAX, Tls


def pair(folder: Path) -> tuple[Tls, Tls, bytes]:
    """Return client and server, and the end of the handshake, which the server has not got."""
    certificates.make_authority(folder, "test")
    credentials = Credentials(certificates.issue(folder, "node", "1")[0])
    credentials.current().client.keylog_filename = str(folder / "keys")
    client, server = Tls(credentials, accepts=False), Tls(credentials, accepts=True)
    return client, server, client.shake(server.shake(client.shake(b"")))


@pytest.mark.heavy
@pytest.mark.parametrize("size", [1, 4, 5, 23, 16_406, 200_000])
def test_records_come_in_any_pieces(tmp_path: Path, size: int) -> None:
    client, server, end = pair(tmp_path)
    sent = [b"a", b"b" * 70_000, b"c"]
    data = b"".join(map(client.encrypt, sent))
    server.shake(end + data[:size])
    pieces = [memoryview(data)[at : at + size] for at in range(size, len(data), size)]
    assert server.decrypt(b"") + b"".join(map(server.decrypt, pieces)) == b"".join(sent)
    server.decrypt(b"\x17\x03\x03\xff\xff")
    assert server.failure, "a record that is too long is not waited for"


def test_a_flood_of_key_updates_ends_the_connection(tmp_path: Path) -> None:
    """Python cannot send them, so they are made here (RFC 8446, 4.6.3 and 7)."""
    _, server, end = pair(tmp_path)
    server.shake(end)
    words = (tmp_path / "keys").read_text().split()
    secret = bytes.fromhex(words[words.index("CLIENT_TRAFFIC_SECRET_0") + 2])

    def derived(label: bytes, size: int) -> bytes:
        info = bytes([0, size, 6 + len(label)]) + b"tls13 " + label + b"\0"
        return HKDFExpand(SHA384(), size, info).derive(secret)

    header, update, records = b"\x17\x03\x03\0\x16", b"\x18\0\0\x01\0\x16", []
    for _ in range(2 * EMPTY_RECORDS_MAX):
        cipher = AESGCM(derived(b"key", 32))
        records.append(header + cipher.encrypt(derived(b"iv", 12), update, header))
        secret = derived(b"traffic upd", 48)
    assert (server.decrypt(b"".join(records[:EMPTY_RECORDS_MAX])), server.failure) == (b"", "")
    server.decrypt(b"".join(records[EMPTY_RECORDS_MAX:]))
    assert "records without data" in server.failure


@pytest.mark.parametrize(
    ("method", "failing"), [("decrypt", "read"), ("encrypt", "write"), ("shake", "do_handshake")]
)
def test_an_error_of_another_socket_is_a_failure_and_is_not_raised(
    method: str, failing: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Some Pythons raise here what an earlier write of the thread has met (CPython #148594)."""
    client, server, end = pair(tmp_path)
    server.shake(end)

    def fail(*_: object) -> bytes:
        raise BrokenPipeError(32, "Broken pipe")

    data = client.encrypt(b"a")
    monkeypatch.setattr(ssl.SSLObject, failing, FunctionType(fail.__code__, vars(ssl)))
    assert getattr(server, method)(data) == b""
    assert server.failure == "TLS: Broken pipe"


def test_the_first_end_of_an_authority_is_warned_of(tmp_path: Path) -> None:
    old = certificates.make_authority(tmp_path / "old", "test", days=2)
    certificates.make_authority(tmp_path, "test")
    folder, _ = certificates.issue(tmp_path, "node", "1")
    with (folder / "ca.crt").open("a") as file:
        file.write((tmp_path / "old/ca.crt").read_text())
    assert Credentials(folder).current().ends_at == old.ends.timestamp()


@pytest.mark.parametrize(("count", "size"), [(ANONYMOUS_RECORDS_MAX, 1), (2, 5000)])
@pytest.mark.parametrize("is_known", [False, True])
def test_an_unauthenticated_peer_can_send_only_a_few_records(
    tmp_path: Path, count: int, size: int, is_known: bool
) -> None:
    """Reproduces 290 strangers that deposed a leader with records of one byte."""
    certificates.make_authority(tmp_path, "test")
    folder, _ = certificates.issue(tmp_path, "node", "1")
    client = Tls(Credentials(folder, anonymous_in="test"), accepts=False)
    server = Tls(Credentials(folder), accepts=True, anonymous=True)
    server.shake(client.shake(server.shake(client.shake(b""))))
    if is_known:
        server.encrypt(b"welcome")
    data = server.decrypt(b"".join(client.encrypt(bytes(size)) for _ in range(2 * count)))
    assert len(data) == (1 + is_known) * count * size
    assert bool(server.failure) != is_known


def test_a_server_is_named_for_browsers(tmp_path: Path) -> None:
    certificates.make_authority(tmp_path, "test")
    folder, _ = certificates.issue(tmp_path, "node", "1", hosts=["a.example", "10.0.0.1"])
    client, server = (Tls(Credentials(folder), accepts=side) for side in (False, True))
    client.shake(server.shake(client.shake(b"")))
    assert "('DNS', 'a.example'), ('IP Address', '10.0.0.1')" in str(client._ssl.getpeercert())
