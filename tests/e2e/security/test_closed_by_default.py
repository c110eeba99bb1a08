"""With no option set, nobody gains access: by a token, a rule, a port, or a member's disk."""

import json
import os
import socket
import ssl
import subprocess
import sys
import urllib.error
import urllib.request
from contextlib import contextmanager
from functools import partial

import anyio
import attrs
import pytest

import folkmoot
from folkmoot import Node, NodeConfig
from folkmoot.cli.local.processes import free_ports, plan
from folkmoot.core.config import AdminConfig, JoinConfig, StorageConfig, TlsConfig
from folkmoot.core.protocol.address import parse_address
from folkmoot.core.replica.membership import lifecycle
from folkmoot.gateway.server import serve
from folkmoot.gateway.settings import Settings
from folkmoot.runtime.system import local_users
from folkmoot.runtime.system.local_users import LocalUsers
from folkmoot.settings import certificates
from tests.support.cli.runner import cli
from tests.support.cli.secure import PROGRAM
from tests.support.polling import until
from tests.support.servers import ready_cluster

on_linux = pytest.mark.skipif(sys.platform != "linux", reason="only Linux names a socket's user")


@pytest.fixture(autouse=True)
def _found_at_once(monkeypatch):
    monkeypatch.setattr(lifecycle, "ALONE_S", 0)


def sole(**settings):
    client, peer = (f"127.0.0.1:{port}" for port in free_ports(2))
    return NodeConfig(client_address=client, peer_address=peer, **settings)


def test_a_token_or_a_deny_rule_needs_a_flag_while_access_control_is_off():
    with ready_cluster(nodes=1, tls=True) as cluster:
        run = partial(cli, url=cluster.url)
        assert "--full-access" in run("token issue viewer", 2).err
        assert "--for-later" in run("access deny viewer wages", 2).err
        assert run("token ls").out == run("access ls").out == ""
        run("token issue viewer --full-access")
        run("token issue viewer")  # a renewal
        run("access deny viewer wages --for-later")
        run("access on")
        run("token issue guest")
        run("access deny guest wages")


async def test_a_server_without_the_keyring_cannot_join(tmp_path):
    cli(["keyring", "init", tmp_path / "keys"])
    storage = StorageConfig(keyring=str(tmp_path / "keys"))
    async with Node(sole(data_dir=str(tmp_path / "1"), storage=storage)) as first:
        second = sole(data_dir=str(tmp_path / "2"), join=JoinConfig(addresses=first.client_address))
        with pytest.raises(folkmoot.ConfigError, match=r"set storage\.keyring"):
            async with Node(second):
                pass
        assert len(first.status()["members"]) == 1
        async with Node(attrs.evolve(second, storage=storage)) as joined:
            assert joined.status()["node_id"] == 2


async def test_members_found_no_cluster_while_only_one_has_a_keyring(tmp_path):
    cli(["keyring", "init", tmp_path / "keys"])
    members = tuple(plan(2, 0))

    def node(number, keyring):
        storage, data = StorageConfig(keyring=str(keyring)), str(tmp_path / str(number))
        return Node(NodeConfig(node_id=number, members=members, data_dir=data, storage=storage))

    async with node(1, tmp_path / "keys") as first:
        async with node(2, ""):
            await until(lambda: "it would store the data in" in json.dumps(first.status()))
        async with (
            node(2, tmp_path / "keys"),
            folkmoot.open(f"folkmoot://{first.client_address}") as cluster,
        ):
            assert await cluster.counter("visits").add(timeout=30) == 1


# -- local users -----------------------------------------------------------------------------------


@pytest.fixture
def stranger(monkeypatch):
    """Make ports belong to another user, and return this one's ID."""

    class OtherProcess:
        geteuid = staticmethod(lambda: 54321)

    monkeypatch.setattr(local_users, "os", OtherProcess)
    monkeypatch.setattr(local_users, "_ROOT", 54321)
    return os.geteuid()


async def get(url, context=None):
    """Return the status and the body."""

    def request():
        handlers = urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=context)
        try:
            response = urllib.request.build_opener(*handlers).open(url, timeout=30)
        except urllib.error.HTTPError as error:
            response = error
        with response:
            return response.status, response.read().decode()

    return await anyio.to_thread.run_sync(request)


@on_linux
async def test_a_server_tells_another_user_why_it_is_refused(stranger, caplog):
    remedy = f"--allow-user {stranger}"
    async with Node(sole(admin=AdminConfig(listen="127.0.0.1:0"))) as node:
        url = f"folkmoot://{node.client_address}"
        with pytest.raises(folkmoot.PermissionDenied, match=remedy):
            async with folkmoot.open(url) as cluster:
                await cluster.map("wages").get("ann", timeout=30)
        for words in ["status"], ["get", "wages", "ann"]:
            done = await anyio.run_process([*PROGRAM, "--url", url, *words], check=False)
            assert (done.returncode, remedy.encode() in done.stderr) == (77, True)
        async with await anyio.connect_tcp(*parse_address(node.peer_address)) as peer:
            assert remedy.encode() in await peer.receive()
        status, text = await get(node.admin_url)
        assert (status, remedy in text) == (403, True)
        for path in "/health/live", "/metrics":
            assert (await get(node.admin_url + path))[0] == 200
    assert remedy in caplog.text


@on_linux
@pytest.mark.parametrize("how", ["name", "id", "insecure", "silent kernel"])
async def test_a_server_admits_another_user(stranger, how, monkeypatch, tmp_path):
    import pwd

    settings = {
        "name": {"allowed_users": f"12345, {pwd.getpwuid(stranger).pw_name}"},
        "id": {"allowed_users": str(stranger)},
        "insecure": {"tls": TlsConfig(insecure=True)},
    }
    if how == "silent kernel":
        monkeypatch.setattr(local_users, "_NETLINK_SOCK_DIAG", 32)  # beyond the last protocol
        monkeypatch.setattr(local_users, "_TABLES", tmp_path, raising=False)
        (tmp_path / "tcp").touch()
    config = sole(admin=AdminConfig(listen="127.0.0.1:0"), **settings.get(how, {}))
    async with Node(config) as node, folkmoot.open(f"folkmoot://{node.client_address}") as cluster:
        assert await cluster.counter("visits").add(timeout=30) == 1
        assert (await get(node.admin_url))[0] == 200


@on_linux
@pytest.mark.parametrize("anyio_backend", ["asyncio"])
@pytest.mark.parametrize("is_https", [False, True])
@pytest.mark.parametrize("how", ["", "allowed", "insecure"])
async def test_a_gateway_without_tokens_refuses_another_user(stranger, is_https, how, tmp_path):
    options, context = {}, None
    if is_https:
        certificates.make_authority(tmp_path, "test")
        folder, _ = certificates.issue(tmp_path, "node", "1", hosts=["127.0.0.1"])
        options = {"https_cert": str(folder / "tls.crt"), "https_key": str(folder / "tls.key")}
        context = ssl.create_default_context(cafile=folder / "ca.crt")  # noqa: TID251
    options |= {
        "allowed_users": (str(stranger),) * (how == "allowed"),
        "insecure": how == "insecure",
    }
    async with serve(
        Settings(url="memory://", listen="127.0.0.1:0", max_ttl_s=5, **options)
    ) as one:
        status, text = await get(f"{one.address}/v1/counters/visits", context)
        assert (status, f"--allow-user {stranger}" in text) == (
            (200, False) if how else (403, True)
        )
        assert (await get(f"{one.address}/healthz", context))[0] == 200


@on_linux
@pytest.mark.parametrize("line", ["server --check --data-dir {}", "gateway --url memory://"])
def test_an_unknown_user_is_named(line, tmp_path):
    words = [*PROGRAM, *line.format(tmp_path).split(), "--allow-user", "no-such-user"]
    done = subprocess.run(words, capture_output=True, text=True, timeout=30)
    assert (done.returncode, "no user 'no-such-user'" in done.stderr) == (2, True)


@contextmanager
def connected(host, target):
    """Yield both ends of a connection."""
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    try:
        listener = socket.create_server((host, 0), family=family)
        client = socket.create_connection((target, listener.getsockname()[1]))
    except OSError:
        pytest.skip("this machine lacks IPv6")
    with listener, client, listener.accept()[0] as accepted:
        yield client, accepted


@pytest.fixture
def _no_netlink(monkeypatch):
    """Refuse netlink sockets, as systemd's `RestrictAddressFamilies=` does."""
    monkeypatch.setattr(socket, "AF_NETLINK", 99)


@pytest.fixture(params=["netlink", "no netlink"])
def _each_host(request):
    if request.param == "no netlink":
        request.getfixturevalue("_no_netlink")


@on_linux
@pytest.mark.usefixtures("_no_netlink")
async def test_a_server_that_can_identify_no_user_does_not_start(monkeypatch, tmp_path):
    monkeypatch.setattr(local_users, "_TABLES", tmp_path / "hidden", raising=False)
    with pytest.raises(folkmoot.ConfigError, match="add AF_NETLINK"):
        await Node(sole()).__aenter__()
    async with Node(sole(tls=TlsConfig(insecure=True))):
        pass


@on_linux
@pytest.mark.usefixtures("_each_host")
@pytest.mark.parametrize(
    "hosts", [("127.0.0.2", "127.0.0.2"), ("::1", "::1"), ("127.0.0.1", "::ffff:127.0.0.1")]
)
def test_a_client_is_admitted_until_it_closes_its_socket(hosts):
    users = LocalUsers()
    with connected(*hosts) as (client, accepted):
        client.shutdown(socket.SHUT_WR)
        assert users.refusal(accepted) == ""
        client.close()
        assert "cannot identify" in users.refusal(accepted)
        assert "normal if the client has already closed" in users.refusal(accepted)


@on_linux
@pytest.mark.usefixtures("_each_host")
def test_the_kernel_names_the_user_of_the_other_end():
    if os.geteuid():
        pytest.skip("only root can give a socket to another user")
    with connected("127.0.0.1", "127.0.0.1") as (client, accepted):
        os.fchown(client.fileno(), 54321, -1)
        assert "--allow-user 54321" in LocalUsers().refusal(accepted)
        assert LocalUsers(["54321"]).refusal(accepted) == ""
