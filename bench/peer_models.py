"""The models that peers.py compares with Docent, and the search for their settings.

The libraries fit the models. Scores are computed here from the fitted matrices, which is faster than one call for each
request, and lets recent events count more.
"""

import math
import warnings
from collections.abc import Callable
from dataclasses import dataclass
from statistics import mean
from typing import Any

import numpy as np
import pandas as pd
from implicit.cpu.als import AlternatingLeastSquares
from implicit.nearest_neighbours import BM25Recommender, CosineRecommender, TFIDFRecommender
from implicit.utils import ParameterWarning
from lenskit.als import BiasedMFScorer
from lenskit.basic import BiasModel
from lenskit.data import from_interactions_df
from lenskit.knn import EASEScorer
from lenskit.training import TrainingOptions
from peer_splits import MAX_DISLIKE_RATING, DataSplit, TrainingEvent, group_by_user
from scipy.sparse import csr_matrix

DAY_MS = 86_400_000
CASES_PER_BATCH = 500
# EASE inverts a dense matrix of all pairs of items, which takes cubic time.
MAX_EASE_ITEMS = 15_000
# Settings depend on each other, so they are searched a second time where fitting is cheap.
MAX_EVENTS_FOR_SECOND_PASS = 200_000
KNN_MODELS = {"cosine": CosineRecommender, "tf-idf": TFIDFRecommender, "bm25": BM25Recommender}

Settings = dict[str, Any]
# Takes the weighted histories of some cases and the range of these cases. Returns a score for each case and item.
Scorer = Callable[[csr_matrix, slice], np.ndarray]

# The kNN models of implicit warn about the format of a matrix that they have made themselves.
warnings.filterwarnings("ignore", "Method expects CSR input", ParameterWarning)


class PeerInput:
    """A split's events and requests as matrices with a column for each training item."""

    def __init__(self, split: DataSplit) -> None:
        self.split = split
        self.is_dated = split.events[0].time_ms is not None
        self.has_sessions = split.events[0].session is not None
        self.has_ratings = split.events[0].rating is not None
        self.events = pd.DataFrame(split.events)
        self.events["column"], self.items = pd.factorize(self.events["item"])
        self.events["age_days"] = -self.events.time_ms / DAY_MS if self.is_dated else 0
        self.events["is_like"] = [event.is_like for event in split.events]
        self.columns = {item: column for column, item in enumerate(self.items)}
        events_by_user = group_by_user(split.events)
        self.histories = [request_history(case.request, events_by_user) for case in split.cases]

    def known_columns(self, items: list[int] | list[str]) -> list[int]:
        return [self.columns[item] for item in map(int, items) if item in self.columns]

    def popularity(self, half_life_days: float) -> np.ndarray:
        weights = self.events.is_like * 0.5 ** (self.events.age_days / half_life_days)
        return np.bincount(self.events.column, weights)

    def training_matrix(self, settings: Settings) -> csr_matrix:
        """Returns a row for each user or session, with 1 for a liked item and a negative weight for a disliked one."""
        row_key = settings.get("rows", "user")
        events = self.events[self.events.age_days <= settings.get("window_days", math.inf)]
        events = events.drop_duplicates([row_key, "column"])
        values = events.is_like.astype(float)
        if self.has_ratings:
            values -= settings.get("dislike_weight", 0) * (events.rating <= MAX_DISLIKE_RATING)
        rows, row_ids = pd.factorize(events[row_key])
        matrix = csr_matrix((values, (rows, events.column)), shape=(len(row_ids), len(self.items)))
        matrix.eliminate_zeros()
        return matrix

    def history_matrix(self, settings: Settings) -> csr_matrix:
        """Returns a row for each case. Repeats add up, and each earlier time counts `history_decay` times the next."""
        entries = []
        for row, history in enumerate(self.histories):
            times = sorted({event.time_ms for event in history}, reverse=True)
            weights = {time: settings.get("history_decay", 1) ** age for age, time in enumerate(times)}
            for event in history:
                if event.item not in self.columns:
                    continue
                if event.is_like:
                    entries.append((row, self.columns[event.item], weights[event.time_ms]))
                elif event.rating <= MAX_DISLIKE_RATING and settings.get("dislike_weight"):
                    entries.append((row, self.columns[event.item], -settings["dislike_weight"]))
        rows, columns, values = zip(*entries)
        return csr_matrix((values, (rows, columns)), shape=(len(self.histories), len(self.items)), dtype=np.float32)

    def eligible_columns(self, case_index: int) -> np.ndarray:
        request = self.split.cases[case_index].request
        is_eligible = np.full(len(self.items), "candidates" not in request)
        is_eligible[self.known_columns(request.get("candidates", []))] = True
        is_eligible[self.known_columns(self.split.ignored_items)] = False
        if not request.get("include_seen"):
            is_eligible[self.known_columns([event.item for event in self.histories[case_index]])] = False
        return np.flatnonzero(is_eligible)

    def recommend(self, scorer: Scorer, settings: Settings) -> list[list[int]]:
        """Returns a list for each case. Recently popular items fill the places for which a model has no scores."""
        histories = self.history_matrix(settings)
        popularity = self.popularity(half_life_days=7)
        tie_breaker = 1e-9 * popularity / popularity.max()
        items = self.items.to_numpy()
        lists = []
        for start in range(0, len(self.histories), CASES_PER_BATCH):
            cases = slice(start, start + CASES_PER_BATCH)
            for case_index, scores in enumerate(scorer(histories[cases], cases), start):
                columns = self.eligible_columns(case_index)
                best = top_indices((scores + tie_breaker)[columns], self.split.list_length)
                lists.append(items[columns[best]].tolist())
        return lists


def request_history(request: dict[str, Any], events_by_user: dict[int, list[TrainingEvent]]) -> list[TrainingEvent]:
    """Returns the events of a request's user, basket or session."""
    if "user_id" in request:
        return events_by_user[int(request["user_id"])]
    if "item_ids" in request:
        return [TrainingEvent(0, int(item)) for item in request["item_ids"]]
    return [TrainingEvent(0, int(event["item_id"]), -age) for age, event in enumerate(reversed(request["events"]))]


def top_indices(scores: np.ndarray, count: int) -> np.ndarray:
    best = np.argpartition(-scores, min(count, len(scores)) - 1)[:count]
    return best[np.argsort(-scores[best])]


def constant_scorer(scores: np.ndarray) -> Scorer:
    return lambda histories, _: np.broadcast_to(scores, histories.shape)


def fit_popularity(data: PeerInput, settings: Settings) -> Scorer:
    return constant_scorer(data.popularity(settings["half_life_days"]))


def fit_ease(data: PeerInput, settings: Settings) -> Scorer:
    rows, columns = data.training_matrix(settings).nonzero()
    model = EASEScorer(regularization=settings["regularization"])
    model.train(from_interactions_df(pd.DataFrame({"user_id": rows, "item_id": columns})))
    model_columns = model.items.ids()
    weights = np.ascontiguousarray(model.weights)

    def score(histories: csr_matrix, _: slice) -> np.ndarray:
        scores = np.zeros(histories.shape, np.float32)
        scores[:, model_columns] = histories[:, model_columns] @ weights
        return scores

    return score


def fit_knn(data: PeerInput, settings: Settings) -> Scorer:
    model = KNN_MODELS[settings["weighting"]](K=settings["neighbours"], num_threads=1)
    model.fit(data.training_matrix(settings), show_progress=False)
    return lambda histories, _: (histories @ model.similarity).toarray()


def confidences(weights: csr_matrix, alpha: float) -> csr_matrix:
    """Returns 1 + alpha * weight (Hu, Koren and Volinsky, 2008). implicit reads a negative sign as a dislike."""
    return weights.sign() + alpha * weights


def fit_ials(data: PeerInput, settings: Settings) -> Scorer:
    model = AlternatingLeastSquares(
        settings["factors"], settings["regularization"], iterations=10, num_threads=1, random_state=1
    )
    model.fit(confidences(data.training_matrix(settings), settings["alpha"]), show_progress=False)

    def score(histories: csr_matrix, _: slice) -> np.ndarray:
        users = model.recalculate_user(range(histories.shape[0]), confidences(histories, settings["alpha"]))
        return users @ model.item_factors.T

    return score


def rating_frame(data: PeerInput) -> pd.DataFrame:
    events = data.events
    return pd.DataFrame({"user_id": events.user, "item_id": events["item"], "rating": events.rating.astype(float)})


def fit_mean_rating(data: PeerInput, settings: Settings) -> Scorer:
    model = BiasModel.learn(from_interactions_df(rating_frame(data)), settings["damping"])
    return constant_scorer(model.item_biases[model.items.numbers(data.items.to_numpy())])


def fit_biased_mf(data: PeerInput, settings: Settings) -> Scorer:
    model = BiasedMFScorer(**settings)
    model.train(from_interactions_df(rating_frame(data)), TrainingOptions(rng=1))
    users = model.users.numbers([int(case.request["user_id"]) for case in data.split.cases])
    items = model.items.numbers(data.items.to_numpy())
    scores = model.user_embeddings[users] @ model.item_embeddings[items].T + model.bias.item_biases[items]
    return lambda _, cases: scores[cases]


@dataclass
class SettingRange:
    """The ordered values of a setting. Unless it is exhaustive, a search walks from `start` only while it gains."""

    values: list[Any]
    start: Any
    is_exhaustive: bool = False


@dataclass
class PeerModel:
    name: str
    fit: Callable[[PeerInput, Settings], Scorer]
    # The settings are searched in this order.
    ranges: dict[str, SettingRange]


def input_ranges(data: PeerInput) -> dict[str, SettingRange]:
    """Returns the choices that a team has when it turns its events into a matrix."""
    ranges = {}
    if data.has_sessions and not data.events.session.equals(data.events.user):
        ranges["rows"] = SettingRange(["user", "session"], "user")
    if data.is_dated:
        ages = data.events.age_days
        # A window that drops hardly any events would end the search by chance.
        windows = [days for days in (7, 14, 30, 90, 365, 1_825) if 0 < (ages <= days).mean() < 0.8]
        ranges["history_decay"] = SettingRange([0.4, 0.7, 0.9, 0.98, 1], 0.9)
        ranges["window_days"] = SettingRange([*windows, math.inf], math.inf)
    return ranges


def applicable_peers(data: PeerInput) -> list[PeerModel]:
    inputs = input_ranges(data)
    half_lives = [1, 2, 4, 7, 14, 30, 90, 365, 1_825, math.inf] if data.is_dated else [math.inf]
    popularity = {"half_life_days": SettingRange(half_lives, math.inf, is_exhaustive=True)}
    knn = {
        "weighting": SettingRange(list(KNN_MODELS), "tf-idf"),
        "neighbours": SettingRange([2, 5, 20, 100, 500, 2_000], 100),
    }
    factor_counts = [count for count in (2, 4, 8, 16, 32, 64, 128, 256) if count <= max(2, len(data.items) / 4)]
    ials = {
        "regularization": SettingRange([0.1, 1, 10, 30, 100, 300, 1_000, 3_000], 30),
        "alpha": SettingRange([0.3, 1, 3, 10, 30, 100, 300], 10),
        "factors": SettingRange(factor_counts, factor_counts[len(factor_counts) // 2]),
    }
    if data.has_ratings:
        ials = {"dislike_weight": SettingRange([0, 0.3, 1, 3, 10], 1)} | ials
    peers = [
        PeerModel("recent popularity", fit_popularity, popularity),
        PeerModel("kNN (implicit)", fit_knn, inputs | knn),
        PeerModel("iALS (implicit)", fit_ials, inputs | ials),
    ]
    if len(data.items) <= MAX_EASE_ITEMS:
        ease = {"regularization": SettingRange([1, 10, 30, 100, 300, 1_000, 3_000, 10_000, 100_000], 300)}
        peers.append(PeerModel("EASE (LensKit)", fit_ease, inputs | ease))
    else:
        print(f"  EASE is left out, because there are more than {MAX_EASE_ITEMS} items")
    if data.has_ratings:
        bias = {"damping": SettingRange([0, 5, 25, 100], 5)}
        factors = {
            "regularization": SettingRange([0.02, 0.05, 0.1, 0.15, 0.2, 0.3, 0.5], 0.1),
            "embedding_size": SettingRange([2, 4, 8, 16, 32, 64], 16),
        }
        peers.append(PeerModel("mean rating (LensKit)", fit_mean_rating, bias))
        peers.append(PeerModel("biased MF (LensKit)", fit_biased_mf, factors | bias))
    return peers


class SettingSearch:
    """Coordinate ascent on the metric of a validation split."""

    def __init__(self, peer: PeerModel, validation: PeerInput, metric: str) -> None:
        self.peer = peer
        self.validation = validation
        self.metric = metric
        self.best_settings = {name: setting.start for name, setting in peer.ranges.items()}
        self.best_scorer = peer.fit(validation, self.best_settings)
        self.best_score = self.evaluate(self.best_scorer, self.best_settings)
        self.tried = [self.best_settings]

    def evaluate(self, scorer: Scorer, settings: Settings) -> float:
        return mean(self.validation.split.score(self.metric, self.validation.recommend(scorer, settings)))

    def try_value(self, name: str, value: object) -> bool:
        """Keeps the value and returns true if it improves on the best settings."""
        settings = self.best_settings | {name: value}
        if settings in self.tried:
            return False
        self.tried.append(settings)
        # The decay applies to requests, and so needs no new model.
        scorer = self.best_scorer if name == "history_decay" else self.peer.fit(self.validation, settings)
        score = self.evaluate(scorer, settings)
        if score <= self.best_score:
            return False
        self.best_settings = settings
        self.best_scorer = scorer
        self.best_score = score
        return True

    def search_range(self, name: str, setting: SettingRange) -> None:
        position = setting.values.index(self.best_settings[name])
        for direction in setting.values[position + 1 :], reversed(setting.values[:position]):
            for value in direction:
                has_gained = self.try_value(name, value)
                if not has_gained and not setting.is_exhaustive:
                    break

    def run(self) -> Settings:
        pass_count = 2 if len(self.validation.events) <= MAX_EVENTS_FOR_SECOND_PASS else 1
        for _ in range(pass_count):
            for name, setting in self.peer.ranges.items():
                self.search_range(name, setting)
        return self.best_settings
