"""Turns a caller's events into those that are sent, each with an id and a time that no retry changes.

Many events are converted column by column, because Python spends far less time on each cell that way.
"""

import re
import secrets
import struct
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import islice, repeat
from types import NoneType
from typing import Any

import msgspec
from blake3 import blake3

from ._batches import Batch, BatchResponse, BatchRoute
from ._errors import ApiError
from ._frames import FrameReader, collect_columns
from ._transport import Deadline, Transport
from ._values import to_event_value, to_id, to_json_object, to_milliseconds, to_position, to_text, without_none

# The most events that a node accepts in one request.
MAX_BATCH_SIZE = 10_000
# The most rows of a frame that are grouped by user at a time, which bounds the memory that this takes.
_MAX_GROUPED_ROWS = 2_000_000
DEFAULT_TYPE = "view"
_RATING = "rating"
_CONTEXT_PREFIX = "context."
# Common names of the columns whose defaults would store wrong events without any error.
_COLUMN_SYNONYMS = {
    "type": ("event_type", "event", "action"),
    "timestamp": ("timestamp_ms", "event_time", "event_timestamp", "time", "ts", "datetime", "created_at", "date"),
}
_QUANTITY_NAME = re.compile("quantit|qty|units|menge|anzahl|cantidad", re.IGNORECASE)
# Responses give this field, and requests may repeat it without any effect.
_READ_ONLY_FIELD = "import"


class _WireEvent(msgspec.Struct, omit_defaults=True, gc=False):
    """An event as it is sent."""

    event_id: str | None = None
    user_id: str | None = None
    item_id: str | None = None
    type: str | None = None
    value: float | None = None
    timestamp: int | None = None
    session_id: str | None = None
    recommendation_id: str | None = None
    position: int | None = None
    context: dict[str, Any] | None = None


def _to_context(value: object) -> dict[str, Any] | None:
    return without_none(to_json_object(value) or {}) or None


_CONVERTERS: dict[str, Callable[[object], Any]] = {
    "event_id": to_text,
    "user_id": to_text,
    "item_id": to_id,
    "type": to_text,
    "value": to_event_value,
    "timestamp": to_milliseconds,
    "session_id": to_text,
    "recommendation_id": to_text,
    "position": to_position,
    "context": _to_context,
}


def _is_negative(cell: object) -> bool:
    try:
        return (to_event_value(cell) or 0.0) < 0
    except ValueError:
        return False


def _now_ms() -> int:
    return time.time_ns() // 1_000_000


def _random_event_id() -> str:
    # Unlike `random`, this cannot repeat after a fork or a fixed seed.
    return secrets.token_hex(16)


def encode_tracked_event(fields: Mapping[str, object]) -> tuple[str, bytes]:
    """Returns the id and the JSON of an event that has just happened."""
    converted = {}
    for name, value in fields.items():
        try:
            converted[name] = _CONVERTERS[name](value)
        except ValueError as error:
            raise ValueError(f"{name}: {error}") from None
    event = _WireEvent(**converted)
    if event.user_id is None and event.session_id is None:
        raise ValueError("an event needs a user_id, or the session_id of a visitor")
    if event.event_id is None:
        event.event_id = _random_event_id()
    if event.timestamp is None:
        event.timestamp = _now_ms()
    return event.event_id, msgspec.json.encode(event)


class _EventColumns:
    """The converted fields of one batch, and the errors of its rows."""

    def __init__(self, row_count: int) -> None:
        self.row_count = row_count
        self.fields: dict[str, list[Any]] = {name: [None] * row_count for name in _CONVERTERS}
        self.errors: dict[int, ApiError] = {}

    def reject(self, offset: int, field: str | None, message: str) -> None:
        self.errors.setdefault(offset, ApiError(message, kind="invalid", field=field))

    def convert(self, name: str, cells: list[Any]) -> None:
        """Sets a field from a caller's cells, and rejects the rows whose cell is invalid."""
        convert_cell = _CONVERTERS[name]
        if convert_cell in (to_id, to_text):
            # Ids and names are usually all of one type, and then need no Python code for each cell.
            cell_types = set(map(type, cells))
            if cell_types == {int}:
                self.fields[name] = list(map(str, cells))
                return
            if cell_types == {str} and all(cells):
                self.fields[name] = cells
                return

        converted = self.fields[name]
        for offset, cell in enumerate(cells):
            try:
                converted[offset] = convert_cell(cell)
            except ValueError as error:
                self.reject(offset, name, str(error))

    def missing_offsets(self, name: str) -> list[int]:
        """Returns the valid rows that lack a field."""
        cells = self.fields[name]
        if NoneType not in set(map(type, cells)):
            return []
        return [offset for offset, cell in enumerate(cells) if cell is None and offset not in self.errors]


class _ColumnBatch(Batch):
    """Sends events as columns, under a key by which the cluster tells their retry from a duplicate."""

    def __init__(self, route: BatchRoute, columns: _EventColumns, rows: Sequence[int]) -> None:
        super().__init__(route, range(columns.row_count), rows, columns.errors)
        self._columns = {name: cells for name, cells in columns.fields.items() if cells.count(None) < len(cells)}
        self._key = 0
        self._keyed_offsets: set[int] = set()
        self._has_invalid_record = False

    async def _send(self, part: list[int], transport: Transport, deadline: Deadline) -> BatchResponse:
        if not self._has_invalid_record:
            try:
                return await super()._send(part, transport, deadline)
            except ApiError as error:
                if error.status != 400:
                    raise
                # As a list of events, the next error names the one record that is at fault.
                self._has_invalid_record = True
        return await super()._send(part, transport, deadline)

    def _select_records(self, part: list[int]) -> dict[str, Any]:
        columns = self._columns
        if len(part) < len(self._records):
            columns = {name: [cells[offset] for offset in part] for name, cells in columns.items()}
        if not self._has_invalid_record:
            # Two parts of a batch may have the same event, and must not be taken for each other's retries.
            if not self._keyed_offsets.issuperset(part):
                self._key = secrets.randbits(63)
                self._keyed_offsets = set(part)
            return {"columns": {"batch_key": self._key, **columns}}
        rows = zip(*columns.values(), strict=True)
        return {"events": [_WireEvent(**dict(zip(columns, row, strict=True))) for row in rows]}

    def _isolate_invalid_record(self, error: ApiError) -> None:
        self._keyed_offsets.clear()
        super()._isolate_invalid_record(error)


@dataclass(frozen=True)
class EventBatcher:
    """Splits the events of one call into batches.

    Attributes:
        default_type: The caller's type for the events that have none.
        now_ms: The time of the events that have none.
        warnings: Receives what was assumed or left out.
    """

    route: BatchRoute
    default_type: str | None
    warnings: Counter[str]
    now_ms: int

    @classmethod
    def for_call(cls, route: BatchRoute, default_type: str | None, warnings: Counter[str]) -> "EventBatcher":
        return cls(route, default_type, warnings, _now_ms())

    def from_dictionaries(self, events: Iterable[Mapping[str, Any]]) -> Iterator[Batch]:
        remaining_events = iter(events)
        first_row = 0
        while chunk := list(islice(remaining_events, MAX_BATCH_SIZE)):
            columns = _read_dictionaries(chunk)
            for offset in columns.missing_offsets("type"):
                columns.fields["type"][offset] = self.default_type or DEFAULT_TYPE
            # These events are happening now, so each is new even if an earlier one looked the same.
            for offset in columns.missing_offsets("timestamp"):
                columns.fields["event_id"][offset] = columns.fields["event_id"][offset] or _random_event_id()
            yield self._complete_batch(columns, range(first_row, first_row + len(chunk)), has_ratings=False)
            first_row += len(chunk)

    def from_frame(self, frame: FrameReader, context_columns: Sequence[str]) -> Iterator[Batch]:
        has_ratings = _RATING in frame.names and "value" not in frame.names and _RATING not in context_columns
        if has_ratings:
            frame.rename({"value": _RATING})
        self._rename_synonyms(frame, context_columns)
        for name in context_columns:
            if name not in frame.names:
                raise ValueError(f"the frame has no column {name!r} for the context; it has {frame.names}")
        context_names = [name for name in frame.names if name in context_columns or name.startswith(_CONTEXT_PREFIX)]
        self._check_column_names(frame, context_names)
        quantity_names = [name for name in frame.names if name == "value" or _QUANTITY_NAME.search(name)]

        for rows in _split_by_user(frame):
            columns = _read_frame(frame, rows, context_names)
            self._fill_types(columns, has_ratings)
            self._mark_returns(columns, [frame.cells(name, rows) for name in quantity_names])
            if untimed_count := len(columns.missing_offsets("timestamp")):
                self.warnings["the row has no timestamp, so the event gets the current time"] += untimed_count
            yield self._complete_batch(columns, rows, has_ratings)

    def _rename_synonyms(self, frame: FrameReader, context_columns: Sequence[str]) -> None:
        for field, synonyms in _COLUMN_SYNONYMS.items():
            is_given = field in frame.names or (field == "type" and self.default_type is not None)
            candidates = [name for name in synonyms if name in frame.names and name not in context_columns]
            if candidates and not is_given:
                frame.rename({field: candidates[0]})
                self.warnings[f"the column {candidates[0]!r} was read as the {field}"] += frame.row_count

    def _check_column_names(self, frame: FrameReader, context_names: list[str]) -> None:
        if frame.row_count == 0:
            return
        for field in ("item_id",) if "session_id" in frame.names else ("user_id", "item_id"):
            if field not in frame.names:
                raise ValueError(
                    f"no column is named {field}; choose one of {frame.names} with columns={{{field!r}: ...}}, "
                    "or call `import_frame`, which detects the columns"
                )
        for name in frame.names:
            if name not in _CONVERTERS and name not in context_names and name != _READ_ONLY_FIELD:
                message = f"the column {name!r} was not sent; name it in `columns` or in `context` to send it"
                self.warnings[message] += frame.row_count

    def _fill_types(self, columns: _EventColumns, has_ratings: bool) -> None:
        types = columns.fields["type"]
        values = columns.fields["value"]
        assumed_count = 0
        for offset in columns.missing_offsets("type"):
            if self.default_type is not None:
                types[offset] = self.default_type
            elif has_ratings and values[offset] is not None:
                types[offset] = _RATING
            else:
                types[offset] = DEFAULT_TYPE
                assumed_count += 1
        if assumed_count:
            self.warnings[f"the row has no type, so the event is a {DEFAULT_TYPE}; set one with `type`"] += (
                assumed_count
            )

    def _mark_returns(self, columns: _EventColumns, quantity_columns: list[list[Any]]) -> None:
        """Turns the purchases that are negative in any of these columns into returns."""
        types = columns.fields["type"]
        values = columns.fields["value"]
        for quantities in quantity_columns:
            for offset, event_type in enumerate(types):
                if event_type == "purchase" and _is_negative(quantities[offset]):
                    types[offset] = "return"
                    values[offset] = None if values[offset] is None else abs(values[offset])
                    self.warnings["a return, because the quantity or the value of the purchase is negative"] += 1

    def _complete_batch(self, columns: _EventColumns, rows: Sequence[int], has_ratings: bool) -> Batch:
        fields = columns.fields
        for offset in columns.missing_offsets("user_id"):
            if fields["session_id"][offset] is None:
                columns.reject(offset, "user_id", "the id is missing or empty")
        if not all(fields["event_id"]):
            derived_ids = _derive_event_ids(fields, has_ratings)
            fields["event_id"] = [
                given or derived for given, derived in zip(fields["event_id"], derived_ids, strict=True)
            ]
        # This comes after the ids, which must not depend on the time of the call.
        for offset in columns.missing_offsets("timestamp"):
            fields["timestamp"][offset] = self.now_ms
        return _ColumnBatch(self.route, columns, rows)


def _read_dictionaries(events: list[Mapping[str, Any]]) -> _EventColumns:
    columns = _EventColumns(len(events))
    for offset, event in enumerate(events):
        if not isinstance(event, Mapping):
            columns.reject(offset, None, f"an event must be a dictionary, not {type(event).__name__}")
            events[offset] = {}
        elif unknown_names := event.keys() - _CONVERTERS.keys() - {_READ_ONLY_FIELD}:
            columns.reject(offset, min(map(str, unknown_names)), "events have no such field; put it into `context`")
            events[offset] = {}
    cells_by_name = {"item_id": [None] * len(events)} | collect_columns(events)
    cells_by_name.pop(_READ_ONLY_FIELD, None)
    for name, cells in cells_by_name.items():
        columns.convert(name, cells)
    return columns


def _split_by_user(frame: FrameReader) -> Iterator[list[int]]:
    """Yields the rows of each batch. A user's rows come together and in order, which is far cheaper to store."""
    name = "user_id" if "user_id" in frame.names else "session_id"
    for start in range(0, frame.row_count, _MAX_GROUPED_ROWS):
        # Cells of different types cannot be compared, but their texts can.
        users = list(map(str, frame.cells(name, slice(start, start + _MAX_GROUPED_ROWS))))
        offsets = sorted(range(len(users)), key=users.__getitem__)
        for first in range(0, len(offsets), MAX_BATCH_SIZE):
            yield [start + offset for offset in offsets[first : first + MAX_BATCH_SIZE]]


def _read_frame(frame: FrameReader, rows: list[int], context_names: list[str]) -> _EventColumns:
    columns = _EventColumns(len(rows))
    for name in frame.names:
        if name == "timestamp" and (times := frame.milliseconds(name, rows)) is not None:
            columns.fields[name] = times
        elif name in _CONVERTERS:
            columns.convert(name, frame.cells(name, rows))

    if context_names:
        contexts = [context or {} for context in columns.fields["context"]]
        for name in context_names:
            key = name.removeprefix(_CONTEXT_PREFIX)
            for context, cell in zip(contexts, frame.cells(name, rows), strict=True):
                context[key] = cell
        columns.convert("context", contexts)
    return columns


def _derive_event_ids(fields: Mapping[str, list[Any]], has_ratings: bool) -> list[str]:
    """Derives each event's id from its content, so that it counts once however often it is sent.

    This is the hash of `derive_event_id` in Docent's importer, so an event also counts once if it comes both in a frame
    and in a file. Each field follows its length as a 64-bit integer. The value of a rating that has a time is left out,
    so that a corrected rating has the id of the original.
    """
    values = [
        0.0 if value is None or (timestamp is not None and (has_ratings or event_type == _RATING)) else value
        for value, timestamp, event_type in zip(fields["value"], fields["timestamp"], fields["type"], strict=True)
    ]
    timestamps = [-1 if timestamp is None else timestamp for timestamp in fields["timestamp"]]
    positions = [-1 if position is None else position for position in fields["position"]]
    numbers = map(struct.Struct("<QfQqQq").pack, repeat(4), values, repeat(8), timestamps, repeat(8), positions)
    texts = [_encode_text_column(fields[name]) for name in ("item_id", "type", "session_id", "recommendation_id")]
    contexts = [_encode_context(context) if context else b"" for context in fields["context"]]
    return [blake3(content).hexdigest(8) for content in map(b"".join, zip(*texts, numbers, contexts, strict=True))]


def _encode_text_column(texts: list[str | None]) -> Iterator[bytes]:
    encoded_texts = {text: _encode_text(text or "") for text in set(texts)}
    return map(encoded_texts.__getitem__, texts)


def _encode_text(text: str) -> bytes:
    # Text that is not valid Unicode is rejected later, with its row.
    data = text.encode(errors="surrogatepass")
    return len(data).to_bytes(8, "little") + data


def _encode_context(context: Mapping[str, Any]) -> bytes:
    return b"".join(_encode_text(key) + _encode_text(_stored_text(context[key])) for key in sorted(context))


def _stored_text(value: object) -> str:
    """Returns the text as which a node stores a value of a context."""
    if isinstance(value, list):
        separator = "|" if value and isinstance(value[0], str) else ","
        return separator.join(map(_stored_text, value))
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, float) and value.is_integer():
        return str(int(value))
    return str(value)
