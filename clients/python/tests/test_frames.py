"""Tests sending and receiving the data frames of pandas and polars."""

import asyncio
from datetime import UTC, date, datetime
from decimal import Decimal

import numpy
import pandas
import polars
import pytest

from docent_client import ApiError, AsyncClient, NotFoundError, to_pandas, to_polars

NOON_MS = 1_772_366_400_000
NOON = datetime(2026, 3, 1, 12, tzinfo=UTC)

both_libraries = pytest.mark.parametrize("make_frame", [pandas.DataFrame, polars.DataFrame], ids=["pandas", "polars"])


def stored_events(docent, user):
    return sorted(docent.list_events(user), key=lambda event: event["item_id"])


def rejections(report):
    return [(rejected.row, rejected.error.field) for rejected in report.rejected]


@both_libraries
def test_invalid_rows_are_reported_and_a_frame_counts_once(docent, user, make_frame, caplog):
    frame = make_frame(
        {
            "customer": [user, user, None, user, user, user, user],
            "item_id": [1.0, None, 3.0, 4.5, 5.0, 6.0, 7.0],
            "value": [2.5, 1.0, 1.0, 1.0, float("nan"), float("inf"), 1.0],
            "timestamp": [NOON, NOON, NOON, NOON, None, NOON, NOON.replace(year=2200)],
            "device": ["phone", None, None, None, None, None, None],
            "note": ["unused"] * 7,
        }
    )
    options = {"columns": {"user_id": "customer"}, "type": "click", "context": ["device"]}
    report = docent.send_events(frame, **options)
    assert report.accepted == 2
    assert rejections(report) == [(1, "item_id"), (2, "user_id"), (3, "item_id"), (5, "value"), (6, "timestamp")]
    shown = caplog.text + repr(report)
    assert shown.count("'note' was not sent") == shown.count("no timestamp") == 1
    assert "warnings in the log" in repr(report)

    assert docent.send_events(frame, **options).duplicate == 2
    first, second = stored_events(docent, user)
    assert (first["item_id"], first["type"], first["value"]) == ("1", "click", 2.5)
    assert (first["timestamp"], first["context"]) == (NOON_MS, {"device": "phone"})
    assert second["item_id"] == "5" and "value" not in second and "context" not in second


@both_libraries
def test_rows_are_grouped_by_user_and_reported_by_their_place_in_the_frame(docent, user, make_frame, monkeypatch):
    monkeypatch.setattr("docent_client._events.MAX_BATCH_SIZE", 3)
    monkeypatch.setattr("docent_client._events._MAX_GROUPED_ROWS", 6)
    users = [f"{user}-{number}" for number in (2, 1, 2, 1, 2, 1, 2, 1)]
    items = ["a", "b", None, "d", "e", "f", "g", "h" * 300]
    event_ids = ["same", "b", "c", "d", "same", "f", "g", "h"]
    frame = make_frame({"user_id": users, "item_id": items, "event_id": event_ids, "timestamp": [NOON] * 8})
    report = docent.send_events(frame)
    assert (report.accepted, report.duplicate) == (5, 1)
    assert rejections(report) == [(2, "item_id"), (7, "item_id")]
    assert [event["item_id"] for event in stored_events(docent, users[0])] == ["a", "g"]


def test_every_form_of_an_id_and_a_time_gives_the_same_event(docent, user):
    large_id = 2**62 + 1
    pandas_columns = [
        (pandas.Series([large_id, None], dtype="Int64"), pandas.Series([NOON, None]).dt.tz_convert("Asia/Tokyo")),
        (pandas.Categorical([large_id, None]), pandas.Series(["2026-03-01 12:00", None], dtype="datetime64[ns]")),
        (pandas.Series([str(large_id), None], dtype="string"), ["2026-03-01T13:00:00+01:00", None]),
        (pandas.Series([Decimal(large_id), pandas.NA]), [NOON_MS / 1000, numpy.nan]),
        (pandas.Series([numpy.uint64(large_id), None], dtype=object), pandas.Categorical([NOON, None])),
    ]
    polars_columns = [
        (polars.Series([large_id, None]), polars.Series([NOON, None]).dt.convert_time_zone("America/Lima")),
        (polars.Series([str(large_id), None], dtype=polars.Categorical), [NOON_MS * 10**6, None]),
    ]
    for make_frame, variants in [(pandas.DataFrame, pandas_columns), (polars.DataFrame, polars_columns)]:
        for item_ids, times in variants:
            report = docent.send_events(make_frame({"user_id": [user] * 2, "item_id": item_ids, "timestamp": times}))
            assert rejections(report) == [(1, "item_id")]
    assert [(event["item_id"], event["timestamp"]) for event in stored_events(docent, user)] == [
        (str(large_id), NOON_MS)
    ]


def test_an_event_counts_once_if_it_comes_in_a_file_and_in_a_frame(cluster, docent, user, tmp_path):
    path = tmp_path / "events.csv"
    path.write_text(
        "user_id,item_id,type,value,timestamp,session_id,recommendation_id,position,device\n"
        f"{user},größe,view,,1772366400,,,,\n"
        f"{user},b,purchase,9.99,1772366401,visit,list-1,3,phone\n"
        f"{user},c,rating,4,1772366402,,,,\n"
    )
    cluster.run_cli("import", "csv", str(path), "--context", "device")
    assert docent.send_events(pandas.read_csv(path), context=["device"]).duplicate == 3
    assert docent.send_events(polars.read_csv(path), context=["device"]).duplicate == 3


def test_common_names_of_the_type_and_the_time_are_recognized(docent, user):
    frame = polars.DataFrame({"user_id": user, "item_id": "a", "event_type": "purchase", "created_at": NOON})
    assert "'created_at' was read as the timestamp" in str(docent.send_events(frame).warnings)
    assert [(event["type"], event["timestamp"]) for event in stored_events(docent, user)] == [("purchase", NOON_MS)]


def test_a_corrected_rating_replaces_the_original_on_request(docent, user):
    frame = pandas.DataFrame({"user_id": [user], "item_id": ["a"], "rating": [2], "timestamp": [NOON]})
    docent.send_events(frame)
    assert docent.send_events(frame.assign(rating=5)).duplicate == 1
    assert docent.send_events(frame.assign(rating=5), replace=True).accepted == 1
    assert [(event["type"], event["value"]) for event in stored_events(docent, user)] == [("rating", 5)]


def test_rows_keep_their_numbers_across_concurrent_batches(cluster, docent, user, monkeypatch):
    monkeypatch.setattr("docent_client._events.MAX_BATCH_SIZE", 10)
    frame = pandas.DataFrame({"user_id": user, "item_id": "a", "timestamp": range(NOON_MS, NOON_MS + 95)})
    frame.index = frame.index[::-1]
    frame.iloc[[0, 50, 94], 1] = "x" * 300

    async def send_again():
        async with AsyncClient(cluster.nodes, api_key=cluster.key, ca_file=cluster.ca_file) as client:
            with pytest.raises(ValueError, match="user_id"):
                await client.send_events(frame[["item_id"]])
            return await client.send_events(frame)

    first = docent.send_events(frame)
    second = asyncio.run(send_again())
    assert (first.accepted, second.duplicate) == (92, 92)
    assert rejections(first) == rejections(second) == [(0, "item_id"), (50, "item_id"), (94, "item_id")]


def test_invalid_dictionaries_are_reported_by_row(docent, user):
    valid = {"user_id": user, "item_id": "a"}
    invalid_events = [valid | {"colour": "red"}, "text", {"user_id": user}, valid | {"item_id": "\ud800"}]
    report = docent.send_events([valid, *invalid_events, valid | {"context": {"a": "x" * 9_000_000}}, valid])
    assert report.accepted == 2
    assert rejections(report) == [(1, "colour"), (2, None), (3, "item_id"), (4, None), (5, None)]


def test_empty_input_is_accepted_and_other_input_is_refused(docent):
    for rows in [[], pandas.DataFrame(), polars.DataFrame()]:
        assert repr(docent.send_events(rows)) == repr(docent.put_items(rows)) == "0 accepted"
    for rows in [{"user_id": "a", "item_id": "b"}, polars.LazyFrame(), "events.csv"]:
        with pytest.raises(TypeError, match="DataFrame"):
            docent.send_events(rows)
    with pytest.raises(ValueError, match="no column 'sku'"):
        docent.put_items(pandas.DataFrame({"id": [1]}), columns={"item_id": "sku"})


@both_libraries
def test_the_columns_of_items_become_fields_and_attributes(docent, user, make_frame):
    ids = [f"{user}-{number}" for number in range(4)]
    frame = make_frame(
        {
            "sku": ids,
            "title": ["Lamp", "x" * 3_000, None, "y" * 3_000],
            "categories": [["home", "light"], [], None, []],
            "published": [date(1960, 5, 1), None, None, None],
            "price": numpy.array([9.99, 1, numpy.nan, 1], dtype="float32"),
            "in_stock": [True, True, None, True],
            "colours": [["red", "blue"], None, None, None],
        }
    )
    report = docent.put_items(frame, columns={"item_id": "sku"})
    assert (report.accepted, rejections(report)) == (2, [(1, "title"), (3, "title")])
    lamp = docent.get_item(ids[0])
    assert (lamp["title"], lamp["categories"], lamp["published"]) == ("Lamp", ["home", "light"], "1960-05-01T00:00:00Z")
    assert lamp["attributes"] == {"price": "9.99", "in_stock": "true", "colours": "red|blue"}
    assert docent.get_item(ids[2])["attributes"] == {}

    report = docent.update_items(make_frame({"item_id": ids[:2], "price": [5, 6], "colours": [None, None]}))
    assert (report.accepted, rejections(report)) == (1, [(1, "item_id")])
    assert docent.get_item(ids[0]) == lamp | {"attributes": {"price": "5", "in_stock": "true"}}

    report = docent.update_items(make_frame({"item_id": [ids[0]] * 2, "store_code": ["north", None], "price": [7, 8]}))
    assert (report.accepted, rejections(report)) == (1, [(1, "store_code")])
    assert docent.get_item(ids[0])["attributes"]["price"] == "5"


def test_a_mistake_in_a_whole_column_stops_the_call(docent, user, monkeypatch):
    monkeypatch.setattr("docent_client._entities._BATCH_SIZE", 3)
    with pytest.raises(ApiError, match="first 3 rows are all invalid"):
        docent.put_items(pandas.DataFrame({"item_id": [user] * 10, "categories": "x" * 300}))
    with pytest.raises(NotFoundError):
        docent.get_item(user)


def test_users_take_their_ids_from_the_index_and_never_their_consent_from_a_frame(docent, user):
    frame = pandas.DataFrame({"user_id": [user], "age": [36], "consent": [False]}).set_index("user_id")
    assert "'consent' was not sent" in str(docent.put_users(frame).warnings)
    assert docent.get_user(user)["attributes"] == {"age": "36"}


@pytest.mark.parametrize("to_frame", [to_pandas, to_polars])
def test_a_frame_of_stored_records_can_be_sent_back_unchanged(docent, user, to_frame):
    docent.send_events(
        [
            {"user_id": user, "item_id": "a", "timestamp": NOON, "position": 2, "context": {"device": "phone"}},
            {"user_id": user, "item_id": "b", "type": "purchase", "value": 1.5},
        ]
    )
    events = to_frame(stored_events(docent, user))
    assert (events["timestamp"][0], events["context.device"][0]) == (NOON, "phone")
    assert repr(docent.send_events(events)) == "0 accepted, 2 duplicate"

    docent.put_item(user, title="Lamp", published=NOON, attributes={"title": "taken", "description": "reserved"})
    item = docent.get_item(user)
    assert docent.put_items(to_frame([item])).accepted == 1
    assert docent.get_item(user) == item
