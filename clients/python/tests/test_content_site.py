"""Reads the rows and the results of a site that has readers and no orders."""

import time

import pytest

from docent_client import Client


@pytest.fixture
def site(cluster, docent):
    """A collection of its own, because its model and its goal would change other tests."""
    name = f"site-{time.monotonic_ns()}"
    docent.create_collection(name)
    with Client(cluster.nodes, api_key=cluster.key, ca_file=cluster.ca_file, collection=name) as client:
        yield client
    docent.drop_collection(name, confirm=name, keep="0s")


def test_a_content_site_gets_its_rows(site):
    site.put_items(
        {"item_id": f"{topic}-{day}", "title": f"On {topic}", "categories": [topic], "published": f"2020-01-0{day}"}
        for topic in ["jazz", "chess"]
        for day in range(1, 7)
    )
    site.send_events(
        {"user_id": f"reader-{number}", "item_id": f"{topic}-{(number // 2 + offset) % 6 + 1}", "type": "read"}
        for number, topic in enumerate(["jazz", "chess"] * 30)
        for offset in range(3)
    )
    site.train()
    site.send_events([{"user_id": "ada", "item_id": "jazz-1", "type": "watch", "value": 0.5}])

    assert site.recently_viewed("ada").ids == ["jazz-1"]
    assert [(item.id, item.progress) for item in site.unfinished("ada")] == [("jazz-1", 0.5)]
    related = site.because_you_viewed("ada", n=1)
    assert (related.source_item["item_id"], related[0].title) == ("jazz-1", "On jazz")
    assert site.latest(category="chess", n=2).ids == ["chess-6", "chess-5"]
    assert site.recommend(text="chess openings", n=1)[0].title == "On chess"
    topics = site.recommend("ada", values={"by": "category", "items_per_value": 2}, n=1).values
    assert {topic: [item.title for item in row] for topic, row in topics.items()} == {"jazz": ["On jazz"] * 2}


def test_the_report_prints_the_goal_under_its_name_and_nothing_about_revenue(site):
    site.update_schema({"goal": "subscribe"})
    site.send_events([{"user_id": "ada", "item_id": "letter", "type": "subscribe"}])
    deadline = time.monotonic() + 60
    while not (report := site.results(by="day")).total["site_goal"]:
        assert time.monotonic() < deadline, report
        time.sleep(0.1)

    assert "0 of 1 subscribe followed a click" in repr(report)
    assert "revenue" not in repr(report)
    assert {"revenue", "goal"} <= set(report.to_pandas())
