"""What all requests of one gateway share."""

from typing import Protocol

from folkmoot.gateway.clients import ClientPool
from folkmoot.gateway.feeds import Feeds
from folkmoot.gateway.interruptions import Interruptions
from folkmoot.gateway.resource_settings import SettingsReporter
from folkmoot.gateway.settings import Settings


class Reloaded(Protocol):
    """Certificate files that are read again when they change."""

    has_reload_failed: bool

    @property
    def ends_at(self) -> float:
        """The earliest expiry of the certificates in use, in Unix seconds."""

    def current(self) -> object:
        """Reload the files if they have changed."""


class Gateway:
    """The state of one gateway. Create it in the event loop."""

    def __init__(self, settings: Settings) -> None:
        self.settings = settings
        self.address = ""
        """The base URL, once it is listening."""
        self.clients = ClientPool(settings)
        self.resource_settings = SettingsReporter()
        self.feeds = Feeds(settings.limits.heartbeat_s)
        self.interruptions = Interruptions()
        self.certificates: list[Reloaded] = []
