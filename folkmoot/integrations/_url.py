"""The rule by which every integration finds its cluster."""

from __future__ import annotations

import os
import sys

from folkmoot.api.url import URL_VARIABLE, configured_url


def find_url(own: str | None = None, setting: str = "url") -> str | None:
    """Return the integration's own URL, else the environment's, else Django's, else `None`.

    The environment precedes Django's settings so that tests can replace a production URL.
    `setting` names the source of `own` in the `UsageError` for an invalid URL.
    """
    if own is not None:
        return configured_url(own, setting)
    return configured_url(os.environ.get(URL_VARIABLE) or _django_url(), URL_VARIABLE)


def _django_url() -> str | None:
    settings = getattr(sys.modules.get("django.conf"), "settings", None)
    if settings is not None and (settings.configured or os.environ.get("DJANGO_SETTINGS_MODULE")):
        return getattr(settings, URL_VARIABLE, None)
    return None
