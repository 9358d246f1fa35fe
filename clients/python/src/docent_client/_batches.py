"""Delivers one batch of events, items or users, so that an invalid record never keeps the others from being stored."""

import re
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

import msgspec

from . import types
from ._errors import ApiError, UnavailableError, error_from_detail
from ._reports import RejectedRow, SendReport
from ._transport import ApiRequest, ApiResponse, Backoff, Deadline, Transport

# Half of what a node accepts, so that a few requests do not fill its memory budget.
_MAX_BODY_BYTES = 4 << 20
# The path of a field in a batch, such as `items[3].title`.
_RECORD_PATH_PATTERN = re.compile(r"(?:events|impressions|items|users)\[(?P<index>\d+)\]\.?(?P<field>.*)", re.DOTALL)


@dataclass(frozen=True)
class BatchRoute:
    """A route that takes a list of records."""

    method: str
    path: str
    # The field of the body that has the records, and any further fields.
    list_field: str
    other_fields: Mapping[str, object] = field(default_factory=dict)


def events_route(should_replace: bool = False) -> BatchRoute:
    return BatchRoute("POST", "/v1/events", "events", {"replace": should_replace})


PUT_ITEMS_ROUTE = BatchRoute("PUT", "/v1/items", "items")
UPDATE_ITEMS_ROUTE = BatchRoute("PATCH", "/v1/items", "items")
PUT_USERS_ROUTE = BatchRoute("PUT", "/v1/users", "users")


class _EventResult(msgspec.Struct, gc=False):
    outcome: str
    error: Any = None


class BatchResponse(msgspec.Struct):
    """The fields of the responses of all batch routes. Structs are decoded several times faster than dictionaries."""

    # One for each event. Items and users have none, and neither do the events of a publishable key or a user token.
    results: list[_EventResult] = []
    warnings: list[Any] = []
    # The ids of the items that an update did not find.
    missing: list[str] = []


class Batch:
    """Some rows of a caller's data, and what has happened to them so far.

    Rows are named by their offset in `records`. Sending one again is safe, because events have their ids by now, and a
    write of an item or a user sets fields to given values.
    """

    def __init__(self, route: BatchRoute, records: Sequence[Any], rows: Sequence[int], errors: Mapping[int, ApiError]):
        """`rows` has each record's place in the caller's data, and `errors` the reasons why some are not sent."""
        self.report = SendReport()
        self._route = route
        self._records = records
        self._rows = rows
        for offset, error in errors.items():
            self._reject(offset, error)
        # The offsets without a final outcome, as a stack of parts that are sent in one request each.
        self._pending_parts = [[offset for offset in range(len(records)) if offset not in errors]]

    def pending_offsets(self) -> list[int]:
        """Returns the records that have no final outcome, after `deliver` has failed."""
        return [offset for part in reversed(self._pending_parts) for offset in part]

    async def deliver(self, transport: Transport, create_deadline: Callable[[], Deadline]) -> None:
        """Sends the records until each has a final outcome in `report`. Each part gets a new deadline.

        Raises:
            ApiError: An error that is not the fault of a record, or one that outlasted the deadline.
        """
        while self._pending_parts:
            if self._pending_parts[-1]:
                await self._deliver_next_part(transport, create_deadline())
            else:
                self._pending_parts.pop()

    async def _deliver_next_part(self, transport: Transport, deadline: Deadline) -> None:
        backoff = Backoff(transport.io, deadline)
        while part := self._pending_parts[-1]:
            try:
                response = await self._send(part, transport, deadline)
            except ApiError as error:
                if not _is_caused_by_records(error):
                    raise
                self._isolate_invalid_record(error)
                return

            errors = self._record_outcomes(part, response)
            self._pending_parts[-1] = list(errors)
            retry_after_s = max((error.retry_after or 0.0 for error in errors.values()), default=0.0)
            if errors and not await backoff.wait(retry_after_s):
                reason = next(iter(errors.values()))
                message = f"{len(errors):,} of the events were not confirmed before the timeout: {reason.message}"
                raise UnavailableError(message, kind="unknown")

    async def _send(self, part: list[int], transport: Transport, deadline: Deadline) -> BatchResponse:
        """Sends a part in one request. The results, if there are any, are in the order of the part."""
        return decode_response(await transport.send(self._build_request(part), deadline), len(part))

    def _build_request(self, part: list[int]) -> ApiRequest:
        """Encodes a part. Records that cannot be sent together cause the error that a node would give."""
        route = self._route
        try:
            body = msgspec.json.encode({**self._select_records(part), **route.other_fields})
        except UnicodeEncodeError:
            raise ApiError("the record has text that is not valid Unicode", kind="invalid", status=400) from None
        if len(body) > _MAX_BODY_BYTES:
            raise ApiError(f"the record has more than {_MAX_BODY_BYTES:,} bytes", kind="invalid", status=413)
        return ApiRequest(route.method, route.path, body, is_balanced=route.list_field == "events")

    def _select_records(self, part: list[int]) -> dict[str, Any]:
        """Returns the field of the body that has the records of a part."""
        return {self._route.list_field: [self._records[offset] for offset in part]}

    def _isolate_invalid_record(self, error: ApiError) -> None:
        """Rejects the record that has failed the next part, if it is known, and splits the rest of the part in two.

        A node names only the first invalid record of a request. Without the split, a part with many invalid records
        would be sent in full for each of them.
        """
        part = self._pending_parts.pop()
        path = _RECORD_PATH_PATTERN.fullmatch(error.field or "")
        if len(part) == 1:
            self._reject(part.pop(), error)
        elif path is not None and int(path["index"]) < len(part):
            self._reject(part.pop(int(path["index"])), error)
        middle = len(part) // 2
        self._pending_parts += [part[middle:], part[:middle]]

    def _record_outcomes(self, part: list[int], response: BatchResponse) -> dict[int, ApiError]:
        """Adds the final outcomes to the report. Returns the errors, by offset, of the events to send again."""
        if not response.results:
            self._record_written(part, set(response.missing))
            return {}

        counts = Counter([result.outcome for result in response.results])
        self.report.accepted += counts.pop("accepted", 0)
        self.report.duplicate += counts.pop("duplicate", 0)
        self.report.not_collected += counts.pop("not_collected", 0)
        self.report.erased += counts.pop("erased", 0)
        self.report.expired += counts.pop("expired", 0)
        warning: types.EventWarning
        for warning in response.warnings:
            self.report.warnings[warning["message"]] += warning["events"]
        if not counts:
            return {}

        transient_errors = {}
        for offset, result in zip(part, response.results, strict=True):
            if result.outcome not in counts:
                continue
            error = error_from_detail(result.error) if result.error else ApiError(f"the outcome is {result.outcome}")
            if error.is_transient or result.outcome == "unknown":
                transient_errors[offset] = error
            else:
                self._reject(offset, error)
        return transient_errors

    def _record_written(self, part: list[int], missing_ids: set[str]) -> None:
        for offset in part:
            if missing_ids and self._records[offset]["item_id"] in missing_ids:
                message = "there is no such item; create it with put_items"
                self._reject(offset, ApiError(message, kind="not_found", field="item_id"))
            else:
                self.report.accepted += 1

    def _reject(self, offset: int, error: ApiError) -> None:
        # The index in a request means nothing to the caller, and the traceback would keep the request's body alive.
        path = _RECORD_PATH_PATTERN.fullmatch(error.field or "")
        field = error.field if path is None else path["field"] or None
        reason = ApiError(error.message, kind=error.kind, field=field)
        self.report.rejected.append(RejectedRow(self._rows[offset], reason))


def _is_caused_by_records(error: ApiError) -> bool:
    """Returns true if leaving out records, or sending fewer at once, can make a request succeed."""
    return error.status in (400, 413) and error.field not in ("tls", "replace")


def decode_response(response: ApiResponse, record_count: int) -> BatchResponse:
    try:
        decoded = msgspec.json.decode(response.content, type=BatchResponse)
    except msgspec.DecodeError as error:
        raise ApiError("the response is not from Docent; check the address and any proxy") from error
    if len(decoded.results) not in (0, record_count):
        raise ApiError(f"the response has {len(decoded.results)} results for {record_count} events")
    return decoded
