"""`folkmoot server --data-dir DIR` without addresses: one member that also serves the socket."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import AsyncExitStack
from pathlib import Path
from types import TracebackType
from typing import Self

import anyio
import anyio.to_thread
import attrs

from folkmoot.client.url import DEFAULT_PORT
from folkmoot.core.config import NodeConfig
from folkmoot.core.errors import ConfigError, StorageError
from folkmoot.core.protocol.address import format_address, parse_address
from folkmoot.core.raft import Configuration
from folkmoot.core.state.machine import Machine
from folkmoot.core.state.machine_faults import MachineFault
from folkmoot.runtime import loggers
from folkmoot.runtime.data_directory import require_working_locks
from folkmoot.server.node import Node
from folkmoot.server.offline.trial_process import TrialProcess, TrialRequest
from folkmoot.server.server import Server
from folkmoot.shared import directory
from folkmoot.shared.control import ServerInfo, query
from folkmoot.shared.host import TAKEOVER_TIMEOUT_S, Host, take_over
from folkmoot.shared.layout import POLL_S, Layout
from folkmoot.shared.path_claim import check_not_replaced
from folkmoot.shared.releases import check_no_old_workers

DEFAULT_PEER_PORT = 7410


class _StandaloneServer(Server):
    def _check_configuration(self, present: Configuration) -> None:
        """Also raise ConfigError if the cluster has other members and our peer address has changed.

        Otherwise, forgetting `--address` would move a member to the default loopback address.
        """
        super()._check_configuration(present)
        config = self.config
        check_no_old_workers(_layout_of(config), present.levels)
        known = present.members.get(config.node_id)
        is_unmoved = known is not None and known.peer_address == config.peer_address
        if not is_unmoved and present.members.keys() != {config.node_id}:
            raise ConfigError(
                f"{config.data_dir} belongs to member {config.node_id} of a cluster with other "
                "members: pass its --address, --member or --config"
            )


class StandaloneNode(Node):
    """A node that also serves `shared://` clients, replacing any running background server.

    Its TCP addresses default to loopback. If the directory cannot be shared, it serves only TCP.
    """

    _server_type = _StandaloneServer

    def __init__(
        self,
        config: NodeConfig,
        *,
        machines: Sequence[type[Machine]],
        machine_names: Sequence[str] = (),
    ) -> None:
        """`machine_names` are the "module:Class" names by which a subprocess imports `machines`."""
        super().__init__(with_default_addresses(config), machines=machines)
        self._machine_names = machine_names or [
            f"{kind.__module__}:{kind.__name__}" for kind in machines
        ]
        self._layout = _layout_of(config)
        self._info = attrs.evolve(ServerInfo.of(machines, config.storage.keyring), background=False)

    async def __aenter__(self) -> Self:
        layout = self._layout
        check_not_replaced(layout.root)
        async with AsyncExitStack() as stack:
            for lock in layout.serving, layout.starting, layout.takeover:
                stack.callback(lock.release)
            if can_share := self._prepare():
                await self._try_machines()
                await take_over(layout)
            await super().__aenter__()
            stack.push_async_exit(super().__aexit__)
            if can_share:
                tasks = await stack.enter_async_context(anyio.create_task_group())
                stack.callback(tasks.cancel_scope.cancel)
                await tasks.start(Host(layout, self, self._info).run)
            self._stack = stack.pop_all()
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> bool | None:
        return await self._stack.__aexit__(kind, error, trace)

    async def _try_machines(self) -> None:
        """Replay a copy of the data with this node's machines, and raise if that fails.

        Does nothing unless this node is about to replace a background server with custom machines.
        """
        server = None
        with anyio.move_on_after(TAKEOVER_TIMEOUT_S):
            while self._layout.has_server() and (server := await query(self._layout)) is None:  # noqa: ASYNC110
                await anyio.sleep(POLL_S)
        if server is None or not (server.background and server.machines):
            return
        with TrialProcess(TrialRequest(self.config, self._machine_names)) as trial:
            result = await anyio.to_thread.run_sync(
                trial.wait, loggers.server.warning, abandon_on_cancel=True
            )
        if result.error:
            raise result.error
        if result.fault:
            raise MachineFault(
                f"these machines cannot serve {self._layout.root}: {result.fault}. Run `folkmoot "
                "log check` with the same --machine options to find the entry"
            )

    def _prepare(self) -> bool:
        is_exclusive = self.config.storage.exclusive_volume
        require_working_locks(self._layout.root, is_exclusive=is_exclusive)
        try:
            directory.validate(self._layout.root, is_exclusive=is_exclusive)
            directory.create(self._layout)
        except (StorageError, OSError) as error:
            loggers.server.warning("serving TCP only, not shared://: %s", error)
            return False
        return True


def _layout_of(config: NodeConfig) -> Layout:
    return Layout(str(Path(config.data_dir or "").absolute()))


def with_default_addresses(config: NodeConfig) -> NodeConfig:
    """Return the settings that a standalone server runs with."""
    return attrs.evolve(
        config,
        peer_address=_advertised(config.peer_listen, DEFAULT_PEER_PORT),
        client_address=_advertised(config.client_listen, DEFAULT_PORT),
    )


def _advertised(listen: str, default_port: int) -> str:
    host, port = parse_address(listen or f"127.0.0.1:{default_port}")
    wildcards = {"0.0.0.0": "127.0.0.1", "::": "::1"}  # noqa: S104 - nothing binds here
    return format_address(wildcards.get(host, host), port)
