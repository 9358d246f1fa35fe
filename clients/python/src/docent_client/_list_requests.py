"""Requests lists, and carries the session token from each response to the next request."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

import msgspec

from . import types
from ._errors import ApiError, error_from_detail
from ._frames import FrameReader, open_rows
from ._lists import Recommendations
from ._transport import ApiRequest, Backoff, Deadline, Transport
from ._values import to_id, to_json, to_milliseconds, without_none

# A node's default for `deadline_ms`, and how much longer the client waits before it presumes that the node hangs.
_DEFAULT_DEADLINE_MS = 2_000
_DEADLINE_MARGIN_S = 1.0
_DEFAULT_LIST_SIZE = 10
# A node's limits for one batch.
_MAX_BATCH_QUERIES = 100
_MAX_BATCH_ITEMS = 10_000

Query = dict[str, Any]
"""The JSON body of a request for a list."""


def to_query(fields: Mapping[str, Any]) -> Query:
    """Converts the fields of a request for a list, and leaves out those that are `None`."""
    fields = without_none(fields)
    if hits := _read_search_hits(fields.get("candidates")):
        if "candidate_scores" in fields:
            raise TypeError("the candidates have scores already, so leave out candidate_scores")
        fields = {**fields, **hits}
    query = {}
    for name, value in fields.items():
        try:
            query[name] = _convert_field(name, value)
        except ValueError as error:
            raise ValueError(f"{name}: {error}") from None
    return query


def _read_search_hits(candidates: Any) -> Query | None:
    """Splits a mapping or a frame into ids and scores. Returns `None` for plain ids, which a Series holds too."""
    if isinstance(candidates, Mapping):
        return {"candidates": candidates.keys(), "candidate_scores": candidates.values()}
    frame = open_rows(candidates, None) if hasattr(candidates, "columns") else None
    if not isinstance(frame, FrameReader):
        return None
    if "item_id" not in frame.names or "score" not in frame.names:
        raise ValueError(f"candidates: a frame needs the columns item_id and score; it has {frame.names}")
    rows = slice(frame.row_count)
    return {"candidates": frame.cells("item_id", rows), "candidate_scores": frame.cells("score", rows)}


def _convert_field(name: str, value: Any) -> Any:
    if name in ("user_id", "session_id", "item_id"):
        return to_id(value)
    if name in ("item_ids", "exclude_ids", "candidates"):
        ids = to_json(value)
        return [to_id(each) for each in (ids if isinstance(ids, list) else [ids])]
    if name == "at":
        return to_milliseconds(value)
    if name == "context":
        return without_none(to_json(value))
    return to_json(value)


def attempt_timeout_s(*queries: Query) -> float:
    """Returns how long one node may take for these queries."""
    deadline_ms: int = max(query.get("deadline_ms") or _DEFAULT_DEADLINE_MS for query in queries)
    return deadline_ms / 1000 + _DEADLINE_MARGIN_S


class ListRequester:
    """Requests lists for one client.

    The token of the latest response goes with each request that has none of its own. A node that has not yet learned of
    the model in that response then waits for it, so the lists of one client do not alternate between two models. The
    token says nothing else that a node acts on, so one serves all users.
    """

    def __init__(self, transport: Transport) -> None:
        self._transport = transport
        self._session: str | None = None

    async def fetch(self, query: Query, deadline: Deadline) -> Recommendations:
        try:
            response = await self._post("/v1/recommend", self._with_session(query), [query], deadline)
        except ApiError as error:
            if not self._forget_rejected_session(query, error):
                raise
            response = await self._post("/v1/recommend", query, [query], deadline)
        return self._to_list(response)

    async def fetch_batch(self, queries: Sequence[Query], timeout_s: float) -> list[Recommendations | ApiError]:
        """Requests any number of independent lists. The timeout applies to each request."""
        results: list[Recommendations | ApiError] = []
        for batch in _split_into_batches(queries):
            results += await self._fetch_several(batch, None, Deadline(timeout_s))
        return results

    async def fetch_rows(self, page: Query, rows: list[Query], deadline: Deadline) -> list[Recommendations | ApiError]:
        return await self._fetch_several(rows, page, deadline)

    async def _fetch_several(
        self, queries: list[Query], page: Query | None, deadline: Deadline
    ) -> list[Recommendations | ApiError]:
        """Requests a batch, or the rows of `page`. Only the lists that fail for a transient reason are asked again."""
        backoff = Backoff(self._transport.io, deadline)
        results: dict[int, Recommendations | ApiError] = {}
        pending = dict(enumerate(queries))
        while pending:
            entries = await self._post_several(list(pending.values()), page, deadline)
            retry_errors = {}
            for (index, query), entry in zip(pending.items(), entries, strict=True):
                if (detail := entry.get("error")) is not None:
                    error = results[index] = error_from_detail(detail)
                    if error.is_transient or self._forget_rejected_session((page or {}) | query, error):
                        retry_errors[index] = error
                elif (answer := entry.get("answer")) is not None:
                    results[index] = self._to_list(answer)

            retry_after_s = max((error.retry_after or 0.0 for error in retry_errors.values()), default=0.0)
            if not retry_errors or not await backoff.wait(retry_after_s):
                break
            pending = {index: queries[index] for index in retry_errors}
            if page is not None:
                pending = {index: _without_items_of(results, row) for index, row in pending.items()}
        return [results[index] for index in range(len(queries))]

    async def _post_several(
        self, queries: list[Query], page: Query | None, deadline: Deadline
    ) -> list[types.RecommendResult]:
        if page is None:
            body = {"queries": [self._with_session(query) for query in queries]}
            response = await self._post("/v1/recommend:batch", body, queries, deadline)
        else:
            response = await self._post(
                "/v1/recommend:rows", self._with_session(page) | {"rows": queries}, [page], deadline
            )
        results: list[types.RecommendResult] = response["results"]
        return results

    async def _post(self, path: str, body: Mapping[str, Any], queries: list[Query], deadline: Deadline) -> Any:
        timeout_s = attempt_timeout_s(*queries)
        request = ApiRequest("POST", path, msgspec.json.encode(body), is_balanced=True, attempt_timeout_s=timeout_s)
        return (await self._transport.send(request, deadline)).json()

    def _with_session(self, query: Query) -> Query:
        return without_none({"session": self._session}) | query

    def _forget_rejected_session(self, query: Query, error: ApiError) -> bool:
        """Forgets the remembered token if it has caused the error, as it can after an upgrade to another format."""
        if "session" in query or (error.field or "").rpartition(".")[2] != "session":
            return False
        self._session = None
        return True

    def _to_list(self, response: types.RecommendResponse) -> Recommendations:
        self._session = response["session"]
        return Recommendations(response)


def _split_into_batches(queries: Sequence[Query]) -> Iterator[list[Query]]:
    batch: list[Query] = []
    item_count = 0
    for query in queries:
        size = query.get("n") or len(query.get("candidates", ())) or _DEFAULT_LIST_SIZE
        if batch and (len(batch) == _MAX_BATCH_QUERIES or item_count + size > _MAX_BATCH_ITEMS):
            yield batch
            batch = []
            item_count = 0
        batch.append(query)
        item_count += size
    if batch:
        yield batch


def _without_items_of(other_rows: Mapping[int, Recommendations | ApiError], row: Query) -> Query:
    """Makes a row that is requested again leave out the items of the rows that have already arrived."""
    shown_ids = [
        item_id for other in other_rows.values() if isinstance(other, Recommendations) for item_id in other.ids
    ]
    return row | {"exclude_ids": row.get("exclude_ids", []) + shown_ids}
