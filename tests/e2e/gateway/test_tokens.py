"""On a cluster with TLS, the caller's token decides."""

import asyncio
import shutil
import socket
import ssl
import subprocess

import anyio
import pytest
from prometheus_client.parser import text_string_to_metric_families

import folkmoot
from folkmoot.gateway.settings import Limits
from folkmoot.settings import certificates
from tests.support.gateway.harness import PROGRAM, Api, problem, running
from tests.support.polling import until
from tests.support.servers import ready_cluster

REJECTED = (401, "unauthorized", "no")


def command(cluster, line):
    return subprocess.check_output(
        [*PROGRAM, "--url", cluster.url, *line.split()], text=True
    ).strip()


def bearer(token):
    return {"Authorization": f"Bearer {token}"}


@pytest.fixture(scope="module")
def cluster():
    with ready_cluster(nodes=1, tls=True) as found:
        command(found, "access allow * open write lock")
        command(found, "access allow ann private write")
        command(found, "access on")
        yield found


@pytest.fixture(scope="module")
def tokens(cluster):
    return {name: command(cluster, f"token issue {name}") for name in ("ann", "bob", "eve")}


@pytest.fixture
def secured(cluster, tokens):
    """Starts a gateway that has an administrator's certificate and a token of its own."""
    tls = folkmoot.TlsConfig(directory=str(cluster.certificate), token=tokens["ann"])
    return lambda **limits: running(
        cluster.url, client=folkmoot.ClientConfig(tls=tls), limits=Limits(**limits)
    )


async def test_gateway_lends_no_rights(secured, tokens):
    async with secured() as api:
        await api.ok(f"GET {api.gateway.address}/readyz")
        for headers in ({}, bearer(":secret"), bearer("x"), bearer(tokens["ann"][:-4] + "0000")):
            assert problem(await api.get("maps/private", headers=headers)) == REJECTED
        async with (
            Api(api.gateway, headers=bearer(tokens["ann"])) as ann,
            ann.events("maps/private/events"),
        ):
            for path in ("maps/private", "maps/private/events"):
                assert problem(await api.get(path, headers=bearer(tokens["bob"]))) == (
                    403,
                    "permission_denied",
                    "no",
                )
        assert (
            problem(await api.get("maps/private", headers=bearer("other" + tokens["ann"])))
            == REJECTED
        )


async def test_malformed_token_is_not_called_missing(secured):
    async with secured() as api:
        detail = (await api.get("maps/open", headers=bearer("s3cret"))).json()["detail"]
    assert "malformed" in detail
    assert "s3cret" not in detail


async def test_request_can_decline_to_wait_for_verification(cluster, tokens):
    config = folkmoot.ClientConfig(tls=folkmoot.TlsConfig(directory=str(cluster.certificate)))
    headers = {**bearer(tokens["ann"]), "Prefer": "fail-fast"}
    with socket.socket() as down:
        down.bind(("127.0.0.1", 0))
        url = f"folkmoot://127.0.0.1:{down.getsockname()[1]}"
        async with running(url, client=config, timeout_s=60) as api:
            assert problem(await api.get("maps/open", headers=headers)) == (503, "timeout", "no")


async def test_readiness_needs_a_server_but_no_token(cluster, node):
    config = folkmoot.ClientConfig(tls=folkmoot.TlsConfig(directory=str(cluster.certificate)))
    with socket.socket() as down, socket.create_server(("127.0.0.1", 0)) as silent:
        down.bind(("127.0.0.1", 0))
        wrong = ",".join(f"127.0.0.1:{one.getsockname()[1]}" for one in (down, silent))
        for last, status in [(node.client_address, 503), (cluster.url.split("://")[1], 200)]:
            async with running(f"folkmoot://{wrong},{last}", client=config) as api:
                assert (await api.get(f"{api.gateway.address}/readyz")).status_code == status


async def test_grants_belong_to_an_identity(secured, cluster, tokens):
    ann, bob = bearer(tokens["ann"]), bearer(tokens["bob"])
    rotated = bearer(await anyio.to_thread.run_sync(command, cluster, "token issue ann"))
    async with secured() as api:
        lease = (await api.ok("POST leases", headers=ann))["id"]
        grant = await api.ok("POST locks/open%2Fa/acquire", headers=ann)
        for line in (f"DELETE grants/{grant['id']}", f"POST grants/{grant['id']}/renew"):
            assert problem(await api.do(line, headers=bob))[0] == 410
        for line in (f"DELETE leases/{lease}", f"POST locks/open%2Fb/acquire?lease={lease}"):
            assert problem(await api.do(line, headers=bob))[0] == 403
        await api.ok(f"POST grants/{grant['id']}/renew", headers=rotated)


async def test_quotas_belong_to_a_token(secured, tokens):
    ann, bob = bearer(tokens["ann"]), bearer(tokens["bob"])
    async with (
        secured(streams=4) as api,
        Api(api.gateway, headers=ann) as first,
        Api(api.gateway, headers=bob) as second,
        first.events("maps/open/events"),
    ):
        assert problem(await first.get("maps/open/events"))[1] == "overloaded"
        async with second.events("maps/open/events") as read:
            assert (await read())[0] == "resync"


async def test_grant_outlasts_the_session_of_its_token(secured, tokens):
    ann, bob = bearer(tokens["ann"]), bearer(tokens["bob"])
    async with secured(tokens=1, idle_client_s=0.1) as api:
        grant = await api.ok("POST locks/open%2Fc/acquire", headers=ann)
        assert problem(await api.post("locks/open%2Fc/acquire", headers=bob))[1] == "not_granted"
        await until(lambda: not api.gateway.clients._clients)
        await api.ok(f"POST grants/{grant['id']}/renew", headers=ann)
        await api.ok(f"DELETE grants/{grant['id']}", headers=ann)


async def test_cookie_opens_only_streams_on_any_gateway(secured, tokens):
    async with secured() as first, secured() as second:
        assert problem(await first.post("stream-cookie")) == REJECTED
        response = await first.post("stream-cookie", headers=bearer(tokens["ann"]))
        cookie, *attributes = response.headers["set-cookie"].split("; ")
        assert set(attributes) == {"HttpOnly", "Secure", "SameSite=Strict"}
        async with Api(second.gateway, headers={"Cookie": f"other=1; {cookie}"}) as browser:
            async with browser.events("maps/private/events") as read:
                assert (await read())[0] == "resync"
            for line in ("GET maps/private", "GET maps/private/keys/events", "POST stream-cookie"):
                assert problem(await browser.do(line)) == REJECTED
            foreign = {"Origin": "https://other.test"}
            assert problem(await browser.get("maps/private/events", headers=foreign))[0] == 403
        response = await second.delete("stream-cookie", headers=bearer(tokens["ann"]))
        assert response.headers["set-cookie"].startswith("folkmoot_stream=; Max-Age=0")


async def test_bad_tokens_evict_nothing(secured, tokens):
    async with secured(tokens=1, unverified_tokens=2) as api:
        await api.ok("GET maps/open", headers=bearer(tokens["ann"]))
        before = dict(api.gateway.clients._clients)
        wrong = [bearer(f"{tokens['ann'][:-4]}{number:04}") for number in range(10)]
        responses = await asyncio.gather(*(api.get("maps/open", headers=one) for one in wrong))
        assert {one.status_code for one in responses} == {401, 503}
        assert api.gateway.clients._clients == before


async def test_revocation_ends_access_but_not_a_validity(secured, cluster, tokens):
    async with secured() as api, Api(api.gateway, headers=bearer(tokens["eve"])) as eve:
        grant = await eve.ok("POST locks/open%2Fd/acquire?ttl=30")
        async with eve.events("maps/open/events") as read:
            await read()
            await anyio.to_thread.run_sync(command, cluster, "token revoke eve")
            assert (await read())[0] == "problem"
        assert problem(await eve.get("maps/open")) == REJECTED
        assert problem(await eve.post(f"grants/{grant['id']}/renew")) == REJECTED
        assert (
            problem(
                await api.post("locks/open%2Fd/acquire?wait=0.5", headers=bearer(tokens["bob"]))
            )[1]
            == "not_granted"
        )


async def test_https_certificate_is_reloaded(tmp_path):
    def install(name):
        certificates.make_authority(tmp_path / name, name)
        issued, _ = certificates.issue(tmp_path / name, "node", "1", hosts=["127.0.0.1"])
        shutil.copytree(issued, tmp_path, dirs_exist_ok=True)
        return ssl.create_default_context(cafile=issued / "ca.crt")  # noqa: TID251

    old = install("old")
    async with running(https_cert=f"{tmp_path}/tls.crt", https_key=f"{tmp_path}/tls.key") as api:
        async with Api(api.gateway, verify=old) as client:
            await client.ok("POST counters/c/add")
        async with Api(api.gateway, verify=install("new")) as client:
            assert await client.ok("GET counters/c") == {"value": 1}


async def test_certificate_expiry_and_a_failed_reload_are_metrics(tmp_path):
    async def metric():
        response = await api.get(f"{api.gateway.address}/metrics", headers={"Host": "pod.test"})
        marker, family, expiry = text_string_to_metric_families(response.text)
        assert marker.name == "folkmoot_gateway_info"
        assert family.name == "folkmoot_certificate_reload_failed"
        assert expiry.name == "folkmoot_certificate_expiry_timestamp_seconds"
        days = round((expiry.samples[0].value - issued.stat().st_mtime) / 86_400)
        return family.samples[0].value, days

    certificates.make_authority(tmp_path, "ours")
    issued, _ = certificates.issue(tmp_path, "node", "1", hosts=["127.0.0.1"], days=9)
    key = issued / "tls.key"
    async with running(https_cert=f"{issued}/tls.crt", https_key=str(key)) as api:
        assert await metric() == (0, 9)
        good = key.read_bytes()
        key.write_bytes(good[:40])
        assert await metric() == (1, 9)
        key.write_bytes(good)
        assert await metric() == (0, 9)
        renewed, _ = certificates.issue(tmp_path, "node", "2", hosts=["127.0.0.1"], days=30)
        shutil.copytree(renewed, issued, dirs_exist_ok=True)
        assert await metric() == (0, 30)
