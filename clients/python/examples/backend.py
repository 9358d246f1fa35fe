"""The calls of a shop's backend. Run `docent up` first, or set DOCENT_NODES, DOCENT_KEY and DOCENT_CA_FILE."""

from docent_client import Client, Recommendations

docent = Client()


def show_product(user_id: str, item_id: str) -> Recommendations:
    docent.track(user_id, item_id, "view")
    # The view is stored in the background, so the request carries it too.
    shown = docent.recommend(user_id, n=5, pending_events=[{"item_id": item_id, "type": "view"}], exclude_ids=[item_id])
    docent.track_impressions(user_id, shown.recommendation_id, shown.ids)
    return shown


def record_click(user_id: str, shown: Recommendations, index: int) -> None:
    item = shown[index]
    docent.track(user_id, item.id, "click", recommendation_id=shown.recommendation_id, position=item.position)


if __name__ == "__main__":
    docent.put_item("dune", title="Dune", categories=["science fiction"], attributes={"price": 9.5})
    recommendations = show_product("ada", "dune")
    print(recommendations)
    if recommendations:
        record_click("ada", recommendations, 0)
    docent.close()
