"""Sends vectors or a ranker to the cluster, and queues the job that makes a version of them."""

import base64
import logging
from collections import Counter
from collections.abc import Iterator, Mapping
from typing import Any

import msgspec

from . import types
from ._training import Job
from ._transport import ApiRequest, Deadline, Transport
from ._values import Time, to_json, to_milliseconds

logger = logging.getLogger("docent_client")

_CONCURRENT_REQUESTS = 2
_ATTEMPT_TIMEOUT_S = 60.0


class ModelUploader:
    """The steps of an import. Every request may be repeated on any node, for up to `timeout_s` seconds."""

    def __init__(self, transport: Transport, timeout_s: float) -> None:
        self._transport = transport
        self._timeout_s = timeout_s

    async def start(self, request: types.StartModelUploadRequest, trained_until: Time | None) -> types.ModelUpload:
        body = {**request, "trained_until": to_milliseconds(trained_until)}
        upload: types.ModelUpload = await self._post("/v1/model-uploads", body)
        return upload

    async def send_chunks(self, upload_id: int, chunks: Iterator[tuple[list[str], bytes]]) -> int:
        """Sends the ids and the data of each chunk, and returns the number of chunks."""
        sent_indexes = []

        async def send(chunk: types.ModelChunk) -> None:
            await self._post(f"/v1/model-uploads/{upload_id}/chunks", chunk)
            sent_indexes.append(chunk["index"])
            logger.info("upload %d: sent chunk %d", upload_id, chunk["index"])

        bodies = (
            types.ModelChunk(index=index, ids=list(ids), data=base64.b64encode(data).decode())
            for index, (ids, data) in enumerate(chunks)
        )
        await self._transport.io.for_each(bodies, send, _CONCURRENT_REQUESTS)
        return len(sent_indexes)

    async def send_user_vectors(self, upload_id: int, batches: Iterator[list[types.UserVector]]) -> None:
        skipped_counts: Counter[str] = Counter()
        for batch in batches:
            response = await self._post("/v1/user-vectors", {"vector_set": upload_id, "vectors": batch})
            logger.info("upload %d: stored %d user vectors", upload_id, response["stored"])
            skipped_counts.update({reason: len(response[reason]) for reason in ("erased", "opted_out", "merged")})
        for reason, count in skipped_counts.items():
            if count > 0:
                logger.warning("skipped %d of the user vectors: %s", count, reason.replace("_", " "))

    async def finish(
        self, upload_id: int, chunk_count: int, settings: Mapping[str, Any], samples: types.RankerSamples | None = None
    ) -> Job:
        # NaN in the samples is encoded as `null`, which stands for a missing value.
        body = {"chunks": chunk_count, "settings": to_json(settings), "samples": samples}
        return Job(await self._post(f"/v1/model-uploads/{upload_id}:import", body))

    async def _post(self, path: str, body: Mapping[str, Any]) -> Any:
        request = ApiRequest("POST", path, msgspec.json.encode(body), attempt_timeout_s=_ATTEMPT_TIMEOUT_S)
        return (await self._transport.send(request, Deadline(self._timeout_s))).json()
