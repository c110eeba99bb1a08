"""What all requests of one gateway share."""

from folkmoot.gateway.clients import ClientPool
from folkmoot.gateway.feeds import Feeds
from folkmoot.gateway.interruptions import Interruptions
from folkmoot.gateway.resource_settings import SettingsReporter
from folkmoot.gateway.settings import Settings
from folkmoot.transport.credentials import Credentials, HttpsCertificate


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
        self.certificates: list[Credentials | HttpsCertificate] = []
        """The files that are reloaded when they change."""
