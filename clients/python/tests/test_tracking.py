"""Tests the background batching of `track`."""

import contextlib
import subprocess
import sys
import textwrap
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from faulty_proxy import DEAD_NODE, fail_first_two_events, lose_response, refuse, wait_for

from docent_client import BatchingOptions, Client, DeliveryError, DocentError, QueueFullError, UnavailableError

# Only a full batch, a flush or the exit sends events.
WITHOUT_TIMER = BatchingOptions(interval=3600)


def item_ids(docent, user):
    return sorted(event["item_id"] for event in docent.list_events(user))


def test_retries_repeat_the_ids_and_times_of_the_calls(start_proxy, docent, user):
    proxy = start_proxy(refuse(503, "unavailable"), lose_response, fail_first_two_events)
    with Client(proxy.address, batching=WITHOUT_TIMER) as client:
        event_ids = [client.track(user, "a") for _ in range(3)]
    batches = [request.body["events"] for request in proxy.requests]
    assert batches == [batches[0]] * 3 + [batches[0][:2]]
    assert [event["event_id"] for event in batches[0]] == event_ids
    assert {event["timestamp"] for event in docent.list_events(user)} == {event["timestamp"] for event in batches[0]}
    assert item_ids(docent, user) == ["a"] * 3


def test_events_of_many_threads_are_sent_in_full_batches(start_proxy, docent, user):
    proxy = start_proxy()
    with Client(proxy.address, batching=BatchingOptions(batch_size=500, interval=3600)) as client:
        with ThreadPoolExecutor(4) as threads:
            list(threads.map(lambda number: client.track(user, "a", value=number), range(1_200)))
        client.flush()
        assert [len(request.body["events"]) for request in proxy.requests] == [500, 500, 200]
    assert sorted(event["value"] for event in docent.list_events(user)) == list(range(1_200))


def test_impressions_are_packed_and_stored_once(start_proxy, docent, user):
    list_id = docent.recommend(user).recommendation_id
    proxy = start_proxy(lose_response)
    with Client(proxy.address, batching=WITHOUT_TIMER) as client:
        client.track_impressions(user, list_id, ["a", "b"], positions=[2, 5])
        client.track(user, "c")
    first, second = [request.body for request in proxy.requests]
    assert [entry["item_ids"] for entry in first["impressions"]] == [["a", "b"]]
    assert second == first
    stored = sorted((event["item_id"], event["type"], event.get("position")) for event in docent.list_events(user))
    assert stored == [("a", "impression", 2), ("b", "impression", 5), ("c", "view", None)]


def test_a_failure_beside_packed_impressions_names_its_own_event(docent, user):
    docent.track_impressions(user, docent.recommend(user).recommendation_id, ["a", "b"])
    event_id = docent.track(user, "x" * 300)
    with pytest.raises(DeliveryError) as raised:
        docent.flush()
    assert [failure.event["event_id"] for failure in raised.value.failures] == [event_id]
    assert item_ids(docent, user) == ["a", "b"]


def test_an_event_is_sent_without_a_flush(start_proxy, user):
    has_arrived = threading.Event()
    proxy = start_proxy(lambda exchange: has_arrived.set())
    with Client(proxy.address, batching=BatchingOptions(interval=0.01)) as client:
        client.track(user, "a")
        assert has_arrived.wait(60)


def test_invalid_events_are_raised_once_and_spare_their_batch(docent, user, caplog):
    docent.track(user, "a")
    docent.track(user, "x" * 300)
    docent.track(user, "fails the whole request", context={"nested": {"a": 1}})
    docent.track(user, "b")
    with pytest.raises(DeliveryError) as raised:
        docent.flush()
    assert [failure.error.field for failure in raised.value.failures] == ["item_id", "context.nested"]
    assert "tracked events failed" in caplog.text
    docent.flush()
    assert item_ids(docent, user) == ["a", "b"]


def test_a_value_that_cannot_be_sent_fails_in_the_call(docent, user):
    with pytest.raises(ValueError, match="item_id"):
        docent.track(user, "")
    with pytest.raises(ValueError, match="timestamp"):
        docent.track(user, "a", timestamp="yesterday")
    with pytest.raises(ValueError, match="user_id"):
        docent.track(None, "a")
    docent.close()
    with pytest.raises(DocentError, match="closed"):
        docent.track(user, "a")


def test_closing_gives_undeliverable_events_to_the_handler_which_can_send_them_later(docent, user):
    failures = []
    with Client(
        DEAD_NODE, batching=BatchingOptions(batch_size=1, wait_timeout=0.1, on_error=failures.extend)
    ) as client:
        for item_id in "abc":
            client.track(user, item_id)
    assert docent.send_events(failure.event for failure in failures).accepted == 3


def test_a_handler_that_fails_hides_nothing():
    client = Client(DEAD_NODE, batching=BatchingOptions(delivery_timeout=0.05, interval=0, on_error=sys.exit))
    client.track("ada", "a")
    with pytest.raises(DeliveryError, match="cannot connect"):
        client.flush()


def test_a_full_queue_and_a_stuck_flush_fail_without_losing_queued_events(start_proxy, docent, user):
    recovery = threading.Event()
    options = BatchingOptions(queue_size=2, batch_size=2, wait_timeout=0.1)
    client = Client(start_proxy(wait_for(recovery)).address, batching=options)
    queued_count = 0
    with pytest.raises(QueueFullError):
        while queued_count < 5:
            client.track(user, "a")
            queued_count += 1
    with pytest.raises(UnavailableError, match="still being sent"):
        client.flush()
    recovery.set()
    # `close` would allow the delivery only the short `wait_timeout`, which a busy machine can miss.
    for _ in range(600):
        with contextlib.suppress(UnavailableError):
            client.flush()
            break
    client.close()
    assert len(item_ids(docent, user)) == queued_count


def test_deletions_and_the_end_of_an_opt_out_do_not_overtake_tracked_events(start_proxy, user):
    with Client(start_proxy().address, batching=WITHOUT_TIMER) as docent:
        docent.track(user, "deleted")
        docent.delete_events(user, "deleted")
        docent.set_consent(user, collect=False)
        docent.track(user, "during the opt-out")
        docent.set_consent(user, collect=True)
        docent.flush()
        assert item_ids(docent, user) == []


def run_program(source, environment):
    command = [sys.executable, "-c", textwrap.dedent(source)]
    return subprocess.run(command, env=environment, capture_output=True, text=True, timeout=120, check=True)


def test_events_survive_the_exit_of_a_process_and_of_its_forked_children(cluster, docent, user):
    program = f"""
        import atexit, multiprocessing, threading, time
        from docent_client import BatchingOptions, Client

        docent = Client(batching=BatchingOptions(interval=3600))
        atexit.register(docent.track, "{user}", "at exit")
        docent.status()
        docent.track("{user}", "before the fork")

        def run_child():
            docent.status()
            docent.track("{user}", "in the child")

        def track_forever():
            while True:
                docent.track("{user}-busy", "a")
                time.sleep(0.001)

        for _ in range(2):
            child = multiprocessing.get_context("fork").Process(target=run_child)
            child.start()
            child.join()
        docent.status()
        threading.Thread(target=track_forever, daemon=True).start()
    """
    run_program(program, cluster.environment())
    assert item_ids(docent, user) == ["at exit", "before the fork", "in the child", "in the child"]


def test_a_process_exits_and_says_what_it_lost_when_the_cluster_is_down():
    program = f"""
        from docent_client import BatchingOptions, Client
        Client("{DEAD_NODE}", batching=BatchingOptions(wait_timeout=0.1)).track("ada", "a")
    """
    assert "1 of the tracked events failed" in run_program(program, None).stderr
