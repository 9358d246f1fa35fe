"""Reads a model's vectors, which nodes stream only over gRPC. This module is imported on first use."""

import ssl
from pathlib import Path
from typing import Any

try:
    import grpc
    import numpy
    from google.protobuf import descriptor_pb2, message_factory, text_format
except ImportError as error:
    raise ImportError("reading vectors needs the extra `vectors`: pip install './clients/python[vectors]'") from error

from ._errors import ApiError, UnavailableError, error_from_detail
from ._io import Io
from ._settings import ConnectionSettings, NodeAddress
from ._transport import Backoff, Deadline
from ._vectors import Keyspace, Vectors

# The fields of docent.proto that the export needs. Generated stubs would require one version of protobuf, and their
# names would collide with those of the caller's own stubs. These get a descriptor pool of their own.
_DESCRIPTOR = """
    name: "vectors.proto"
    syntax: "proto3"
    message_type {
        name: "ExportVectorsRequest"
        field { name: "keyspace" number: 1 type: TYPE_STRING }
        field { name: "version" number: 2 type: TYPE_UINT64 }
        field { name: "pseudonymous" number: 3 type: TYPE_BOOL }
    }
    message_type {
        name: "VectorPage"
        field { name: "vectors" number: 3 label: LABEL_REPEATED type: TYPE_MESSAGE type_name: ".Vector" }
    }
    message_type {
        name: "Vector"
        field { name: "id" number: 1 type: TYPE_STRING }
        field { name: "values" number: 2 type: TYPE_BYTES }
    }
"""
_MESSAGES: dict[str, Any] = message_factory.GetMessages(
    [text_format.Parse(_DESCRIPTOR, descriptor_pb2.FileDescriptorProto())]
)

_CHANNEL_OPTIONS = [
    ("grpc.enable_http_proxy", 0),
    ("grpc.max_receive_message_length", -1),
    # In spite of its name, this is the timeout for connecting.
    ("grpc.min_reconnect_backoff_ms", 2_000),
    # Pings detect a node that hangs in the middle of an export.
    ("grpc.keepalive_time_ms", 5_000),
    ("grpc.keepalive_timeout_ms", 10_000),
    ("grpc.http2.ping_timeout_ms", 10_000),
    ("grpc.http2.max_pings_without_data", 0),
]

# The kinds of the errors that come from the gRPC library or a proxy. A node states the kind of its own errors.
_KINDS_BY_CODE = {grpc.StatusCode.UNAVAILABLE: "unavailable", grpc.StatusCode.DEADLINE_EXCEEDED: "deadline_exceeded"}


class VectorExport:
    """One export of the vectors of a fixed version."""

    def __init__(
        self, io: Io, settings: ConnectionSettings, keyspace: Keyspace, version: int, is_pseudonymous: bool
    ) -> None:
        self._io = io
        self._settings = settings
        self._request = _MESSAGES["ExportVectorsRequest"](
            keyspace=keyspace, version=version, pseudonymous=is_pseudonymous
        )

    async def read(self, deadline: Deadline, retry_s: float) -> Vectors:
        """Starts over on the next node when one fails, for up to `retry_s` seconds after the first failure."""
        addresses = self._settings.addresses
        errors_by_node = {}
        backoff = None
        attempt = 0
        while True:
            address = addresses[attempt % len(addresses)]
            attempt += 1
            try:
                return await self._read_from(address, deadline)
            except ApiError as error:
                if not error.is_transient:
                    raise
                errors_by_node[address] = error
                if backoff is None:
                    retry_deadline = Deadline(min(retry_s, deadline.remaining_s()))
                    backoff = Backoff(self._io, retry_deadline, immediate_retries=len(addresses) - 1)
                if not await backoff.wait(error.retry_after):
                    reasons = "; ".join(f"{node}: {reason}" for node, reason in errors_by_node.items())
                    message = f"no node could export the vectors before the timeout ({reasons})"
                    raise UnavailableError(message, kind=error.kind) from error

    async def _read_from(self, address: NodeAddress, deadline: Deadline) -> Vectors:
        metadata = tuple(self._settings.headers.items())
        ids = []
        content = bytearray()
        # Closing the channel also ends the stream of a caller who was cancelled or interrupted.
        with self._open_channel(address) as channel:
            export: Any = channel.unary_stream("/docent.v1.Docent/ExportVectors")
            pages = export(self._request.SerializeToString(), timeout=deadline.remaining_s(), metadata=metadata)
            try:
                while (page := await self._io.call_blocking(lambda: next(pages, None))) is not None:
                    for vector in _MESSAGES["VectorPage"].FromString(page).vectors:
                        ids.append(vector.id)
                        content += vector.values
            except grpc.RpcError as error:
                raise _to_api_error(error) from None
        values = numpy.frombuffer(content, dtype="<f4").reshape(len(ids), -1 if ids else 0)
        return Vectors(self._request.keyspace, self._request.version, ids, values)

    def _open_channel(self, address: NodeAddress) -> grpc.Channel:
        if address.scheme == "http":
            return grpc.insecure_channel(address.authority, _CHANNEL_OPTIONS)
        credentials = grpc.ssl_channel_credentials(self._settings.ca_pem or _read_system_cas())
        return grpc.secure_channel(address.authority, credentials, _CHANNEL_OPTIONS)


def _read_system_cas() -> bytes | None:
    """Returns the CAs that the client's HTTP requests trust, if they are in a file. Otherwise gRPC uses its own."""
    ca_file = ssl.get_default_verify_paths().cafile
    return Path(ca_file).read_bytes() if ca_file else None


def _to_api_error(error: Any) -> ApiError:
    metadata: dict[str, Any] = dict(error.trailing_metadata() or ())
    retry_after_ms = metadata.get("docent-retry-after-ms")
    return error_from_detail(
        {
            "kind": metadata.get("docent-error-kind", _KINDS_BY_CODE.get(error.code(), "internal")),
            "message": error.details(),
            "field": metadata.get("docent-error-field"),
            "retry_after_ms": None if retry_after_ms is None else int(retry_after_ms),
        }
    )
