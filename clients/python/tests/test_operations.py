"""Tests the methods of the client against a real node."""

import base64
import inspect
import json
import os
import time

import numpy
import pytest
from generate_types import GENERATED_FILE, render_types, schemas_digest

from docent_client import (
    ApiError,
    AsyncClient,
    Client,
    ListOptions,
    NotFoundError,
    OnboardingOptions,
    TrainingError,
    create_user_token,
    quote_id,
    types,
)
from docent_client._settings import resolve_settings


def test_the_generated_types_are_up_to_date(docent):
    document = docent.request("GET", "/v1/openapi.json").content
    assert schemas_digest(document) in types.__doc__, "the API has changed: run `make python-types`"


@pytest.mark.slow
def test_the_generated_types_are_what_the_generator_writes(docent):
    document = docent.request("GET", "/v1/openapi.json").content
    is_current = render_types(document) == GENERATED_FILE.read_text()
    assert is_current, "the types were edited or the generator has changed: run `make python-types`"


def test_no_generated_type_has_lost_its_name_to_another():
    assert [name for name in dir(types) if name[-1].isdigit()] == []


def test_every_field_of_a_request_for_a_list_is_an_option_or_an_argument():
    arguments = {"list", "user_id", "item_id", "item_ids", "events", "event_types", "category"}
    assert ListOptions.__annotations__.keys() | arguments == types.RecommendRequest.__annotations__.keys()


def test_onboarding_has_every_option_of_the_api(docent):
    parameters = docent.request("GET", "/v1/openapi.json").json()["paths"]["/v1/onboarding"]["get"]["parameters"]
    assert OnboardingOptions.__annotations__.keys() | {"user_id"} == {parameter["name"] for parameter in parameters}


def test_both_clients_have_the_same_methods():
    def signatures(client_class):
        names = [name for name in dir(client_class) if not name.startswith("_")] + ["__init__"]
        return {name: inspect.signature(getattr(client_class, name)) for name in names}

    assert signatures(Client) == signatures(AsyncClient)


def test_only_loopback_and_explicit_http_are_plaintext(cluster):
    def urls(nodes, ca_file=None):
        return [str(address) for address in resolve_settings(nodes, None, ca_file, None).addresses]

    assert urls(None) == ["http://127.0.0.1:7501"]
    assert urls("localhost:1, [::1]:1,http://10.0.0.1:1/") == [
        "http://localhost:1",
        "http://[::1]:1",
        "http://10.0.0.1:1",
    ]
    assert urls(["localhost.example:1", "https://a"]) == ["https://localhost.example:1", "https://a:443"]
    assert urls("127.0.0.1:1", cluster.ca_file) == ["https://127.0.0.1:1"]
    for malformed in ["", [], "localhost", "localhost:1@example.com:1", "grpc://a:1", "https://a:1/v1", "a:70000"]:
        with pytest.raises(ValueError, match="address"):
            urls(malformed)


def test_a_profile_of_the_command_line_gives_its_key_only_to_its_own_nodes(cluster, tmp_path):
    os.environ["XDG_CONFIG_HOME"] = cluster.environment()["XDG_CONFIG_HOME"]
    key_file = tmp_path / "key"
    key_file.write_text(cluster.key)
    flags = ["--node", cluster.nodes[0], "--ca-file", cluster.ca_file, "--key-file", str(key_file)]
    cluster.run_cli("profile", "set", "shop", *flags)
    os.environ["DOCENT_PROFILE"] = "shop"
    with Client() as docent:
        assert docent.status()["is_ready"]
    assert resolve_settings("example.com:1", None, None, None).api_key is None


@pytest.mark.parametrize("odd_id", ["a/b", "..", ".", "a b+c?d#e&f=g", "50%25", "größe/😀", "x:restore", "\n", 42])
def test_any_id_works_in_a_path(docent, odd_id):
    docent.put_item(odd_id, title="Odd")
    docent.update_item(odd_id, {"attributes": {"price": 3}})
    docent.take_down_item(odd_id)
    item = docent.get_item(odd_id)
    assert (item["item_id"], item["title"], item["is_taken_down"]) == (str(odd_id), "Odd", True)
    docent.restore_item(odd_id)
    assert docent.request("GET", f"/v1/items/{quote_id(odd_id)}").json()["is_taken_down"] is False

    docent.send_events(
        [{"user_id": odd_id, "item_id": odd_id, "event_id": odd_id}, {"user_id": odd_id, "item_id": odd_id}]
    )
    docent.delete_event(odd_id, odd_id)
    assert [event["user_id"] for event in docent.list_events(odd_id)] == [str(odd_id)]
    docent.delete_events(odd_id, odd_id)
    assert list(docent.list_events(odd_id)) == []
    docent.delete_item(odd_id)


def test_a_visitor_is_merged_opts_out_and_is_erased(docent, user):
    docent.put_user(user, {"city": "Bonn", "age": numpy.int64(36)})
    docent.update_user(user, attributes={"age": None}, block=["a"])
    docent.track(None, "b", session_id=user)
    docent.flush()
    assert docent.merge_user(user, visitor_id=f"session:{user}")["events"] == 1
    export = docent.export_user(user)
    assert (export["user"]["attributes"], export["user"]["blocks"]) == ({"city": "Bonn"}, ["a"])
    assert [event["item_id"] for event in export["events"]] == ["b"]

    docent.set_consent(user, collect=False)
    assert docent.get_consent(user) == {"collect": False, "recommend": True, "train": True}
    assert docent.send_events([{"user_id": user, "item_id": "c"}]).not_collected == 1
    receipt_id = docent.erase_user(user)["receipt_id"]
    assert docent.get_erasure_receipt(receipt_id)["receipt_id"] == receipt_id
    with pytest.raises(NotFoundError):
        docent.get_user(user)


def test_listings_read_every_page(docent, user, monkeypatch):
    monkeypatch.setattr("docent_client._operations._PAGE_SIZE", 20)
    ids = {f"{user}-{number}" for number in range(50)}
    docent.put_items({"item_id": item_id} for item_id in ids)
    docent.put_users({"user_id": user_id} for user_id in ids)
    assert ids <= {item["item_id"] for item in docent.list_items()}
    assert ids <= {each["user_id"] for each in docent.list_users()}


def test_items_are_found_by_title(docent, user):
    docent.put_items([{"item_id": user, "title": "Salt & Pepper Grinder"}])
    assert [item["item_id"] for item in docent.list_items(title="salt & peper gr")] == [user]


def test_a_conditional_write_uses_the_headers_of_request(docent, user):
    docent.put_item(user)
    headers = {"If-Match": docent.request("GET", f"/v1/items/{user}").headers["etag"]}
    docent.request("PATCH", f"/v1/items/{user}", json={"title": "First"}, headers=headers)
    with pytest.raises(ApiError) as raised:
        docent.request("PATCH", f"/v1/items/{user}", json={"title": "Second"}, headers=headers)
    assert raised.value.status == 412


def test_every_kind_of_list_comes_from_a_trained_model(docent):
    docent.send_events(
        {"user_id": f"shopper-{number}", "item_id": f"{kind}-{(number // 2 + offset) % 6}", "type": "purchase"}
        for number, kind in enumerate(["tent", "camera"] * 30)
        for offset in range(4)
    )
    first = docent.train(dim=8, holdout=0)
    assert first["state"] == "live" and docent.get_model().version == first.version
    with pytest.raises(TrainingError, match="not evaluated"):
        docent.evaluate(first.version)

    page = docent.recommend("shopper-0", n=2, explain=True)
    assert (sorted(page.ids), page.model_version) == (["tent-4", "tent-5"], first["version"])
    assert page[0].reasons and page.cursor
    assert not set(page.ids) & set(docent.recommend("shopper-0", n=2, cursor=page.cursor).ids)
    assert docent.recommend(item_ids=numpy.array(["camera-0"]), n=1)[0].id.startswith("camera")
    assert docent.recommend("shopper-0", candidates={"camera-1", "tent-5"}).ids == ["tent-5", "camera-1"]
    assert docent.similar("tent-0", n=1)[0].id.startswith("tent")
    assert sorted(docent.buy_again("shopper-0").ids) == ["tent-0", "tent-1", "tent-2", "tent-3"]
    assert docent.explain("shopper-0", page[0].id)["rank"] == 1
    assert "shopper-0" in [member["user_id"] for member in docent.audience("tent-5", n=1_000)]
    assert docent.popular(category="none", window="1d").ids == docent.trending(category="none").ids == []
    assert "tent-0" not in docent.onboarding("shopper-0", exclude_ids=["tent-0", "tent-1"], deadline_ms=5_000).ids
    with pytest.raises(ApiError, match="orders"):
        docent.bought_together("tent-0")  # Only the default model learns from orders, and it needs more data.

    *lists, error = docent.recommend_batch([{"user_id": "shopper-0", "n": 2}] * 120 + [{"n": 2, "filter": "("}])
    assert [each.ids for each in lists] == [page.ids] * 120 and error.kind == "invalid"

    second = docent.train(dim=4, holdout=0, epochs=1, activate=False)
    assert second["state"] == "staged"
    docent.activate_model(second["version"], force=True)
    assert docent.rollback_model(if_live=second["version"], to=first["version"])["version"] == first["version"]
    with pytest.raises(ApiError, match="the live version has changed"):
        docent.rollback_model(if_live=second["version"])
    job = docent.start_training(dim=64, holdout=0, epochs=500)
    docent.cancel_job(job["id"])
    with pytest.raises(TrainingError, match="cancelled"):
        docent.wait_for_model(job["id"])


def test_a_user_token_equals_that_of_the_command_line_and_acts_for_one_user(cluster, docent, tmp_path, monkeypatch):
    signing_key = cluster.run_cli("keys", "create", "--signing")
    docent.put_item("for-browsers")
    with Client(cluster.nodes, api_key=create_user_token(signing_key, 7001), ca_file=cluster.ca_file) as browser:
        browser.recommend(7001)
        browser.track(7001, "for-browsers")
        with pytest.raises(ApiError) as raised:
            browser.recommend(8)
    assert raised.value.kind == "permission_denied"
    assert [event["item_id"] for event in docent.list_events(7001)] == ["for-browsers"]

    key_file = tmp_path / "signing.key"
    key_file.touch(0o600)
    key_file.write_text(signing_key)
    user_id = 'zoë/"1"'
    token = cluster.run_cli("keys", "sign", user_id, "--signing-key-file", str(key_file), "--scenario", "home").strip()
    expiry = json.loads(base64.urlsafe_b64decode(token.split(".")[1] + "=="))["exp"]
    monkeypatch.setattr(time, "time", lambda: expiry - 900)
    assert create_user_token(signing_key, user_id, scenarios=["home"]) == token

    with pytest.raises(ValueError, match="not a signing key"):
        create_user_token(cluster.key, "ada")
    with pytest.raises(ValueError, match="24 hours"):
        create_user_token(signing_key, "ada", expires_in=100_000)
