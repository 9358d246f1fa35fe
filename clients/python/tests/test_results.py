"""Reads what a row has earned, as a report, as frames and as CSV."""

import csv
import time
from datetime import date

import pytest

from docent_client import Client


@pytest.fixture
def shop(cluster, docent):
    """A collection of its own, because clicks and purchases would change the lists of other tests."""
    docent.create_collection("results")
    with Client(cluster.nodes, api_key=cluster.key, ca_file=cluster.ca_file, collection="results") as client:
        yield client
    docent.drop_collection("results", confirm="results", keep="0s")


def test_a_purchase_after_a_click_is_in_the_report_its_frames_and_the_csv(shop, user):
    shop.put_item("kettle", title="Kettle")
    shop.put_scenario("earning", n=1)
    deadline = time.monotonic() + 60
    while not (shown := shop.recommend(user, scenario="earning", candidates=["kettle"])):
        assert time.monotonic() < deadline, shown
        time.sleep(0.1)
    shop.track(user, "kettle", "click", recommendation_id=shown.recommendation_id)
    shop.flush()
    shop.track(user, "kettle", "purchase", value=12.5)
    options = {"by": ["scenario", "item"], "scenario": "earning"}
    while not (report := shop.results(**options)).total["orders"]:
        assert time.monotonic() < deadline, report
        time.sleep(0.1)

    assert repr(report).splitlines()[1].split() == ["earning", "recommendations", "kettle", "0", "1", "1", "12.50"]
    for frame in [report.to_pandas(), report.to_polars()]:
        assert (list(frame["item_id"]), list(frame["revenue"])) == (["kettle"], [12.5])
    (line,) = csv.DictReader(shop.results_csv(**options).splitlines())
    assert (line["item_id"], line["revenue"]) == ("kettle", "12.5")


def test_a_period_without_lists_has_the_usual_columns(docent):
    report = docent.results(first_day=date(2001, 1, 1), last_day="2001-01-02")
    assert "2001-01-01 to 2001-01-02" in repr(report)
    assert list(report.to_pandas()["revenue"]) == []
