"""The methods of both clients, written once. `_io` explains how the blocking client runs them."""

import logging
import math
import os
import ssl
import string
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Iterable, Mapping, Sequence
from datetime import UTC, datetime
from pathlib import Path
from tempfile import TemporaryFile
from typing import Any, Unpack
from urllib.parse import quote, urlencode

import msgspec

from . import types
from ._batches import Batch, events_route
from ._comparisons import Comparison, to_candidate
from ._entities import ITEM_UPDATES, ITEMS, USERS, EntityFormat, batch_entities
from ._errors import (
    ApiError,
    DocentError,
    NotFoundError,
    QueueFullError,
    TrainingError,
    UnavailableError,
    error_from_detail,
)
from ._event_queue import BatchingOptions, EventQueue
from ._events import DEFAULT_TYPE, EventBatcher, encode_tracked_event
from ._examples import RankerExamples
from ._experiments import Experiment, ExperimentOptions
from ._frames import DataFrame, FrameReader, Rows, open_rows
from ._imports import Uploader, UploadSource
from ._impressions import PackableImpression
from ._io import BlockingIo, Io, PerProcess
from ._list_requests import ListRequester, to_query
from ._lists import ListOptions, OnboardingOptions, Recommendations
from ._model_uploads import ModelUploader
from ._nodes import NodePool
from ._reports import ImportReport, SendReport
from ._results import ResultsOptions, ResultsReport, to_results_parameters
from ._settings import resolve_settings
from ._training import Evaluation, Job, Model
from ._transport import DEFAULT_ATTEMPT_TIMEOUT_S, ApiRequest, ApiResponse, Backoff, Deadline, Transport
from ._values import Id, Time, merge_patch, quote_id, to_id, to_json, to_milliseconds, without_none
from ._vectors import FactorModel, Keyspace, Vectors, VectorSource

logger = logging.getLogger("docent_client")

_CONCURRENT_EVENT_BATCHES = 4
_DEFAULT_BATCH_TIMEOUT_S = 60.0
_DEFAULT_EXPORT_TIMEOUT_S = 600.0
_DEFAULT_CHUNK_TIMEOUT_S = 300.0
_FULL_QUEUE_POLL_INTERVAL_S = 0.005
_STATUS_POLL_INTERVAL_S = 0.25
_PAGE_SIZE = 1_000
_AUDIENCE_SCAN_MS = 2_000
_MAX_AUDIENCE_SIZE = 1_000_000
_MAX_AUDIENCE_CHECK_SIZE = 10_000


class Operations(ABC):
    """What a client can do. Every method that calls the cluster may raise `ApiError`."""

    def __init__(
        self,
        nodes: str | Sequence[str] | None = None,
        *,
        api_key: str | None = None,
        collection: str | None = None,
        ca_file: str | os.PathLike[str] | None = None,
        profile: str | None = None,
        timeout: float = 30.0,
        batching: BatchingOptions | None = None,
    ) -> None:
        if not 0 < timeout < math.inf:
            raise ValueError("timeout must be a finite number of seconds above 0")
        settings = resolve_settings(nodes, api_key, ca_file, profile, collection)
        node_pool = NodePool(settings.addresses)
        batching = batching or BatchingOptions()
        background_transport = Transport(BlockingIo(settings.tls_context), node_pool, settings.headers)

        self._settings = settings
        self._timeout_s = timeout
        self._batching = batching
        self._io = self._create_io(settings.tls_context)
        self._transport = Transport(self._io, node_pool, settings.headers)
        self._lists = ListRequester(self._transport)
        # A forked child starts with an empty queue, and leaves the waiting events to its parent.
        self._queue = PerProcess(lambda: EventQueue(background_transport, batching))
        self._is_closed = False

    @abstractmethod
    def _create_io(self, tls_context: ssl.SSLContext) -> Io: ...

    # Lists

    async def recommend(
        self,
        user_id: Id | None = None,
        *,
        item_id: Id | None = None,
        item_ids: Iterable[Id] | None = None,
        events: Sequence[types.BasketEvent] | None = None,
        **options: Unpack[ListOptions],
    ) -> Recommendations:
        """Recommends items for a user, for a basket of `item_ids`, or for a session of `events` that are not stored.

        An unknown user gets popular items. With the option `candidates`, only those items are ranked. Give a search
        engine's hits as a mapping from ids to scores, or as a frame with `item_id` and `score`.

        A user's `pending_events`, such as this page's view, count in this list at once. To store them, `track` them.

        The option `text` asks for the items that match a wish. `values={"by": "author"}` lists authors.

        `item_id` is the item on whose page the list is shown, for a `scenario` that chooses the kind of list.
        """
        return await self._fetch_list(options, user_id=user_id, item_id=item_id, item_ids=item_ids, events=events)

    async def similar(
        self, item_id: Id, *, user_id: Id | None = None, **options: Unpack[ListOptions]
    ) -> Recommendations:
        """Returns alternatives to an item, ordered by the taste of the user if one is given."""
        return await self._fetch_list(options, list="similar", item_ids=[item_id], user_id=user_id)

    async def bought_together(
        self, item_ids: Id | Iterable[Id], *, user_id: Id | None = None, **options: Unpack[ListOptions]
    ) -> Recommendations:
        """Returns what completes an order with one item, or with a cart of up to 200."""
        return await self._fetch_list(options, list="bought_together", item_ids=item_ids, user_id=user_id)

    async def buy_again(
        self, user_id: Id, *, event_types: Sequence[str] | None = None, **options: Unpack[ListOptions]
    ) -> Recommendations:
        """Returns a user's earlier purchases, or items with events of `event_types`, the most needed first."""
        return await self._fetch_list(options, list="buy_again", user_id=user_id, event_types=event_types)

    async def recently_viewed(
        self, user_id: Id, *, event_types: Sequence[str] | None = None, **options: Unpack[ListOptions]
    ) -> Recommendations:
        """Returns the items that a user has opened, newest first."""
        return await self._fetch_list(options, list="recently_viewed", user_id=user_id, event_types=event_types)

    async def unfinished(
        self, user_id: Id, *, event_types: Sequence[str] | None = None, **options: Unpack[ListOptions]
    ) -> Recommendations:
        """Returns the list `continue`: what a user has begun and not finished, newest first."""
        return await self._fetch_list(options, list="continue", user_id=user_id, event_types=event_types)

    async def because_you_viewed(
        self, user_id: Id, *, event_types: Sequence[str] | None = None, **options: Unpack[ListOptions]
    ) -> Recommendations:
        """Returns the items that are similar to one of a user's recent ones, which is the result's `source_item`."""
        return await self._fetch_list(options, list="because_you_viewed", user_id=user_id, event_types=event_types)

    async def latest(
        self, *, category: str | None = None, user_id: Id | None = None, **options: Unpack[ListOptions]
    ) -> Recommendations:
        """Returns the items that were published last."""
        return await self._fetch_list(options, list="latest", category=category, user_id=user_id)

    async def popular(
        self, *, category: str | None = None, user_id: Id | None = None, **options: Unpack[ListOptions]
    ) -> Recommendations:
        """Returns the most liked items, of all time or of the option `window`, such as `7d`."""
        return await self._fetch_list(options, list="popular", category=category, user_id=user_id)

    async def trending(
        self, *, category: str | None = None, user_id: Id | None = None, **options: Unpack[ListOptions]
    ) -> Recommendations:
        """Returns the items whose likes most exceed their earlier rate, in the last day or in the option `window`."""
        return await self._fetch_list(options, list="trending", category=category, user_id=user_id)

    async def onboarding(self, user_id: Id | None = None, **options: Unpack[OnboardingOptions]) -> Recommendations:
        """Returns popular and varied items to ask a new user about."""
        query = to_query({**options, "user_id": user_id})
        return Recommendations(await self._call("GET", "/v1/onboarding", params=query))

    async def preview(
        self,
        user_id: Id | None = None,
        *,
        version: int | None = None,
        item_ids: Iterable[Id] | None = None,
        **options: Unpack[ListOptions],
    ) -> Recommendations:
        """Like `recommend`, from a staged, live or previous version. The list is not stored and joins no experiment."""
        body = {"version": version, "request": to_query({**options, "user_id": user_id, "item_ids": item_ids})}
        return Recommendations(await self._call("POST", "/v1/recommend:preview", body))

    async def recommend_rows(
        self,
        user_id: Id | None,
        rows: Sequence[types.RecommendRequest],
        *,
        session_id: Id | None = None,
        context: Mapping[str, Any] | None = None,
        at: Time | None = None,
        deadline_ms: int | None = None,
        session: str | None = None,
    ) -> list[Recommendations | ApiError]:
        """Fills up to 10 rows of a page, such as `[{"list": "buy_again"}, {"n": 8}]`, without an item twice.

        A row that fails has its error in place of its list, and leaves the others intact.
        """
        page = dict(user_id=user_id, session_id=session_id, context=context, at=at, deadline_ms=deadline_ms)
        queries = [to_query(row) for row in rows]
        return await self._lists.fetch_rows(to_query(page | {"session": session}), queries, self._start_call())

    async def recommend_batch(self, queries: Iterable[types.RecommendRequest]) -> list[Recommendations | ApiError]:
        """Returns any number of independent lists, in order. One that fails has its error in place of its list."""
        self._check_open()
        return await self._lists.fetch_batch([to_query(query) for query in queries], self._timeout_s)

    async def explain(self, user_id: Id, item_id: Id, **options: Unpack[ListOptions]) -> types.Explanation:
        """Says why an item is or is not among a user's recommendations with these options."""
        body = {"item_id": to_id(item_id), "request": to_query({**options, "user_id": user_id})}
        explanation: types.Explanation = await self._call("POST", "/v1/explain", body)
        return explanation

    async def audience(self, item_id: Id, n: int = 100) -> list[types.AudienceMember]:
        """Returns up to `n` users who should hear of an item, best first. Scanning all users can take minutes."""
        if not 1 <= n <= _MAX_AUDIENCE_SIZE:
            raise ValueError(f"n must be from 1 to {_MAX_AUDIENCE_SIZE:,}")
        path = f"/v1/items/{quote_id(item_id)}/users"
        # The extra users replace those who opt out or get the item during the scan.
        kept_count = min(n + n // 10 + 10, _MAX_AUDIENCE_SIZE)
        best_users: list[types.AudienceMember] = []
        async for page in self._read_pages(path, {"n": kept_count, "scan_ms": _AUDIENCE_SCAN_MS}):
            best_users = sorted(best_users + page["users"], key=lambda user: -user["score"])[:kept_count]
            for warning in page["warnings"]:
                logger.warning("audience: %s", warning)

        eligible_ids: set[str] = set()
        for start in range(0, len(best_users), _MAX_AUDIENCE_CHECK_SIZE):
            user_ids = [user["user_id"] for user in best_users[start : start + _MAX_AUDIENCE_CHECK_SIZE]]
            checked = await self._call("POST", f"{path}:check", {"user_ids": user_ids})
            eligible_ids.update(checked["user_ids"])
        return [user for user in best_users if user["user_id"] in eligible_ids][:n]

    # Events

    async def track(
        self,
        user_id: Id | None,
        item_id: Id,
        type: str = DEFAULT_TYPE,
        *,
        value: float | None = None,
        timestamp: Time | None = None,
        event_id: Id | None = None,
        session_id: Id | None = None,
        recommendation_id: str | None = None,
        position: int | None = None,
        context: Mapping[str, Any] | None = None,
    ) -> str:
        """Queues an event to be sent in the background, and returns its id.

        The id and the time are fixed now, so no retry can store the event twice. A visitor has a `session_id` and
        `None` as `user_id`. The call waits only if the queue is full. `BatchingOptions` says how failures are reported.

        Raises:
            QueueFullError: The queue stayed full for the option `wait_timeout`.
        """
        self._check_open()
        fields = {
            "event_id": event_id,
            "user_id": user_id,
            "item_id": item_id,
            "type": type,
            "value": value,
            "timestamp": timestamp,
            "session_id": session_id,
            "recommendation_id": recommendation_id,
            "position": position,
            "context": context,
        }
        fixed_id, event = encode_tracked_event(fields)
        await self._enqueue(event)
        return fixed_id

    async def track_impressions(
        self,
        user_id: Id,
        recommendation_id: str,
        item_ids: Iterable[Id],
        *,
        positions: Iterable[int] | None = None,
        session_id: Id | None = None,
    ) -> None:
        """Queues the items of one list that a user has seen. They cost the cluster less than with `track`.

        `positions` has one for each item, counted from 1 and across pages. Default: 1, 2, 3 and so on. In the queue and
        in its failures, each item is one event.

        Raises:
            QueueFullError: The queue stayed full for the option `wait_timeout`. The call is safe to repeat.
        """
        self._check_open()
        shared_fields = {
            "type": "impression",
            "user_id": user_id,
            "recommendation_id": recommendation_id,
            "session_id": session_id,
            "timestamp": datetime.now(UTC),
        }
        placed_items = enumerate(item_ids, start=1) if positions is None else zip(positions, item_ids, strict=True)
        impressions = []
        for position, item_id in placed_items:
            _, event = encode_tracked_event(shared_fields | {"item_id": item_id, "position": int(position)})
            impressions.append(PackableImpression(event))
        for impression in impressions:
            await self._enqueue(impression)

    async def _enqueue(self, event: bytes) -> None:
        deadline = Deadline(self._batching.wait_timeout)
        while not self._queue.get().offer(event):
            if deadline.remaining_s() <= 0:
                raise QueueFullError("the event was not queued, because the queue is full; the cluster is slow or down")
            await self._io.sleep(_FULL_QUEUE_POLL_INTERVAL_S)

    async def flush(self) -> None:
        """Waits until the events that were tracked so far are stored. Every later list then reflects them.

        Raises:
            DeliveryError: Events have failed since the last flush, and there is no `on_error`.
            UnavailableError: No batch was delivered for the option `wait_timeout`. The events stay queued.
        """
        await self._io.call_blocking(self._queue.get().flush)

    async def send_events(
        self,
        events: Rows,
        *,
        columns: Mapping[str, str] | None = None,
        type: str | None = None,
        context: Sequence[str] = (),
        replace: bool = False,
        timeout: float = _DEFAULT_BATCH_TIMEOUT_S,
    ) -> SendReport:
        """Stores any number of events, and waits for their outcomes. Invalid rows are reported and the others stored.

        An event without an `event_id` gets one from its content, as in `docent import`, so sending it again adds
        nothing, also after this call has failed halfway. The exception is a dictionary that has no `timestamp` either:
        it is a new event each time, as in `track`.

        In a frame, a `purchase` with a negative quantity or value becomes a `return`, with a warning. For a shop's
        orders use `import_frame`, which also reads cancellations, guests, prices and titles.

        Args:
            events: A pandas or polars frame, or dictionaries with the fields of `types.Event`.
            columns: For a frame, the column of each field that has another name, such as `{"user_id": "customer"}`. A
                column `rating` is the value of events of that type.
            type: The type of events that have none. Default: `view`.
            context: For a frame, the columns that are stored as the events' context.
            replace: Whether an event replaces a stored one with the same id and another value, to correct a rating.
            timeout: The seconds for which each batch is retried.
        """
        self._check_open()
        report = SendReport()
        batcher = EventBatcher.for_call(events_route(replace), type, report.warnings)
        rows = open_rows(events, columns)
        if isinstance(rows, FrameReader):
            batches = batcher.from_frame(rows, [context] if isinstance(context, str) else context)
        elif context:
            raise TypeError("`context` names the columns of a DataFrame; a dictionary has its own key `context`")
        else:
            batches = batcher.from_dictionaries(rows)
        batch_reports = []

        async def deliver(batch: Batch) -> None:
            await batch.deliver(self._transport, lambda: Deadline(timeout))
            batch_reports.append(batch.report)

        await self._io.for_each(batches, deliver, _CONCURRENT_EVENT_BATCHES)
        for batch_report in batch_reports:
            report.add(batch_report)
        return _finish_report(report, "events")

    async def list_events(self, user_id: Id) -> AsyncIterator[types.Event]:
        """Iterates over a user's events, in an arbitrary order."""
        path = f"/v1/users/{quote_id(user_id)}/events"
        async for page in self._read_pages(path, {"n": _PAGE_SIZE}, cursor_parameter="after", cursor_field="next"):
            for event in page["events"]:
                yield event

    async def delete_event(self, user_id: Id, event_id: Id) -> None:
        """Deletes one of a user's events."""
        await self._send_tracked_events_first()
        await self._call("DELETE", f"/v1/users/{quote_id(user_id)}/events/{quote_id(event_id)}")

    async def delete_events(self, user_id: Id, item_id: Id) -> None:
        """Deletes all of a user's events for one item."""
        await self._send_tracked_events_first()
        await self._call("DELETE", f"/v1/users/{quote_id(user_id)}/events", params={"item_id": to_id(item_id)})

    # Orders

    async def send_order(self, order: Mapping[str, Any]) -> str:
        """Stores an order as it is now, and returns its outcome, such as `added`, `changed` or `unchanged`.

        Send it again whenever it changes. It counts once, also if a file or a tracking call has it too.

        Args:
            order: The fields of `types.Order`. Times may be of the type `datetime`.

        Raises:
            ApiError: The order is rejected, and nothing of it is stored.
        """
        deadline = self._start_call()
        backoff = Backoff(self._io, deadline)
        request = ApiRequest("POST", "/v1/orders", msgspec.json.encode({"orders": [to_json(order)]}))
        while True:
            result: types.OrderResult = (await self._transport.send(request, deadline)).json()["results"][0]
            if not (detail := result.get("error")):
                return result["outcome"]
            error = error_from_detail(detail)
            if not (error.is_transient or result["outcome"] == "unknown"):
                raise error
            if not await backoff.wait(error.retry_after or 0.0):
                message = f"the order was not confirmed before the timeout: {error.message}"
                raise UnavailableError(message, kind="unknown")

    async def get_order(self, user_id: Id, order_id: Id) -> types.StoredOrder:
        """Returns the lines and refunds of an order. A guest's order is that of the user `session:ORDER_ID`."""
        order: types.StoredOrder = await self._call("GET", f"/v1/users/{quote_id(user_id)}/orders/{quote_id(order_id)}")
        return order

    # Imports

    async def import_file(
        self,
        path: str | os.PathLike[str],
        *,
        timeout: float = _DEFAULT_CHUNK_TIMEOUT_S,
        **options: Unpack[types.UploadOptions],
    ) -> ImportReport:
        """Imports events, orders, items, stock or users as `docent import` does. Repeating it adds nothing twice.

        Args:
            path: CSV, JSON Lines or a shop's export, which may be compressed; a workbook or a ZIP archive, with `part`
                if it has several tables; or Parquet, which needs polars.
            timeout: The seconds for which each chunk is retried.
            options: What should not be detected, such as `kind="events"` or `map={"user_id": "buyer"}`.

        Raises:
            ApiError: It is unclear what the file holds, or more than 100,000 of its rows are invalid. A question about
                orders is answered with the option `statuses`, `amounts` or `time_zone`.
        """
        self._check_open()
        with open(path, "rb") as file, TemporaryFile() as scratch:
            source = await self._io.call_blocking(lambda: UploadSource.from_file(Path(path), file, scratch))
            report = await Uploader(self._transport, timeout).upload(source, options)
        _finish_report(report, "rows")
        return report

    async def import_frame(
        self, frame: DataFrame, *, timeout: float = _DEFAULT_CHUNK_TIMEOUT_S, **options: Unpack[types.UploadOptions]
    ) -> ImportReport:
        """Imports a pandas or polars frame, as `import_file` imports a file with the same columns."""
        self._check_open()
        with TemporaryFile() as scratch:
            source = await self._io.call_blocking(lambda: UploadSource.from_frame(frame, scratch))
            report = await Uploader(self._transport, timeout).upload(source, options)
        _finish_report(report, "rows")
        return report

    # Items

    async def put_item(
        self,
        item_id: Id,
        *,
        title: str | None = None,
        categories: Sequence[str] | None = None,
        description: str | None = None,
        published: Time | None = None,
        available_from: Time | None = None,
        expires_at: Time | None = None,
        attributes: Mapping[str, Any] | None = None,
    ) -> None:
        """Creates an item, or replaces all of its metadata."""
        item = {
            "item_id": item_id,
            "title": title,
            "categories": categories,
            "description": description,
            "published": published,
            "available_from": available_from,
            "expires_at": expires_at,
            "attributes": attributes,
        }
        await self._call("PUT", f"/v1/items/{quote_id(item_id)}", ITEMS.convert(item))

    async def put_items(
        self, items: Rows, *, columns: Mapping[str, str] | None = None, timeout: float = _DEFAULT_BATCH_TIMEOUT_S
    ) -> SendReport:
        """Creates any number of items, or replaces all of their metadata. Invalid rows are reported and skipped.

        Args:
            items: A pandas or polars frame, or dictionaries with the fields of `types.Item`. The other columns of a
                frame become attributes.
            columns: For a frame, the column of each field that has another name, such as `{"item_id": "sku"}`.
            timeout: The seconds for which each batch is retried.
        """
        return await self._send_entities(ITEMS, items, columns, timeout)

    async def update_item(self, item_id: Id, changes: Mapping[str, Any]) -> None:
        """Changes the given fields and attributes, as in `{"attributes": {"price": 9.5}}`. `None` removes one."""
        await self._call(
            "PATCH", f"/v1/items/{quote_id(item_id)}", ITEM_UPDATES.convert({"item_id": item_id, **changes})
        )

    async def update_items(
        self, changes: Rows, *, columns: Mapping[str, str] | None = None, timeout: float = _DEFAULT_BATCH_TIMEOUT_S
    ) -> SendReport:
        """Like `put_items`, but changes only the given fields of existing items. A missing value removes its field."""
        return await self._send_entities(ITEM_UPDATES, changes, columns, timeout)

    async def get_item(self, item_id: Id) -> types.Item:
        """Returns an item, or raises `NotFoundError`."""
        item: types.Item = await self._call("GET", f"/v1/items/{quote_id(item_id)}")
        return item

    async def list_items(self, *, title: str | None = None) -> AsyncIterator[types.Item]:
        """Iterates over all items, in an arbitrary order.

        With `title`, it yields only the items whose titles have those words, best match first. The last word may be
        unfinished, and a word of four or more letters may have one typing error.
        """
        params: dict[str, Any] = {"limit": _PAGE_SIZE} if title is None else {"title": title}
        async for page in self._read_pages("/v1/items", params):
            for item in page["items"]:
                yield item

    async def delete_item(self, item_id: Id) -> None:
        """Deletes an item. Only `put_item` or `put_items` brings it back."""
        await self._call("DELETE", f"/v1/items/{quote_id(item_id)}")

    async def take_down_item(self, item_id: Id) -> None:
        """Hides an item from all lists, on every node, until it is restored."""
        await self._call("POST", f"/v1/items/{quote_id(item_id)}:take-down")

    async def restore_item(self, item_id: Id) -> None:
        """Makes an item that was taken down visible again."""
        await self._call("POST", f"/v1/items/{quote_id(item_id)}:restore")

    # Users

    async def put_user(self, user_id: Id, attributes: Mapping[str, Any]) -> None:
        """Creates a user, or replaces all of their attributes. Consent and blocks stay unchanged."""
        user = USERS.convert({"user_id": user_id, "attributes": attributes})
        await self._call("PUT", f"/v1/users/{quote_id(user_id)}", user)

    async def put_users(
        self, users: Rows, *, columns: Mapping[str, str] | None = None, timeout: float = _DEFAULT_BATCH_TIMEOUT_S
    ) -> SendReport:
        """Like `put_items`, for users with a `user_id` and attributes. It also creates erased users again."""
        return await self._send_entities(USERS, users, columns, timeout)

    async def update_user(
        self,
        user_id: Id,
        *,
        attributes: Mapping[str, Any] | None = None,
        block: Iterable[Id] = (),
        unblock: Iterable[Id] = (),
    ) -> None:
        """Changes the given attributes, where `None` removes one, and blocks or unblocks items for the user."""
        change = {"attributes": attributes or {}, "block": block, "unblock": unblock}
        await self._call("PATCH", f"/v1/users/{quote_id(user_id)}", change)

    async def get_user(self, user_id: Id) -> types.User:
        """Returns a user with their attributes, consent, blocks and aliases, or raises `NotFoundError`."""
        user: types.User = await self._call("GET", f"/v1/users/{quote_id(user_id)}")
        return user

    async def list_users(self) -> AsyncIterator[types.User]:
        """Iterates over all users, in an arbitrary order."""
        async for page in self._read_pages("/v1/users", {"limit": _PAGE_SIZE}):
            for user in page["users"]:
                yield user

    async def get_consent(self, user_id: Id) -> types.Consent:
        """Returns whether a user's events are collected, and used for recommendations and for training."""
        consent: types.Consent = await self._call("GET", f"/v1/users/{quote_id(user_id)}/consent")
        return consent

    async def set_consent(
        self, user_id: Id, *, collect: bool | None = None, recommend: bool | None = None, train: bool | None = None
    ) -> None:
        """Changes the given flags of a user's consent. Once this returns, every node obeys them."""
        consent = without_none({"collect": collect, "recommend": recommend, "train": train})
        if not consent:
            raise ValueError("give at least one of collect, recommend and train")
        if collect:
            await self._send_tracked_events_first()
        await self._call("PATCH", f"/v1/users/{quote_id(user_id)}", {"consent": consent})

    async def merge_user(self, user_id: Id, *, visitor_id: Id) -> types.MergeUserResponse:
        """Merges a visitor into a user's account, and makes the visitor's id an alias. This cannot be undone.

        A visitor who was tracked by `session_id` is `session:ID`, and one with a publishable key `publishable:ID`.
        """
        path = f"/v1/users/{quote_id(user_id)}/merge"
        counts: types.MergeUserResponse = await self._call("POST", path, {"from": to_id(visitor_id)})
        return counts

    async def export_user(self, user_id: Id) -> types.UserExport:
        """Returns everything that is stored about a person, with all of their events."""
        pages = [page async for page in self._read_pages(f"/v1/users/{quote_id(user_id)}/export", {})]
        export: types.UserExport = pages[0]
        export["events"] = [event for page in pages for event in page["events"]]
        export.pop("next_cursor", None)
        return export

    async def erase_user(self, user_id: Id) -> types.DeleteUserResponse:
        """Erases a person under all of their ids, and returns the id of the receipt."""
        await self._send_tracked_events_first()
        result: types.DeleteUserResponse = await self._call("DELETE", f"/v1/users/{quote_id(user_id)}")
        return result

    async def get_erasure_receipt(self, receipt_id: str) -> types.ErasureReceipt:
        """Returns where an erased person's data has been purged, and where it may remain."""
        receipt: types.ErasureReceipt = await self._call("GET", f"/v1/receipts/{quote_id(receipt_id)}")
        return receipt

    # The schema

    async def get_schema(self) -> types.Schema:
        """Returns what each event type means, and the types of the attributes."""
        schema: types.Schema = await self._call("GET", "/v1/schema")
        return schema

    async def put_schema(self, schema: types.Schema, *, dry_run: bool = False) -> types.SchemaChange:
        """Replaces the whole schema. It applies to stored events too, from the next list and the next job on.

        A schema from `get_schema` has a `revision`, and is refused with the kind `conflict` if another change came in
        between. With `dry_run`, nothing changes, and the result counts the events that would be affected.
        """
        is_dry_run = dry_run or schema.get("dry_run", False)
        # A repeated request with a revision would conflict with its own first attempt.
        is_idempotent = is_dry_run or schema.get("revision") is None
        body = {**schema, "dry_run": is_dry_run}
        response = await self.request("PUT", "/v1/schema", json=body, idempotent=is_idempotent)
        change: types.SchemaChange = response.json()
        return change

    async def update_schema(self, changes: Mapping[str, Any], *, dry_run: bool = False) -> types.SchemaChange:
        """Changes only the given fields, as in `{"types": {"purchase": {"weight": 4}}}`. `None` removes one.

        It never overwrites a concurrent change, but fails with the kind `conflict`. See `put_schema`.
        """
        schema = merge_patch(await self.get_schema(), to_json(changes))
        return await self.put_schema(schema, dry_run=dry_run)

    async def data_quality(self) -> types.DataQualityReport:
        """Checks a sample of the stored data for problems, like `docent data-quality`."""
        report: types.DataQualityReport = await self._call("GET", "/v1/data-quality")
        return report

    # Training

    async def train(self, **settings: Unpack[types.TrainSettings]) -> Model:
        """Trains a model and waits for it, like `docent train --wait`. See `wait_for_model`."""
        job = await self.start_training(**settings)
        return await self.wait_for_model(job.id)

    async def evaluate(self, version: int | None = None, **settings: Unpack[types.TrainSettings]) -> Evaluation:
        """Returns the quality that was measured when a version was trained, like `docent evaluate`.

        Without a version, it trains a model with the settings and waits for it. That model stays staged, and is not
        refitted on the held-out events unless `refit` is true.

        Raises:
            TrainingError: The job failed, or the model has no evaluation because no events were held out.
        """
        if version is not None and settings:
            raise TypeError("give either a version or the settings for a new model")
        if settings.get("activate"):
            raise ValueError("an evaluation does not activate its model; use train(...).evaluation")
        if settings.get("holdout") == 0:
            raise ValueError("an evaluation needs a holdout above 0")

        if version is None:
            settings["activate"] = False
            settings["refit"] = bool(settings.get("refit"))
            model = await self.train(**settings)
        else:
            model = await self.get_model(version)
        if model.evaluation is None:
            causes = "its holdout is 0, no user has enough likes, or too few are new to an incremental job"
            raise TrainingError(f"version {model.version} was not evaluated, because nothing was held out: {causes}")
        return model.evaluation

    async def compare(
        self, *candidates: int | Mapping[str, Any], cut: Time | None = None, users_max: int | None = None
    ) -> Comparison:
        """Compares candidates on the same held-out events, like `docent evaluate --candidate`. It leaves no version.

        Args:
            candidates: Two to eight, of which the first is the baseline. Each is the number of a stored version, or a
                dictionary of training settings, which may also have a `name`, `weights` of event types,
                `item_attributes` and `user_attributes`. `{}` is the default model.
            cut: The time from which events are held out. Default: about the last tenth of the events or, with a
                stored version, all that are newer than its training.
            users_max: The number of users beyond which a sample is compared. Default: 10,000.

        Raises:
            TrainingError: The job failed, for example because no user has likes after the cut.
        """
        body = {"candidates": list(map(to_candidate, candidates)), "cut": to_milliseconds(cut), "users_max": users_max}
        await self._send_tracked_events_first()
        response = await self.request("POST", "/v1/comparisons", json=without_none(body))
        return await self.wait_for_comparison(response.json()["id"])

    async def wait_for_comparison(self, job_id: int, *, timeout: float = math.inf) -> Comparison:
        """Returns the report of a comparison, once its job has ended. It raises like `wait_for_model`."""
        job = await self._wait_for_job(job_id, Deadline(timeout))
        comparison = job.response.get("comparison")
        report = comparison.get("report") if comparison else None
        if comparison is None or report is None:
            raise TrainingError(f"job {job_id} is not a comparison")
        return Comparison(job_id, comparison, report)

    async def compared_users(self, job_id: int, *, pseudonymous: bool = False) -> AsyncIterator[types.ComparedUser]:
        """Iterates over the users of a comparison, those whose lists changed most first, for six hours after it.

        Each has the held-out items that were new to them, and every candidate's list of such items. User ids are
        pseudonyms with `pseudonymous`, and for a key without the role `personal-data`.
        """
        path = f"/v1/jobs/{quote_id(job_id)}/compared-users"
        async for page in self._read_pages(path, {"limit": _PAGE_SIZE, "pseudonymous": pseudonymous}):
            for user in page["users"]:
                yield user

    async def start_training(self, **settings: Unpack[types.TrainSettings]) -> Job:
        """Queues a training job. Without settings, it derives them from the data."""
        await self._send_tracked_events_first()
        response = await self.request("POST", "/v1/jobs", json=settings)
        return Job(response.json())

    async def wait_for_model(self, job_id: int, *, timeout: float = math.inf) -> Model:
        """Waits until a job's model is live, or staged if the job does not activate it. Progress is logged as INFO.

        Raises:
            TrainingError: The job failed or was cancelled, or the model was held back, for example for being worse
                than the live one. `activate_model` with `force` then makes it live anyway.
            TimeoutError: `timeout` seconds have passed. The job goes on.
        """
        deadline = Deadline(timeout)
        job = await self._wait_for_job(job_id, deadline)
        if job.version is None:
            raise TrainingError(f"job {job_id} is a comparison, which leaves no model; use wait_for_comparison")
        version = job.version
        should_activate = job.settings.get("activate") is not False
        while True:
            models = {model.version: model for model in await self.list_models()}
            if version in models and _is_model_ready(models[version], should_activate):
                return models[version]
            if any(other.state == "live" and other.version > version for other in models.values()):
                raise TrainingError(f"version {version} is not live, because a newer one has taken its place")
            await self._pause_polling(deadline, f"the model of job {job_id} is not ready yet")

    async def get_job(self, job_id: int) -> Job:
        """Returns a training job with its state and progress."""
        return Job(await self._call("GET", f"/v1/jobs/{quote_id(job_id)}"))

    async def list_jobs(self) -> AsyncIterator[Job]:
        """Iterates over the training jobs that the cluster retains."""
        async for page in self._read_pages("/v1/jobs", {"limit": _PAGE_SIZE}):
            for job in page["jobs"]:
                yield Job(job)

    async def cancel_job(self, job_id: int) -> Job:
        """Cancels a training job."""
        return Job(await self._call("POST", f"/v1/jobs/{quote_id(job_id)}:cancel"))

    async def get_model(self, version: int | None = None) -> Model:
        """Returns a version, by default the live one, or raises `NotFoundError`."""
        for model in await self.list_models():
            if model.version == version or (version is None and model.state == "live"):
                return model
        problem = "no model is live" if version is None else f"there is no model version {version}"
        raise NotFoundError(f"{problem}; see list_models()", kind="not_found")

    async def list_models(self) -> list[Model]:
        """Returns the model versions that the cluster retains, oldest first."""
        response = await self._call("GET", "/v1/models")
        return [Model(model) for model in response["models"]]

    async def activate_model(self, version: int, *, force: bool = False, if_live: int | None = None) -> None:
        """Makes a version live. With `force`, it does so even if the version is worse than the live one.

        With `if_live`, the cluster refuses unless that version is live; 0 stands for none.
        """
        path = f"/v1/models/{quote_id(version)}:activate"
        await self.request("POST", path, params={"force": force, "if_live": if_live}, idempotent=if_live is None)

    async def rollback_model(self, *, if_live: int | None = None, to: int | None = None) -> types.ActivateModelResponse:
        """Returns to the version that was live before. Automatic updates pause until you make a newer one live.

        The cluster refuses if `if_live` is not the live version, or `to` is not the one before it.
        """
        response = await self.request("POST", "/v1/models:rollback", params={"if_live": if_live, "to": to})
        result: types.ActivateModelResponse = response.json()
        return result

    async def item_vectors(self, version: int | None = None, *, timeout: float = _DEFAULT_EXPORT_TIMEOUT_S) -> Vectors:
        """Returns the item embeddings of a staged version, or of the live one. It needs the extra `vectors`.

        The algorithm must rank by vectors alone, which the default does not. `train(algorithm="ials", activate=False)`
        makes such a version. If a node fails, the export starts over on another; `timeout` limits all of it.
        """
        return await self._export_vectors("items", version, timeout, is_pseudonymous=False)

    async def user_vectors(
        self, version: int | None = None, *, pseudonymous: bool = False, timeout: float = _DEFAULT_EXPORT_TIMEOUT_S
    ) -> Vectors:
        """Like `item_vectors`, computed from the current events of the users who have not opted out of recommendations.

        The ids are pseudonyms with `pseudonymous`, and for a key without the role `personal-data`.
        """
        return await self._export_vectors("users", version, timeout, is_pseudonymous=pseudonymous)

    # Models that were trained elsewhere

    async def import_vectors(
        self,
        items: "VectorSource | FactorModel",
        item_ids: Iterable[Id] | None = None,
        *,
        users: "VectorSource | None" = None,
        user_ids: Iterable[Id] | None = None,
        as_channel: bool = False,
        source: str | None = None,
        trained_until: Time | None = None,
        timeout: float = _DEFAULT_CHUNK_TIMEOUT_S,
        **settings: Unpack[types.TrainSettings],
    ) -> Model:
        """Makes a version that ranks by the dot product of your vectors, and waits like `train`. It needs NumPy.

        Args:
            items: A matrix, which may be a memory map; a fitted model of `implicit`; or a frame with the column or
                index `item_id`, and either the column `vector` or a column for each dimension.
            item_ids: The id of each row, in order, unless `items` has them.
            users, user_ids: The same for users. A fitted model needs only `user_ids`. Other users get a vector from
                their history. Users who have opted out, or were erased or merged, are skipped with a logged warning.
            as_channel: Stages that version, and returns a new version of the default model with the vectors as a
                channel. The settings, except `search`, are then those of the default model.
            source: A note on where the vectors come from, which their versions show.
            trained_until: The vectors were fitted only on events before this time. Default: now.
            timeout: The seconds for which each chunk is retried.
        """
        from ._vector_import import read_vectors

        self._check_open()
        item_table, user_table = await self._io.call_blocking(lambda: read_vectors(items, item_ids, users, user_ids))
        await self._send_tracked_events_first()
        uploader = ModelUploader(self._transport, timeout)
        upload = await uploader.start({"kind": "vectors", "dim": item_table.dim, "source": source}, trained_until)
        chunk_count = await uploader.send_chunks(upload["id"], item_table.item_chunks(upload))
        if user_table is not None:
            await uploader.send_user_vectors(upload["id"], user_table.user_batches())

        import_settings = settings
        if as_channel:
            import_settings = {"activate": False, "search": settings.pop("search", None)}
        job = await uploader.finish(upload["id"], chunk_count, import_settings)
        model = await self.wait_for_model(job.id)
        if not as_channel:
            return model
        settings["vectors_from"] = model.version
        return await self.train(**settings)

    async def export_examples(
        self, job_id: int | None = None, *, pseudonymous: bool = False, **settings: Unpack[types.TrainSettings]
    ) -> RankerExamples:
        """Reads the examples on which the default model's ranker is fitted into memory, to train your own on them.

        Without a job, it runs one with `keep_examples` and the settings, whose model stays staged. `replay_points` sets
        the size. User ids are pseudonyms with `pseudonymous`, and for a key without the role `personal-data`.
        """
        if job_id is None:
            defaults: types.TrainSettings = {"algorithm": "hybrid", "keep_examples": True, "activate": False}
            job = await self.start_training(**(defaults | settings))
            job_id = job.id
        elif settings:
            raise TypeError("give either a job or the settings for a new one")
        await self._wait_for_job(job_id, Deadline(math.inf))

        examples = RankerExamples(job_id)
        async for page in self._read_pages(f"/v1/jobs/{quote_id(job_id)}/examples", {"pseudonymous": pseudonymous}):
            examples.add_page(page)
            logger.info("job %d: read %.0f %% of the examples", job_id, 100 * page["progress"])
        return examples

    async def import_ranker(
        self,
        model: object,
        samples: DataFrame,
        *,
        source: str | None = None,
        trained_until: Time | None = None,
        timeout: float = _DEFAULT_CHUNK_TIMEOUT_S,
        **settings: Unpack[types.TrainSettings],
    ) -> Model:
        """Trains a version of the default model with your trees as its ranker, and waits like `train`.

        Args:
            model: An estimator or a `Booster` of LightGBM or XGBoost, fitted on named features of `export_examples`.
                After early stopping, the rounds up to the best one count.
            samples: Rows with those features, such as the validation split. The library scores some thousands of them,
                and the cluster refuses the model unless it computes the same scores.
            source, trained_until, timeout: As in `import_vectors`. The default source is the library and its version.
        """
        from ._ranker_import import read_ranker

        self._check_open()
        ranker = await self._io.call_blocking(lambda: read_ranker(model, samples))
        await self._send_tracked_events_first()
        uploader = ModelUploader(self._transport, timeout)
        upload = await uploader.start({"kind": "ranker", "source": source or ranker.library}, trained_until)
        chunk_count = await uploader.send_chunks(upload["id"], ranker.chunks(upload))
        job = await uploader.finish(upload["id"], chunk_count, settings, ranker.samples)
        return await self.wait_for_model(job.id)

    # Scenarios and experiments

    async def put_scenario(
        self, name: str, *, if_revision: int | None = None, **rules: Unpack[types.Scenario]
    ) -> types.Scenario:
        """Creates or replaces a named set of business rules, for the option `scenario` of lists and for arms.

        With `if_revision`, the cluster refuses unless the scenario has that revision; 0 means that it must not exist.
        """
        path = f"/v1/scenarios/{quote_id(name)}"
        scenario: types.Scenario = await self._call("PUT", path, rules, params={"if_revision": if_revision})
        return scenario

    async def list_scenarios(self) -> dict[str, types.Scenario]:
        """Returns all scenarios by their names."""
        response: types.ListScenariosResponse = await self._call("GET", "/v1/scenarios")
        return response["scenarios"]

    async def delete_scenario(self, name: str, *, if_revision: int | None = None) -> None:
        """Deletes a scenario that no running experiment uses. With `if_revision`, it must have that revision."""
        await self._call("DELETE", f"/v1/scenarios/{quote_id(name)}", params={"if_revision": if_revision})

    async def start_experiment(
        self, name: str, arms: Sequence[types.ArmRequest], **options: Unpack[ExperimentOptions]
    ) -> Experiment:
        """Starts an A/B test, with arms such as `[{"name": "control"}, {"name": "new", "version": 2}]`.

        The first arm is the control. Repeating the call while the experiment runs changes nothing.
        """
        return Experiment(await self._call("POST", "/v1/experiments", {"name": name, "arms": arms, **options}))

    async def get_experiment(self, name: str) -> Experiment:
        """Returns an experiment with its latest results, which may lag behind the events."""
        return Experiment(await self._call("GET", f"/v1/experiments/{quote_id(name)}"))

    async def list_experiments(self) -> list[Experiment]:
        """Returns the running and the ended experiments."""
        response = await self._call("GET", "/v1/experiments")
        return [Experiment(experiment) for experiment in response["experiments"]]

    async def end_experiment(self, name: str) -> Experiment:
        """Ends an experiment and waits for its final results. Activate a winning version first, or it may be unloaded.

        Raises:
            TimeoutError: The experiment has ended, but was not counted within the client's timeout.
        """
        await self._send_tracked_events_first()
        deadline = self._start_call()
        experiment = Experiment(await self._call("POST", f"/v1/experiments/{quote_id(name)}/end"))
        while not experiment.is_final:
            await self._pause_polling(deadline, f"experiment {name} has ended, but its results are not final yet")
            experiment = await self.get_experiment(name)
        return experiment

    async def roll_out_experiment(
        self, name: str, arm: str | None = None, *, if_fingerprint: str | None = None, force: bool = False
    ) -> Experiment:
        """Gives all users the scenario and the version of `arm`, by default the winner, and ends the experiment.

        The cluster refuses if the arm no longer has `if_fingerprint` or, without `force`, if its scenarios were edited
        after the experiment ended.
        """
        await self._send_tracked_events_first()
        params = {"arm": arm, "if_fingerprint": if_fingerprint, "force": force or None}
        return Experiment(await self._call("POST", f"/v1/experiments/{quote_id(name)}/roll-out", params=params))

    async def delete_experiment(self, name: str) -> None:
        """Deletes an ended experiment with its results."""
        await self._call("DELETE", f"/v1/experiments/{quote_id(name)}")

    # Results

    async def results(self, **options: Unpack[ResultsOptions]) -> ResultsReport:
        """Returns what lists have earned, by scenario, item or day. Its `warnings` say what is missing."""
        report = ResultsReport(await self._call("GET", "/v1/results", params=to_results_parameters(options)))
        for warning in report.warnings:
            # A frame has no place for warnings, and these mean that its sums are too low.
            if warning["kind"] in ("missing_shard", "outdated", "more_rows", "incomplete_items"):
                logger.warning("results: %s", warning["message"])
        return report

    async def results_csv(self, **options: Unpack[ResultsOptions]) -> str:
        """Returns the rows of `results` as CSV. Raises `UnavailableError` if a shard stays missing."""
        response = await self.request("GET", "/v1/results.csv", params=to_results_parameters(options))
        return response.content.decode()

    # Collections

    async def create_collection(self, name: str, **limits: Unpack[types.CollectionLimits]) -> types.Collection:
        """Creates an empty collection. To use it, create a client with its name or with one of its keys."""
        collection: types.Collection = await self._call("POST", "/v1/collections", {"name": name, "limits": limits})
        return collection

    async def list_collections(self) -> list[types.Collection]:
        """Returns all collections, including dropped ones that are not deleted yet."""
        response: types.ListCollectionsResponse = await self._call("GET", "/v1/collections")
        return response["collections"]

    async def get_collection(self, name: str) -> types.Collection:
        """Returns a collection with its limits and, if the key may see that, its usage."""
        collection: types.Collection = await self._call("GET", f"/v1/collections/{quote_id(name)}")
        return collection

    async def set_collection_limits(self, name: str, **limits: Unpack[types.CollectionLimits]) -> types.Collection:
        """Changes the given limits and keeps the others. `None` removes a limit."""
        path = f"/v1/collections/{quote_id(name)}"
        collection: types.Collection = await self._call("PATCH", path, {"limits": limits})
        return collection

    async def drop_collection(self, name: str, *, confirm: str, keep: str | None = None) -> types.Collection:
        """Stops serving a collection, and deletes it after `keep`, such as `"7d"`. `confirm` must repeat its name."""
        params = {"confirm": confirm, "keep": keep}
        collection: types.Collection = await self._call("DELETE", f"/v1/collections/{quote_id(name)}", params=params)
        return collection

    async def undrop_collection(self, name: str) -> types.Collection:
        """Takes back the drop of a collection that is not deleted yet."""
        collection: types.Collection = await self._call("POST", f"/v1/collections/{quote_id(name)}:undrop")
        return collection

    # The cluster

    async def status(self) -> types.Cluster:
        """Returns the members, shards and problems of the cluster, as one node sees them."""
        cluster: types.Cluster = await self._call("GET", "/v1/cluster")
        return cluster

    async def request(
        self,
        method: str,
        path: str,
        *,
        json: object = None,
        params: Mapping[str, object] | None = None,
        headers: Mapping[str, str] | None = None,
        idempotent: bool | None = None,
        timeout: float | None = None,
    ) -> ApiResponse:
        """Calls any operation of the HTTP API, with the same failover as the other methods.

        Args:
            path: The path, such as `/v1/scenarios/home`. Pass ids in it through `quote_id`.
            json: The body.
            params: The query parameters. A list repeats its parameter.
            headers: Further headers, such as `If-Match`.
            idempotent: Whether the request may be sent again when its outcome is unknown. By default it may, unless it
                is a `POST` or has `If-Match`.
            timeout: Replaces the client's timeout for this call. One node may take half of it.
        """
        if not path.startswith("/"):
            raise ValueError("the path must start with a slash")
        method = method.upper()
        headers = {name.lower(): value for name, value in (headers or {}).items()}
        if idempotent is None:
            idempotent = method != "POST" and "if-match" not in headers
        request = ApiRequest(
            method,
            quote(path, safe=string.punctuation) + _to_query_string(params or {}),
            body=None if json is None else msgspec.json.encode(to_json(json)),
            headers=headers,
            is_idempotent=idempotent,
            attempt_timeout_s=DEFAULT_ATTEMPT_TIMEOUT_S if timeout is None else timeout,
        )
        return await self._transport.send(request, self._start_call(timeout))

    async def close(self) -> None:
        """Sends the tracked events that are still queued, and closes the connections.

        Raises:
            DeliveryError: Events have failed since the last flush, and there is no `on_error`.
        """
        self._is_closed = True
        try:
            await self._io.call_blocking(self._queue.get().close)
        finally:
            await self._io.close()

    def _check_open(self) -> None:
        if self._is_closed:
            raise DocentError("the client is closed")

    def _start_call(self, timeout_s: float | None = None) -> Deadline:
        self._check_open()
        return Deadline(self._timeout_s if timeout_s is None else timeout_s)

    async def _call(self, method: str, path: str, body: object = None, params: Mapping[str, Any] | None = None) -> Any:
        """Sends an idempotent request, and returns the JSON of its response."""
        return (await self.request(method, path, json=body, params=params, idempotent=True)).json()

    async def _fetch_list(self, options: ListOptions, **subject: object) -> Recommendations:
        return await self._lists.fetch(to_query({**options, **subject}), self._start_call())

    async def _read_pages(
        self, path: str, params: dict[str, Any], cursor_parameter: str = "cursor", cursor_field: str = "next_cursor"
    ) -> AsyncIterator[Any]:
        while True:
            page = await self._call("GET", path, params=params)
            cursor = page.get(cursor_field)
            yield page
            if cursor is None:
                return
            params = params | {cursor_parameter: cursor}

    async def _send_tracked_events_first(self) -> None:
        """Keeps a call from overtaking the events that were tracked before it, unless their delivery is stuck.

        Otherwise a deleted event could be stored after its deletion, or one from the time of an opt-out after its end.
        """
        if await self._io.call_blocking(self._queue.get().wait_until_settled):
            logger.warning("continuing although tracked events are still waiting to be stored")

    async def _send_entities(
        self, entity_format: EntityFormat, rows: Rows, columns: Mapping[str, str] | None, timeout_s: float
    ) -> SendReport:
        """Sends one batch at a time, so that the last of several rows with the same id wins."""
        self._check_open()
        report = SendReport()
        for batch in batch_entities(entity_format, open_rows(rows, columns), report.warnings):
            _stop_if_all_are_invalid(report)
            await batch.deliver(self._transport, lambda: Deadline(timeout_s))
            report.add(batch.report)
        return _finish_report(report, entity_format.route.list_field)

    async def _export_vectors(
        self, keyspace: Keyspace, version: int | None, timeout_s: float, *, is_pseudonymous: bool
    ) -> Vectors:
        from ._vector_export import VectorExport

        if not 0 < timeout_s < math.inf:
            raise ValueError("timeout must be a finite number of seconds above 0")
        deadline = self._start_call(timeout_s)
        # A node reports an unknown version as a shard that is not ready, which would be retried until the timeout.
        model = await self.get_model(version)
        export = VectorExport(self._io, self._settings, keyspace, model.version, is_pseudonymous)
        return await export.read(deadline, retry_s=self._timeout_s)

    async def _wait_for_job(self, job_id: int, deadline: Deadline) -> Job:
        logged_activity = None
        while True:
            job = await self.get_job(job_id)
            if job.state == "succeeded":
                return job
            if job.is_finished:
                raise TrainingError(str(job))
            if job.activity is not None and job.activity != logged_activity:
                if job.state == "queued":
                    # Python shows only warnings by default, and the wait can last as long as somebody else's job.
                    logger.warning("job %d has not started: %s", job_id, job.activity)
                else:
                    logger.info("job %d, %s", job_id, job.activity)
                logged_activity = job.activity
            await self._pause_polling(deadline, f"job {job_id} is still {job.state}")

    async def _pause_polling(self, deadline: Deadline, state: str) -> None:
        if deadline.remaining_s() <= 0:
            raise TimeoutError(state)
        await self._io.sleep(_STATUS_POLL_INTERVAL_S)


def _is_model_ready(model: Model, should_activate: bool) -> bool:
    """Returns true if the model has reached its final state. Raises `TrainingError` if it never will."""
    version = model.version
    if model.state == "failed":
        raise TrainingError(f"version {version} failed: {model.error}")
    if model.state == "staged" and should_activate and model.held_back:
        advice = f"activate_model({version}, force=True) makes it live anyway"
        raise TrainingError(f"version {version} is staged and not live: {model.held_back}; {advice}")
    # A retired version was live, and another one replaced it between two polls.
    return model.state in ("live", "retired") or (model.state == "staged" and not should_activate)


def _to_query_string(params: Mapping[str, object]) -> str:
    pairs = []
    for name, value in without_none(to_json(params)).items():
        for entry in value if isinstance(value, list) else [value]:
            pairs.append((name, str(entry).lower() if isinstance(entry, bool) else entry))
    return f"?{urlencode(pairs)}" if pairs else ""


def _stop_if_all_are_invalid(report: SendReport) -> None:
    """Each invalid item or user costs a request, so a mistake in a whole column would take very long to list."""
    if report.accepted > 0 or not report.rejected or any(each.error.kind != "invalid" for each in report.rejected):
        return
    first = min(report.rejected, key=lambda rejected: rejected.row)
    message = f"stopped because the first {len(report.rejected):,} rows are all invalid; row {first.row}: {first.error}"
    raise ApiError(message, kind="invalid", field=first.error.field)


def _finish_report(report: SendReport, kind: str) -> SendReport:
    """Orders the rejected rows, and logs the problems for a caller who does not look at the report."""
    report.rejected.sort(key=lambda rejected: rejected.row)
    if report.rejected:
        first = report.rejected[0]
        logger.warning("%d of the %s were rejected; row %d: %s", len(report.rejected), kind, first.row, first.error)
    for message, count in report.warnings.items():
        logger.warning("%d of the %s: %s", count, kind, message)
    return report
