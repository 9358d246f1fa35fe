"""The result of sending many events, items or users."""

from collections import Counter
from dataclasses import dataclass, field

from . import types
from ._errors import ApiError

_MAX_PRINTED_REJECTIONS = 10


@dataclass(frozen=True)
class RejectedRow:
    """A row that was not stored.

    Attributes:
        row: Its position in the frame or the iterable, counted from 0 as in `frame.iloc`, or its line in a file.
        error: The reason. Its `field` names the field at fault, if one is known.
    """

    row: int
    error: ApiError


@dataclass(repr=False)
class SendReport:
    """What happened to the rows of one call. Each row is counted once.

    Attributes:
        accepted: Rows that were stored.
        duplicate: Events that were already stored, perhaps by an attempt of this call whose response was lost.
        not_collected: Events of users who have opted out of collection.
        erased: Events from before the erasure of their user.
        expired: Events that are older than their type's retention period.
        rejected: The invalid rows, in order.
        warnings: What was assumed or left out, each with the number of rows that it concerns.
    """

    accepted: int = 0
    duplicate: int = 0
    not_collected: int = 0
    erased: int = 0
    expired: int = 0
    rejected: list[RejectedRow] = field(default_factory=list)
    warnings: Counter[str] = field(default_factory=Counter)

    def add(self, other: "SendReport") -> None:
        """Adds the rows of another report to this one."""
        self.accepted += other.accepted
        self.duplicate += other.duplicate
        self.not_collected += other.not_collected
        self.erased += other.erased
        self.expired += other.expired
        self.rejected += other.rejected
        self.warnings += other.warnings

    def __repr__(self) -> str:
        other_counts = {
            "duplicate": self.duplicate,
            "not collected": self.not_collected,
            "erased": self.erased,
            "expired": self.expired,
            "rejected": len(self.rejected),
        }
        totals = [f"{self.accepted:,} accepted"]
        totals += [f"{count:,} {outcome}" for outcome, count in other_counts.items() if count]
        lines = [", ".join(totals)]
        lines += [f"row {each.row}: {each.error}" for each in self.rejected[:_MAX_PRINTED_REJECTIONS]]
        if len(self.rejected) > _MAX_PRINTED_REJECTIONS:
            lines.append(f"and {len(self.rejected) - _MAX_PRINTED_REJECTIONS:,} more in `rejected`")
        if self.warnings:
            # The call has logged their texts, which a terminal or a notebook shows just above this report.
            count = "1 warning" if len(self.warnings) == 1 else f"{len(self.warnings)} warnings"
            lines.append(f"{count} in the log and in `warnings`")
        return "\n".join(lines)


@dataclass(repr=False)
class ImportReport(SendReport):
    """What happened to the rows of an import. `erased` also counts the rows of deleted items.

    Attributes:
        content: What the rows were read as: `events`, `orders`, `items`, `stock` or `users`.
        number: The number for `docent imports undo`. An import of users has none.
        notes: Which column became which field, and what else was inferred.
        orders: For orders, their number and revenue for each status and currency.
    """

    content: str | None = None
    number: int | None = None
    notes: list[str] = field(default_factory=list)
    orders: list[types.OrderSum] = field(default_factory=list)

    def __repr__(self) -> str:
        return "\n".join([f"{self.content}: {super().__repr__()}", *self.notes])
