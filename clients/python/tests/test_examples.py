"""Runs the examples, the notebooks and the code blocks of the README."""

import ast
import json
import os
import re
import runpy
import subprocess
import sys
from pathlib import Path

import pytest
from local_cluster import start_cluster

CLIENT_DIR = Path(__file__).parents[1]
NOTEBOOK = CLIENT_DIR / "examples" / "bookshop.ipynb"


@pytest.fixture(autouse=True)
def environment_of_the_cluster(cluster, environment_without_a_cluster):
    os.environ.update(cluster.environment())


@pytest.mark.parametrize(("example", "output"), [("backend.py", " item"), ("async_backend.py", "solaris")])
def test_an_example_runs(example, output, capsys):
    runpy.run_path(str(CLIENT_DIR / "examples" / example), run_name="__main__")
    assert output in capsys.readouterr().out


def run_code_blocks(document, name):
    blocks = re.findall(rf"<!-- test: {name} -->\n```python\n(.*?)```", document.read_text(), re.DOTALL)
    assert blocks
    variables = {}
    exec("\n".join(blocks), variables)
    return variables


def test_the_code_of_the_readme_and_the_guide_runs(cluster, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("signing.key").write_text(cluster.run_cli("keys", "create", "--signing"))
    for document in [CLIENT_DIR / "README.md", CLIENT_DIR.parents[1] / "docs" / "clients.md"]:
        run_code_blocks(document, "python-client")


def test_the_two_calls_of_the_guide_store_a_page_view_once(docent, user):
    guide = (CLIENT_DIR.parents[1] / "docs" / "exposure.md").read_text().replace('"ada"', f'"{user}"')
    list_request, report = re.findall(r"<!-- test: page-view -->\n```json\n(.*?)```", guide, re.DOTALL)
    list_id = docent.request("POST", "/v1/recommend", json=json.loads(list_request)).json()["recommendation_id"]
    for _ in range(2):
        docent.request("POST", "/v1/events", json=json.loads(report.replace('"ID"', f'"{list_id}"')))
    assert sorted(event["type"] for event in docent.list_events(user)) == ["impression"] * 3 + ["view"]


def assert_notebook_shows(outputs):
    assert "12 accepted" in outputs and "0 accepted, 240 duplicate" in outputs
    recommendations = next(output for output in outputs if ">reason<" in output)
    assert "<table" in recommendations and recommendations.count("science fiction") == 2


def test_the_cells_of_the_notebook_run():
    variables = {}
    outputs = []
    for cell in json.loads(NOTEBOOK.read_text())["cells"]:
        if cell["cell_type"] != "code":
            continue
        # As in Jupyter, an expression at the end of a cell is its output.
        module = ast.parse("".join(cell["source"]))
        last_expression = module.body.pop() if isinstance(module.body[-1], ast.Expr) else None
        exec(ast.unparse(module), variables)
        if last_expression is not None:
            value = eval(ast.unparse(last_expression), variables)
            outputs.append(value._repr_html_() if hasattr(value, "_repr_html_") else repr(value))
    assert_notebook_shows(outputs)


@pytest.mark.slow
def test_the_notebook_runs_in_jupyter():
    import nbclient
    import nbformat

    notebook = nbclient.execute(nbformat.read(NOTEBOOK, as_version=4))
    results = [output.get("data", {}) for cell in notebook.cells for output in cell.get("outputs", [])]
    outputs = [result.get("text/html") or result.get("text/plain", "") for result in results]
    assert_notebook_shows(outputs)


# A last cell, which checks what the text of the notebook claims.
EVALUATION_CHECKS = """
headline = model.evaluation.headline
assert headline.verdict == "better" and not model.evaluation.warnings
for part in [f"{headline.gain:.4f}", f"{headline.margin:.4f}", headline.baseline]:
    assert part in model.response["comparison"], "the headline differs from the cluster's own summary"
assert all(item_id.startswith("coffee") for item_id in neighbours.index)
budget = results.query("arm == 'budget'").set_index("metric")
assert budget.loc["purchases", "difference"] > 0 > budget.loc["revenue", "difference"]
assert budget.loc["revenue", "low"] < budget.loc["revenue", "difference"] < budget.loc["revenue", "high"]
assert budget.loc["revenue", "lift_low"] < budget.loc["revenue", "lift"] < budget.loc["revenue", "lift_high"]
assert [len(axes.collections[0].get_segments()) for axes in figure.axes] == [3, 2, 2]
"""


@pytest.mark.slow
@pytest.mark.long
def test_the_evaluation_notebook_ends_with_a_chart_and_the_readme_continues_it(tmp_path):
    import nbclient
    import nbformat

    notebook = nbformat.read(CLIENT_DIR / "examples" / "evaluation.ipynb", as_version=4)
    notebook.cells.append(nbformat.v4.new_code_cell(EVALUATION_CHECKS))
    # The events of other tests would change the figures.
    with start_cluster(is_secure=True) as empty_cluster:
        os.environ.update(empty_cluster.environment())
        try:
            nbclient.execute(notebook)
        finally:
            nbformat.write(notebook, tmp_path / "evaluation.ipynb")  # For a look at the outputs after a failure.
        run_code_blocks(CLIENT_DIR / "README.md", "python-client-with-data")
    outputs = [output for cell in notebook.cells for output in cell.get("outputs", [])]
    assert sum("image/png" in output.get("data", {}) for output in outputs) == 1


def test_the_client_needs_neither_pandas_nor_polars():
    program = (
        "import sys; sys.modules.update(pandas=None, polars=None, numpy=None, grpc=None); "
        "from docent_client import Client; "
        "print(Client().send_events([{'user_id': 'ada', 'item_id': 'a'}]))"
    )
    assert subprocess.check_output([sys.executable, "-c", program], text=True) == "1 accepted\n"
