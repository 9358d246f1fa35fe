"""The options and the results of an A/B test."""

import math
from collections.abc import Sequence
from typing import Any, TypedDict, get_args

from . import types
from ._frames import collect_columns
from ._tables import TabularResult

_METRICS: tuple[types.ExperimentMetric, ...] = get_args(types.ExperimentMetric)


class ExperimentOptions(TypedDict, total=False):
    """The options of an experiment. `types.StartExperimentRequest` describes each."""

    metric: types.ExperimentMetric | None
    guardrail: types.ExperimentMetric | None
    scenario: str | None
    attribution_window: str | None
    purchase_types: Sequence[str] | None
    refund_types: Sequence[str] | None
    trust_browsers: bool | None


class Experiment(TabularResult):
    """An experiment with its results, as they were when they were read. It prints those of its deciding metric.

    Its frame has a row for each `arm` and `metric`, with `users`, `total` and `per_user`. `difference` is the arm's
    mean minus the control's, adjusted for what users did before they joined. `low` and `high` are the ends of its 95 %
    sequential interval, which holds however often you look. `lift`, `lift_low` and `lift_high` are relative to the
    control's mean. These six are NaN for the control, and while there are too few users for them.

    Attributes:
        name, state: Its name, and whether it is `running` or has `ended`.
        metric: The metric that decides.
        outcome: `winner`, `undecided`, or `invalid` if the arms do not have their planned shares of the users.
        winner: The name of the winning arm, which may be the control.
        verdict: The outcome in words.
        is_final: Whether the figures were counted after the end, and so will not change again.
        arms: The control, followed by the other arms.
        warnings: What a reader of the figures should know.
        response: The whole response of the HTTP API, which also has the `history` of the differences.
    """

    def __init__(self, response: types.Experiment) -> None:
        self.response = response
        self.name = response["name"]
        self.state: types.ExperimentPhase = response["state"]
        self.metric: types.ExperimentMetric = response["metric"]
        self.outcome: types.ExperimentOutcome = response["verdict"]["outcome"]
        self.winner = response["verdict"].get("winner")
        self.verdict = response["verdict"]["message"]
        self.is_final = response["is_final"]
        self.arms = response["arms"]
        self.warnings = response["warnings"]

    def _frame_columns(self) -> dict[str, list[Any]]:
        results = [(arm, metric, arm.get(metric)) for metric in _METRICS for arm in self.arms]
        # Only an experiment of a site with a goal has that metric.
        return collect_columns([_to_row(arm, metric, result) for arm, metric, result in results if result])

    def _table_rows(self) -> list[tuple[str, ...]]:
        metric_name = self.response.get("goal") if self.metric == "goal" else self.metric
        rows: list[tuple[str, ...]] = [("arm", "users", f"{metric_name} per user", "difference (95 % interval)")]
        for arm in self.arms:
            name = f"{arm['name']} (stopped)" if arm.get("stopped_ms") else arm["name"]
            if result := arm.get(self.metric):
                difference = _format_difference(result.get("comparison"))
                rows.append((name, f"{arm['users']:,}", f"{result['per_user']:.4f}", difference))
        return rows

    def _footer_lines(self) -> list[str]:
        lines = [f"experiment {self.name} ({self.state}): {self.verdict}"]
        return lines + [f"warning: {warning}" for warning in self.warnings]


def _to_row(arm: types.ExperimentArm, metric: types.ExperimentMetric, result: types.ArmMetric) -> dict[str, Any]:
    row: dict[str, Any] = {
        "arm": arm["name"],
        "metric": metric,
        "users": arm["users"],
        "total": result["total"],
        "per_user": result["per_user"],
    }
    # Unlike `None`, NaN keeps a column numeric while no arm has a value for it.
    row |= dict.fromkeys(["difference", "low", "high", "lift", "lift_low", "lift_high"], math.nan)
    if comparison := result.get("comparison"):
        row["difference"] = comparison["difference"]
        if interval := comparison.get("interval"):
            row |= {"low": interval["low"], "high": interval["high"]}
        if (lift := comparison.get("lift")) is not None:
            row["lift"] = lift
        if interval := comparison.get("lift_interval"):
            row |= {"lift_low": interval["low"], "lift_high": interval["high"]}
    return row


def _format_difference(comparison: types.ArmComparison | None) -> str:
    if comparison is None:
        return ""
    interval = comparison.get("interval")
    ends = f"{interval['low']:+.4f} to {interval['high']:+.4f}" if interval else "too little data"
    return f"{comparison['difference']:+.4f} ({ends})"
