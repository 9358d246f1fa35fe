"""Lists of recommended items: the options of a request, and the result with its forms for people and for frames."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, TypedDict, overload

from . import types
from ._frames import DataFrame, add_attribute_columns, collect_columns
from ._tables import TabularResult
from ._values import Id, Time


class ListOptions(TypedDict, total=False):
    """The options of every list. `types.RecommendRequest` describes each. `None` is the same as leaving one out."""

    n: int | None
    scenario: str | None
    filter: str | None
    store: str | None
    exclude_ids: Iterable[Id] | None
    candidates: Iterable[Id] | Mapping[Any, float] | DataFrame | None
    candidate_scores: Iterable[float] | None
    personalization: float | None
    text: str | None
    values: types.ValuesRequest | None
    content_only: bool | None
    user_vector: Iterable[float] | None
    pending_events: Sequence[types.BasketEvent] | None
    boost: Sequence[types.Boost] | None
    boost_formula: str | None
    pins: Sequence[types.Pin] | None
    reserve: Sequence[types.Reserve] | None
    caps: Sequence[types.Cap] | None
    filters: Sequence[types.FilterRule] | None
    diversity: float | None
    exploration: float | None
    serendipity: float | None
    trials: float | None
    exclude_own: str | None
    include_seen: bool | None
    backfill: bool | None
    shown: bool | None
    window: str | None
    context: Mapping[str, Any] | None
    at: Time | None
    session_id: Id | None
    cursor: str | None
    explain: bool | None
    features: bool | None
    profile: bool | None
    deadline_ms: int | None
    session: str | None


class OnboardingOptions(TypedDict, total=False):
    """Those of the `ListOptions` that apply to the questions for a new user."""

    n: int | None
    scenario: str | None
    filter: str | None
    store: str | None
    exclude_ids: Iterable[Id] | None
    boost_formula: str | None
    diversity: float | None
    exploration: float | None
    serendipity: float | None
    backfill: bool | None
    shown: bool | None
    content_only: bool | None
    cursor: str | None
    explain: bool | None
    deadline_ms: int | None


@dataclass(frozen=True)
class ArmAssignment:
    """The `name` of the experiment in which a list takes part, and the `arm` of its user."""

    name: str
    arm: str


@dataclass(frozen=True)
class Recommendation:
    """One item of a list.

    Attributes:
        id: The item's id.
        position: Its place in this page of the list, counted from 1.
        score: Comparable only within one list.
        source: Where it came from, such as `model` or `popular`.
        title, categories, attributes: Its metadata. They are empty if it has none, or if its shard was too slow.
        reasons: With `explain=True`, the items of the user's history that contributed most.
        probability: With `exploration`, the probability of this item in this position.
        main_reason: With `explain=True`, why the item is in the list. Its `text` can be shown as it is.
        formula_factor: With `explain=True`, the factor that `boost_formula` gave the item.
        features: With `features=True`, the values of the ranker's features by name.
        progress: In a list of the user's own items, the share of it that they have reached, if that is known.
    """

    id: str
    position: int
    score: float
    source: str
    title: str | None
    categories: Sequence[str]
    attributes: Mapping[str, Any]
    reasons: Sequence[types.Reason]
    probability: float | None
    main_reason: types.MainReason | None = None
    formula_factor: float | None = None
    features: Mapping[str, float] = field(default_factory=dict)
    progress: float | None = None


def _to_recommendation(position: int, entry: types.RecommendedItem) -> Recommendation:
    metadata = entry.get("item") or {}
    return Recommendation(
        id=entry["id"],
        position=position,
        score=entry["score"],
        source=entry["source"],
        title=metadata.get("title"),
        categories=metadata.get("categories", []),
        attributes=metadata.get("attributes", {}),
        reasons=entry["reasons"],
        probability=entry.get("probability"),
        main_reason=entry.get("main_reason"),
        formula_factor=entry.get("formula_factor"),
        features={feature["name"]: feature["value"] for feature in entry.get("features") or []},
        progress=entry.get("progress"),
    )


class Recommendations(Sequence[Recommendation], TabularResult):
    """A list of items, best first. It prints as a table, in a terminal and in a notebook.

    Its frame has a row for each item, with `position`, `item_id`, `score`, `source`, its metadata and attributes.

    Attributes:
        response: The whole response of the HTTP API.
    """

    def __init__(self, response: types.RecommendResponse) -> None:
        self.response = response
        self._items = [_to_recommendation(position, entry) for position, entry in enumerate(response["items"], 1)]

    @property
    def ids(self) -> list[str]:
        """The ids of the items."""
        return [item.id for item in self._items]

    @property
    def recommendation_id(self) -> str:
        """The id of this list. Pass it to `track` with the events that result from it."""
        return self.response["recommendation_id"]

    @property
    def values(self) -> dict[str, list[Recommendation]]:
        """With the option `values`: each value, best first, with the items of its row."""
        by_id = {item.id: item for item in self._items}
        entries = self.response.get("values", [])
        return {entry["value"]: [by_id[item_id] for item_id in entry["item_ids"]] for entry in entries}

    @property
    def source_item(self) -> types.Item | None:
        """For `because_you_viewed`: the item of the user's history to which the others are similar."""
        return self.response.get("source_item")

    @property
    def cursor(self) -> str | None:
        """The option `cursor` for the next page, or `None` on the last one."""
        return self.response.get("cursor")

    @property
    def session(self) -> str:
        """A token for the option `session` of another client, whose list is then at least as fresh as this one."""
        return self.response["session"]

    @property
    def model_version(self) -> int:
        """The model that ranked the items, or 0 if none is live."""
        return self.response["model"]["version"]

    @property
    def experiment(self) -> ArmAssignment | None:
        """The experiment and the arm that served the list, or `None` if it takes part in no experiment."""
        experiment = self.response.get("experiment")
        return ArmAssignment(experiment["name"], experiment["arm"]) if experiment else None

    @property
    def is_degraded(self) -> bool:
        """Whether a shard was missing or stale. `response["coverage"]` has the details."""
        return bool(self.response["coverage"]["degraded"])

    @property
    def warnings(self) -> Sequence[str]:
        """The parts of the request that had no effect, and the reason for a short list."""
        return self.response["warnings"]

    @overload
    def __getitem__(self, index: int) -> Recommendation: ...

    @overload
    def __getitem__(self, index: slice) -> list[Recommendation]: ...

    def __getitem__(self, index: int | slice) -> Recommendation | list[Recommendation]:
        return self._items[index]

    def __iter__(self) -> Iterator[Recommendation]:
        return iter(self._items)

    def __len__(self) -> int:
        return len(self._items)

    def _frame_columns(self) -> dict[str, list[Any]]:
        columns: dict[str, list[Any]] = {
            "position": [item.position for item in self],
            "item_id": self.ids,
            "score": [item.score for item in self],
            "source": [item.source for item in self],
            "title": [item.title for item in self],
            "categories": [item.categories for item in self],
        }
        if any(item.probability is not None for item in self):
            columns["probability"] = [item.probability for item in self]
        if any(item.reasons for item in self):
            columns["reasons"] = [[reason["item_id"] for reason in item.reasons] for item in self]
        if any(item.main_reason for item in self):
            columns["main_reason"] = [item.main_reason["text"] if item.main_reason else None for item in self]
        if any(item.formula_factor is not None for item in self):
            columns["formula_factor"] = [item.formula_factor for item in self]
        columns |= collect_columns([item.features for item in self])
        add_attribute_columns(columns, [item.attributes for item in self])
        return columns

    def _table_rows(self) -> list[tuple[str, ...]]:
        """Returns the header and the rows of the printed table, without the columns that are empty."""
        columns = [
            ["#", *(str(item.position) for item in self)],
            ["item", *self.ids],
            ["title", *(item.title or "" for item in self)],
            ["categories", *(", ".join(item.categories) for item in self)],
            ["score", *(f"{item.score:.4f}" for item in self)],
            ["source", *(item.source for item in self)],
            ["reason", *(item.main_reason["text"] if item.main_reason else "" for item in self)],
        ]
        return list(zip(*(column for column in columns if any(column[1:])), strict=True))

    def _footer_lines(self) -> list[str]:
        count = "1 item" if len(self) == 1 else f"{len(self)} items"
        model = f"model version {self.model_version}" if self.model_version else "no live model"
        lines = [f"{count}, {model}"]
        if self.experiment:
            lines.append(f"arm {self.experiment.arm} of experiment {self.experiment.name}")
        lines += [f"degraded: {each['kind']} in {each['shard']}" for each in self.response["coverage"]["degraded"]]
        return lines + [f"warning: {warning}" for warning in self.warnings]
