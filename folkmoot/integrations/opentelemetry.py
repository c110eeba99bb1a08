"""OpenTelemetry spans and metrics, enabled for clusters opened after the SDK is set up.

Each operation creates a child span of the caller's span. Three histograms record seconds:

    db.client.operation.duration      duration of an operation
    folkmoot.grant.wait.duration      time spent waiting for a lock or leadership
    folkmoot.grant.hold.duration      time for which it was held

The first has the attributes `db.system.name`, `db.operation.name` and `error.type`. The others have
`folkmoot.type`, and the last also `folkmoot.lost`. Bucket boundaries start at 1 ms. With
OpenTelemetry older than 1.30, configure them in a view.

Resource names appear only in spans, to keep metric cardinality low. With the client setting
`span_names="operation"`, they appear only in the attribute `db.collection.name`.
"""

from folkmoot.client.opentelemetry import OpenTelemetry

__all__ = ["OpenTelemetry"]

OpenTelemetry.__module__ = __name__
