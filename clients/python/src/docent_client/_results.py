"""What lists have earned, and the options that select a part of it."""

from collections.abc import Mapping, Sequence
from datetime import date
from typing import Any, TypedDict

from . import types
from ._tables import TabularResult

_LABELS = ("day", "scenario", "list", "item_id")
_FIGURES = ("lists", "impressions", "clicks", "orders", "purchases", "revenue", "shop_orders", "shop_revenue")
_PRINTED_FIGURES = ("lists", "impressions", "clicks", "orders", "revenue")
_MAX_PRINTED_ROWS = 31


class ResultsOptions(TypedDict, total=False):
    """Which results to report.

    Attributes:
        by: Any of `scenario`, `item` and `day`. Default: `scenario`.
        first_day, last_day: Up to 366 days in UTC, inclusive, as dates or as `YYYY-MM-DD`. Default: the last 30 days.
        scenario: Counts only the lists of this scenario.
        item_id: Returns only the rows of this item.
        limit: The most rows, up to 20,000. Default: 1,000, and the maximum in CSV.
    """

    by: str | Sequence[str] | None
    first_day: date | str | None
    last_day: date | str | None
    scenario: str | None
    item_id: str | int | None
    limit: int | None


def to_results_parameters(options: ResultsOptions) -> dict[str, object]:
    """Returns the query parameters. Unknown options are passed on, so that the node rejects them."""
    parameters: dict[str, object] = dict(options)
    for option, parameter in [("first_day", "from"), ("last_day", "to")]:
        if (day := parameters.pop(option, None)) is not None:
            parameters[parameter] = day.strftime("%Y-%m-%d") if isinstance(day, date) else day
    groups = options.get("by")
    if groups is not None and not isinstance(groups, str):
        parameters["by"] = ",".join(groups)
    return parameters


class ResultsReport(TabularResult):
    """What lists have earned in a period, beside the whole shop.

    Its frame has the figures of `types.ResultRow` as columns. `day`, `scenario`, `list` and `item_id` are empty unless
    the rows are grouped by them.

    Attributes:
        total: The whole period. An order can count in several rows, so this is not their sum.
        rows: The rows, by day and then by descending revenue.
        attribution: What the figures count and what they cannot tell.
        warnings: What is missing, each with a `kind` and a `message`.
        response: The whole response of the HTTP API.
    """

    def __init__(self, response: types.ResultsReport) -> None:
        self.response = response
        self.total = response["total"]
        self.rows = response["rows"]
        self.attribution = response["attribution"]
        self.warnings = response["warnings"]

    def _frame_columns(self) -> dict[str, list[Any]]:
        return {name: [row.get(name) for row in self.rows] for name in _LABELS + _FIGURES}

    def _table_rows(self) -> list[tuple[str, ...]]:
        labels = [name for name in _LABELS if any(row.get(name) for row in self.rows)]
        header = (*labels, *_PRINTED_FIGURES)
        rows = [tuple(_format_cell(row, name) for name in header) for row in self.rows[:_MAX_PRINTED_ROWS]]
        return [header, *rows]

    def _footer_lines(self) -> list[str]:
        lines = []
        if len(self.rows) > _MAX_PRINTED_ROWS:
            lines.append(f"and {len(self.rows) - _MAX_PRINTED_ROWS:,} more in `rows`")
        period = f"{self.response['first_day']} to {self.response['last_day']}"
        revenue = f"{self.total['revenue']:,.2f} of the shop's {self.total['shop_revenue']:,.2f}"
        if currency := self.response.get("currency"):
            revenue += f" {currency}"
        lines.append(f"{period}: {revenue} followed a click; only an experiment shows the gain")
        return lines + [f"warning: {warning['message']}" for warning in self.warnings]


def _format_cell(row: Mapping[str, object], name: str) -> str:
    value = row.get(name)
    if value is None:
        return ""
    if name == "list" and row.get("is_fallback"):
        return f"{value} (fallback)"
    if isinstance(value, str):
        return value
    return f"{value:,.2f}" if name == "revenue" else f"{value:,}"
