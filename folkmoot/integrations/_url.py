"""The rule by which every integration finds its cluster."""

from __future__ import annotations

import os
import sys
from contextlib import suppress

from folkmoot.api.surroundings import REDIRECTION
from folkmoot.client.url import URL_VARIABLE, configured_url


def find_url(own: str | None = None, setting: str = "url") -> str | None:
    """Return the integration's own URL, else the environment's, else Django's, else `None`.

    The environment precedes Django's settings so that tests can replace a production URL.
    `setting` names the source of `own` in the `UsageError` for an invalid URL.
    """
    prepare_django_tests()
    if own is not None:
        return configured_url(own, setting)
    return configured_url(os.environ.get(URL_VARIABLE) or _django_url(), URL_VARIABLE)


def prepare_django_tests() -> None:
    """Under `manage.py test`, have Folkmoot's test runner isolate the process now, if it is in use.

    Django creates the runner only after it has loaded the apps, which may use a cluster.
    """
    if sys.argv[1:2] != ["test"] or REDIRECTION.is_active:
        return
    settings = getattr(sys.modules.get("django.conf"), "settings", None)
    if settings is not None and settings.configured:
        from django.core.management.utils import get_command_line_option
        from django.utils.module_loading import import_string

        name = get_command_line_option(sys.argv, "--testrunner") or settings.TEST_RUNNER
        # Other runners lack the method, or cannot be imported before the models. A real error is
        # raised again when Django creates the runner.
        with suppress(Exception):
            import_string(name)._isolate_folkmoot()  # noqa: SLF001


def _django_url() -> str | None:
    settings = getattr(sys.modules.get("django.conf"), "settings", None)
    if settings is not None and (settings.configured or os.environ.get("DJANGO_SETTINGS_MODULE")):
        return getattr(settings, URL_VARIABLE, None)
    return None
