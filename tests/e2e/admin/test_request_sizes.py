"""How much the admin port reads over TLS, with and without a valid token."""

import json
from contextlib import closing
from http.client import HTTPSConnection

import anyio
import pytest

from folkmoot.cli.local.processes import local_cluster
from folkmoot.server.admin import http
from folkmoot.settings import certificates
from folkmoot.transport.credentials import Credentials
from tests.support.cli.secure import running


@pytest.fixture(scope="module")
def site():
    """Yield a function that opens an anonymous connection to the admin port, and a token."""
    with local_cluster(nodes=1, port=0, tls=True) as cluster:
        cluster.add_pages()
        cluster.start()
        anyio.run(cluster.wait_ready, 30)
        for line in "set x k v", "token issue me --full-access":
            with running(cluster.url, *line.split()) as command:
                token = command.communicate()[0].strip()
        folder, _ = certificates.issue(cluster.directory / "certs", "client", "nobody")
        context = Credentials(folder, anonymous_in="default").current().client
        address = cluster.page(1).removeprefix("https://")
        yield lambda: closing(HTTPSConnection(address, context=context, timeout=30)), token


def headers(token):
    return {"Authorization": f"Bearer {token}", "X-Folkmoot-Action": "1"}


@pytest.mark.parametrize(
    ("head_bytes", "body_bytes", "status"),
    [
        (0, 500_000, 200),
        (http.HEAD_BYTES_MAX - 500, 500_000, 200),
        (0, http.BODY_BYTES_MAX, 413),
        (0, 2 * http.BODY_BYTES_MAX + 200_000, 413),
        (http.HEAD_BYTES_MAX, 0, 431),
        (100_000, 100_000, 431),
    ],
)
def test_a_request_with_a_token_gets_a_response(site, head_bytes, body_bytes, status):
    connect, token = site
    body = json.dumps({"name": "x", "key": "k", "padding": "x" * body_bytes})
    with connect() as connection:
        connection.request("POST", "/data/entry", body, headers(token) | {"a": "x" * head_bytes})
        assert connection.getresponse().status == status


@pytest.mark.parametrize("token", ["", "default:wrong"])
def test_without_a_valid_token_the_body_is_not_awaited(site, token):
    with site[0]() as connection:
        announced = {"Content-Length": str(http.BODY_BYTES_MAX)}
        connection.request("POST", "/data/entry", headers=headers(token) | announced)
        assert connection.getresponse().status == 403
