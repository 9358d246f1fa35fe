"""Reads vectors from arrays, frames and fitted models, and splits them into requests. It is imported on first use."""

from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Any

import numpy
from numpy.typing import NDArray

from . import types
from ._frames import is_frame_of
from ._values import Id, to_id
from ._vectors import Vectors

_MAX_MAGNITUDE = 1e9
_ROWS_PER_SLICE = 4_096
# Even with the longest numbers and ids, the JSON of such a batch fits into a request.
_MAX_USER_BATCH_VALUES = 100_000
_MAX_USER_BATCH_ROWS = 2_000


@dataclass(frozen=True)
class VectorTable:
    """A matrix with an id for each row. It is read in slices, so that a memory map is never copied whole."""

    ids: list[str]
    values: NDArray[Any]

    @property
    def dim(self) -> int:
        return int(self.values.shape[1])

    def item_chunks(self, upload: types.ModelUpload) -> Iterator[tuple[list[str], bytes]]:
        """Returns the ids and the data of each chunk of an upload."""
        max_row_bytes = 4 * self.dim + max(len(item_id.encode()) for item_id in self.ids)
        row_count = min(upload["max_chunk_rows"], upload["max_chunk_bytes"] // max_row_bytes)
        for ids, values in self.slices(max(row_count, 1)):
            yield ids, values.tobytes()

    def user_batches(self) -> Iterator[list[types.UserVector]]:
        for ids, values in self.slices(min(_MAX_USER_BATCH_ROWS, _MAX_USER_BATCH_VALUES // self.dim)):
            yield [{"user_id": user_id, "vector": row.tolist()} for user_id, row in zip(ids, values, strict=True)]

    def slices(self, row_count: int) -> Iterator[tuple[list[str], NDArray[numpy.float32]]]:
        for start in range(0, len(self.ids), row_count):
            rows = slice(start, start + row_count)
            yield self.ids[rows], self.values[rows].astype("<f4")


def read_vectors(
    items: Any, item_ids: Iterable[Id] | None, users: Any, user_ids: Iterable[Id] | None
) -> tuple[VectorTable, VectorTable | None]:
    """Checks the arguments of `import_vectors`, so that a mistake in the last row is found before the first is sent."""
    if hasattr(items, "item_factors"):
        if items.item_factors is None:
            raise ValueError("the model is not fitted")
        model = items.to_cpu() if hasattr(items, "to_cpu") else items
        # All columns count: BPR and LMF keep their biases in extra ones.
        items = model.item_factors
        if users is None and user_ids is not None:
            users = model.user_factors

    item_table = _read_table("item", items, item_ids)
    if users is None:
        if user_ids is not None:
            raise TypeError("user_ids needs the vectors of those users as `users`")
        return item_table, None
    user_table = _read_table("user", users, user_ids)
    if user_table.dim != item_table.dim:
        raise ValueError(f"the user vectors have {user_table.dim} numbers, but the item vectors {item_table.dim}")
    return item_table, user_table


def _read_table(kind: str, vectors: Any, ids: Iterable[Id] | None) -> VectorTable:
    own_ids, values = _split_ids_from_values(vectors, f"{kind}_id")
    if values.ndim != 2 or values.size == 0:
        raise ValueError(f"the {kind} vectors must be a dense matrix that is not empty; their shape is {values.shape}")
    if ids is None:
        ids = own_ids
    if ids is None:
        raise ValueError(f"give {kind}_ids, with an id for each row, or a frame with the column or index {kind}_id")
    if isinstance(ids, set | frozenset | dict | str):
        raise TypeError(f"{kind}_ids must list the ids in the order of the rows, and cannot be a {type(ids).__name__}")

    table = VectorTable([to_id(each) for each in ids], values)
    if len(table.ids) != len(values):
        raise ValueError(f"there are {len(table.ids):,} {kind} ids for {len(values):,} vectors")
    commonest_id, count = Counter(table.ids).most_common(1)[0]
    if count > 1:
        raise ValueError(f"the {kind} {commonest_id!r} has {count} vectors")
    for slice_ids, slice_values in table.slices(_ROWS_PER_SLICE):
        is_valid = numpy.all(numpy.abs(slice_values) <= _MAX_MAGNITUDE, axis=1)
        if not is_valid.all():
            invalid_id = slice_ids[is_valid.argmin()]
            raise ValueError(f"the vector of the {kind} {invalid_id!r} has NaN or a magnitude above {_MAX_MAGNITUDE:g}")
    return table


def _split_ids_from_values(vectors: Any, id_column: str) -> tuple[Iterable[Id] | None, NDArray[Any]]:
    if isinstance(vectors, Vectors):
        return vectors.ids, vectors.values
    is_pandas = is_frame_of("pandas", vectors)
    if not is_pandas and not is_frame_of("polars", vectors):
        return None, numpy.asarray(vectors)

    ids = None
    if id_column in vectors.columns:
        ids = vectors[id_column]
    elif is_pandas and vectors.index.name == id_column:
        ids = vectors.index
    if "vector" not in vectors.columns:
        return ids, vectors[[name for name in vectors.columns if name != id_column]].to_numpy()
    values = vectors["vector"].to_numpy()
    has_lists = values.ndim == 1 and len(values) > 0
    return ids, numpy.stack(values) if has_lists else values
