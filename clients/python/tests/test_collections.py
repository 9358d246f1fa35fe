"""Manages a collection, and checks that a client's calls stay inside it."""

import pytest

from docent_client import ApiError, Client, NotFoundError


def test_a_client_acts_in_its_collection_from_creation_to_drop(cluster, docent, user):
    docent.create_collection("shop", requests_per_second=1000)
    assert [collection["name"] for collection in docent.list_collections()] == ["default", "shop"]
    limits = docent.set_collection_limits("shop", requests_per_second=None, stored_bytes=10**9)["limits"]
    assert (limits.get("requests_per_second"), limits["stored_bytes"]) == (None, 10**9)

    with Client(cluster.nodes, api_key=cluster.key, ca_file=cluster.ca_file, collection="shop") as shop:
        shop.track(user, "dune")
        shop.flush()
        assert list(docent.list_events(user)) == []

        with pytest.raises(ApiError):
            docent.drop_collection("shop", confirm="other")
        docent.drop_collection("shop", confirm="shop")
        assert docent.get_collection("shop")["state"] == "dropped"
        with pytest.raises(NotFoundError):
            shop.popular()
        docent.undrop_collection("shop")
        assert len(list(shop.list_events(user))) == 1
    docent.drop_collection("shop", confirm="shop", keep="0s")


def test_an_empty_name_does_not_select_the_default_collection():
    with pytest.raises(ValueError, match="collection's name"):
        Client(collection="")
