"""The two clients. Their methods are those of `Operations`."""

import functools
import os
import ssl
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator, Sequence
from typing import Any, Concatenate, ParamSpec, Self, TypeVar

from ._event_queue import BatchingOptions
from ._io import AsyncIo, BlockingIo, Io, run_blocking
from ._operations import Operations

P = ParamSpec("P")
T = TypeVar("T")


class AsyncClient(Operations):
    """A client for asyncio, with the arguments and methods of `Client`.

    Tracked events are sent by a thread, so they are delivered even after the event loop has ended.
    """

    def _create_io(self, tls_context: ssl.SSLContext) -> Io:
        return AsyncIo(tls_context)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *exception: object) -> None:
        await self.close()


class _BlockingOperations(Operations):
    def _create_io(self, tls_context: ssl.SSLContext) -> Io:
        return BlockingIo(tls_context)


def _blocking(
    method: Callable[Concatenate[Operations, P], Coroutine[Any, Any, T]],
) -> "Callable[Concatenate[Client, P], T]":
    """Turns a coroutine method into a method of `Client` with the same parameters and documentation."""

    @functools.wraps(method)
    def call(client: "Client", /, *args: P.args, **kwargs: P.kwargs) -> T:
        return run_blocking(method(client._operations, *args, **kwargs))

    return call


def _blocking_iterator(
    method: Callable[Concatenate[Operations, P], AsyncIterator[T]],
) -> "Callable[Concatenate[Client, P], Iterator[T]]":
    """Like `_blocking`, for an asynchronous generator."""

    @functools.wraps(method)
    def iterate(client: "Client", /, *args: P.args, **kwargs: P.kwargs) -> Iterator[T]:
        values = method(client._operations, *args, **kwargs)

        async def next_value() -> T:
            return await anext(values)

        while True:
            try:
                value = run_blocking(next_value())
            except StopAsyncIteration:
                return
            yield value

    return iterate


class Client:
    """A client for one cluster. Create one and share it: it is thread-safe, and keeps working in a forked child.

    A call goes to the next node if one is dead, hangs or is restarting. It raises `UnavailableError` only if no node
    can serve it within `timeout`, and `ApiError` if the cluster refuses it. Nothing connects before the first call.

    Args:
        nodes: The addresses of some nodes, as a list or separated by commas. `HOST:PORT` uses TLS, unless the host is
            loopback and no CA is given; `http://` and `https://` say so explicitly. Default: `DOCENT_NODES`, the
            profile's addresses, or `127.0.0.1:7501`.
        api_key: The text of an API key. Default: `DOCENT_KEY`, or the profile's key for the profile's addresses.
        collection: The collection in which all calls act. Default: `DOCENT_COLLECTION`, the key's own, or `default`.
        ca_file: A PEM file with the CA of the nodes' certificates. Default: `DOCENT_CA_FILE`, the profile's CA, or the
            system's.
        profile: A profile of the `docent` command. Default: `DOCENT_PROFILE`.
        timeout: The seconds that a call may take, with all of its retries.
        batching: How `track` sends events.

    Raises:
        ValueError: An address, the key, the collection, the CA file, the profile or the timeout is invalid.
    """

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
        self._operations = _BlockingOperations(
            nodes,
            api_key=api_key,
            collection=collection,
            ca_file=ca_file,
            profile=profile,
            timeout=timeout,
            batching=batching,
        )

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    recommend = _blocking(Operations.recommend)
    similar = _blocking(Operations.similar)
    bought_together = _blocking(Operations.bought_together)
    buy_again = _blocking(Operations.buy_again)
    recently_viewed = _blocking(Operations.recently_viewed)
    unfinished = _blocking(Operations.unfinished)
    because_you_viewed = _blocking(Operations.because_you_viewed)
    latest = _blocking(Operations.latest)
    popular = _blocking(Operations.popular)
    trending = _blocking(Operations.trending)
    onboarding = _blocking(Operations.onboarding)
    preview = _blocking(Operations.preview)
    recommend_rows = _blocking(Operations.recommend_rows)
    recommend_batch = _blocking(Operations.recommend_batch)
    explain = _blocking(Operations.explain)
    audience = _blocking(Operations.audience)

    track = _blocking(Operations.track)
    track_impressions = _blocking(Operations.track_impressions)
    flush = _blocking(Operations.flush)
    send_events = _blocking(Operations.send_events)
    list_events = _blocking_iterator(Operations.list_events)
    delete_event = _blocking(Operations.delete_event)
    delete_events = _blocking(Operations.delete_events)

    send_order = _blocking(Operations.send_order)
    get_order = _blocking(Operations.get_order)
    import_file = _blocking(Operations.import_file)
    import_frame = _blocking(Operations.import_frame)

    put_item = _blocking(Operations.put_item)
    put_items = _blocking(Operations.put_items)
    update_item = _blocking(Operations.update_item)
    update_items = _blocking(Operations.update_items)
    get_item = _blocking(Operations.get_item)
    list_items = _blocking_iterator(Operations.list_items)
    delete_item = _blocking(Operations.delete_item)
    take_down_item = _blocking(Operations.take_down_item)
    restore_item = _blocking(Operations.restore_item)

    put_user = _blocking(Operations.put_user)
    put_users = _blocking(Operations.put_users)
    update_user = _blocking(Operations.update_user)
    get_user = _blocking(Operations.get_user)
    list_users = _blocking_iterator(Operations.list_users)
    get_consent = _blocking(Operations.get_consent)
    set_consent = _blocking(Operations.set_consent)
    merge_user = _blocking(Operations.merge_user)
    export_user = _blocking(Operations.export_user)
    erase_user = _blocking(Operations.erase_user)
    get_erasure_receipt = _blocking(Operations.get_erasure_receipt)

    get_schema = _blocking(Operations.get_schema)
    put_schema = _blocking(Operations.put_schema)
    update_schema = _blocking(Operations.update_schema)
    data_quality = _blocking(Operations.data_quality)

    train = _blocking(Operations.train)
    evaluate = _blocking(Operations.evaluate)
    compare = _blocking(Operations.compare)
    wait_for_comparison = _blocking(Operations.wait_for_comparison)
    compared_users = _blocking_iterator(Operations.compared_users)
    start_training = _blocking(Operations.start_training)
    wait_for_model = _blocking(Operations.wait_for_model)
    get_job = _blocking(Operations.get_job)
    list_jobs = _blocking_iterator(Operations.list_jobs)
    cancel_job = _blocking(Operations.cancel_job)
    get_model = _blocking(Operations.get_model)
    list_models = _blocking(Operations.list_models)
    activate_model = _blocking(Operations.activate_model)
    rollback_model = _blocking(Operations.rollback_model)
    item_vectors = _blocking(Operations.item_vectors)
    user_vectors = _blocking(Operations.user_vectors)

    import_vectors = _blocking(Operations.import_vectors)
    export_examples = _blocking(Operations.export_examples)
    import_ranker = _blocking(Operations.import_ranker)

    put_scenario = _blocking(Operations.put_scenario)
    list_scenarios = _blocking(Operations.list_scenarios)
    delete_scenario = _blocking(Operations.delete_scenario)
    start_experiment = _blocking(Operations.start_experiment)
    get_experiment = _blocking(Operations.get_experiment)
    list_experiments = _blocking(Operations.list_experiments)
    end_experiment = _blocking(Operations.end_experiment)
    roll_out_experiment = _blocking(Operations.roll_out_experiment)
    delete_experiment = _blocking(Operations.delete_experiment)

    results = _blocking(Operations.results)
    results_csv = _blocking(Operations.results_csv)

    create_collection = _blocking(Operations.create_collection)
    list_collections = _blocking(Operations.list_collections)
    get_collection = _blocking(Operations.get_collection)
    set_collection_limits = _blocking(Operations.set_collection_limits)
    drop_collection = _blocking(Operations.drop_collection)
    undrop_collection = _blocking(Operations.undrop_collection)

    status = _blocking(Operations.status)
    request = _blocking(Operations.request)
    close = _blocking(Operations.close)
