"""Takes the file and the scores of sample rows from a model of LightGBM or XGBoost. It is imported on first use."""

import sys
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

import numpy
from numpy.typing import NDArray

from . import types
from ._frames import is_frame_of

_MAX_SAMPLE_ROWS = 10_000
# The JSON of this many numbers fits into a request.
_MAX_SAMPLE_VALUES = 250_000


@dataclass(frozen=True)
class RankerFile:
    """A model in the format of its library, with rows on which the cluster must get the library's raw scores."""

    library: str
    content: bytes
    samples: types.RankerSamples

    def chunks(self, upload: types.ModelUpload) -> Iterator[tuple[list[str], bytes]]:
        """Returns the ids, of which a ranker has none, and the data of each chunk of an upload."""
        size = upload["max_chunk_bytes"]
        for start in range(0, len(self.content), size):
            yield [], self.content[start : start + size]


def read_ranker(model: Any, frame: Any) -> RankerFile:
    """Reads an estimator or a booster. Whoever has one has imported its library, so this imports neither."""
    if not is_frame_of("pandas", frame) and not is_frame_of("polars", frame):
        raise TypeError(f"the samples must be a pandas or polars DataFrame, not {type(frame).__name__}")
    lightgbm = sys.modules.get("lightgbm")
    if lightgbm and isinstance(model, lightgbm.Booster | lightgbm.LGBMModel):
        return _read_lightgbm(lightgbm, model, frame)
    xgboost = sys.modules.get("xgboost")
    if xgboost and isinstance(model, xgboost.Booster | xgboost.XGBModel):
        return _read_xgboost(xgboost, model, frame)
    raise TypeError(f"expected an estimator or a Booster of LightGBM or XGBoost, not {type(model).__name__}")


def _read_lightgbm(lightgbm: Any, model: Any, frame: Any) -> RankerFile:
    booster = model if isinstance(model, lightgbm.Booster) else model.booster_
    features = booster.feature_name()
    rows = _sample_rows(frame, features)
    # After early stopping, both the scores and the file end at the best round.
    samples = _to_samples(features, rows, booster.predict(rows, raw_score=True))
    return RankerFile(f"LightGBM {lightgbm.__version__}", booster.model_to_string().encode(), samples)


def _read_xgboost(xgboost: Any, model: Any, frame: Any) -> RankerFile:
    booster = model
    if isinstance(model, xgboost.XGBModel):
        if model.missing is not None and not numpy.isnan(model.missing):
            raise ValueError(f"XGBoost's file does not record missing={model.missing}; fit the model without it")
        booster = model.get_booster()
    features = booster.feature_names or []
    rows = _sample_rows(frame, features)
    matrix = xgboost.DMatrix(rows, feature_names=features, feature_types=booster.feature_types, enable_categorical=True)
    # After early stopping a booster keeps the later rounds, which neither an estimator nor the cluster uses.
    best_iteration = booster.attr("best_iteration")
    rounds = {} if best_iteration is None else {"iteration_range": (0, int(best_iteration) + 1)}
    samples = _to_samples(features, rows, booster.predict(matrix, output_margin=True, **rounds))
    return RankerFile(f"XGBoost {xgboost.__version__}", bytes(booster.save_raw("ubj")), samples)


def _sample_rows(frame: Any, features: list[str]) -> NDArray[numpy.float32]:
    """Returns rows from all over the frame, as 32-bit floats, which the cluster's features are."""
    if not features or features[0] == "Column_0":
        raise ValueError("the model has no feature names; fit it on a frame with the columns of export_examples")
    if absent := [name for name in features if name not in frame.columns]:
        raise ValueError(f"the samples lack features of the model: {', '.join(absent)}")
    if len(frame) == 0:
        raise ValueError("the samples have no rows")
    row_count = min(len(frame), _MAX_SAMPLE_ROWS, _MAX_SAMPLE_VALUES // len(features))
    positions = numpy.arange(row_count) * len(frame) // row_count
    if is_frame_of("pandas", frame):
        values = frame.iloc[positions][features].to_numpy(dtype="float32", na_value=numpy.nan)
    else:
        values = frame[positions][features].to_numpy()
    rows = numpy.asarray(values, dtype=numpy.float32)
    if numpy.isinf(rows).any():
        raise ValueError("the samples have an infinite value")
    return rows


def _to_samples(features: list[str], rows: NDArray[numpy.float32], scores: NDArray[Any]) -> types.RankerSamples:
    if scores.ndim != 1:
        raise ValueError("a ranker gives one score for a row, but this model has several classes or targets")
    return {"features": features, "rows": rows.tolist(), "scores": scores.tolist()}
