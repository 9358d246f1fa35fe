"""Tests formulas, search hits, and models that were trained elsewhere."""

import os

import numpy
import pandas
import polars
import pytest
from local_cluster import start_cluster
from test_examples import CLIENT_DIR, run_code_blocks

from docent_client import Client, Vectors
from docent_client._operations import Operations
from docent_client._training import Job
from docent_client._vector_import import read_vectors

IDS = ["lamp", "rug", "vase"]
MATRIX = numpy.array([[1, 0], [0.5, 0.5], [0, 1]])


def test_search_hits_keep_their_scores_and_a_formula_shows_its_factor(docent, user):
    docent.put_items(pandas.DataFrame({"item_id": IDS, "margin": [2, 3, 4]}))
    columns = {"item_id": IDS, "score": numpy.array([2, 1, 3], dtype="float32")}
    for hits in [{"lamp": 2, "rug": 1, "vase": 3}, pandas.DataFrame(columns), polars.DataFrame(columns)]:
        assert docent.recommend(user, candidates=hits, personalization=0).ids == ["vase", "lamp", "rug"]
    assert docent.recommend(user, candidates={}).ids == []

    frame = docent.recommend(user, candidates=IDS, boost_formula="margin * 2", explain=True).to_pandas()
    assert frame.set_index("item_id")["formula_factor"].to_dict() == {"lamp": 4, "rug": 6, "vase": 8}


def test_every_form_of_vectors_gives_the_same_chunks():
    vectors = Vectors("items", 1, IDS, MATRIX)
    lists = {"item_id": IDS, "title": IDS, "vector": MATRIX.tolist()}
    frames = [vectors.to_pandas(), vectors.to_pandas().reset_index(), vectors.to_polars()]
    frames += [pandas.DataFrame(lists), polars.DataFrame(lists)]
    sources = [(each, None) for each in [vectors, *frames]] + [(numpy.asfortranarray(MATRIX, ">f4"), IDS)]
    content = MATRIX.astype("<f4").tobytes()
    for source, ids in sources:
        table, _ = read_vectors(source, ids, None, None)
        chunks = table.item_chunks({"max_chunk_rows": 10, "max_chunk_bytes": 30})
        assert list(chunks) == [(IDS[:2], content[:16]), (IDS[2:], content[16:])]


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ({"item_ids": None}, "give item_ids"),
        ({"item_ids": set(IDS)}, "order of the rows"),
        ({"item_ids": IDS[:2]}, "2 item ids for 3 vectors"),
        ({"item_ids": [7, "7", 8]}, "'7' has 2 vectors"),
        ({"items": [[1], [numpy.nan], [2]]}, "'rug' has NaN"),
        ({"items": []}, "not empty"),
        ({"user_ids": ["ada"]}, "needs the vectors"),
        ({"users": [[1, 2, 3]], "user_ids": ["ada"]}, "have 3 numbers"),
    ],
)
def test_a_mistake_in_vectors_is_found_before_any_is_sent(docent, arguments, message):
    with pytest.raises((TypeError, ValueError), match=message):
        docent.import_vectors(**{"items": MATRIX, "item_ids": IDS} | arguments)


def test_a_memory_map_becomes_a_version_that_uses_the_vectors_of_users(docent, user, tmp_path, caplog):
    docent.send_events({"user_id": "decorator", "item_id": item_id, "type": "like"} for item_id in IDS)
    docent.set_consent("objector", train=False)
    numpy.save(tmp_path / "items.npy", MATRIX)
    items = numpy.load(tmp_path / "items.npy", mmap_mode="r")
    model = docent.import_vectors(items, IDS, users=[[1, 3], [1, 1]], user_ids=[user, "objector"], activate=False)
    assert "skipped 1 of the user vectors: opted out" in caplog.text

    def scores(**options):
        return {item.id: item.score for item in docent.preview(user, version=model.version, candidates=IDS, **options)}

    assert scores() == {"lamp": 1, "rug": 2, "vase": 3}
    assert scores(user_vector=numpy.array([4, 2])) == {"lamp": 4, "rug": 3, "vase": 2}


@pytest.mark.slow
@pytest.mark.long
def test_the_guides_lead_to_a_live_version_and_to_an_experiment(tmp_path):
    # The threads of the libraries spin while they wait, which is slow beside other tests.
    os.environ["OMP_NUM_THREADS"] = "1"
    import xgboost

    with start_cluster(is_secure=True) as empty_cluster:
        os.environ.update(empty_cluster.environment())
        guide = run_code_blocks(CLIENT_DIR.parents[1] / "docs" / "own-models.md", "python-own-models")
        assert guide["als_model"].state == "live"
        assert guide["als_model"].evaluation.headline.verdict == "better"
        assert "may have seen" not in repr(guide["als_model"])
        assert guide["combined_model"].evaluation.metrics["import.vectors_in_replay"] == 1
        assert "may have seen" in repr(guide["ranker_model"])
        assert guide["shown"].experiment.name == "own-ranker"

        examples = guide["examples"]
        examples.to_parquet(tmp_path / "client.parquet")
        empty_cluster.run_cli("export", "examples", f"--job={examples.job_id}", f"--out={tmp_path}/cli.parquet")
        for name in ["client.parquet", "cli.parquet"]:
            pandas.testing.assert_frame_equal(pandas.read_parquet(tmp_path / name), guide["rows"], check_dtype=False)

        train, validation = guide["train"], guide["validation"]
        estimator = xgboost.XGBRanker(max_depth=3, early_stopping_rounds=3)
        stopping = {"eval_set": [(validation[examples.features], validation.label)], "eval_qid": [validation.group]}
        estimator.fit(train[examples.features], train.label, qid=train.group, verbose=False, **stopping)
        with Client() as docent:
            assert_serves_predictions(docent, guide["ranker_model"], guide["ranker"], examples.features)
            model = docent.import_ranker(estimator, examples.to_polars(), replay_points=256, activate=False)
            assert_serves_predictions(docent, model, estimator, examples.features)


def assert_serves_predictions(docent, model, ranker, features):
    served = docent.preview("customer-1", version=model.version, features=True).to_pandas()
    assert list(served["score"]) == pytest.approx(ranker.predict(served[features].astype("float32")), abs=1e-5)


def test_a_job_that_waits_for_its_turn_warns(docent, monkeypatch, caplog):
    async def get_queued_job(_operations, job_id):
        return Job({"id": job_id, "state": "queued", "settings": {}, "created_ms": 0, "waiting_reason": "job 6 runs"})

    monkeypatch.setattr(Operations, "get_job", get_queued_job)
    with pytest.raises(TimeoutError):
        docent.wait_for_model(7, timeout=0)
    assert "job 7 has not started: job 6 runs" in caplog.text
