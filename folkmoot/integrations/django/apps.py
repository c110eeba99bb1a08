"""The Django application configuration."""

from django.apps import AppConfig

from folkmoot.integrations._url import prepare_django_tests
from folkmoot.integrations.django._connections import install

prepare_django_tests()  # before any app's models or `ready()` can use the real store
install()  # at import time, because an earlier app's `ready()` may already start a worker


class FolkmootConfig(AppConfig):
    """Provides the management commands and the connection handling. It has no models."""

    name = "folkmoot.integrations.django"
    label = "folkmoot"
