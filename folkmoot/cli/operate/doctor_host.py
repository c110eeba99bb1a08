"""Checks a server's host for `doctor` and `server --check`. Takes no locks and leaves no files."""

from __future__ import annotations

import errno
import os
import shutil
import socket
import tempfile
import time
from collections.abc import Callable, Container, Iterator, Mapping
from functools import partial
from ipaddress import ip_address
from itertools import chain
from pathlib import Path
from statistics import median
from typing import Any

import anyio

from folkmoot.cli.local.processes import bind_address, why_taken
from folkmoot.cli.storage.log import holder_of
from folkmoot.core.config import NodeConfig
from folkmoot.core.diagnostics.damage_advice import REJOIN
from folkmoot.core.errors import FolkmootError, StorageError
from folkmoot.core.protocol.address import cause_of, check_reachable, parse_address
from folkmoot.core.replica.membership.founding import check_founder
from folkmoot.core.snapshot.bootstrap import Bootstrap
from folkmoot.runtime import data_layout, new_directory
from folkmoot.runtime.data_directory import require_working_locks
from folkmoot.runtime.system import clocks, disk, ownership, processes, volumes
from folkmoot.runtime.system.descriptors import raise_limit, room_for_links
from folkmoot.server.node import check_plain_text
from folkmoot.server.reports import diagnosis
from folkmoot.server.reports.diagnosis import judged
from folkmoot.server.reports.problems import Finding, State
from folkmoot.server.self_report import host_facts, settings_of
from folkmoot.server.storage.backups import rescue_folder
from folkmoot.server.storage.backups.live_copy import current_manifest
from folkmoot.server.storage.disk.files import DirectoryFiles
from folkmoot.server.storage.keyring import KeyMissing, Keyring
from folkmoot.server.storage.log.segment import Segment
from folkmoot.server.storage.recovery import check_has_no_data
from folkmoot.server.storage.snapshots.snapshot_file import read_header
from folkmoot.server.storage.snapshots.stored_snapshot import file_names
from folkmoot.server.stored_members import check_owner
from folkmoot.transport.credentials import KEY, credentials_in

SYNCS, SYNCS_S = 200, 1.0
"""The fsync test stops after this many syncs or this many seconds, whichever comes first."""
_Tests = dict[str, Callable[[NodeConfig], Iterator[Finding]]]
_OTHER_DIRECTORY = (
    f"Mount or specify the correct data_dir. If it is lost, replace the member. {REJOIN}."
)


def examine(
    config: NodeConfig, status: Mapping[str, Any], *, is_running: bool
) -> Iterator[Finding]:
    """Yield all findings about this host. An error that prevents a check is a finding too.

    `status` comes from a member of the server's cluster, and is empty if none responded.
    """
    yield from diagnosis.of_settings(settings_of(config))
    yield from diagnosis.of_host(host_facts())
    yield from _clock()
    tests: _Tests = {
        "data directory": _disk,
        "certificate": _certificate,
        "keyring": _keyring,
        "audit trail": _audit,
        "addresses": _addresses,
    }
    if not is_running:  # a running server occupies the ports, and has its own file limit
        tests |= {"ports": _ports, "descriptors": _descriptors}
        tests["identity"] = lambda config: chain(_holder(config), _identity(config, status))
    yield from _run(tests, config)


def examine_shared(root: str) -> Iterator[Finding]:
    """Yield the findings about the disk of a `shared://` directory whose server has responded.

    None is critical. The server reports whether it can store writes, and it has no election that a
    slow disk could lose.
    """
    for found in _run({"data directory": _volume}, NodeConfig(data_dir=root)):
        yield found._replace(state=State.WARNING) if found.state is State.CRITICAL else found


def obstacles(config: NodeConfig, status: Mapping[str, Any]) -> list[Finding]:
    """Return only the findings that would prevent a start, after the running server has stopped."""
    tests: _Tests = {
        "data directory": _directory,
        "certificate": _credentials,
        "keyring": _keyring,
        "audit trail": _audit,
        "addresses": _addresses,
        "ports": partial(_ports, freed=_freed_ports(config)),
        "identity": partial(_identity, status=status),
    }
    return [one for one in _run(tests, config) if one.state is State.CRITICAL]


def _run(tests: _Tests, config: NodeConfig) -> Iterator[Finding]:
    for topic, test in tests.items():
        try:
            yield from test(config)
        except (FolkmootError, UnicodeError) as error:
            yield Finding(State.CRITICAL, topic, str(error))
        except OSError as error:
            text = f"{error.filename or config.data_dir}: {cause_of(error)}"
            yield judged(
                topic,
                text,
                "Fix this for the server's user, and run this command as that user.",
                fails=True,
            )


def _clock() -> Iterator[Finding]:
    if (is_synchronized := clocks.is_synchronized()) is not None:
        text = "synchronized" if is_synchronized else "not synchronized"
        advice = "Run NTP: certificates, tokens and schedules depend on the system clock."
        yield judged("clock", text, advice, warns=not is_synchronized)


def _writable(wanted: Path) -> Path:
    """Check that `wanted`, or its nearest existing ancestor, is writable, and return that path.

    Raises OSError if it is not.
    """
    place = next(one for one in (wanted, *wanted.parents) if one.exists())
    try:
        tempfile.TemporaryFile(dir=place).close()
    except OSError as error:
        raise OSError(error.errno, error.strerror, str(wanted)) from None
    return place


def _audit(config: NodeConfig) -> Iterator[Finding]:
    if config.audit.directory:
        new_directory.check_path(config.audit.directory)
        _writable(Path(config.audit.directory).resolve())
        yield Finding(State.OK, "audit trail", config.audit.directory)


def _holder(config: NodeConfig) -> Iterator[Finding]:
    if holder := holder_of(directory := Path(config.data_dir or "")):
        text = f"{directory} is held by {holder}, which does not answer as this member"
        yield judged("identity", text, _OTHER_DIRECTORY, fails=True)


def _identity(config: NodeConfig, status: Mapping[str, Any]) -> Iterator[Finding]:
    """Find a data directory or a certificate that is not this member's."""
    directory = Path(config.data_dir or "")
    wrong = partial(judged, "identity", advice=_OTHER_DIRECTORY, fails=True)
    found = None
    if data_layout.is_data_directory(directory):
        found = current_manifest(DirectoryFiles(directory)).identity
    elif directory.is_dir():
        check_has_no_data(DirectoryFiles(directory))
    if found is None or found.is_blank:
        if not config.join.addresses:
            if status.get("cluster_id"):
                yield wrong(f"the cluster already exists, but {directory} is new")
            check_founder(config)
        return
    if status.get("cluster_id") and found.cluster_id.hex() not in ("", status["cluster_id"]):
        yield wrong(f"{directory} belongs to another cluster")
    name = Bootstrap.decode(found.bootstrap).cluster
    if name is not None and config.cluster not in (name, NodeConfig().cluster):
        yield wrong(f"{directory} belongs to cluster {name!r}, not {config.cluster!r}")
    try:
        check_owner(DirectoryFiles(directory, Keyring.load(config.storage.keyring)), config, found)
    except StorageError as error:
        yield wrong(f"{directory} belongs to member {found.node_id}", advice=f"{error}.")
    known = {one["node_id"]: one.get("certificate") for one in status.get("members", ())}
    own, wanted = credentials_in(config.tls, of_server=True), known.get(found.node_id)
    if own and wanted and own.subject != wanted:
        yield wrong(
            f"the certificate belongs to {own.subject}", advice=f"Use the certificate of {wanted}."
        )


def _directory(config: NodeConfig) -> Iterator[Finding]:
    new_directory.check_path(config.data_dir)
    wanted = Path(config.data_dir or "").resolve()
    require_working_locks(wanted, is_exclusive=config.storage.exclusive_volume)
    try:
        place = _writable(wanted)
        for path in _stored_files(wanted):
            if not os.access(path, os.R_OK | os.W_OK) and path.exists():
                raise PermissionError(errno.EACCES, os.strerror(errno.EACCES), str(path))
    except PermissionError as error:
        advice = ownership.permission_advice(Path(error.filename), wanted)
        raise StorageError(f"{error.filename}: {cause_of(error)}; {advice}") from None
    yield Finding(
        State.OK, "data directory", f"{wanted}{'' if place == wanted else ' will be made'}"
    )


def _stored_files(directory: Path) -> Iterator[Path]:
    """Yield the files that a server opens. A volume may have others, such as lost+found."""
    for name in data_layout.OPENED_AT_STARTUP:
        yield directory / name
    if data_layout.is_data_directory(directory):
        for name in rescue_folder.listed_files(current_manifest(DirectoryFiles(directory))):
            yield from ((directory / name).parent, directory / name)


def _disk(config: NodeConfig) -> Iterator[Finding]:
    yield from _directory(config)
    yield from _volume(config)


def _volume(config: NodeConfig) -> Iterator[Finding]:
    wanted = Path(config.data_dir or "").resolve()
    if temporary := volumes.temporary_directory_of(wanted):
        advice = (
            "The system may delete files there, by age or at a reboot. Stop every process that "
            "uses the data, and move it to a permanent directory."
        )
        text = f"{wanted} is in the temporary directory {temporary}"
        yield judged("location", text, advice, warns=True)
    place = _writable(wanted)
    yield diagnosis.of_file_system(volumes.file_system(place))
    yield diagnosis.of_space(shutil.disk_usage(place).free, config.storage.reserve_bytes)
    times_ms: list[float] = []
    with tempfile.TemporaryFile(dir=place) as file:
        while len(times_ms) < SYNCS and sum(times_ms) < 1000 * SYNCS_S:
            began = time.monotonic()
            disk.write_at(file.fileno(), os.urandom(4096), 0)
            disk.sync_data(file.fileno())
            times_ms.append(1000 * (time.monotonic() - began))
    yield diagnosis.of_syncs(median(times_ms), max(times_ms), config.raft.election_timeout_s)


def _certificate(config: NodeConfig) -> Iterator[Finding]:
    credentials = credentials_in(config.tls, of_server=True)
    if credentials is not None:
        yield diagnosis.of_certificate(credentials.current().ends_at - time.time())  # noqa: TID251
        if ownership.is_open_to_all((key := Path(config.tls.directory, KEY)).stat().st_mode):
            yield judged("certificate", "all users may read its key", f"chmod o= {key}", warns=True)
    else:
        yield from _credentials(config)


def _credentials(config: NodeConfig) -> Iterator[Finding]:
    if credentials_in(config.tls, of_server=True) is None and not config.tls.insecure:
        anyio.run(check_plain_text, config)
        yield Finding(State.OK, "certificate", "none, and it listens on loopback only")


def _keyring(config: NodeConfig) -> Iterator[Finding]:
    keyring, directory = Keyring.load(config.storage.keyring), Path(config.data_dir or "")
    if os.access(directory / data_layout.MANIFEST, os.R_OK):
        _check_keys(DirectoryFiles(directory, keyring))
    if config.storage.keyring:
        yield Finding(State.OK, "keyring", f"key {keyring.current_id}")


def _check_keys(files: DirectoryFiles) -> None:
    """Read each file's header. Raises KeyMissing."""
    found = current_manifest(files)
    reads: list[Callable[[], object]] = [
        *(partial(Segment.load, files, one, 0, 0) for one in found.segments),
        *(partial(read_header, files, name) for name in file_names(found.files)),
    ]
    for read in reads:
        try:
            read()
        except KeyMissing:
            raise
        except StorageError:  # a running server may have compacted the file away
            continue


def _addresses(config: NodeConfig) -> Iterator[Finding]:
    for member in config.members or [config.member()]:
        for address in member.peer_address, member.client_address:
            check_reachable(address)
            try:
                socket.getaddrinfo(*parse_address(address))
            except OSError as error:
                advice = "Correct the name, or make it resolvable before that server starts."
                yield judged("addresses", f"{address}: {cause_of(error)}", advice, warns=True)


def _freed_ports(config: NodeConfig) -> Container[int]:
    """Return the running server's listening ports, or all ports if those cannot be determined."""
    if holder := holder_of(Path(config.data_dir or "")):
        _, pid, *_ = holder.split()
        return processes.listening_ports(int(pid)) or range(1 << 16)
    return ()


def _overlap(first: str, second: str) -> bool:
    """Whether two listen addresses need the same port of the same interface."""
    try:
        (family, place), (other_family, other) = bind_address(first), bind_address(second)
    except OSError:  # `why_taken` reports that
        return False
    is_wildcard = any(ip_address(one[0]).is_unspecified for one in (place, other))
    is_same_port = family == other_family and place[1] == other[1] != 0
    return is_same_port and (is_wildcard or place == other)


def _ports(config: NodeConfig, *, freed: Container[int] = ()) -> Iterator[Finding]:
    own = config.member()
    addresses = {
        "client_listen": config.client_listen or own.client_address,
        "peer_listen": config.peer_listen or own.peer_address,
        "admin.listen": config.admin.listen,
    }
    for setting, address in addresses.items():
        if address:
            error, port = why_taken(address), parse_address(address)[1]
            is_expected = error is None or (port in freed and error.errno == errno.EADDRINUSE)
            trouble = cause_of(error) if error and not is_expected else ""
            if sum(_overlap(address, one) for one in addresses.values() if one) > 1:
                trouble = "it is given twice"
            advice = (
                f"Use a free address on this host ({setting}), or stop the process that uses it."
            )
            yield judged("ports", f"{address}: {trouble or 'free'}", advice, fails=bool(trouble))


def _descriptors(config: NodeConfig) -> Iterator[Finding]:
    raise_limit()  # as the server does
    yield diagnosis.of_descriptors(room_for_links(), config.limits.connections_max)
