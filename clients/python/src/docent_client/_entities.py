"""Turns a caller's items and users into those that are sent."""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from itertools import islice
from typing import Any

from ._batches import PUT_ITEMS_ROUTE, PUT_USERS_ROUTE, UPDATE_ITEMS_ROUTE, Batch, BatchRoute
from ._errors import ApiError
from ._frames import FrameReader
from ._values import to_builtin, to_id, to_json, to_json_object, to_milliseconds, to_text, without_none

_BATCH_SIZE = 2_000
_ATTRIBUTE_PREFIX = "attributes."


def _to_categories(value: object) -> list[str] | None:
    """Converts a list of names, or one text in which bars separate them."""
    value = to_json(value)
    if value is None:
        return None
    if isinstance(value, str):
        value = [name.strip() for name in value.split("|")]
    names = map(to_text, value if isinstance(value, list) else [value])
    return [name for name in names if name is not None]


def _to_prose(value: object) -> str | None:
    """Converts a title or a description, which may have been parsed as a number, such as 1984."""
    value = to_builtin(value)
    return str(value) if isinstance(value, float) and not value.is_integer() else to_text(value)


@dataclass(frozen=True)
class EntityFormat:
    """The fields of one kind of write."""

    route: BatchRoute
    id_field: str
    converters: Mapping[str, Callable[[object], Any]]
    # The fields that responses have and this write does not change.
    ignored_fields: tuple[str, ...]
    # Whether a missing value removes the stored one. Otherwise it is left out.
    is_update: bool = False

    def convert(self, record: Mapping[str, Any]) -> dict[str, Any]:
        """Converts one item or user. Raises an `ApiError` that names the invalid field."""
        if not isinstance(record, Mapping):
            raise ApiError(f"a row must be a dictionary, not {type(record).__name__}", kind="invalid")
        converted = {}
        for name, value in {self.id_field: None, **record}.items():
            if name in self.ignored_fields:
                continue
            if name not in self.converters:
                raise ApiError("there is no such field; put it into `attributes`", kind="invalid", field=str(name))
            try:
                converted[name] = self.converters[name](value)
            except ValueError as error:
                raise ApiError(str(error), kind="invalid", field=name) from None
        attributes = converted.get("attributes") or {}
        if self.is_update:
            return converted | {"attributes": attributes}
        return without_none(converted) | {"attributes": without_none(attributes)}


_ITEM_CONVERTERS: dict[str, Callable[[object], Any]] = {
    "item_id": to_id,
    "title": _to_prose,
    "categories": _to_categories,
    "description": _to_prose,
    "published": to_milliseconds,
    "available_from": to_milliseconds,
    "expires_at": to_milliseconds,
    "attributes": to_json_object,
}
_IGNORED_ITEM_FIELDS = ("is_taken_down", "events")

ITEMS = EntityFormat(PUT_ITEMS_ROUTE, "item_id", _ITEM_CONVERTERS, _IGNORED_ITEM_FIELDS)
ITEM_UPDATES = EntityFormat(
    UPDATE_ITEMS_ROUTE, "item_id", _ITEM_CONVERTERS | {"store_code": to_id}, _IGNORED_ITEM_FIELDS, is_update=True
)
USERS = EntityFormat(
    PUT_USERS_ROUTE,
    "user_id",
    {"user_id": to_id, "attributes": to_json_object},
    ("consent", "blocks", "events", "merged_into", "merged", "last_erased_ms", "opt_out_periods"),
)


def batch_entities(
    entity_format: EntityFormat, rows: FrameReader | Iterable[Mapping[str, Any]], warnings: Counter[str]
) -> Iterator[Batch]:
    """Splits the items or users of one call into batches, and adds what it leaves out to `warnings`."""
    remaining_records = _read_records(entity_format, rows) if isinstance(rows, FrameReader) else iter(rows)
    first_row = 0
    while chunk := list(islice(remaining_records, _BATCH_SIZE)):
        records: list[dict[str, Any] | None] = []
        errors = {}
        for offset, record in enumerate(chunk):
            try:
                records.append(entity_format.convert(record))
            except ApiError as error:
                records.append(None)
                errors[offset] = error
                continue
            for name in entity_format.ignored_fields:
                if name in record:
                    warnings[f"{name!r} was not sent, because this call does not change that field"] += 1
        yield Batch(entity_format.route, records, range(first_row, first_row + len(chunk)), errors)
        first_row += len(chunk)


def _read_records(entity_format: EntityFormat, frame: FrameReader) -> Iterator[Mapping[str, Any]]:
    """Returns the rows of a frame as dictionaries. Each column that is not a field becomes an attribute."""
    names = frame.names
    id_field = entity_format.id_field
    if id_field not in names and frame.row_count > 0:
        raise ValueError(f"no column is named {id_field}; choose one of {names} with columns={{{id_field!r}: ...}}")
    frame.widen_floats()
    field_names = [name for name in names if name in entity_format.converters or name in entity_format.ignored_fields]
    attribute_names = {name: name.removeprefix(_ATTRIBUTE_PREFIX) for name in names if name not in field_names}

    for first_row in range(0, frame.row_count, _BATCH_SIZE):
        rows = slice(first_row, first_row + _BATCH_SIZE)
        for cells in zip(*(frame.cells(name, rows) for name in names), strict=True):
            row = dict(zip(names, cells, strict=True))
            record = {name: row[name] for name in field_names}
            given_attributes = to_builtin(record.get("attributes"))
            # A cell of the column `attributes` that is not a dictionary stays, and gets its row rejected.
            if given_attributes is None or isinstance(given_attributes, Mapping):
                column_attributes = {attribute: row[name] for name, attribute in attribute_names.items()}
                record["attributes"] = {**(given_attributes or {}), **column_attributes}
            yield record
