"""The client: a session driver, and the resource handles that send through it."""

from __future__ import annotations

import random
import weakref
from collections.abc import Container, Mapping, Sequence
from typing import Any

from folkmoot.client.driver import SessionDriver
from folkmoot.client.observed import ObservedHandle
from folkmoot.client.observers import StateChanges
from folkmoot.client.resource import (
    CREATION_ONLY,
    ONLY_RAISED,
    AdminCall,
    Call,
    ResourceHandle,
    ResourceListener,
)
from folkmoot.client.session.effects import StateChange
from folkmoot.client.session.events import LAST_EVENTS, Event
from folkmoot.client.session.requests import Ending
from folkmoot.client.session.resources import check_name
from folkmoot.core.config import ClientConfig
from folkmoot.core.diagnostics.usage_hints import warn, warn_here
from folkmoot.core.protocol.arguments import TYPES_WITH_ARGUMENTS, limits_in
from folkmoot.core.protocol.link import Transport
from folkmoot.core.types import ConnectionState, Duration, plain_scalar, seconds

__all__ = [
    "Call",
    "Client",
    "ResourceHandle",
    "ResourceListener",
    "StateChange",
    "StateChanges",
]


class Client(SessionDriver[ResourceHandle]):
    """Creates resource handles and delivers their events."""

    def __init__(
        self,
        addresses: Sequence[str] = (),
        transport: Transport | None = None,
        config: ClientConfig | None = None,
        rng: random.Random | None = None,
    ) -> None:
        super().__init__(addresses, transport, config, rng)
        self._directory = ResourceHandle(self, self.core.targets.directory)
        self._directory.target.owner = weakref.ref(self._directory)

    def resource(
        self,
        name: str,
        type_name: str,
        type_version: int = 1,
        config: Mapping[str, object] | None = None,
    ) -> ResourceHandle:
        """Return a handle for that name and type. Does no I/O, and is safe from any thread.

        Raises UsageError for a name that is empty or not a string, and in a fork; TooLarge for a
        name that is too long.
        """
        self.check_process()
        check_name(name, self.limits.name_bytes_max)
        if type(name) is not str:
            name = plain_scalar(name)
        config = {key: plain_scalar(one) for key, one in dict(config).items()} if config else {}
        targets = self.core.targets
        handle: ResourceHandle | None = targets.handle(name, type_name)
        if handle is None:
            target = targets.new(name, type_name, type_version, config)
            if config:
                target.warn = warn_here()
            created = (ResourceHandle if self.telemetry is None else ObservedHandle)(self, target)
            if config and target.declared:
                target.declared.declare(created, config)
            handle = targets.share(target, created)
            if handle is created:
                return handle
        if type_name in TYPES_WITH_ARGUMENTS and handle.machine is None:
            return _with_arguments(handle, config) if config or handle.own_arguments else handle
        _reconcile(handle, type_version, config)
        return handle

    async def admin(self, operation: str, *args: object, timeout: Duration | None = None) -> Any:
        """Send an admin request to the connected server. This needs no session and no leader.

        Raises OperationTimeout if the request was not sent, or OutcomeUnknown if it got no
        response.
        """
        self._check()
        timeout_s = self.default_timeout_s if timeout is None else seconds(timeout)
        call = AdminCall(self, operation, args)
        self.core.ask(call)
        self._wakeup.set()
        if timeout_s is not None:
            self.expire_after(call, timeout_s)
        try:
            return await call.waiter.wait()
        except BaseException:
            if not call.done:
                self.core.admin.withdraw(call)
                call.waiter.set_result(None)  # lets the timeout heap drop the call
            raise

    def leave_all_but(self, resource_ids: Container[int]) -> None:
        """Prepare for a hand-over, which closes all of the session's resources but `resource_ids`.

        The closed resources stop sending events, so their watchers and listeners get a "resync"
        event.
        """
        self.core.targets.leave_all_but(resource_ids)
        for resource in self.core.targets.handles():
            if resource.resource_id not in resource_ids:
                self.requests.publish(resource, Event(0, "resync", None))
                for listener in tuple(resource.listeners):
                    listener.on_event(0, "resync", None)

    @property
    def resource_count(self) -> int:
        """The number of resources that have a live handle."""
        return len(self.core.targets.handles())

    def _publish(self, event: Event) -> None:
        owner = event.target.owner
        resource: ResourceHandle | None = owner() if owner is not None else None
        if resource is not None:
            if event.kind in LAST_EVENTS:
                self.requests.resource_ended(
                    resource, Ending(event.kind, event.index, event.payload)
                )
            else:
                self.requests.publish(resource, event)
            for listener in tuple(resource.listeners):
                listener.on_event(event.index, event.kind, event.payload)

    def _notify_resources(self, state: ConnectionState, cause: str) -> None:
        for resource in self.core.targets.handles():
            for listener in tuple(resource.listeners):
                listener.on_state(state, cause)


def _with_arguments(handle: ResourceHandle, config: Mapping[str, Any]) -> ResourceHandle:
    """Return a handle that carries `config`, for a built-in resource that already has `handle`.

    Retention belongs to the resource, so proxies that differ only in that share their handle.
    """
    first, declared = handle.own_arguments, handle.target.declared
    if config == first:
        is_superseded = declared is not None and declared.is_superseded(handle)
        return handle.with_arguments(config) if is_superseded else handle
    if config:
        handle.target.warn = warn_here()
    if limits_in(config) != limits_in(first):
        return handle.with_arguments(config)
    lower = {name: one for name, one in config.items() if one < first.get(name, one)}
    if lower:
        warn(
            f"{handle.type_name} {handle.name!r} is already open with {dict(first)} in this "
            f"client, so {lower} is ignored; {ONLY_RAISED}"
        )
    handle.own_arguments = {
        **first,
        **{name: config[name] for name in config.keys() - lower.keys()},
    }
    return handle


def _reconcile(handle: ResourceHandle, type_version: int, config: Mapping[str, object]) -> None:
    """Handle the arguments of a request for a custom resource that already has a handle.

    They replace the earlier arguments if opening the resource with those failed. Otherwise they are
    ignored, with a warning if they ask for something different.
    """
    target = handle.target
    is_same_version = target.type_version == type_version
    if target.is_refused:
        target.configure(type_version, config)
        target.warn, handle.own_arguments = warn_here(), target.config
    elif not (is_same_version and config.items() <= target.config.items()):
        old: object = target.config or "no settings"
        new: object = config
        if not is_same_version:
            old, new = (target.type_version, target.config), (type_version, config)
        warn(
            f"{target.type_name} {target.name!r} is already open with {old} in this client, so "
            f"{new} is ignored: pass the same arguments wherever you open it; {CREATION_ONLY}"
        )
