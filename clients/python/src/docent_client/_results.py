"""What lists have earned, and the options that select a part of it."""

from collections.abc import Mapping, Sequence
from datetime import date
from typing import Any, TypedDict

from . import types
from ._tables import TabularResult

_LABELS = ("day", "scenario", "list", "item_id")
_FIGURES = ("lists", "impressions", "clicks", "orders", "purchases", "revenue", "shop_orders", "shop_revenue")
_GOAL_FIGURES = ("goal", "site_goal")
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
    the rows are grouped by them. `goal` and `site_goal` are there if the schema has a goal.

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
        names = _LABELS + _FIGURES + (_GOAL_FIGURES if self.response.get("goal") else ())
        return {name: [row.get(name) for row in self.rows] for name in names}

    def _has_orders(self) -> bool:
        return bool(self.response.get("has_orders") or self.total["shop_orders"])

    def _table_rows(self) -> list[tuple[str, ...]]:
        headings: dict[str, str] = {name: name for name in _LABELS if any(row.get(name) for row in self.rows)}
        headings |= {name: name for name in ("lists", "impressions", "clicks")}
        if goal := self.response.get("goal"):
            headings["goal"] = goal
        if self._has_orders():
            headings |= {"orders": "orders", "revenue": "revenue"}
        rows = [tuple(_format_cell(row, name) for name in headings) for row in self.rows[:_MAX_PRINTED_ROWS]]
        return [tuple(headings.values()), *rows]

    def _footer_lines(self) -> list[str]:
        lines = []
        if len(self.rows) > _MAX_PRINTED_ROWS:
            lines.append(f"and {len(self.rows) - _MAX_PRINTED_ROWS:,} more in `rows`")
        period = f"{self.response['first_day']} to {self.response['last_day']}"
        outcomes = []
        if goal := self.response.get("goal"):
            outcomes.append(f"{_format_cell(self.total, 'goal')} of {_format_cell(self.total, 'site_goal')} {goal}")
        if self._has_orders():
            revenue = f"{self.total['revenue']:,.2f} of the shop's {self.total['shop_revenue']:,.2f}"
            currency = self.response.get("currency")
            outcomes.append(f"{revenue} {currency}" if currency else revenue)
        if outcomes:
            lines.append(f"{period}: {' and '.join(outcomes)} followed a click; only an experiment shows the gain")
        else:
            lines.append(f"{period}: {self.total['clicks']:,} clicks")
        return lines + [f"warning: {warning['message']}" for warning in self.warnings]


def _format_cell(row: Mapping[str, object], name: str) -> str:
    value = row.get(name)
    if value is None:
        return ""
    if name == "list" and row.get("is_fallback"):
        return f"{value} (fallback)"
    if isinstance(value, str):
        return value
    return f"{value:,.2f}" if name == "revenue" else f"{value:,}".removesuffix(".0")
