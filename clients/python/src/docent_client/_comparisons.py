"""The candidates of an offline comparison, and its report."""

from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Any

from . import types
from ._tables import TabularResult
from ._values import to_json

_CANDIDATE_FIELDS = frozenset(types.ComparisonCandidate.__annotations__)
_FIGURE_COLUMNS = ("list", "likes", "candidate", "users", "ndcg", "difference", "margin")


def to_candidate(given: int | Mapping[str, Any]) -> dict[str, Any]:
    """Converts a version's number or a mapping. Keys that are no fields of a candidate are its settings."""
    fields = to_json(given)
    if isinstance(fields, int) and not isinstance(fields, bool):
        return {"version": fields}
    if not isinstance(fields, dict):
        raise TypeError(f"a candidate is the number of a version or a dictionary, not {type(given).__name__}")
    candidate = {name: value for name, value in fields.items() if name in _CANDIDATE_FIELDS}
    settings = {name: value for name, value in fields.items() if name not in _CANDIDATE_FIELDS}
    if settings:
        candidate["settings"] = candidate.get("settings", {}) | settings
    return candidate


class Comparison(TabularResult):
    """How some candidates did on the same held-out events.

    Its frame has a row for each `list`, kind of `likes` (discoveries or repeats) and `candidate`, with the number of
    `users`, their mean `ndcg` at 20, its `difference` from the first candidate's, and the `margin` of that difference.

    Attributes:
        job_id: The job, for `compared_users`.
        winner: The name of the candidate that is better than every other one, or `None`.
        verdicts: For each candidate after the first, whether it is `better`, `worse`, `mixed` or `undecided`.
        summary: The verdicts and the winner in one sentence.
        cut: The time from which events were held out, or `None` for data without times.
        candidates, figures: The candidates with their defaults filled in, and the rows of the frame.
        warnings: What a reader of the figures should know.
    """

    def __init__(self, job_id: int, comparison: types.Comparison, report: types.ComparisonReport) -> None:
        self.job_id = job_id
        self.winner = report.get("winner")
        self.verdicts = report["verdicts"]
        self.summary = report["summary"]
        cut_ms = report.get("cut_ms")
        self.cut = None if cut_ms is None else datetime.fromtimestamp(cut_ms / 1000, UTC)
        self.candidates = comparison["candidates"]
        self.figures = report["figures"]
        self.warnings = report["warnings"]

    def _frame_columns(self) -> dict[str, list[Any]]:
        return {name: [figure.get(name) for figure in self.figures] for name in _FIGURE_COLUMNS}

    def _table_rows(self) -> list[tuple[str, ...]]:
        rows: list[tuple[str, ...]] = [("list", "likes", "users", "candidate", "NDCG@20", "difference")]
        for figure in self.figures:
            kind = (figure["list"], figure["likes"], str(figure["users"]))
            rows.append((*kind, figure["candidate"], f"{figure['ndcg']:.4f}", _format_difference(figure)))
        return rows

    def _footer_lines(self) -> list[str]:
        return [*(f"warning: {warning}" for warning in self.warnings), self.summary]


def _format_difference(figure: types.ComparisonFigure) -> str:
    difference = figure.get("difference")
    margin = figure.get("margin")
    if difference is None:
        return ""
    if margin is None:
        return f"{difference:+.4f}, too few users to tell"
    return f"{difference:+.4f} ±{margin:.4f}"
