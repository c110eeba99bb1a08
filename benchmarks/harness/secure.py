"""Three servers with mutual TLS, of Folkmoot and of etcd, and a fenced write on each."""

from __future__ import annotations

import itertools
import os
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from unittest import mock

import folkmoot.sync
from benchmarks.harness.client import _field, _first_bytes, _varint, grpc_credentials
from benchmarks.harness.processes import HOST
from benchmarks.harness.systems import NODES, Etcd, Folkmoot, System, wait_for
from folkmoot.settings import certificates

Call = Callable[[], object]


class _Folkmoot(Folkmoot):
    def command(self, number: int) -> list[str]:
        return [
            *super().command(number),
            "--tls",
            str(self.directory.parent / f"node-{number + 1}"),
        ]


class _Etcd(Etcd):
    def command(self, number: int) -> list[str]:
        command = [word.replace("http://", "https://") for word in super().command(number)]
        own = self.directory.parent / f"node-{number + 1}"
        for prefix in "--", "--peer-":
            command += [f"{prefix}cert-file={own}/tls.crt", f"{prefix}key-file={own}/tls.key"]
            command += [f"{prefix}trusted-ca-file={own}/ca.crt", f"{prefix}client-cert-auth"]
        return command

    def leader(self) -> int:
        import grpc
        from aetcd import rpc

        def ask() -> int | None:
            for number in self.processes.children:
                with grpc.secure_channel(
                    self.server_address(number), grpc_credentials()
                ) as channel:
                    status = rpc.MaintenanceStub(channel).Status(rpc.StatusRequest(), timeout=5)
                if status.leader == status.header.member_id:
                    return number
            return None

        return int(wait_for(ask, "the leader of etcd"))


@contextmanager
def systems(directory: Path) -> Iterator[dict[str, type[System]]]:
    """Issue certificates, and yield the systems that use them from folders in `directory`.

    The clients of both systems find their certificate through FOLKMOOT_TLS_DIRECTORY.
    """
    certificates.make_authority(directory, "default")
    for number in range(NODES):
        certificates.issue(directory, "node", str(number + 1), hosts=[HOST])
    identity, _ = certificates.issue(directory, "client", "benchmark")
    with mock.patch.dict(os.environ, FOLKMOOT_TLS_DIRECTORY=str(identity)):
        yield {"folkmoot": _Folkmoot, "etcd": _Etcd}


def example(cluster: folkmoot.sync.Cluster) -> Call:
    """Return a call that locks a new invoice, writes its receipt, and releases the lock."""
    receipts, numbers = cluster.map("receipts"), itertools.count()

    def pay() -> None:
        number = next(numbers)
        with cluster.lock(f"invoice/{number}").hold(timeout=5) as held:
            receipts.set(str(number), "paid", fence=held)

    return pay


def _etcd_example(stack: ExitStack, system: System) -> Call:
    """Do the same in three requests to etcd's leader, under one lease for all locks."""
    import grpc
    from aetcd import rpc

    channel = stack.enter_context(grpc.secure_channel(system.address(), grpc_credentials()))
    lease = rpc.LeaseStub(channel).LeaseGrant(rpc.LeaseGrantRequest(TTL=3600)).ID
    lock, unlock = (channel.unary_unary(f"/v3lockpb.Lock/{name}") for name in ("Lock", "Unlock"))
    transact, numbers = rpc.KVStub(channel).Txn, itertools.count()

    def pay() -> None:
        number = next(numbers)
        request = _field(1, b"invoice/%d" % number) + b"\x10" + _varint(lease)
        key = _first_bytes(lock(request, timeout=5), 2)
        is_held = rpc.Compare(key=key, target="LEASE", result="EQUAL", lease=lease)
        put = rpc.RequestOp(request_put=rpc.PutRequest(key=b"receipts/%d" % number, value=b"paid"))
        if not transact(rpc.TxnRequest(compare=[is_held], success=[put])).succeeded:
            raise RuntimeError(f"etcd lost the lock {key!r}")
        unlock(_field(1, key))

    return pay


@contextmanager
def examples(directory: Path) -> Iterator[tuple[Call, Call]]:
    """Run both clusters, and yield the example for Folkmoot and for etcd."""
    with ExitStack() as stack:
        with systems(directory):  # other benchmarks of this process must not see the variable
            ours, theirs = _Folkmoot(directory / "folkmoot"), _Etcd(directory / "etcd")
            for system in ours, theirs:
                stack.callback(system.processes.kill_all)
                system.start()
            cluster = stack.enter_context(folkmoot.sync.open(ours.address()))
            cluster.wait_ready(60)
            calls = example(cluster), _etcd_example(stack, theirs)
        yield calls
