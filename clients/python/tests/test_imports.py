"""Imports of files and frames through the node's detection."""

import gzip
import io
from datetime import UTC, datetime

import pandas
import polars
import pytest

from docent_client import ApiError

ORDERS = """InvoiceNo,StockCode,Description,Quantity,InvoiceDate,UnitPrice,CustomerID
9001,jug-1,"JUG,
BLUE",6,2026-03-01 08:26:00,2.55,770017
9001,mug-1,MUG,1,2026-03-01 08:26:00,3.0,770017
9002,mug-1,MUG,2,2026-03-02 09:00:00,3.0,
C9003,mug-1,MUG,-1,2026-03-03 10:00:00,3.0,770017
"""


def test_files_and_frames_of_orders_give_the_events_of_the_command(docent, cluster, tmp_path):
    packed = tmp_path / "orders.csv.gz"
    packed.write_bytes(gzip.compress(ORDERS.encode()))
    report = docent.import_frame(pandas.read_csv(packed))
    assert (report.content, report.accepted) == ("orders", 4)
    assert "CustomerID" in str(report)
    assert sorted(event["type"] for event in docent.list_events(770017)) == ["purchase", "purchase", "return"]

    cluster.run_cli("imports", "undo", str(report.number))
    cluster.run_cli("import", str(packed))
    polars.read_csv(ORDERS.encode(), try_parse_dates=True).write_parquet(tmp_path / "orders.parquet")
    for repeated in (
        docent.import_file(packed),
        docent.import_file(tmp_path / "orders.parquet"),
        docent.import_frame(pandas.read_csv(packed)),
        docent.import_frame(pandas.read_csv(packed, parse_dates=["InvoiceDate"])),
    ):
        assert (repeated.accepted, repeated.duplicate) == (0, 4)


def test_a_rejected_row_is_named_by_its_position_in_the_frame(docent, user):
    frame = pandas.DataFrame({"user": user, "item": ["a", None, "c"], "remark": "two\nlines"})
    assert [rejected.row for rejected in docent.import_frame(frame).rejected] == [1]


def test_lists_in_a_frame_are_kept(docent, user):
    docent.import_frame(polars.DataFrame({"item_id": [user], "title": ["Jug"], "categories": [["Blue", "Jugs"]]}))
    assert docent.get_item(user)["categories"] == ["Blue", "Jugs"]


def test_an_unclear_frame_is_refused_until_it_is_mapped(docent, user):
    frame = pandas.DataFrame({"who": [user], "what": ["jug-1"]})
    with pytest.raises(ApiError, match="choose whether"):
        docent.import_frame(frame)
    assert docent.import_frame(frame, map={"user_id": "who", "item_id": "what"}).accepted == 1


def test_an_export_that_fills_more_than_one_request_is_read_whole(docent, user, tmp_path):
    variants = f"{user},,9,{'x' * 100_000}\n" * 45
    path = tmp_path / "products.csv"
    path.write_text(f"Handle,Title,Variant Price,Unused\n{user},Shawl,9,\n{variants}{user},,7,\n")
    assert docent.import_file(path).accepted == 1
    assert float(docent.get_item(user)["attributes"]["price"]) == 7


def test_send_events_does_not_store_a_negative_quantity_as_a_purchase(docent, user):
    frame = pandas.read_csv(io.StringIO(ORDERS)).assign(user_id=user)
    report = docent.send_events(frame, columns={"item_id": "StockCode", "timestamp": "InvoiceDate"}, type="purchase")
    assert sorted(event["type"] for event in docent.list_events(user)) == ["purchase"] * 3 + ["return"]
    assert any("a return" in warning for warning in report.warnings)


def test_a_question_about_orders_stops_the_import_until_it_is_answered(docent, user):
    line = {"order_id": user, "customer_id": user, "sku": "jug-1", "quantity": 2, "price": 4, "status": "Stage 7"}
    frame = pandas.DataFrame([line | {"created_at": "2026-03-01T10:00:00Z"}])
    with pytest.raises(ApiError, match="Stage 7"):
        docent.import_frame(frame)
    report = docent.import_frame(frame, statuses={"Stage 7": "sale"})
    assert [(total["orders"], total["revenue"]) for total in report.orders] == [(1, 8)]


def test_an_order_is_replaced_by_its_next_state(docent, user):
    order = {"order_id": user, "user_id": user, "timestamp": datetime.now(UTC)}
    outcomes = [docent.send_order(order | {"lines": [{"item_id": "jug-1", "paid": paid}]}) for paid in (9, 9, 7)]
    assert outcomes == ["added", "unchanged", "changed"]
    assert [line["amount"] for line in docent.get_order(user, user)["lines"]] == [7]
    with pytest.raises(ApiError, match="item_id"):
        docent.send_order(order | {"lines": [{"item_id": ""}]})
