"""Tests which failures are retried, and where. The tests in chaos-tests do the same with nodes that really fail."""

import asyncio
import pickle
import threading
import time

import pytest
from faulty_proxy import DEAD_NODE, fail_first_list, fail_first_two_events, lose_response, no_fault, refuse, wait_for

from docent_client import ApiError, AsyncClient, Client, NotFoundError, Recommendations, TlsError, UnavailableError


def test_calls_pass_over_dead_hanging_and_unavailable_nodes(start_proxy):
    hanging = start_proxy()
    hanging.is_hanging = True
    unavailable = start_proxy(*[refuse(503, "unavailable")] * 100)
    healthy = start_proxy()
    nodes = [DEAD_NODE, hanging.address, unavailable.address, healthy.address]

    with Client(nodes) as docent:
        for _ in range(4):
            docent.popular(deadline_ms=100)
    assert len(healthy.requests) >= 4


def test_the_async_client_fails_over_and_works_in_one_event_loop_after_another(start_proxy, user):
    proxy = start_proxy(lose_response, refuse(503, "unavailable"))
    docent = AsyncClient([DEAD_NODE, proxy.address])

    async def list_item_ids():
        async with docent:
            return [event["item_id"] async for event in docent.list_events(user)]

    asyncio.run(docent.send_events([{"user_id": user, "item_id": "a"}]))
    asyncio.run(docent.track(user, "a"))
    asyncio.run(docent.flush())
    assert asyncio.run(list_item_ids()) == ["a", "a"]


def test_calls_that_wait_for_a_hanging_node_move_on_when_the_first_times_out(start_proxy, monkeypatch):
    monkeypatch.setattr("docent_client._connections.MAX_CONNECTIONS_PER_NODE", 1)
    hanging = start_proxy(*[lambda exchange: exchange.server.stopped.wait()] * 10)

    async def call_concurrently():
        async with AsyncClient([hanging.address, start_proxy().address]) as docent:
            await asyncio.gather(*(docent.popular(deadline_ms=200) for _ in range(10)))

    asyncio.run(call_concurrently())
    assert 1 <= len(hanging.requests) < 5


def test_calls_do_not_queue_up_for_a_slow_node_while_another_is_idle(start_proxy, monkeypatch):
    monkeypatch.setattr("docent_client._connections.MAX_CONNECTIONS_PER_NODE", 1)
    monkeypatch.setattr("random.randrange", lambda stop: 0)
    recovery = threading.Event()
    slow = start_proxy(wait_for(recovery))

    async def call_beside_a_slow_call():
        async with AsyncClient([slow.address, start_proxy().address], timeout=60) as docent:
            slow_call = asyncio.create_task(docent.popular(deadline_ms=25_000))
            await asyncio.sleep(0)
            for _ in range(4):
                await docent.popular(deadline_ms=25_000)
            assert not slow_call.done()
            recovery.set()
            await slow_call

    asyncio.run(call_beside_a_slow_call())
    assert len(slow.requests) == 1


def test_lists_go_to_all_nodes_in_turn(start_proxy):
    proxies = [start_proxy(), start_proxy()]
    with Client([proxy.address for proxy in proxies]) as docent:
        for _ in range(6):
            docent.popular()
    assert [len(proxy.requests) for proxy in proxies] == [3, 3]


@pytest.mark.parametrize(
    ("fault", "seconds"),
    [(refuse(429, "overloaded", retry_after_ms=7_500), 7.5), (refuse(429, "overloaded", {"Retry-After": "7"}), 7)],
)
def test_a_retry_waits_as_long_as_the_node_asks(start_proxy, monkeypatch, fault, seconds):
    pauses = []
    monkeypatch.setattr(time, "sleep", pauses.append)
    with Client(start_proxy(fault).address) as docent:
        docent.status()
    assert pauses == [pytest.approx(seconds + 0.05, abs=0.05)]


def test_a_request_that_is_not_idempotent_is_repeated_only_if_nothing_was_done(start_proxy, docent, user):
    proxy = start_proxy(refuse(503, "unavailable"), lose_response)
    with Client([DEAD_NODE, proxy.address]) as client, pytest.raises(UnavailableError) as raised:
        client.request("POST", "/v1/events", json={"events": [{"user_id": user, "item_id": "a"}]})
    assert raised.value.may_have_been_applied
    assert len(proxy.requests) == 2
    assert len(list(docent.list_events(user))) == 1


def test_a_request_that_is_not_idempotent_is_never_sent_to_a_node_that_hangs(start_proxy, monkeypatch):
    hanging = start_proxy()
    hanging.is_hanging = True
    monkeypatch.setattr("random.randrange", lambda stop: 0)
    monkeypatch.setattr("docent_client._transport._CONNECT_TIMEOUT_S", 0.3)
    with Client([hanging.address, start_proxy().address]) as docent:
        assert docent.request("POST", "/v1/events", json={"events": []}).json()["results"] == []


def test_a_lost_response_doubles_no_event(start_proxy, docent, user):
    with Client(start_proxy(lose_response).address) as client:
        report = client.send_events([{"user_id": user, "item_id": "a"}] * 2)
    assert (report.accepted, report.duplicate) == (2, 0)
    assert len(list(docent.list_events(user))) == 2


def test_only_the_unconfirmed_events_of_a_batch_are_sent_again(start_proxy, docent, user):
    proxy = start_proxy(fail_first_two_events)
    with Client(proxy.address) as client:
        report = client.send_events({"user_id": user, "item_id": item_id} for item_id in "abc")
    first, second = (request.body["columns"] for request in proxy.requests)
    assert (second["batch_key"], second["event_id"]) == (first["batch_key"], first["event_id"][:2])
    assert (report.accepted, report.duplicate, report.rejected) == (3, 0, [])
    assert sorted(event["item_id"] for event in docent.list_events(user)) == ["a", "b", "c"]


def test_a_deletion_whose_response_was_lost_succeeds(start_proxy, docent):
    docent.put_item("short-lived")
    with Client(start_proxy(lose_response, refuse(404, "not_found")).address) as client:
        client.delete_item("short-lived")
    with pytest.raises(NotFoundError):
        docent.get_item("short-lived")


def test_a_failed_row_is_requested_again_without_the_items_of_the_others(start_proxy, docent, user):
    docent.send_events({"user_id": user, "item_id": item_id, "type": "purchase"} for item_id in ["milk", "salt"])
    proxy = start_proxy(fail_first_list)
    with Client(proxy.address) as client:
        rows = client.recommend_rows(user, [{"list": "buy_again", "n": 1}] * 2)
    assert sorted(row.ids for row in rows) == [["milk"], ["salt"]]
    assert proxy.requests[1].body["rows"] == [{"list": "buy_again", "n": 1, "exclude_ids": rows[1].ids}]


def test_the_session_token_is_passed_on_until_a_node_rejects_it(start_proxy):
    proxy = start_proxy(no_fault, refuse(400, "invalid", field="session"))
    with Client(proxy.address) as docent:
        token = docent.popular().session
        assert isinstance(docent.popular(), Recommendations)
        with pytest.raises(ApiError, match="session"):
            docent.popular(session="nonsense")
    assert [request.body.get("session") for request in proxy.requests] == [None, token, None, "nonsense"]


def test_an_invalid_request_is_sent_once(start_proxy):
    proxy = start_proxy()
    with Client(proxy.address) as docent, pytest.raises(ApiError) as raised:
        docent.popular(n=1_000_000)
    error = pickle.loads(pickle.dumps(raised.value))
    assert (error.kind, error.field, error.status, len(proxy.requests)) == ("invalid", "n", 400, 1)


def test_an_unreachable_cluster_is_reported_with_every_address():
    with Client([DEAD_NODE, "127.0.0.1:2"], timeout=0.5) as docent, pytest.raises(UnavailableError) as raised:
        docent.status()
    assert not raised.value.may_have_been_applied
    assert DEAD_NODE in str(raised.value) and "127.0.0.1:2" in str(raised.value)


def test_mistakes_with_tls_and_keys_are_reported_and_not_retried(cluster, start_proxy):
    with Client(f"https://{cluster.nodes[0]}") as docent, pytest.raises(TlsError, match="ca_file"):
        docent.status()
    with Client(start_proxy().address, ca_file=cluster.ca_file) as docent, pytest.raises(TlsError, match="http://"):
        docent.status()
    with Client(cluster.nodes) as docent, pytest.raises(ApiError, match="https://"):
        docent.send_events([{"user_id": "a", "item_id": "a"}])
    with Client(cluster.nodes, ca_file=cluster.ca_file) as docent, pytest.raises(ApiError) as raised:
        docent.status()
    assert raised.value.kind == "unauthenticated"
