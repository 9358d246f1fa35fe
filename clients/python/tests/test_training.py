"""Tests jobs, evaluations, vectors, experiments and the schema."""

import asyncio
import json
import sys
from concurrent.futures import ThreadPoolExecutor

import grpc
import numpy
import pytest
from faulty_proxy import DEAD_NODE, no_fault

from docent_client import (
    ApiError,
    AsyncClient,
    Client,
    NotFoundError,
    TrainingError,
    UnavailableError,
    to_pandas,
)
from docent_client._io import BlockingIo, run_blocking
from docent_client._settings import resolve_settings
from docent_client._transport import Deadline
from docent_client._vector_export import _MESSAGES, VectorExport


@pytest.fixture(scope="module")
def evaluation(cluster):
    """The evaluation of a staged version with vectors."""
    with Client(cluster.nodes, api_key=cluster.key, ca_file=cluster.ca_file) as docent:
        docent.send_events(
            {"user_id": f"listener-{number}", "item_id": f"{genre}-{(number // 2 + offset) % 8}", "type": "like"}
            for number, genre in enumerate(["jazz", "folk"] * 20)
            for offset in range(6)
        )
        return docent.evaluate(algorithm="ials", dim=8, epochs=2, split="random")


def test_an_evaluation_has_the_figures_of_the_command_line_and_activates_nothing(cluster, docent, evaluation):
    expected = json.loads(cluster.run_cli("evaluate", str(evaluation.version), "--output=json"))["metrics"]
    rows = evaluation.to_pandas().set_index(["metric", "k", "group"])
    overall = rows.loc["ndcg", 20, "all"]
    assert list(overall[["value", "low", "high"]]) == [expected[f"ndcg@20{end}"] for end in ["", ".low", ".high"]]
    assert rows.loc["recall", 20, "users.5-19"]["users"] == expected["users@20.users.5-19"]
    assert len(evaluation.to_polars()) == len(rows)
    assert evaluation.headline.baseline_value == expected["popularity.ndcg@20"]
    assert str(evaluation.headline) in cluster.run_cli("models", "list")
    assert "flatters" in repr(evaluation)

    assert docent.get_model(evaluation.version).state == "staged"
    assert docent.evaluate(evaluation.version).metrics == evaluation.metrics
    assert docent.preview("listener-0", version=evaluation.version).model_version == evaluation.version


def test_a_comparison_has_the_figures_of_the_command_line_and_lists_its_users(cluster, docent, evaluation):
    docent.send_events(
        {"user_id": f"critic-{number}", "item_id": f"jazz-{(number + day) % 8}", "type": "like", "timestamp": time}
        for number in range(4)
        for day, time in enumerate(["2020-01-01", "2020-01-02", "2020-02-01"])
    )
    version_count = len(docent.list_models())
    short = {"name": "short", "algorithm": "graph", "neighbours": 1, "weights": {"like": 2}}
    comparison = docent.compare({"algorithm": "graph"}, short, cut="2020-01-15")

    shown = json.loads(cluster.run_cli("evaluate", "--job", str(comparison.job_id), "--output=json"))
    assert comparison.figures == shown["job"]["comparison"]["report"]["figures"]
    assert comparison.candidates[1]["settings"]["neighbours"] == 1
    assert comparison.candidates[1]["weights"] == {"like": 2}
    first, second = comparison.to_pandas().head(2).itertuples()
    assert (second.candidate, second.users) == ("short", 4)
    assert second.difference == pytest.approx(second.ndcg - first.ndcg)
    assert "too few users to tell" in repr(comparison)
    assert comparison.summary in repr(docent.get_job(comparison.job_id))

    liked = {user["user_id"]: user["liked"] for user in docent.compared_users(comparison.job_id)}
    assert liked == {f"critic-{number}": [f"jazz-{number + 2}"] for number in range(4)}
    assert len(docent.list_models()) == version_count
    with pytest.raises(TrainingError, match="may have been trained on the likes before"):
        docent.compare(evaluation.version, short, cut="2020-01-15")


@pytest.mark.parametrize("arguments", [{"version": 1, "dim": 8}, {"holdout": 0}, {"activate": True}])
def test_an_evaluation_refuses_settings_that_it_cannot_follow(docent, arguments):
    with pytest.raises((TypeError, ValueError)):
        docent.evaluate(**arguments)


def test_a_job_has_attributes_and_still_its_keys(docent, evaluation):
    job = docent.get_job(docent.get_model(evaluation.version).job_id)
    assert repr(job) == f"job {job.id} succeeded: model version {evaluation.version}"
    assert (job.is_finished, job.progress, job.activity) == (True, 1, None)
    assert job["id"] == job.id and dict(job) == job.response
    assert "loss" in to_pandas(job.history).columns
    assert job.id in [each.id for each in docent.list_jobs()]


def test_item_vectors_equal_those_of_the_command_line_although_a_node_is_dead(cluster, evaluation):
    lines = cluster.run_cli("export", "vectors", "--version", str(evaluation.version)).splitlines()
    expected = {record["id"]: numpy.float32(record["values"]).tolist() for record in map(json.loads, lines)}
    with Client([DEAD_NODE, *cluster.nodes], api_key=cluster.key, ca_file=cluster.ca_file) as docent:
        vectors = docent.item_vectors(evaluation.version)
        with pytest.raises(NotFoundError, match="version 999"):
            docent.item_vectors(999)
    assert dict(vectors.to_polars().iter_rows()) == expected
    assert list(vectors.to_pandas().loc["jazz-0"]) == expected["jazz-0"]


def test_the_async_client_reads_user_vectors_by_id_or_by_pseudonym(cluster, evaluation):
    async def read(**options):
        async with AsyncClient(cluster.nodes, api_key=cluster.key, ca_file=cluster.ca_file) as docent:
            return await docent.user_vectors(evaluation.version, **options)

    vectors = asyncio.run(read())
    pseudonymous = asyncio.run(read(pseudonymous=True))
    assert "listener-0" in vectors.ids and "listener-0" not in pseudonymous.ids
    assert vectors.values.shape == pseudonymous.values.shape == (len(vectors), 8)


def export_vectors(nodes, ca_file=None, retry_s=30):
    settings = resolve_settings(nodes, None, ca_file, None)
    export = VectorExport(BlockingIo(settings.tls_context), settings, "items", 1, is_pseudonymous=False)
    return run_blocking(export.read(Deadline(60), retry_s))


def test_an_export_that_breaks_halfway_starts_over():
    requests = []

    def stream_pages(request, context):
        requests.append(request)
        for item_id in ["a", "b"]:
            yield _MESSAGES["VectorPage"](vectors=[{"id": item_id, "values": bytes(8)}]).SerializeToString()
            if len(requests) == 1:
                context.abort(grpc.StatusCode.UNAVAILABLE, "the node is stopping")

    methods = {"ExportVectors": grpc.unary_stream_rpc_method_handler(stream_pages)}
    server = grpc.server(ThreadPoolExecutor(1), [grpc.method_handlers_generic_handler("docent.v1.Docent", methods)])
    port = server.add_insecure_port("127.0.0.1:0")
    server.start()
    try:
        vectors = export_vectors(f"127.0.0.1:{port}")
    finally:
        server.stop(None).wait()
    assert (vectors.ids, vectors.values.shape) == (["a", "b"], (2, 2))


def test_a_failed_export_raises_the_errors_of_the_client(cluster):
    with pytest.raises(ApiError) as raised:
        export_vectors(cluster.nodes, cluster.ca_file)
    assert raised.value.kind == "unauthenticated"
    with pytest.raises(UnavailableError, match=DEAD_NODE):
        export_vectors(DEAD_NODE, retry_s=0)


def test_vectors_name_the_extra_that_they_need(docent, monkeypatch):
    monkeypatch.delitem(sys.modules, "docent_client._vector_export")
    monkeypatch.setitem(sys.modules, "grpc", None)
    with pytest.raises(ImportError, match=r"\[vectors\]"):
        docent.item_vectors()


def test_an_experiment_counts_every_purchase_that_was_tracked_before_its_end(docent, evaluation):
    docent.put_scenario("radio", n=1)
    arms = [{"name": "control"}, {"name": "new", "version": evaluation.version}]
    started = docent.start_experiment("radio", arms, scenario="radio", metric="revenue")
    assert (started.state, started.outcome) == ("running", "undecided")
    assert started.to_pandas()["low"].dtype == float
    assert docent.recommend("listener-0").experiment is None

    users = [f"listener-{number}" for number in range(40)]
    lists = docent.recommend_batch({"user_id": user, "scenario": "radio"} for user in users)
    assert "of experiment radio" in repr(lists[0])
    buyers = {user: shown for user, shown in zip(users, lists, strict=True) if shown.experiment.arm == "new"}
    for user, shown in buyers.items():
        docent.track(user, shown[0].id, "purchase", value=5, recommendation_id=shown.recommendation_id)

    ended = docent.end_experiment("radio")
    assert ended.is_final and "+5.0000" in repr(ended)
    revenue = ended.to_pandas().set_index(["arm", "metric"]).loc["new", "revenue"]
    assert list(revenue[["users", "total", "difference"]]) == [len(buyers), 5 * len(buyers), 5]
    assert docent.end_experiment("radio").to_polars().equals(ended.to_polars())
    assert docent.roll_out_experiment("radio", "control").response["rolled_out_arm"] == "control"
    assert "radio" in [experiment.name for experiment in docent.list_experiments()]

    docent.delete_experiment("radio")
    with pytest.raises(NotFoundError):
        docent.get_experiment("radio")
    assert docent.list_scenarios()["radio"]["n"] == 1
    docent.delete_scenario("radio")
    assert "radio" not in docent.list_scenarios()


def test_an_update_of_the_schema_changes_only_what_it_names(docent):
    before = docent.get_schema()
    changes = {"types": {"rent": {"weight": 3}, "unsave": None}}
    assert docent.update_schema(changes, dry_run=True)["changes"]
    assert docent.get_schema() == before

    docent.update_schema(changes)
    expected = before["types"] | {"rent": before["types"]["rent"] | {"weight": 3}}
    del expected["unsave"]
    assert docent.get_schema()["types"] == expected
    with pytest.raises(ApiError, match="wieght"):
        docent.update_schema({"types": {"rent": {"wieght": 3}}})


def test_an_update_of_the_schema_never_overwrites_a_concurrent_one(docent, start_proxy):
    def change_the_schema_first(exchange):
        docent.update_schema({"types": {"borrow": {"meaning": "positive"}}})
        no_fault(exchange)

    with Client(start_proxy(no_fault, change_the_schema_first).address) as other, pytest.raises(ApiError) as raised:
        other.update_schema({"types": {"lend": {"meaning": "neutral"}}})
    assert raised.value.kind == "conflict" and "borrow" in docent.get_schema()["types"]


def test_the_report_on_data_quality_has_read_events(docent, evaluation):
    assert docent.data_quality()["sample"]["events"] > 0
