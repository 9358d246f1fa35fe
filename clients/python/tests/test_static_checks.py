"""Runs the type checker, the linter and the build of the packages."""

import subprocess
import sys
import zipfile
from pathlib import Path

import pytest

CLIENT_DIR = Path(__file__).parents[1]

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def mypy(tmp_path_factory):
    return ["mypy", "--strict", "--cache-dir", str(tmp_path_factory.mktemp("mypy"))]


def run_tool(arguments, directory):
    return subprocess.run([sys.executable, "-m", *arguments], cwd=directory, capture_output=True, text=True)


def test_the_package_the_examples_and_the_scripts_pass_mypy(mypy):
    result = run_tool(mypy, CLIENT_DIR)
    assert result.returncode == 0, result.stdout


def test_mypy_finds_the_mistakes_of_a_caller_of_the_installed_package(mypy, tmp_path):
    mistakes = [
        "Client().recommend('ada', m=5)",
        "Client().recommend('ada', n='5')",
        "Client().recommend('ada')[0].score.upper()",
        "Client().get_item('dune')['tilte']",
        "Client().train(dimension=8)",
        "Client().get_job(1).state == 'done'",
        "Client().train().evaluation.metrics",
        "Client().start_experiment('a', [{'name': 'control'}], metric='sales')",
        "AsyncClient().track('ada', 'dune')",
    ]
    (tmp_path / "caller.py").write_text("\n".join(["from docent_client import AsyncClient, Client", *mistakes]))
    output = run_tool([*mypy, "caller.py"], tmp_path).stdout
    lines_with_errors = {int(line.split(":")[1]) for line in output.splitlines() if ": error:" in line}
    assert lines_with_errors == set(range(2, 2 + len(mistakes))), output


@pytest.mark.parametrize("arguments", [["check"], ["format", "--check"]])
def test_the_code_passes_ruff(arguments):
    result = run_tool(["ruff", *arguments, "--no-cache"], CLIENT_DIR)
    assert result.returncode == 0, result.stdout + result.stderr


def test_the_sdist_builds_into_a_typed_wheel(tmp_path):
    result = run_tool(["build", "--no-isolation", "--outdir", str(tmp_path)], CLIENT_DIR)
    assert result.returncode == 0, result.stdout + result.stderr
    (wheel,) = tmp_path.glob("*.whl")
    assert "docent_client/py.typed" in zipfile.ZipFile(wheel).namelist()
