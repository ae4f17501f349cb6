"""Read OTLP requests with the official definitions in `opentelemetry-proto`."""

from typing import Any

from google.protobuf import json_format
from opentelemetry.proto.collector.logs.v1.logs_service_pb2 import ExportLogsServiceRequest

from gossip.server.log.ship import otlp


def decode(body: bytes, encoding: str) -> Any:
    """Parse a request, and fail for any field that the definitions lack."""
    if encoding == otlp.JSON:
        return json_format.Parse(body, ExportLogsServiceRequest())
    request = ExportLogsServiceRequest.FromString(body)
    size = request.ByteSize()
    request.DiscardUnknownFields()
    assert request.ByteSize() == size
    return request


def plain(value: Any) -> Any:
    """Convert an AnyValue to the JSON value."""
    match value.WhichOneof("value"):
        case None:
            return None
        case "array_value":
            return [plain(item) for item in value.array_value.values]
        case "kvlist_value":
            return attributes(value.kvlist_value.values)
        case kind:
            return getattr(value, kind)


def attributes(pairs: Any) -> dict[str, Any]:
    return {pair.key: plain(pair.value) for pair in pairs}


def records(request: Any) -> list[Any]:
    return [
        record for each in request.resource_logs for scope in each.scope_logs for record in scope.log_records
    ]
