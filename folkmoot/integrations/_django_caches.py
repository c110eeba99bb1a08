"""Keeps Django's cache connections across jobs and requests that each run in a copied context."""

from __future__ import annotations

import sys
from contextlib import suppress


def create_caches() -> None:
    """Create Django's cache back ends in this context, if the process uses Django.

    Django keeps them in a context variable, so each copy of a context without them would open its
    own connections. A back end connects only when it is first used.
    """
    if "django.conf" not in sys.modules:
        return
    from django.conf import settings
    from django.core.cache import caches

    for alias in caches if settings.configured else ():
        with suppress(Exception):  # code that uses this cache gets the same error
            caches[alias]
