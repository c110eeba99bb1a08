"""Addresses: what is one, and errors that say what to write instead."""

import errno
import socket
import sys
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from folkmoot.core.errors import ConfigError
from folkmoot.core.protocol.address import (
    cause_of,
    format_address,
    origin_of,
    parse_address,
    printable,
)
from folkmoot.runtime.system.socket_options import set_options


@pytest.mark.parametrize(
    ("address", "host", "port"),
    [
        ("127.0.0.1:7001", "127.0.0.1", 7001),
        ("node-1.example:0", "node-1.example", 0),
        ("[::1]:65535", "::1", 65535),
        ("[fe80::1%eth0]:1", "fe80::1%eth0", 1),
    ],
)
def test_addresses(address: str, host: str, port: int) -> None:
    assert parse_address(address) == (host, port)
    assert format_address(host, port) == address


@pytest.mark.parametrize(
    ("address", "what"),
    [
        ("", "has no port"),
        ("localhost", "has no port"),
        (":7001", "has no host"),
        ("[]:7001", "has no host"),
        (" host:7001", "has no host"),
        ("::1:7001", "needs brackets"),
        ("host:", "port '' is not a number"),
        ("host:http", "port 'http' is not a number"),
        ("host:-1", "port '-1' is not a number"),
        ("host:65536", "port '65536' is not a number from 0 to 65535"),
        ("host:٣", "is not a number"),
        ("host:" + "9" * 5000, "is not a number"),
    ],
)
def test_an_invalid_address_is_named_with_the_reason(address: str, what: str) -> None:
    with pytest.raises(ConfigError) as caught:
        parse_address(address)
    assert what in str(caught.value)
    assert repr(address) in str(caught.value) or len(address) > 100


@pytest.mark.slow
@given(st.text())
def test_any_text_is_an_address_or_a_config_error(text: str) -> None:
    try:
        host, port = parse_address(text)
    except ConfigError:
        return
    assert parse_address(format_address(host, port)) == (host, port)


def test_printable_names_of_sockets() -> None:
    assert printable(("127.0.0.1", 80)) == "127.0.0.1:80"
    assert printable(("::1", 80, 0, 0)) == "[::1]:80"
    assert printable("") == "unknown"
    assert printable("/run/socket") == "/run/socket"


@pytest.mark.parametrize(
    ("remote", "origin"),
    [
        ("192.0.2.7:4711", "192.0.2.7"),
        ("[2001:db8:1:2:3:4:5:6]:4711", "2001:db8:1:2::/64"),
        ("[::ffff:192.0.2.7]:4711", "192.0.2.7"),
        ("[fe80::1%eth0]:4711", "fe80::/64"),
        ("node-1:1", "node-1"),
        ("unknown", "unknown"),
    ],
)
def test_the_origin_of_a_connection_is_its_host_or_network(remote: str, origin: str) -> None:
    assert origin_of(remote) == origin


def test_the_cause_is_found_underneath() -> None:
    refused = ConnectionRefusedError(errno.ECONNREFUSED, "Connect call failed ('::1', 1)")
    assert cause_of(refused) == "Connection refused"
    wrapped = OSError("All connection attempts failed")
    wrapped.__cause__ = ExceptionGroup("attempts", [refused])
    assert cause_of(wrapped) == "Connection refused"
    assert cause_of(OSError("odd")) == "odd"
    assert cause_of(OSError()) == "OSError"
    unknown = socket.gaierror(socket.EAI_NONAME, "Name or service not known")
    assert "cannot be resolved" in cause_of(unknown)
    assert "cannot be resolved" in cause_of(UnicodeError("label too long"))


@pytest.mark.skipif(sys.platform != "linux", reason="the options are named as on Linux")
def test_a_quiet_connection_to_a_machine_that_has_vanished_ends_after_a_while() -> None:
    """Reproduces connections of vanished clients that were held, and counted, for hours."""
    with socket.socket() as sock:
        set_options(sock, 5.0)
        options = (socket.TCP_KEEPIDLE, socket.TCP_KEEPINTVL, socket.TCP_USER_TIMEOUT)
        found = [sock.getsockopt(socket.IPPROTO_TCP, option) for option in options]
        assert found == [15, 5, 5000]
        assert sock.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE) == 1


@pytest.mark.skipif(
    sys.platform != "linux" or not Path("/proc/sys/net/ipv4/tcp_rto_max_ms").exists(),
    reason="needs Linux 6.15",
)
def test_a_connection_retransmits_every_second_during_an_outage():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        set_options(listener, 5.0)
        with socket.create_connection(listener.getsockname()), listener.accept()[0] as accepted:
            assert accepted.getsockopt(socket.IPPROTO_TCP, 44) == 1000  # TCP_RTO_MAX_MS
