"""Tests how a list prints and converts to a frame."""

from docent_client import Recommendations


def make_list(*items, warnings=()):
    entries = [{"id": item["item_id"], "score": 0.5, "source": "model", "reasons": [], "item": item} for item in items]
    response = {"items": entries, "model": {"version": 3}, "coverage": {"degraded": []}, "warnings": warnings}
    return Recommendations(response)


def test_a_list_prints_as_an_aligned_table_without_control_characters():
    recommendations = make_list({"item_id": "a", "title": "雪国"}, {"item_id": "b", "title": "Red\x1b[31m"})
    assert repr(recommendations).splitlines() == [
        "#  item  title     score   source",
        "1  a     雪国      0.5000  model",
        "2  b     Red [31m  0.5000  model",
        "2 items, model version 3",
    ]


def test_a_notebook_gets_a_table_in_which_all_text_is_escaped():
    item = {"item_id": "<i>", "title": "<script>&", "categories": ["<b>"]}
    table = make_list(item, warnings=["<img>"])._repr_html_()
    assert table.startswith("<table") and "&lt;script&gt;&amp;" in table
    assert not any(tag in table for tag in ["<i>", "<script>", "<b>", "<img>"])


def test_an_empty_list_prints_its_reason_and_has_the_usual_columns():
    empty = make_list(warnings=["no item passes the filter"])
    assert repr(empty) == "0 items, model version 3\nwarning: no item passes the filter"
    assert "no item passes" in empty._repr_html_()
    assert "item_id" in empty.to_pandas().columns and "item_id" in empty.to_polars().columns


def test_attributes_become_columns_without_replacing_those_of_the_list():
    recommendations = make_list(
        {"item_id": "a", "attributes": {"price": 3, "score": "A+"}}, {"item_id": "b", "attributes": {"price": 4.5}}
    )
    for frame in [recommendations.to_pandas(), recommendations.to_polars()]:
        assert list(frame["position"]) == [1, 2]
        assert (list(frame["price"]), list(frame["score"]), frame["attributes.score"][0]) == (
            [3, 4.5],
            [0.5, 0.5],
            "A+",
        )
