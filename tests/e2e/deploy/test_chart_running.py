"""The chart's commands, probes, hooks and jobs, against real servers."""

import os
import re
import shutil
import subprocess

import pytest

from folkmoot.settings import certificates
from tests.e2e.deploy import cert_manager, chart, files
from tests.e2e.deploy.hosts import start, until, voters
from tests.e2e.deploy.release import Release, project, run

pytestmark = [pytest.mark.e2e, chart.needs_helm]


def secret(network, role, name):
    issued, _ = certificates.issue(network.folder / "certs", role, name)
    return {path.name: path.read_text() for path in issued.iterdir()}


def output(host, *command):
    process = host.spawn(*command, stdout=subprocess.PIPE)
    text, _ = process.communicate(timeout=60)
    assert process.returncode == 0, text
    return text.strip()


def fm(host, words):
    return output(host, "folkmoot", *words.split())


def fencing_token(admin):
    return int(fm(admin, "lock it -- printenv FOLKMOOT_TOKEN"))


def scraped_expiry(release, server):
    """Scrape as the ServiceMonitor specifies, and return when the server's certificate expires."""
    (endpoint,) = release.manifests["ServiceMonitor", release.name]["spec"]["endpoints"]
    ports = release.manifests["Service", f"{release.name}-members"]["spec"]["ports"]
    (port,) = [one["port"] for one in ports if one["name"] == endpoint["port"]]
    tls, folder = endpoint["tlsConfig"], release.network.folder / "prometheus"
    keys = {"cacert": tls["ca"]["secret"], "cert": tls["cert"]["secret"], "key": tls["keySecret"]}
    project(folder, {name: release.data[one["name"]][one["key"]] for name, one in keys.items()})
    options = [word for name in keys for word in (f"--{name}", str(folder / name))]
    url = f"{endpoint['scheme']}://{tls['serverName']}{endpoint['path']}"
    text = output(server, "curl", "-fsS", *options, "--connect-to", f"::127.0.0.1:{port}", url)
    return float(re.findall(r"\nfolkmoot_certificate_expiry_timestamp_seconds (\S+)", text)[0])


def test_cert_manager_renewal_and_a_lost_volume_keep_a_lock(network):
    options = f"--values={chart.PRODUCTION}", "--set=clusterDomain=corp.test"
    release = Release(network, "folkmoot-orders", *options, domain="svc.corp.test")
    cert_manager.issue_all(release.manifests, release.data)
    admin = release.install()
    fm(admin, "access allow prometheus folkmoot/metrics read")
    fm(admin, "access allow backup * admin")
    fm(admin, "access on")
    assert run(release.client("CronJob", "-backup")) == 0
    assert run(release.client("Job", "-wait")) == 0

    with admin.holding_a_lock():
        # Also renews the CA. The admin pod and the last server keep their old files.
        cert_manager.issue_all(release.manifests, release.data)
        lost, renewed = release.server(0), release.server(1)
        expiry = cert_manager.certificate_of(
            release.data["folkmoot-orders-tls"]
        ).not_valid_after_utc
        until(lambda: scraped_expiry(release, renewed) == expiry.timestamp())
        lost.stop()
        shutil.rmtree(lost.volume / "data")
        start(lost)
        until(lambda: sorted(voters(admin).values()) == [2, 3, 4])
    assert "prometheus" in (renewed.volume / "audit/changes.jsonl").read_text()


def test_encrypted_backup_restores_into_one_server_that_grows_to_three(network):
    release = Release(network, "folkmoot", "--set=replicas=1,backup.enabled=true,backup.keep=2")
    release.data |= {
        "folkmoot-tls": secret(network, "node", "pods"),
        "folkmoot-admin-tls": secret(network, "client", "admin"),
        "folkmoot-backup-tls": secret(network, "client", "backup"),
    }
    admin = release.install()
    for name in "disk", "vault":
        fm(admin, f"keyring init /var/lib/folkmoot/{name}")
        release.data[name] = {"cluster.keys": (admin.volume / name).read_text()}
    (public,) = re.findall(r"public-\S+", fm(admin, "keyring show /var/lib/folkmoot/vault"))
    fm(admin, "set flags beta on")

    backups = admin.root / "var/lib/folkmoot-backup"
    kept = {"folkmoot-20010101T000000Z.fm", "folkmoot-other-20000101T000000Z.fm", "manual.fm"}
    old = {*kept, "folkmoot-19990101T000000Z.fm", "folkmoot-20000101T000000Z.fm"}
    for name in *old, "folkmoot-20000101T000000Z.fm.1.partial":
        (backups / name).touch()
        os.utime(backups / name, (0, 0))
    release.upgrade("--set=backup.encryptFor=public-invalid")
    assert run(release.client("CronJob", "-backup")) != 0
    assert set(os.listdir(backups)) == old
    release.upgrade(f"--set=backup.encryptFor={public}")
    assert run(release.client("CronJob", "-backup")) == 0
    (saved,) = set(os.listdir(backups)) - kept
    assert kept < set(os.listdir(backups))
    last_token = fencing_token(admin)

    first = release.server(0)
    first.stop()
    shutil.rmtree(first.volume / "data")
    release.upgrade(
        f"--set=replicas=3,keyringSecret=disk,restore.file={saved},restore.keyringSecret=vault"
    )
    assert run(release.server(0, "initContainers")) == 0
    assert not (first.volume / "data").exists()  # the ConfigMap prevents a second cluster
    del release.data["folkmoot"]
    release.upgrade("--set=restore.file=typo.fm")
    assert run(release.server(0, "initContainers")) != 0
    release.upgrade("--set=restore.file=")  # as with a tool that skips the chart's checks
    assert run(release.server(0)) == 1
    assert "a restore into this volume failed" in first.log
    release.upgrade(f"--set=restore.file={saved}")
    for _ in range(2):  # an init container can run again
        assert run(release.server(0, "initContainers")) == 0
    release.install()
    assert fencing_token(admin) > last_token

    release.upgrade("--set=restore.file=")
    start(*release.servers()[1:])
    until(lambda: len(voters(admin)) == 3)
    first.stop()
    assert fm(admin, "get flags beta") == "on"
    start(first)
    fm(admin, "keyring status /var/lib/folkmoot/disk")


def test_the_sidecar_serves_the_application_with_its_token(network):
    release = Release(network, "folkmoot", "--set=replicas=1,tls.certManager.enabled=true")
    cert_manager.issue_all(release.manifests, release.data)
    admin = release.install()
    release.data["app-folkmoot"] = {
        "token": fm(admin, "token issue app"),
        "ca.crt": output(admin, "cat", "/etc/folkmoot/tls/ca.crt"),
    }
    (deployment,) = files.objects(chart.SIDECAR.read_text()).values()
    gateway = release.pod(deployment, "gateway", "initContainers")
    app = release.pod(deployment, "app")
    app.address = gateway.address  # containers of one pod
    start(gateway)
    assert all(map(gateway.passes, ("startup", "liveness")))
    app.start()
    until(lambda: int(fm(admin, "counter visits")))
    app.stop()
    gateway.stop()


def test_without_tls_the_hook_waits_and_a_single_server_restarts_with_new_settings(network):
    release = Release(network, "folkmoot", "--set=replicas=1,tls.enabled=false")
    hook = release.client("Job", "-wait")
    hook.start()
    waiting = hook.process
    until(lambda: hook.log)
    with pytest.raises(subprocess.TimeoutExpired):
        waiting.wait(0.5)
    admin = release.install()
    assert waiting.wait(30) == 0
    fm(admin, "set flags beta on")

    release.upgrade("--set=config.limits.connections_max=77")
    (server,) = release.servers()
    server.stop()
    start(server)
    assert all(map(server.passes, ("startup", "liveness")))
    assert fm(admin, "get flags beta") == "on"
    assert admin.ask("status")["members"][0]["clients_max"] == 77


def test_the_gateway_serves_the_same_data_after_tls_is_enabled_with_downtime(network):
    release = Release(network, "folkmoot", "--set=tls.enabled=false,gateway.enabled=true")
    admin = release.install()

    def add_through_gateway(scheme, *options):
        gateway = release.client("Deployment", "-gateway")
        gateway.names = ["folkmoot-gateway.shop.svc"]
        start(gateway)
        assert all(map(gateway.passes, ("startup", "liveness")))
        url = f"{scheme}://{gateway.names[0]}:7480/v1/counters/visits/add"
        reply = output(admin, "curl", "-fsS", "-X", "POST", *options, url)
        gateway.stop()
        return reply

    assert add_through_gateway("http") == '{"value":1}'
    for server in release.servers():
        server.stop()
    release.upgrade("--set=tls.enabled=true,tls.certManager.enabled=true")
    cert_manager.issue_all(release.manifests, release.data)
    start(*release.servers())
    release.client("StatefulSet", "-admin")
    token = fm(admin, "token issue app")
    options = "--cacert", "/etc/folkmoot/tls/ca.crt", "--oauth2-bearer", token
    assert add_through_gateway("https", *options) == '{"value":2}'
    mounted = release.hosts["folkmoot-gateway"].root / "etc/folkmoot/tls"
    assert [one.name for one in mounted.glob("[!.]*")] == ["ca.crt"]
