"""What a real server refuses in TLS, on each event loop, and what it says then.

The callers here use contexts of their own, so nothing is refused before it reaches the server.
"""

from __future__ import annotations

import contextlib
import gc
import shutil
import socket
import ssl
import time
import weakref
from collections.abc import AsyncIterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from pathlib import Path
from ssl import CERT_NONE, SSLContext  # noqa: TID251 - callers that keep no rule
from typing import Any

import anyio
import psutil
import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding

from folkmoot.cli.local.processes import plan
from folkmoot.core.config import NodeConfig, TlsConfig
from folkmoot.core.errors import ConnectionLost
from folkmoot.core.protocol.client_frames import PROTOCOL_VERSION, FrameType, encode
from folkmoot.core.protocol.levels import PROGRAM_LEVEL
from folkmoot.runtime.system.descriptors import raise_limit
from folkmoot.server import incoming_links
from folkmoot.server.node import Node
from folkmoot.settings import certificates
from folkmoot.transport import credentials, handshakes, tcp
from folkmoot.transport.credentials import Credentials
from folkmoot.transport.tls import Tls
from tests.support.polling import until
from tests.support.transport.world import Notes, raw_connection

pytestmark = pytest.mark.anyio

ANNA, NODE = "folkmoot://here/client/anna", "folkmoot://here/node/2"
HELLO = encode(FrameType.HELLO, PROTOCOL_VERSION, "client", b"", PROGRAM_LEVEL, "")
Log = pytest.LogCaptureFixture


@pytest.fixture(params=["asyncio", "uvloop", "trio"])
def anyio_backend(request: pytest.FixtureRequest) -> Any:
    pytest.importorskip(request.param)
    return ("asyncio", {"use_uvloop": True}) if request.param == "uvloop" else request.param


@pytest.fixture
def own(tmp_path: Path) -> Path:
    """The cluster's authority. Beside it is a stranger's, of the same name."""
    for name in ("own", "stranger"):
        certificates.make_authority(tmp_path / name, "here")
        certificates.issue(tmp_path / name, "node", "1")
    return tmp_path / "own"


@pytest.fixture
async def node(own: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Node]:
    monkeypatch.setattr(tcp, "REVIEW_S", 0.02)
    monkeypatch.setattr("folkmoot.core.replica.membership.lifecycle.ALONE_S", 0.0)
    tls = TlsConfig(directory=str(own / "node-1"))
    async with Node(NodeConfig(members=tuple(plan(1, 0)), tls=tls)) as found:
        await until(lambda: found.status()["leader"], timeout_s=10)
        yield found


def forge(authority: Path, uris: Sequence[str] = (ANNA,), in_days: int = 0) -> Path:
    """Make any certificate, which lasts for a day."""
    key, then = ec.generate_private_key(ec.SECP256R1()), certificates._now() + timedelta(in_days)
    names = [x509.DNSName("anna"), *map(x509.UniformResourceIdentifier, uris)]
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(certificates, "_now", lambda: then)
        made = certificates._certify(
            certificates._name("here", ANNA),
            key,
            [x509.SubjectAlternativeName(names)],
            timedelta(1),
            certificates._read_authority(authority),
        )
    (authority / "tls.crt").write_bytes(made.public_bytes(Encoding.PEM))
    (authority / "tls.key").write_bytes(certificates._pem_of_key(key))
    return authority


def caller(folder: Path | None, newest: ssl.TLSVersion = ssl.TLSVersion.TLSv1_3) -> SSLContext:
    context = SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.maximum_version = False, newest
    context.verify_mode = CERT_NONE
    if folder is not None:
        context.load_cert_chain(folder / "tls.crt", folder / "tls.key")
    return context


@contextlib.asynccontextmanager
async def welcomed(node: Node, folder: Path) -> AsyncIterator[ssl.SSLSocket]:
    plain = raw_connection(node.client_address)
    with await anyio.to_thread.run_sync(caller(folder).wrap_socket, plain) as sock:
        sock.sendall(HELLO)
        assert await anyio.to_thread.run_sync(sock.recv, 1 << 16)
        yield sock


def drain(sock: socket.socket) -> bytes:
    """Read until the server closes the connection; raise TimeoutError if it does not."""
    with contextlib.suppress(ConnectionError):
        return b"".join(iter(lambda: sock.recv(1 << 16), b""))
    return b""


async def check_refused(address: str, context: SSLContext | None, why: str, log: Log) -> None:
    def call() -> None:
        with (
            contextlib.suppress(ssl.SSLError, ConnectionError),
            plain if context is None else context.wrap_socket(plain) as sock,
        ):
            sock.sendall(HELLO)
            assert len(drain(sock)) <= 7, "more than an alert"

    plain = raw_connection(address)
    remote = f"127.0.0.1:{plain.getsockname()[1]}"
    # A failed write leaves its error to the thread's next TLS read (CPython #148594).
    with ThreadPoolExecutor(1) as own_thread:
        await anyio.to_thread.run_sync(own_thread.submit(call).result)
    await until(lambda: any(remote in line and why in line for line in log.messages), timeout_s=10)


async def test_both_addresses_refuse_and_say_whom_and_why(
    node: Node, own: Path, caplog: Log
) -> None:
    stranger = own.with_name("stranger")
    for context, why in [
        (caller(forge(stranger)), "not signed by an authority in ca.crt"),
        (caller(forge(stranger, [NODE])), "not signed by an authority in ca.crt"),
        (caller(forge(own, [NODE], in_days=-2)), "has expired"),
        (caller(forge(own, [NODE], in_days=2)), "not yet valid"),
        (caller(forge(own, [])), "names nobody"),
        (caller(forge(own, [NODE, ANNA])), "it needs one URI"),
        (caller(forge(own, [NODE + "\n"])), "2\\n': it needs one URI"),
        (caller(forge(own, ["folkmoot://there/node/2"])), "of the cluster 'there'"),
        (caller(forge(own, [NODE]), ssl.TLSVersion.TLSv1_2), "does not speak TLS 1.3"),
        (None, "speaks plain text"),
    ]:
        for address in node.client_address, node.peer_address:
            await check_refused(address, context, why, caplog)
    await check_refused(node.peer_address, caller(None), "presented no certificate", caplog)
    await check_refused(node.peer_address, caller(forge(own)), "client/anna", caplog)
    assert node.status()["connections"] == 0


async def test_a_client_refuses_a_strangers_server(node: Node, own: Path, caplog: Log) -> None:
    mine = Credentials(forge(own.with_name("stranger")))
    async with tcp.TcpTransport(credentials=mine) as client:
        with pytest.raises(ConnectionLost, match="not signed by an authority"):
            await client.connect(node.client_address, Notes(), frame_bytes_max=99)
    await until(lambda: "the other side refuses: unknown ca" in caplog.text, timeout_s=10)


async def test_no_session_can_be_resumed(node: Node, own: Path) -> None:
    async with welcomed(node, forge(own)) as sock:
        assert sock.session is None or not sock.session.has_ticket


async def test_forged_bytes_close_the_connection(node: Node, own: Path) -> None:
    async with welcomed(node, forge(own)) as sock:
        socket.socket.send(sock, b"\x17\x03\x03\x00\x20" + bytes(32))
        await until(lambda: not node.status()["connections"], timeout_s=10)


async def test_a_handshake_has_a_size(node: Node, caplog: Log) -> None:
    record = b"\x16\x03\x01\x40\x00" + b"\x01\x02\x00\x00".ljust(1 << 14, b"\0")
    with raw_connection(node.client_address) as sock:
        sock.sendall(3 * record)
        await until(lambda: "the handshake exceeds" in caplog.text, timeout_s=10)


@pytest.mark.rotating
async def test_a_thousand_half_handshakes(
    node: Node, own: Path, caplog: Log, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Reproduces 256 KiB for each, and a bound that did not hold for those accepted together."""
    raise_limit()
    monkeypatch.setattr(handshakes, "HANDSHAKES_MAX", 50)
    monkeypatch.setattr(handshakes, "HANDSHAKE_TIMEOUT_S", 1.0)
    hello = Tls(Credentials(forge(own)), accepts=False).shake(b"")
    halves = [b"", hello[:100], hello, b"\x16\x03\x01\x00\x04\x01\x02\x00\x00"]  # "128 KiB follow"
    process, sockets = psutil.Process(), []
    with contextlib.ExitStack() as stack:
        stack.callback(gc.enable)
        gc.disable()  # a server collects rarely
        before_bytes, before_files = process.memory_info().rss, process.num_fds()
        for number in range(1000):
            sockets.append(stack.enter_context(raw_connection(node.client_address)))
            sockets[-1].sendall(halves[number % len(halves)])
            if number % 40 == 0:
                await anyio.sleep(0.005)
        async with welcomed(node, own):
            assert process.num_fds() - before_files < 1000 + 50 + 10
            assert process.memory_info().rss - before_bytes < 32 << 20
        await anyio.to_thread.run_sync(lambda: [drain(one) for one in sockets])
    await until(lambda: "no TLS handshake within 1 s" in caplog.text, timeout_s=10)
    assert "50 TLS handshakes are in progress" in caplog.text
    assert "earlier refusals were not logged" in caplog.text
    assert len(caplog.messages) < 10


async def test_silent_peers_keep_no_client_and_no_member_out(
    node: Node, own: Path, caplog: Log, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(handshakes, "HANDSHAKES_MAX", 5)
    monkeypatch.setattr(handshakes, "HANDSHAKE_TIMEOUT_S", 3600)
    for address, uri in (node.client_address, ANNA), (node.peer_address, NODE):
        with contextlib.ExitStack() as stack:
            silent = [stack.enter_context(raw_connection(address)) for _ in range(6)]
            await anyio.to_thread.run_sync(drain, silent[0])  # evicted, so the table is full
            async with tcp.TcpTransport(credentials=Credentials(forge(own, [uri]))) as peer:
                await peer.connect(address, Notes(), frame_bytes_max=99)
                await anyio.to_thread.run_sync(drain, silent[1])
    assert "5 TLS handshakes are in progress" in caplog.text


async def test_a_flood_does_not_displace_another_origin(
    monkeypatch: pytest.MonkeyPatch, caplog: Log
) -> None:
    monkeypatch.setattr(handshakes, "HANDSHAKES_MAX", 3)
    table = handshakes.Handshakes("here:1")
    async with anyio.create_task_group() as tasks:
        for remote in "good:1", "bad:1", "bad:2", "bad:3", "bad:4":
            tasks.start_soon(table.run, anyio.sleep_forever, remote)
            await anyio.sleep(0.001)
        await until(lambda: len(caplog.messages) == 2, timeout_s=10)
        tasks.cancel_scope.cancel()
    assert [line.split()[1] for line in caplog.messages] == ["bad:1", "bad:2"]


async def test_a_connection_ends_with_its_certificate(
    node: Node, own: Path, caplog: Log, monkeypatch: pytest.MonkeyPatch
) -> None:
    longer, _ = certificates.issue(own, "client", "bob")
    async with welcomed(node, forge(own)) as sock, welcomed(node, longer):
        monkeypatch.setattr(credentials, "_now", lambda: time.time_ns() / 1e9 + 86_401)
        await anyio.to_thread.run_sync(drain, sock)
    assert "client/anna, or an authority, has expired" in caplog.text
    assert "client/bob" not in caplog.text


async def test_an_authority_is_added_and_removed(node: Node, own: Path, caplog: Log) -> None:
    other, trusted = forge(own.with_name("stranger")), own / "node-1" / "ca.crt"
    trusted.write_bytes(trusted.read_bytes() + (other / "ca.crt").read_bytes())
    async with welcomed(node, other) as sock:
        shutil.copy(own / "ca.crt", trusted)
        await anyio.to_thread.run_sync(drain, sock)
    assert "an authority was removed" in caplog.text
    await check_refused(node.client_address, caller(other), "not signed", caplog)


async def test_good_files_are_taken_and_bad_ones_are_not(
    node: Node, own: Path, caplog: Log
) -> None:
    async def presented() -> bytes | None:
        async with welcomed(node, forge(own)) as sock:
            return sock.getpeercert(binary_form=True)

    first = await presented()
    for name, in_days, files, why in [
        ("1", 0, ["tls.key"], "tls.key is not the key of tls.crt"),
        ("1", -2, ["tls.key", "tls.crt"], "has expired"),
        ("2", 0, ["tls.key", "tls.crt"], "renew it under the same name"),
    ]:
        forge(own, [f"folkmoot://here/node/{name}"], in_days)
        for file in files:
            shutil.copy(own / file, own / "node-1")
        assert await presented() == first
        assert f"{why}; the previous certificates stay in use" in caplog.text
        assert node.status()["certificate_reload_failed"] is True
    certificates.issue(own, "node", "1")
    assert await presented() != first
    assert node.status()["certificate_reload_failed"] is False


async def test_few_are_read_at_a_time_who_have_proved_nothing(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(incoming_links, "ANONYMOUS_MAX", 2)
    host, _, port = node.client_address.rpartition(":")

    def call() -> ssl.SSLSocket:
        return caller(None).wrap_socket(socket.create_connection((host, int(port)), timeout=3))

    with contextlib.ExitStack() as stack:
        socks = [stack.enter_context(await anyio.to_thread.run_sync(call)) for _ in range(4)]
        waiting: Any = node.server.incoming.anonymous
        await until(lambda: len(waiting) == 4, timeout_s=10)
        assert [one.link.is_paused for one in waiting] == [False, False, True, True]
        for sock in reversed(socks):  # none was dropped, and the silent ones keep none out
            sock.sendall(HELLO)
            assert b"token" in await anyio.to_thread.run_sync(sock.recv, 1 << 16)


async def test_a_closed_connection_is_freed_without_the_cycle_collector(
    node: Node, own: Path
) -> None:
    """Reproduces a server that grew with each client that had left: it hardly ever collects."""
    gc.disable()
    try:
        async with welcomed(node, forge(own)):
            (link,) = [weakref.ref(one.link) for one in node.server.incoming.client_links]
        async with welcomed(node, forge(own)):  # a loop over the links keeps its last one
            await until(lambda: link() is None, timeout_s=10)
    finally:
        gc.enable()


async def test_an_attempt_that_is_cancelled_as_it_connects_starts_no_handshake(own):
    class Cancelling(Notes):
        def on_handshake(self):
            attempt.cancel()

    with socket.create_server(("127.0.0.1", 0)) as listener:
        address = "{}:{}".format(*listener.getsockname())
        async with tcp.TcpTransport(credentials=Credentials(own / "node-1")) as transport:
            with anyio.CancelScope() as attempt:
                await transport.connect(address, Cancelling(), frame_bytes_max=1024)
        with listener.accept()[0] as accepted:
            assert await anyio.to_thread.run_sync(accepted.recv, 1) == b""
