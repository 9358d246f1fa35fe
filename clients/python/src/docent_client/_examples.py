"""The examples on which a job fitted its ranker."""

import base64
import importlib.util
import os
import sys
from typing import TYPE_CHECKING, Any

from . import types

if TYPE_CHECKING:
    import pandas
    import polars

# The columns that are equal in all rows of a group, with their fields in the HTTP API.
_GROUP_FIELDS = {"group": "group", "user_id": "user_id", "timestamp": "timestamp_ms", "split": "split", "kind": "kind"}
_COLUMN_TYPES = {
    "group": "int64",
    "user_id": "object",
    "item_id": "object",
    "timestamp": "datetime64[ms]",
    "split": "object",
    "kind": "object",
    "position": "int32",
    "label": "int32",
}


class RankerExamples:
    """A row for each candidate of each request, with the columns of `docent export examples`.

    These are `group`, `user_id`, `item_id`, `timestamp`, `split`, `kind`, `position`, `label`, and a 32-bit float for
    each feature. The rows of a group are adjacent, and groups ascend. Frames need NumPy.

    Attributes:
        job_id: The job that keeps the examples.
        features: The names of the columns that a ranker may use.
        omitted_groups: The number of groups left out because their users have opted out, or were erased or merged.
    """

    def __init__(self, job_id: int) -> None:
        self.job_id = job_id
        self.features: list[str] = []
        self.omitted_groups = 0
        self._cells: dict[str, list[Any]] = {name: [] for name in _COLUMN_TYPES}
        self._feature_bytes = bytearray()

    def add_page(self, page: types.ExamplePage) -> None:
        """Appends a response of the HTTP API."""
        self.features = page["feature_names"]
        self.omitted_groups += page["omitted_groups"]
        for group in page["groups"]:
            for column, field in _GROUP_FIELDS.items():
                self._cells[column] += [group.get(field)] * len(group["item_ids"])
            self._cells["item_id"] += map(sys.intern, group["item_ids"])
            self._cells["position"] += group["positions"]
            self._cells["label"] += group["labels"]
            self._feature_bytes += base64.b64decode(group["features"])

    def to_pandas(self) -> "pandas.DataFrame":
        """Returns a pandas frame."""
        import pandas

        frame = pandas.DataFrame(self._columns())
        frame["timestamp"] = frame["timestamp"].dt.tz_localize("UTC")
        return frame

    def to_polars(self) -> "polars.DataFrame":
        """Returns a polars frame."""
        import polars

        return polars.DataFrame(self._columns()).with_columns(polars.col("timestamp").dt.replace_time_zone("UTC"))

    def to_parquet(self, path: str | os.PathLike[str]) -> None:
        """Writes a Parquet file. It needs polars, or pandas with PyArrow."""
        if importlib.util.find_spec("polars"):
            self.to_polars().write_parquet(os.fspath(path))
        else:
            self.to_pandas().to_parquet(os.fspath(path))

    def _columns(self) -> dict[str, Any]:
        import numpy

        columns = {name: numpy.array(cells, dtype=_COLUMN_TYPES[name]) for name, cells in self._cells.items()}
        matrix = numpy.frombuffer(self._feature_bytes, dtype="<f4").reshape(len(self), len(self.features))
        return columns | dict(zip(self.features, matrix.T, strict=True))

    def __len__(self) -> int:
        return len(self._cells["label"])

    def __repr__(self) -> str:
        return f"{len(self):,} examples of job {self.job_id} with {len(self.features)} features"
