"""The exceptions of the client. An argument that can never be valid raises `ValueError` or `TypeError` instead."""

from collections.abc import Sequence
from dataclasses import dataclass

from . import types

# After these errors nothing was done, so any request may be sent again.
_NOT_APPLIED_KINDS = frozenset({"overloaded", "unavailable", "not_leader", "wrong_shard"})
# After these errors a write may have been applied.
_UNKNOWN_OUTCOME_KINDS = frozenset({"unknown", "deadline_exceeded"})


class DocentError(Exception):
    """The base class of every error of this client."""


class ApiError(DocentError):
    """A request failed.

    Attributes:
        kind: The category, such as `invalid` or `permission_denied`. See "Errors" in Docent's reference.
        message: What happened and what to do.
        field: The path of the field at fault, such as `boost[0].factor`.
        status: The HTTP status, if a response had one for this error.
        retry_after: The seconds that the node asked to wait before a retry.
    """

    def __init__(
        self,
        message: str,
        *,
        kind: str = "internal",
        field: str | None = None,
        status: int | None = None,
        retry_after: float | None = None,
    ) -> None:
        super().__init__(message)
        self.message = message
        self.kind = kind
        self.field = field
        self.status = status
        self.retry_after = retry_after

    def __str__(self) -> str:
        if self.field is None or self.field in self.message:
            return self.message
        return f"{self.field}: {self.message}"

    @property
    def may_have_been_applied(self) -> bool:
        """Whether a write may have taken effect in spite of this error."""
        return self.kind in _UNKNOWN_OUTCOME_KINDS

    @property
    def is_transient(self) -> bool:
        """Whether the same request may succeed later or on another node."""
        return self.kind in _NOT_APPLIED_KINDS or self.kind in _UNKNOWN_OUTCOME_KINDS


class NotFoundError(ApiError):
    """There is no such user, item, model, job or path."""


class UnavailableError(ApiError):
    """The cluster gave no definite answer, and the client has stopped retrying. See `may_have_been_applied`."""


class TlsError(ApiError):
    """No node has a certificate that the client trusts, or speaks TLS at all."""


class QueueFullError(DocentError):
    """`track` found no room in the queue in time. The event was not queued."""


class TrainingError(DocentError):
    """A training job failed or was cancelled, or its model did not become live or has no evaluation."""


@dataclass(frozen=True)
class FailedEvent:
    """A tracked event that was rejected or could not be delivered. It has its id, so it is safe to send again."""

    event: types.Event
    error: ApiError


class DeliveryError(DocentError):
    """Tracked events have failed since the last `flush`.

    Attributes:
        failures: The first 1,000 of them.
        count: The number of all of them.
    """

    def __init__(self, message: str, *, failures: Sequence[FailedEvent] = (), count: int = 0) -> None:
        super().__init__(message)
        self.failures = failures
        self.count = count


def error_from_detail(detail: types.ErrorDetail, status: int | None = None) -> ApiError:
    """Converts the error of a response, or of one entry of a batch."""
    error_class = NotFoundError if detail["kind"] == "not_found" else ApiError
    retry_after_ms = detail.get("retry_after_ms")
    return error_class(
        detail["message"],
        kind=detail["kind"],
        field=detail.get("field"),
        status=status,
        retry_after=None if retry_after_ms is None else retry_after_ms / 1000,
    )
