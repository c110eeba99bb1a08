"""Real servers, started, probed and stopped as the Dockerfile and the files of deploy/ say."""

from __future__ import annotations

import os
import shlex
import shutil

import attrs
import pytest

from folkmoot.cli.common.exits import ExitCode
from folkmoot.settings import certificates
from folkmoot.transport.credentials import Role
from tests.e2e.deploy import files
from tests.e2e.deploy.hosts import Host, Network, start, until, voters

pytestmark = pytest.mark.e2e
BEGUN = {"begun": "true"}


def certify(host: Host, role: Role, name: str, folder: str = "tls") -> Host:
    issued, _ = certificates.issue(host.network.folder / "certs", role, name)
    shutil.copytree(issued, host.root / "etc/folkmoot" / folder)
    return host


def roll(servers: list[Host], admin: Host, *, moves: bool) -> None:
    """Restart each in turn, until a leader has handed over: in the first round, unless a busy
    machine has caused an election.
    """
    with admin.holding_a_lock():
        for count, server in enumerate(2 * servers[::-1], 1):
            server.stop()
            if moves:
                server.address = next(server.network.addresses)
            start(server)
            if count >= len(servers) and any("was transferred" in one.log for one in servers):
                return
    pytest.fail("no leader has handed over")


def pod(network: Network, ordinal: int) -> Host:
    name, service = f"folkmoot-{ordinal}", files.SERVERS["serviceName"]
    host = Host(network, f"{name}.{service}.{files.NAMESPACE}.svc", files.pod(name, {}))
    host.names += [one for kind, one in files.MANIFESTS if kind == "Service"]
    return certify(host, "node", "pods")


@pytest.fixture
def pods(network: Network) -> list[Host]:
    return [pod(network, ordinal) for ordinal in range(files.SERVERS["replicas"])]


@pytest.fixture
def admin(network: Network) -> Host:
    return certify(Host(network, "admin", files.pod("folkmoot-admin-0", {})), "client", "admin")


def test_pods_begin_before_their_names_resolve_and_move_in_a_rolling_update(
    network: Network, pods: list[Host], admin: Host
) -> None:
    for one in pods:
        one.start()
    until(lambda: all(one.passes("startup") and "clients at" in one.log for one in pods))
    assert pods[0].passes("liveness")
    assert not pods[0].passes("readiness")
    network.publish()
    for ordinal, one in enumerate(pods):
        until(one.passes)
        one.program = files.pod(f"folkmoot-{ordinal}", BEGUN)
    roll(pods, admin, moves=True)
    until(lambda: voters(admin) == {one.name: n + 1 for n, one in enumerate(pods)})


def test_pods_scale_to_five_and_back_and_up_again(
    network: Network, pods: list[Host], admin: Host
) -> None:
    start(*pods)
    with admin.holding_a_lock():
        more = [pod(network, 3), pod(network, 4)]
        start(*more)
        ids = until(lambda: len(found := voters(admin)) == 5 and found)
        for one in reversed(more):
            assert admin.ask(f"member remove {ids[one.name]}") is not None
            assert one.process.wait(30) == ExitCode.CANNOT_START
        until(lambda: voters(admin).keys() == {one.name for one in pods})
        shutil.rmtree(more[0].volume / "data")
        start(more[0])  # the name in its certificate is not retired: the others have it, too


def test_a_pod_that_lost_its_volume_comes_back_as_a_new_member(
    pods: list[Host], admin: Host
) -> None:
    start(*pods)
    lost = pods[0]
    with admin.holding_a_lock():
        lost.stop()
        shutil.rmtree(lost.volume / "data")
        lost.start()
        assert lost.process.wait(30) == ExitCode.CANNOT_START
        lost.program = files.pod("folkmoot-0", BEGUN)
        start(lost)
        until(lambda: sorted(voters(admin).values()) == [2, 3, 4])
        pods[1].stop()
        until(lost.passes)  # by its own vote


def test_a_pod_that_waits_to_join_is_alive_and_stops_when_told(network: Network) -> None:
    alone = pod(network, 3)
    alone.start()
    until(lambda: "joining the cluster at" in alone.log)
    assert alone.passes("liveness")
    assert not alone.passes("readiness")
    (no_failure,) = files.directive("folkmoot.service", "SuccessExitStatus")
    alone.stop(int(no_failure))
    assert "Traceback" not in alone.log


def test_the_image_alone_is_healthy_with_a_certificate(
    network: Network,
) -> None:
    program = files.image(FOLKMOOT_TLS_DIRECTORY="/etc/folkmoot/tls")
    alone = certify(Host(network, "alone", program), "node", "1")
    start(alone)
    alone.stop()
    assert "refused" not in alone.log


def test_compose(network: Network) -> None:
    servers = [Host(network, name, files.service(name)) for name in files.SERVICES]
    start(*servers)
    roll(servers, servers[0], moves=True)


def test_systemd_with_a_backup_and_a_member_that_is_not_to_be_restarted(network: Network) -> None:
    servers = [Host(network, f"{name}.example", files.unit()) for name in ("one", "two", "three")]
    settings = (files.DEPLOY / "systemd/folkmoot.toml").read_text()
    given = dict(
        one.split("=") for one in files.directive("folkmoot-backup.service", "Environment")
    )
    backup = Host(network, "backup", attrs.evolve(files.unit(), environment=given))
    certify(backup, "client", "backup", "backup-tls")
    (backup.root / "etc/folkmoot/folkmoot.toml").write_text(settings)
    for node_id, server in enumerate(servers, 1):
        certify(server, "node", str(node_id))
        own = server.here(settings).replace("\nnode_id = 1", f"\nnode_id = {node_id}")
        (server.root / "etc/folkmoot/folkmoot.toml").write_text(own)
    start(*servers)
    roll(servers, backup, moves=False)

    old = backup.root / "var/lib/folkmoot-backup/old.fm"
    old.parent.mkdir()
    old.touch()
    os.utime(old, (0, 0))
    for line in files.directive("folkmoot-backup.service", "ExecStart"):
        assert backup.spawn(*shlex.split(line)).wait() == 0
    (saved,) = old.parent.iterdir()
    assert backup.ask(f"snapshot inspect /var/lib/folkmoot-backup/{saved.name}")

    assert backup.ask("member remove 3") is not None
    (final,) = files.directive("folkmoot.service", "RestartPreventExitStatus")
    assert str(servers[2].process.wait(30)) in final.split()
