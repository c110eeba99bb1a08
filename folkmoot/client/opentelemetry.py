"""`Telemetry` for OpenTelemetry. `integrations/opentelemetry.py` lists the spans and metrics.

The library is optional, so this module is imported only once its SDK is loaded.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from weakref import WeakKeyDictionary

from opentelemetry import metrics, trace

from folkmoot.client.telemetry import Claim, NamedResource
from folkmoot.core.errors import FolkmootError
from folkmoot.core.version import __version__

# Bucket boundaries. The first are those of the semantic conventions for database clients.
_OPERATION_BUCKETS_S = (0.001, 0.005, 0.01, 0.05, 0.1, 0.5, 1.0, 5.0, 10.0)
_GRANT_BUCKETS_S = (*_OPERATION_BUCKETS_S, 30.0, 60.0, 300.0, 900.0, 3600.0)
_METRICS = sys.modules.get("opentelemetry.metrics._internal")


def _histogram(meter: metrics.Meter, name: str, buckets: tuple[float, ...]) -> metrics.Histogram:
    try:
        return meter.create_histogram(name, "s", explicit_bucket_boundaries_advisory=buckets)
    except TypeError:  # OpenTelemetry before 1.30
        return meter.create_histogram(name, "s")


class OpenTelemetry:
    """Reports a client's activity to OpenTelemetry. It is installed automatically.

    Args:
        span_names: The value of `ClientConfig.span_names`.
    """

    def __init__(self, *, span_names: str = "resource") -> None:
        self._names_resources = span_names == "resource"
        self._tracer = trace.get_tracer("folkmoot", __version__)
        meter = metrics.get_meter("folkmoot", __version__)
        self._took = _histogram(meter, "db.client.operation.duration", _OPERATION_BUCKETS_S)
        self._waited = _histogram(meter, "folkmoot.grant.wait.duration", _GRANT_BUCKETS_S)
        self._held = _histogram(meter, "folkmoot.grant.hold.duration", _GRANT_BUCKETS_S)
        self._since: WeakKeyDictionary[Claim, float] = WeakKeyDictionary()
        """For each claim, when its wait began or, once it is granted, when its hold began."""

    @property
    def is_active(self) -> bool:
        """Whether a provider is set. Libraries import the SDK without setting one."""
        # The public getters read the environment, which costs more than an operation's bookkeeping.
        return (
            getattr(trace, "_TRACER_PROVIDER", True) is not None
            or getattr(_METRICS, "_METER_PROVIDER", True) is not None
        )

    @contextmanager
    def operation(self, resource: NamedResource, name: str) -> Iterator[None]:
        """Trace an operation and record its duration.

        Args:
            resource: The resource that the operation uses.
            name: The operation name.
        """
        operation = f"{resource.type_name}.{name}"
        attributes = {"db.system.name": "folkmoot", "db.operation.name": operation}
        begun_s = time.perf_counter()
        with self._tracer.start_as_current_span(
            f"{operation} {resource.name}" if self._names_resources else operation,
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
        """Start timing the wait for a grant."""
        if self.is_active:
            self._since[claim] = time.perf_counter()

    def granted(self, claim: Claim) -> None:
        """Record the wait time, and start timing the hold."""
        if not self.is_active:
            return
        now_s = time.perf_counter()
        waited_s = now_s - self._since.get(claim, now_s)
        self._since[claim] = now_s
        self._waited.record(waited_s, {"folkmoot.type": claim.resource.type_name})

    def ended(self, claim: Claim) -> None:
        """Record the hold time of a released or lost grant."""
        since_s = self._since.pop(claim, None) if self._since else None
        if since_s is not None and claim.token:
            attributes: dict[str, str | bool] = {
                "folkmoot.type": claim.resource.type_name,
                "folkmoot.lost": claim.ending is not None,
            }
            self._held.record(time.perf_counter() - since_s, attributes)
