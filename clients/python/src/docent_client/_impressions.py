"""Packs the tracked impressions of each list into one entry of a request's `impressions`, the cheaper form to store."""

from collections import defaultdict
from collections.abc import Sequence
from typing import Any

import msgspec

from ._batches import Batch, BatchResponse, decode_response, events_route
from ._errors import ApiError
from ._transport import ApiRequest, Deadline, Transport

_SHARED_FIELDS = ("user_id", "recommendation_id", "session_id", "timestamp")


class PackableImpression(bytes):
    """The JSON of an impression whose id the caller does not know, and which therefore need not be stored."""


class TrackedBatch(Batch):
    """A batch of the queue's encoded events."""

    def __init__(self, events: Sequence[bytes]) -> None:
        super().__init__(events_route(), [msgspec.Raw(event) for event in events], range(len(events)), errors={})
        self._impressions: dict[int, dict[str, Any]] = {
            offset: msgspec.json.decode(event)
            for offset, event in enumerate(events)
            if isinstance(event, PackableImpression)
        }

    async def _send(self, part: list[int], transport: Transport, deadline: Deadline) -> BatchResponse:
        if any(offset in self._impressions for offset in part):
            try:
                return await self._send_packed(part, transport, deadline)
            except ApiError as error:
                if error.status not in (400, 413):
                    raise
                # As ordinary events, the next error names the one record that is at fault.
                self._impressions.clear()
        return await super()._send(part, transport, deadline)

    async def _send_packed(self, part: list[int], transport: Transport, deadline: Deadline) -> BatchResponse:
        plain_offsets = []
        offsets_by_list: dict[tuple[object, ...], list[int]] = defaultdict(list)
        for offset in part:
            if impression := self._impressions.get(offset):
                offsets_by_list[tuple(map(impression.get, _SHARED_FIELDS))].append(offset)
            else:
                plain_offsets.append(offset)
        body = {
            "events": [self._records[offset] for offset in plain_offsets],
            "impressions": [self._to_list_entry(offsets) for offsets in offsets_by_list.values()],
        }
        request = ApiRequest("POST", "/v1/events", msgspec.json.encode(body), is_balanced=True)

        groups = [[offset] for offset in plain_offsets] + list(offsets_by_list.values())
        response = decode_response(await transport.send(request, deadline), len(groups))
        if response.results:
            result_indexes = {offset: index for index, group in enumerate(groups) for offset in group}
            response.results = [response.results[result_indexes[offset]] for offset in part]
        return response

    def _to_list_entry(self, offsets: list[int]) -> dict[str, Any]:
        impressions = [self._impressions[offset] for offset in offsets]
        entry = {name: value for name, value in impressions[0].items() if name in _SHARED_FIELDS}
        entry["item_ids"] = [impression["item_id"] for impression in impressions]
        entry["positions"] = [impression["position"] for impression in impressions]
        return entry
