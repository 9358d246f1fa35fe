"""Training jobs, the models that they produce, and the evaluations of those models."""

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any

from . import types
from ._tables import TabularResult

# Matches `ndcg@20` and `recall@20.users.5-19`, but not the ends of an interval or the size of a group.
_RANKING_METRIC = re.compile(r"(?!users@)(?P<metric>[a-z_]+)@(?P<k>\d+)(\.(?P<group>(users|items)\..+))?")


class _ResponseFields(Mapping[str, Any]):
    """Gives access by key to the fields of a response, for code from 0.1.0, where jobs and models were dictionaries."""

    response: Mapping[str, Any]

    def __getitem__(self, name: str) -> Any:
        return self.response[name]

    def __iter__(self) -> Iterator[str]:
        return iter(self.response)

    def __len__(self) -> int:
        return len(self.response)


class Job(_ResponseFields):
    """A training job, as it was when it was read. `get_job` reads it again.

    Attributes:
        id, state, settings, created_at: Its number, its state, its settings, and the time at which it was queued.
        progress: The estimated share of its work that is done, from 0 to 1.
        activity: What it is doing or waiting for, in words, or `None` if that is unknown or it has finished.
        version: The model that it produced.
        error: The error of its last failed attempt.
        history: The loss and the seconds after each phase and epoch, for `to_pandas`. Only the latest ten jobs have it.
        response: The whole response of the HTTP API.
    """

    response: types.Job

    def __init__(self, response: types.Job) -> None:
        self.response = response
        self.id = response["id"]
        self.state: types.JobState = response["state"]
        self.settings = response["settings"]
        self.created_at = datetime.fromtimestamp(response["created_ms"] / 1000, UTC)
        self.version = response.get("version")
        self.error = response.get("error")
        self.history = response.get("progress_history", [])

        progress = response.get("progress")
        self.progress = progress["share"] if progress else 0.0
        if self.state == "succeeded":
            self.progress = 1.0
        self.activity = None if self.is_finished else _describe_activity(response)

    @property
    def is_finished(self) -> bool:
        """Whether the job has succeeded, has failed or was cancelled."""
        return self.state in ("succeeded", "failed", "cancelled")

    def __repr__(self) -> str:
        comparison = self.response.get("comparison")
        if comparison and (report := comparison.get("report")):
            return f"job {self.id} succeeded: {report['summary']}"
        if self.state == "succeeded":
            return f"job {self.id} succeeded: model version {self.version}"
        if self.state == "failed":
            return f"job {self.id} failed: {self.error}"
        if self.state == "cancelled":
            return f"job {self.id} was cancelled"
        summary = f"job {self.id} is {self.state}, {self.progress:.0%} done"
        return f"{summary}; {self.activity}" if self.activity else summary


def _describe_activity(job: types.Job) -> str | None:
    parts = []
    if (comparison := job.get("comparison")) and job["state"] == "running":
        parts.append(f"candidate {comparison['current'] + 1} of {len(comparison['candidates'])}")
    if progress := job.get("progress"):
        parts.append(f"step {progress['step']} of {progress['steps']}: {progress['activity']}")
    if waiting_reason := job.get("waiting_reason"):
        parts.append(waiting_reason)
    return "; ".join(parts) or None


@dataclass(frozen=True)
class BaselineComparison:
    """A model's headline figure beside that of a simple baseline, measured on the same users.

    Attributes:
        metric, value: What was measured, and the model's result.
        baseline, baseline_value: The baseline in words, and its result.
        users: The number of users on whom both were measured.
        gain: The model's value minus the baseline's.
        verdict: `better` or `worse` if the interval of `gain` excludes zero, and otherwise `undecided`.
        text: The comparison in one sentence, as the command line and the console show it.
        margin: The half-width of the 95 % confidence interval of `gain`, or `None` if there are too few users.
        is_replayed: Whether the lists were judged as they would have been served, as those of the default model are.
            Such a value cannot be compared with one that is not.
    """

    metric: str
    value: float
    baseline: str
    baseline_value: float
    users: int
    gain: float
    verdict: types.BaselineVerdict
    text: str
    margin: float | None
    is_replayed: bool

    def __str__(self) -> str:
        return self.text


def _read_headline(quality: types.ModelQuality, headline: types.ModelHeadline) -> BaselineComparison:
    return BaselineComparison(
        metric=quality["metric"],
        value=quality["value"],
        baseline=headline["baseline"]["description"],
        baseline_value=headline["baseline"]["value"],
        users=quality.get("users") or 0,
        gain=headline["gain"],
        verdict=headline["verdict"],
        text=headline["text"],
        margin=headline.get("margin"),
        is_replayed=headline["is_replayed"],
    )


class Evaluation(TabularResult):
    """The quality of a model on events that were held out from its training.

    Its table and its frame measure a ranking of all items that are new to a user, which every algorithm reports. The
    frame has the columns `version`, `algorithm`, `metric`, `k`, `group`, `users` and `value`, and the ends `low` and
    `high` of the 95 % interval if there is one. A group is `all`, or the users or the held-out items with some number
    of likes, such as `users.5-19`.

    Attributes:
        version, algorithm: The model.
        headline: Its comparison with a simple baseline, or `None` if none was measured or the node runs 0.1.0.
        metrics: Every figure by its name. See "What is measured" in Docent's reference.
        warnings: What a reader of the figures should know.
    """

    def __init__(self, model: types.Model, quality: types.ModelQuality) -> None:
        self.version = model["version"]
        self.algorithm = str(model["settings"].get("algorithm"))
        self.metrics = model["metrics"]
        headline = quality.get("headline")
        self.headline = _read_headline(quality, headline) if headline else None
        self.warnings = headline["warnings"] if headline else []

    def _ranking_metrics(self) -> list[re.Match[str]]:
        return [match for name in self.metrics if (match := _RANKING_METRIC.fullmatch(name))]

    def _user_count(self, name: re.Match[str]) -> int | None:
        count = self.metrics.get(f"users@{name['k']}.{name['group']}" if name["group"] else "popularity.users")
        return None if count is None else int(count)

    def _frame_columns(self) -> dict[str, list[Any]]:
        names = self._ranking_metrics()
        return {
            "version": [self.version] * len(names),
            "algorithm": [self.algorithm] * len(names),
            "metric": [name["metric"] for name in names],
            "k": [int(name["k"]) for name in names],
            "group": [name["group"] or "all" for name in names],
            "users": [self._user_count(name) for name in names],
            "value": [self.metrics[name.string] for name in names],
            "low": [self.metrics.get(f"{name.string}.low") for name in names],
            "high": [self.metrics.get(f"{name.string}.high") for name in names],
        }

    def _format_metric(self, name: str) -> str:
        if name not in self.metrics:
            return ""
        if f"{name}.low" not in self.metrics:
            return f"{self.metrics[name]:.4f}"
        return f"{self.metrics[name]:.4f} ({self.metrics[f'{name}.low']:.4f} to {self.metrics[f'{name}.high']:.4f})"

    def _table_rows(self) -> list[tuple[str, ...]]:
        names = self._ranking_metrics()
        cutoffs = sorted({int(name["k"]) for name in names})
        rows: list[tuple[str, ...]] = [("on items new to the user", *(f"@{k} (95 % interval)" for k in cutoffs))]
        for metric in sorted({name["metric"] for name in names}):
            rows.append((metric, *(self._format_metric(f"{metric}@{k}") for k in cutoffs)))
        return rows

    def _footer_lines(self) -> list[str]:
        lines = [f"version {self.version} ({self.algorithm}): {self.headline or 'the cluster reports no comparison'}"]
        if self.headline and self.headline.is_replayed:
            lines.append("That figure comes from replayed requests. To compare with other algorithms, use the table.")
        return lines + [f"warning: {warning}" for warning in self.warnings]


class Model(_ResponseFields):
    """A model version, as it was when it was read.

    Attributes:
        version, state, algorithm, settings, created_at: Its number, its state, and how and when it was trained.
        job_id: The job that produced it.
        evaluation: Its quality, or `None` if no events were held out.
        held_back: Why it was not activated automatically.
        error: Why it failed.
        response: The whole response of the HTTP API.
    """

    response: types.Model

    def __init__(self, response: types.Model) -> None:
        self.response = response
        self.version = response["version"]
        self.state: types.ModelState = response["state"]
        self.settings = response["settings"]
        self.algorithm = str(self.settings.get("algorithm"))
        self.created_at = datetime.fromtimestamp(response["created_ms"] / 1000, UTC)
        self.job_id = response["job"]
        self.held_back = response.get("held_back")
        self.error = response.get("error")
        quality = response.get("quality")
        self.evaluation = Evaluation(response, quality) if quality else None

    def __repr__(self) -> str:
        lines = [f"version {self.version} ({self.algorithm}): {self.state}"]
        if self.evaluation and self.evaluation.headline:
            lines.append(str(self.evaluation.headline))
            lines += [f"warning: {warning}" for warning in self.evaluation.warnings]
        if self.held_back and self.state == "staged":
            lines.append(f"held back: {self.held_back}")
        if self.error:
            lines.append(f"error: {self.error}")
        return "\n".join(lines)
