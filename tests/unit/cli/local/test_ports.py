"""The ports of a local cluster are not given to anyone else while no server listens on them."""

import errno
import socket
import sys

import pytest

from folkmoot.cli.local.processes import free_ports, local_cluster, newcomer
from folkmoot.core.protocol.address import parse_address

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux reserves ports")


def is_reserved(port):
    """A port that cannot be bound exclusively is not picked for `bind(0)` or `connect` either."""
    with socket.socket() as probe:
        try:
            probe.bind(("127.0.0.1", port))
        except OSError as error:
            return error.errno == errno.EADDRINUSE
    return False


def ports_of(*servers):
    addresses = [(s.member.client_address, s.member.peer_address, s.admin_address) for s in servers]
    return [parse_address(one)[1] for some in addresses for one in some if one]


def test_a_server_can_listen_on_a_reserved_port_repeatedly():
    (port,) = free_ports(1)
    for _ in range(2):
        assert is_reserved(port)
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection(("127.0.0.1", port))
        socket.create_server(("127.0.0.1", port)).close()


def test_a_cluster_reserves_its_ports_for_its_lifetime_also_when_reopened(tmp_path):
    for _ in range(2):
        with local_cluster(port=0, data=str(tmp_path)) as cluster:
            cluster.add_pages()
            ports = ports_of(*cluster.servers)
            assert len(set(ports)) == 9
            assert all(map(is_reserved, ports))
        assert not all(map(is_reserved, ports))  # another process may have taken one since


def test_an_added_server_reserves_its_ports():
    with newcomer(["127.0.0.1:1"], (), "", lambda: True) as server:
        assert all(map(is_reserved, ports_of(server)))
    assert not all(map(is_reserved, ports_of(server)))


def test_a_console_does_not_take_a_port_that_another_cluster_reserved(monkeypatch):
    with local_cluster(nodes=1, port=0) as one, local_cluster(nodes=1, port=0) as other:
        own, reserved = ports_of(*one.servers)[0], ports_of(*other.servers)[0]
        monkeypatch.setattr("folkmoot.cli.local.processes.ADMIN_PORT_OFFSET", reserved - own)
        one.add_pages()
        assert reserved not in ports_of(*one.servers)
