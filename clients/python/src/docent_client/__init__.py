"""A client for Docent, the distributed recommender.

    from docent_client import Client

    with Client(["127.0.0.1:7501", "127.0.0.1:7502", "127.0.0.1:7503"]) as docent:
        docent.track("ada", "dune", "purchase")
        print(docent.recommend("ada", n=5))

`AsyncClient` has the same methods for asyncio. `docent_client.types` has the JSON types of the HTTP API.
"""

from ._client import AsyncClient, Client
from ._comparisons import Comparison
from ._errors import (
    ApiError,
    DeliveryError,
    DocentError,
    FailedEvent,
    NotFoundError,
    QueueFullError,
    TlsError,
    TrainingError,
    UnavailableError,
)
from ._event_queue import BatchingOptions
from ._examples import RankerExamples
from ._experiments import Experiment, ExperimentOptions
from ._frames import to_pandas, to_polars
from ._lists import ArmAssignment, ListOptions, OnboardingOptions, Recommendation, Recommendations
from ._reports import ImportReport, RejectedRow, SendReport
from ._results import ResultsOptions, ResultsReport
from ._tokens import create_user_token
from ._training import BaselineComparison, Evaluation, Job, Model
from ._transport import ApiResponse
from ._values import quote_id
from ._vectors import Vectors

__all__ = [
    "ApiError",
    "ApiResponse",
    "ArmAssignment",
    "AsyncClient",
    "BaselineComparison",
    "BatchingOptions",
    "Client",
    "Comparison",
    "DeliveryError",
    "DocentError",
    "Evaluation",
    "Experiment",
    "ExperimentOptions",
    "FailedEvent",
    "ImportReport",
    "Job",
    "ListOptions",
    "Model",
    "NotFoundError",
    "OnboardingOptions",
    "QueueFullError",
    "RankerExamples",
    "Recommendation",
    "Recommendations",
    "RejectedRow",
    "ResultsOptions",
    "ResultsReport",
    "SendReport",
    "TlsError",
    "TrainingError",
    "UnavailableError",
    "Vectors",
    "create_user_token",
    "quote_id",
    "to_pandas",
    "to_polars",
]
