"""The codec record is part of the replicated state."""

import pytest

from folkmoot.core.config import LimitsConfig
from folkmoot.core.protocol.codec_record import CODEC_KEY
from folkmoot.core.replica.maintenance.state_comparison import _digest
from folkmoot.core.state.machine import Registry
from folkmoot.primitives.maps.map_machine import ANY, MapMachine
from tests.support.core.scratch import Log


def new_log():
    log = Log(LimitsConfig(), Registry.of([MapMachine]))
    log.initialize()
    log.mux.levels = {"": 3}
    return log


def write(client, claim):
    return client.do(["m", "map", 1, {CODEC_KEY: claim}], "set", "k", b"4", 0, ANY)


def test_record_and_its_changes_survive_snapshots():
    log = new_log()
    client = log.client()
    resource_id = write(client, ["json", False, 0, False])[0]
    for before, after in ("json", "bytes"), ("bytes", ""), ("", "json"):
        log.restart()
        assert log.query(0, "find_codec", "m") == [resource_id, "map", before]
        client.do(0, "set_codec", resource_id, after)


def test_digest_covers_the_record():
    log = new_log()
    write(log.client(), ["json", False, 0, False])
    resource = log.mux.directory.named("m")
    digest, compared = log.mux.digest(), _digest(resource)
    resource.codec = "msgpack"
    assert _digest(resource) != compared
    assert log.mux.digest() != digest


@pytest.mark.parametrize(
    "claim", [1, ["json"], ["x" * 33, False, 0, False], ["<b>", False, 0, False]]
)
def test_malformed_claim_is_refused(claim):
    log = new_log()
    assert write(log.client(), claim)[0] == "bad_command"
    assert log.query(0, "find_codec", "m") is None


def test_claim_does_not_recreate_a_deleted_resource():
    log = new_log()
    client = log.client()
    resource_id = write(client, None)[0]
    client.do(0, "delete", resource_id)
    assert write(client, ["json", False, resource_id, False])[0] == "resource_deleted"


def test_reader_cannot_record_a_codec():
    log = new_log()
    admin, reader = log.client(identity="client/admin"), log.client(identity="client/reader")
    resource_id = admin.open("m", "map")
    admin.do(0, "set_rules", "client/admin", "", ["admin"], True)
    admin.do(0, "set_rules", "client/reader", "m", ["read"], True)
    assert admin.do(0, "enforce_rules", True) is None
    answer = reader.do(["m", "map", 1, {CODEC_KEY: ["json", False, 0, False]}], "check", "k", 0)
    assert (answer[0], answer[3]) == (resource_id, "")
    assert reader.do(0, "set_codec", resource_id, "json")[0] == "permission_denied"
