"""Runs the examples, the notebook and the code blocks of the README."""

import ast
import json
import os
import re
import runpy
import subprocess
import sys
from pathlib import Path

import pytest

CLIENT_DIR = Path(__file__).parents[1]
NOTEBOOK = CLIENT_DIR / "examples" / "bookshop.ipynb"


@pytest.fixture(autouse=True)
def environment_of_the_cluster(cluster, environment_without_a_cluster):
    os.environ.update(cluster.environment())


@pytest.mark.parametrize(("example", "output"), [("backend.py", " item"), ("async_backend.py", "solaris")])
def test_an_example_runs(example, output, capsys):
    runpy.run_path(str(CLIENT_DIR / "examples" / example), run_name="__main__")
    assert output in capsys.readouterr().out


def test_the_code_of_the_readme_and_the_guide_runs(cluster, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("signing.key").write_text(cluster.run_cli("keys", "create", "--signing"))
    for document in [CLIENT_DIR / "README.md", CLIENT_DIR.parents[1] / "docs" / "clients.md"]:
        blocks = re.findall(r"<!-- test: python-client -->\n```python\n(.*?)```", document.read_text(), re.DOTALL)
        assert blocks
        exec("\n".join(blocks), {})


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


def test_the_client_needs_neither_pandas_nor_polars():
    program = (
        "import sys; sys.modules.update(pandas=None, polars=None, numpy=None); from docent_client import Client; "
        "print(Client().send_events([{'user_id': 'ada', 'item_id': 'a'}]))"
    )
    assert subprocess.check_output([sys.executable, "-c", program], text=True) == "1 accepted\n"
