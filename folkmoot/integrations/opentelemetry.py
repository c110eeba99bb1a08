"""Spans and metrics of OpenTelemetry, for each cluster that is opened after the application has
set up its SDK.

A span for each operation, below that of the code which waits for it, and three histograms:

    db.client.operation.duration      seconds that an operation took
    folkmoot.grant.wait.duration      seconds that a lock or a leadership was waited for
    folkmoot.grant.hold.duration      seconds that it was held

Names of resources stand in the spans only: there may be millions of them. docs/monitoring.md has
the attributes.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import contextmanager
from weakref import WeakKeyDictionary

from opentelemetry import metrics, trace

from folkmoot.core.client.resource import ResourceHandle
from folkmoot.core.client.telemetry import Claim
from folkmoot.core.errors import FolkmootError
from folkmoot.core.version import __version__


class OpenTelemetry:
    """Tells OpenTelemetry what a client does."""

    def __init__(self) -> None:
        self._tracer = trace.get_tracer("folkmoot", __version__)
        meter = metrics.get_meter("folkmoot", __version__)
        self._took = meter.create_histogram("db.client.operation.duration", "s")
        self._waited = meter.create_histogram("folkmoot.grant.wait.duration", "s")
        self._held = meter.create_histogram("folkmoot.grant.hold.duration", "s")
        self._since: WeakKeyDictionary[Claim, float] = WeakKeyDictionary()
        """Since when something is waited for or, once it was granted, held."""

    @contextmanager
    def operation(self, resource: ResourceHandle, name: str) -> Iterator[None]:
        """An operation, as a span, and its duration."""
        attributes = {
            "db.system.name": "folkmoot",
            "db.operation.name": f"{resource.type_name}.{name}",
        }
        begun_s = time.perf_counter()
        with self._tracer.start_as_current_span(
            f"{attributes['db.operation.name']} {resource.name}",
            kind=trace.SpanKind.CLIENT,
            attributes={**attributes, "db.collection.name": resource.name},
        ) as span:
            try:
                yield
            except FolkmootError as error:
                attributes["error.type"] = error.code
                span.set_attribute("error.type", error.code)
                raise
            finally:
                self._took.record(time.perf_counter() - begun_s, attributes)

    def claimed(self, claim: Claim) -> None:
        """The wait begins."""
        self._since[claim] = time.perf_counter()

    def granted(self, claim: Claim) -> None:
        """The wait is over."""
        now_s = time.perf_counter()
        waited_s = now_s - self._since.get(claim, now_s)
        self._since[claim] = now_s
        self._waited.record(waited_s, {"folkmoot.type": claim.resource.type_name})

    def ended(self, claim: Claim) -> None:
        """It is not held any more."""
        since_s = self._since.pop(claim, None)
        if since_s is not None and claim.token:
            attributes: dict[str, str | bool] = {
                "folkmoot.type": claim.resource.type_name,
                "folkmoot.lost": claim.ending is not None,
            }
            self._held.record(time.perf_counter() - since_s, attributes)
