"""What Django needs to know of the app."""

from django.apps import AppConfig

from folkmoot.integrations.django._connections import install

install()  # before `ready()`, because an earlier app may start a worker in its own


class FolkmootConfig(AppConfig):
    """Provides the management commands and the connection handling. It has no models."""

    name = "folkmoot.integrations.django"
    label = "folkmoot"
