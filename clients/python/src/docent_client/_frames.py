"""Reads and builds the data frames of pandas and polars. Neither library is imported unless the caller uses it."""

import sys
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Any, Protocol, TypeAlias

from . import types
from ._values import to_milliseconds

if TYPE_CHECKING:
    import pandas
    import polars

_TIME_FIELDS = ("timestamp", "published", "available_from", "expires_at")
# A column with one of these names would be taken for a field when the frame is sent.
_ITEM_AND_USER_FIELDS = frozenset(types.Item.__annotations__) | frozenset(types.User.__annotations__)
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


class DataFrame(Protocol):
    """A pandas or polars `DataFrame`, described without importing either."""

    @property
    def shape(self) -> tuple[int, int]: ...

    @property
    def columns(self) -> Any: ...


Rows: TypeAlias = DataFrame | Iterable[Mapping[str, Any]]
"""Events, items or users: a data frame, or dictionaries with the fields of the HTTP API."""

RowSelection: TypeAlias = slice | list[int]


class FrameReader(ABC):
    """Reads parts of a frame's columns as Python lists."""

    def __init__(self, columns: dict[str, Any], row_count: int) -> None:
        self._columns = columns
        self.row_count = row_count

    @property
    def names(self) -> list[str]:
        return list(self._columns)

    def rename(self, columns_by_field: Mapping[str, str]) -> None:
        """Gives columns the names of fields. A column that already has such a name is no longer read."""
        for field, column in columns_by_field.items():
            if column not in self._columns:
                raise ValueError(f"the frame has no column {column!r} for {field}; it has {self.names}")
        renamed = {field: self._columns[column] for field, column in columns_by_field.items()}
        others = {name: cells for name, cells in self._columns.items() if name not in columns_by_field.values()}
        self._columns = others | renamed

    @abstractmethod
    def cells(self, name: str, rows: RowSelection) -> list[Any]:
        """Returns cells. A missing one is `None` or NaN."""

    @abstractmethod
    def milliseconds(self, name: str, rows: RowSelection) -> list[int | None] | None:
        """Returns times in milliseconds since 1970, or `None` if the column's type is not a time or a date."""

    @abstractmethod
    def widen_floats(self) -> None:
        """Converts 32-bit floats through their shortest text, so that 9.99 does not become 9.989999771118164."""


class _PandasReader(FrameReader):
    def __init__(self, frame: "pandas.DataFrame") -> None:
        repeated_names = [name for name, count in Counter(map(str, frame.columns)).items() if count > 1]
        if repeated_names:
            raise ValueError(f"the frame has several columns named {repeated_names[0]!r}")
        # A named index, such as that of `set_index("item_id")`, counts as a column.
        index_names = [name for name in frame.index.names if isinstance(name, str)]
        columns = {name: frame.index.get_level_values(name).to_series() for name in index_names}
        super().__init__(columns | {str(name): column for name, column in frame.items()}, len(frame))

    def cells(self, name: str, rows: RowSelection) -> list[Any]:
        cells: list[Any] = self._columns[name].iloc[rows].astype(object).tolist()
        return cells

    def milliseconds(self, name: str, rows: RowSelection) -> list[int | None] | None:
        import numpy
        import pandas

        column = self._columns[name].iloc[rows]
        if column.dtype.kind != "M":
            return None
        times = pandas.DatetimeIndex(column)
        if times.tz is not None:
            times = times.tz_convert(None)
        cells: list[int | None] = times.to_numpy("datetime64[ms]").astype("int64").tolist()
        for offset in numpy.flatnonzero(times.isna()):
            cells[offset] = None
        return cells

    def widen_floats(self) -> None:
        for name, column in self._columns.items():
            if column.dtype.kind == "f" and column.dtype.itemsize < 8:
                self._columns[name] = column.astype("float32").astype(str).astype("float64")


class _PolarsReader(FrameReader):
    def __init__(self, frame: "polars.DataFrame") -> None:
        super().__init__(frame.to_dict(), frame.height)

    def cells(self, name: str, rows: RowSelection) -> list[Any]:
        cells: list[Any] = self._columns[name][rows].to_list()
        return cells

    def milliseconds(self, name: str, rows: RowSelection) -> list[int | None] | None:
        import polars

        column = self._columns[name][rows]
        if column.dtype not in (polars.Datetime, polars.Date):
            return None
        cells: list[int | None] = column.dt.epoch("ms").to_list()
        return cells

    def widen_floats(self) -> None:
        import polars

        for name, column in self._columns.items():
            if column.dtype == polars.Float32:
                self._columns[name] = column.cast(polars.String).cast(polars.Float64)
            elif column.dtype == polars.List(polars.Float32):
                self._columns[name] = column.cast(polars.List(polars.String)).cast(polars.List(polars.Float64))


def is_frame_of(library: str, data: object) -> bool:
    """Returns true for a `DataFrame` of `pandas` or `polars`, without importing that library."""
    module = sys.modules.get(library)
    return module is not None and isinstance(data, module.DataFrame)


def open_rows(rows: Rows, columns: Mapping[str, str] | None) -> FrameReader | Iterable[Mapping[str, Any]]:
    """Returns a reader for a frame, with `columns` renamed to their fields. Dictionaries are returned as they are."""
    data: Any = rows
    reader: FrameReader
    if is_frame_of("pandas", data):
        reader = _PandasReader(data)
    elif is_frame_of("polars", data):
        reader = _PolarsReader(data)
    elif isinstance(data, Mapping | str | bytes) or not isinstance(data, Iterable):
        raise TypeError(f"expected a pandas or polars DataFrame or a list of dictionaries, not {type(data).__name__}")
    elif columns:
        raise TypeError("`columns` applies only to a DataFrame")
    else:
        return data
    reader.rename(columns or {})
    return reader


def to_pandas(records: Iterable[Mapping[str, Any]]) -> "pandas.DataFrame":
    """Builds a pandas frame from events, items or users, such as those of `Client.list_items`.

    Each attribute becomes a column, and each key of a context the column `context.KEY`. Times are in UTC. The frame can
    be passed to `send_events`, `put_items` or `put_users`.
    """
    return build_pandas_frame(_to_columns(records))


def to_polars(records: Iterable[Mapping[str, Any]]) -> "polars.DataFrame":
    """Builds a polars frame, like `to_pandas`."""
    return build_polars_frame(_to_columns(records))


def build_pandas_frame(columns: Mapping[str, Sequence[Any]]) -> "pandas.DataFrame":
    import pandas

    return pandas.DataFrame(dict(columns))


def build_polars_frame(columns: Mapping[str, Sequence[Any]]) -> "polars.DataFrame":
    import polars

    # An attribute may be an integer in one row and a float or text in another.
    return polars.DataFrame(columns, strict=False)


def _to_columns(records: Iterable[Mapping[str, Any]]) -> dict[str, list[Any]]:
    """Turns records into columns, with `None` for the fields that a record lacks."""
    records = list(records)
    columns = collect_columns(records)
    attributes = columns.pop("attributes", [])
    contexts = columns.pop("context", [])
    for name in _TIME_FIELDS:
        if name in columns:
            columns[name] = [_to_datetime(cell) for cell in columns[name]]
    add_attribute_columns(columns, attributes)
    for name, cells in collect_columns(contexts).items():
        columns[f"context.{name}"] = cells
    return columns


def collect_columns(records: Sequence[Mapping[str, Any] | None]) -> dict[str, list[Any]]:
    """Returns a column for each key that any record has."""
    names = dict.fromkeys(name for record in records for name in record or ())
    return {name: [record.get(name) if record else None for record in records] for name in names}


def add_attribute_columns(columns: dict[str, list[Any]], attributes: Sequence[Mapping[str, Any] | None]) -> None:
    """Adds a column for each attribute. One whose name is taken becomes `attributes.NAME`."""
    for name, cells in collect_columns(attributes).items():
        is_taken = name in columns or name in _ITEM_AND_USER_FIELDS
        columns[f"attributes.{name}" if is_taken else name] = cells


def _to_datetime(cell: int | str | None) -> datetime | None:
    # A number in a response is always in milliseconds, whatever its magnitude.
    milliseconds = cell if isinstance(cell, int) else to_milliseconds(cell)
    return None if milliseconds is None else _EPOCH + timedelta(milliseconds=milliseconds)
