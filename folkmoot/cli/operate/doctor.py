"""`folkmoot doctor` diagnoses problems, and `folkmoot debug` collects data for a bug report."""

from __future__ import annotations

import os
import time
from collections import Counter
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from folkmoot.cli.common.exits import ExitCode
from folkmoot.cli.common.options import CliCommand, Options
from folkmoot.cli.operate.server import server_config, server_options
from folkmoot.core.diagnostics.printable import printable
from folkmoot.core.errors import ConfigError, UsageError
from folkmoot.runtime.system import disk

if TYPE_CHECKING:
    from folkmoot.cli.common.output import Output
    from folkmoot.cli.operate.doctor_checkup import Checkup
    from folkmoot.core.config import NodeConfig

FILES_MAX = 10_000
_COLOURS = {"OK": "green", "WARNING": "yellow", "CRITICAL": "red", "UNKNOWN": "blue"}


@click.command(cls=CliCommand)
@server_options
@click.pass_obj
def doctor(options: Options, /, **given: Any) -> int:
    """Diagnose a server's host or a running cluster, and suggest fixes.

    \b
    folkmoot doctor --config node-1.toml       on the host, with the server's options
    folkmoot doctor --url folkmoot://a,b,c     from any host

    The host check also works before the server starts. Nothing is modified. Exits with 1 if a
    finding is critical, and with 0 otherwise.

    On a cluster, it checks everything that `folkmoot check` does, the voter count, each member's
    clock and version, and whether the timeouts suit the measured round trips and syncs. It always
    shows each member's usual and slowest recent sync, its round trip from the leader, and the
    elections and lost sessions of the last five minutes. It does not measure the round trips of
    clients. For an administrator, or without TLS, it also checks each running member's settings,
    system resources and state machine versions, and reports dead letters, queues whose jobs are
    failing, and jobs that have kept others waiting for a minute. Only an administrator is warned
    of broken resources, resources that changed when the log was replayed, cursors that are far
    behind, limits and quotas that are 80% used, and client credentials that expire within 21 days.

    A token is watched until a later one is issued for its client, or the server restarts.
    Credentials that last under 21 days always cause a warning. For a script that connects only
    briefly, check its certificate with `folkmoot certs show`. An address with many sessions is
    refused at three quarters of limits.sessions_max, and the warning then uses that lower limit.
    Memory is the resident size as a share of what it could grow to, and is measured on Linux only.
    The top prefix and client come from a sample of 500, and can be a minute old. For each kind of
    quota or credential, a server lists the 20 most urgent clients.

    With a server's options, it checks settings, memory, swap, the data directory, fsync time,
    certificates, the keyring and host names. Before startup, it also checks ports and the open file
    limit.

    On shared://, it also checks the directory's location, file system, free space and fsync time,
    and reports a process that has been silent for its session timeout while it holds something
    that others wait for, such as a lock, a leadership or a job.

    A remedy for a resource is a command that names this cluster, and can be pasted into a shell.

    With --json, each finding has about, state, topic, text and advice.
    """
    from folkmoot.cli.operate.doctor_checkup import CLUSTER

    checkup, _ = _check_up(options, given)
    checkup.findings[CLUSTER] += checkup.named_findings
    rows = checkup.rows(checkup.program)
    if options.json:
        options.out.show(rows)
    else:
        _print(options.out, rows)
    return ExitCode.REFUSED if any(one["state"] == "CRITICAL" for one in rows) else ExitCode.OK


@click.command(cls=CliCommand)
@click.argument("file", type=click.Path(dir_okay=False, path_type=Path), required=False)
@server_options
@click.pass_obj
def debug(options: Options, /, file: Path | None, **given: Any) -> None:
    """Write diagnostics for a bug report to a JSON file. Works even if the cluster is down.

    The file contains the findings of `doctor`, and each member's settings, host details,
    counters and recent events. It includes addresses, paths and the names of broken resources,
    but no keys, values, secrets or findings about queues.

    It has each member's recent write statistics and last 500 events. With a server's options, it
    also lists that server's files.
    """
    from folkmoot.cli.common.output import to_json
    from folkmoot.core.version import __version__
    from folkmoot.server.self_report import host_facts, settings_of

    checkup, server = _check_up(options, given, hides_names=True)
    made_at = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
    here = {"version": __version__, "host": host_facts()}
    if server is not None:
        here |= {"settings": settings_of(server), "files": _files(Path(server.data_dir or ""))}
    bundle = {
        "made_at": made_at,
        "findings": checkup.rows(),
        "here": here,
        "cluster": checkup.view and checkup.view.as_data(),
        "members": list(checkup.reports.values()),
    }
    file = file or Path(f"folkmoot-debug-{made_at}.json")
    try:
        with open(file, "xb", opener=disk.open_file) as opened:
            opened.write(to_json(bundle, indent=1).encode(errors="backslashreplace") + b"\n")
    except OSError as error:
        raise UsageError(f"{file}: {error.strerror}; choose another file") from None
    whole = sum("host" in one for one in checkup.reports.values())
    if checkup.view is None or whole < len(checkup.view.members):
        options.notice(
            f"full reports of members: only {whole}; a full report requires a running member and "
            "admin permission"
        )
    options.out.show({"file": str(file), "reports": whole}, str(file))


def _check_up(
    options: Options, given: dict[str, Any], *, hides_names: bool = False
) -> tuple[Checkup, NodeConfig | None]:
    from folkmoot.cli.common.machines import load_machines
    from folkmoot.cli.operate.doctor_checkup import HERE, Checkup
    from folkmoot.server.reports.problems import Finding, State

    checkup, server = Checkup(hides_names=hides_names), None
    # A client certificate in the environment belongs to the operator. Use it for requests to the
    # cluster, but keep it out of the server configuration that is being examined.
    operator = _operators_certificate()
    del given["log_level"]
    options.tls_directory = operator or given["tls"]
    try:
        node = options.load().node
        is_described = any(value for name, value in given.items() if name != "tls")
        # The image sets FOLKMOOT_DATA_DIR in every container, including those that are clients.
        is_client = options.has_url and options.config is None
        if is_described or (node.data_dir and not is_client) or not node.is_embedded:
            load_machines(options, given.pop("machines"))
            options.tls_directory = "" if operator else None
            server = server_config(options, **given).node
            options.tls_directory = operator or server.tls.directory
            checkup.findings[HERE].append(Finding(State.OK, "settings", "valid"))
    except ConfigError as error:
        checkup.findings[HERE].append(Finding(State.CRITICAL, "settings", str(error)))
    else:
        checkup.run(options, server)
    return checkup, server


def _operators_certificate() -> str:
    """Return the TLS directory from the environment if it holds client credentials, or else ""."""
    from folkmoot.settings.config_sources import client_from_environment
    from folkmoot.transport.credentials import NODE, credentials_in

    with suppress(ConfigError):  # the checkup reports this error later
        tls = client_from_environment(os.environ).tls
        if (found := credentials_in(tls)) and not found.subject.startswith(NODE):
            return tls.directory
    return ""


def _print(out: Output, rows: list[dict[str, str]]) -> None:
    about = ""
    for row in rows:
        if row["about"] != about:
            out.line(about := row["about"])
        state = f"{row['state'].lower():8}"
        state = click.style(state, fg=_COLOURS[row["state"]]) if out.use_colour else state
        # Names in these texts are already quoted, with their backslashes escaped.
        text, advice = (printable(row[key], keep="\\") for key in ("text", "advice"))
        out.line(f"  {state}  {row['topic']:16}  {text}")
        if advice:
            out.line(f"{'':12}-> {advice}")
    counts = Counter(row["state"] for row in rows)
    out.line("\n" + ", ".join(f"{counts[one]} {one.lower()}" for one in _COLOURS if counts[one]))


def _files(directory: Path) -> dict[str, int]:
    """Return the sizes of up to `FILES_MAX` files by name, without opening the files."""
    found = {}
    with suppress(OSError):  # the checkup has already reported an inaccessible directory
        for file in sorted(directory.iterdir())[:FILES_MAX]:
            with suppress(FileNotFoundError):
                found[file.name] = file.stat().st_size
    return found
