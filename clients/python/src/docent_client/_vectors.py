"""The embeddings of a model's items or users."""

from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Literal, Protocol, TypeAlias

from ._frames import DataFrame

if TYPE_CHECKING:
    import numpy
    import pandas
    import polars
    from numpy.typing import ArrayLike, NDArray

Keyspace = Literal["items", "users"]
VectorSource: TypeAlias = "ArrayLike | DataFrame | Vectors"


class FactorModel(Protocol):
    """A fitted matrix factorisation, such as those of the library `implicit`."""

    item_factors: Any
    user_factors: Any


@dataclass(frozen=True, repr=False, eq=False)
class Vectors:
    """The item or user vectors of one model version.

    Attributes:
        keyspace: `items` or `users`.
        version: The model version.
        ids: The ids, in an arbitrary order.
        values: A matrix of 32-bit floats, with a row for each id and a column for each dimension.
    """

    keyspace: Keyspace
    version: int
    ids: list[str]
    values: "NDArray[numpy.float32]"

    @property
    def _id_column(self) -> str:
        return "item_id" if self.keyspace == "items" else "user_id"

    def to_pandas(self) -> "pandas.DataFrame":
        """Returns the matrix with the index `item_id` or `user_id`."""
        import pandas

        return pandas.DataFrame(self.values, index=pandas.Index(self.ids, name=self._id_column))

    def to_polars(self) -> "polars.DataFrame":
        """Returns the column `item_id` or `user_id`, and the array column `vector`."""
        import polars

        return polars.DataFrame({self._id_column: self.ids, "vector": self.values})

    def __len__(self) -> int:
        return len(self.ids)

    def __repr__(self) -> str:
        return f"vectors of the {self.keyspace} of model version {self.version}: {len(self):,} x {self.values.shape[1]}"
