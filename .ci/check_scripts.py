#!/usr/bin/env python3
"""Lints the Python, TypeScript and JavaScript files, and checks the types of those that are not tests.

`make check` installs the tools and runs this. The files in .config/linters/exempt-files.txt are left out.
"""

import os
import re
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

CONFIG_DIR = Path(".config/linters")
NODE_TOOLS_DIR = CONFIG_DIR / "node_modules/.bin"
PYTHON_TOOLS_DIR = Path("target/python-linters")
# The folders that scripts have on their path, apart from their own.
SHARED_PYTHON_DIRS = ["chaos-tests/python", "clients/python/src"]
TYPESCRIPT_SUFFIXES = {".ts", ".tsx", ".mts", ".cts"}
JAVASCRIPT_SUFFIXES = {".js", ".jsx", ".mjs", ".cjs"}
TEST_PATH = re.compile(r"(^|/)(tests?/|test_[^/]*$|conftest\.py$)|[._]test\.[a-z]+$")
# The compiler's options for a TypeScript file that belongs to no project.
STANDALONE_TSC_OPTIONS = ["--strict", "--skipLibCheck", "--target", "ES2024", "--module", "NodeNext"]


def list_checked_files() -> list[Path]:
    """Returns the files that Git has or would add, apart from the exempt ones and the console's bundle."""
    command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard", "--", ":!node/console/dist"]
    names = subprocess.run(command, check=True, capture_output=True, text=True).stdout.split("\0")
    exempt_names = set((CONFIG_DIR / "exempt-files.txt").read_text().splitlines())
    return [Path(name) for name in names if name not in exempt_names and Path(name).is_file()]


def is_python(path: Path) -> bool:
    if path.suffix:
        return path.suffix in {".py", ".pyi"}
    with path.open("rb") as file:
        first_line = file.readline(200)
    return first_line.startswith(b"#!") and b"python" in first_line


def is_test(path: Path) -> bool:
    return TEST_PATH.search(path.as_posix()) is not None


def run(command: Sequence[str | Path], environment: dict[str, str] | None = None) -> bool:
    """Prints and runs a command, and returns whether it succeeded."""
    print("docent:", *command, flush=True)
    return subprocess.run(command, env=os.environ | (environment or {})).returncode == 0


def check_python(files: list[Path]) -> bool:
    if not files:
        return True
    ruff = PYTHON_TOOLS_DIR / "bin/ruff"
    ruff_options: list[str | Path] = ["--no-cache", "--config", CONFIG_DIR / "ruff.toml"]
    results = [run([ruff, "check", *ruff_options, *files]), run([ruff, "format", "--diff", *ruff_options, *files])]

    mypy = [sys.executable, "-m", "mypy", f"--config-file={CONFIG_DIR}/mypy.ini", "--cache-dir=target/mypy-cache"]
    environment = {"PYTHONPATH": str(PYTHON_TOOLS_DIR), "MYPYPATH": os.pathsep.join(SHARED_PYTHON_DIRS)}
    # Scripts in different folders may have the same module name, so each gets its own run.
    results += [run([*mypy, file], environment) for file in files if not is_test(file)]
    return all(results)


def find_project_dir(file: Path) -> Path | None:
    """Returns the nearest folder above a file that has a tsconfig.json."""
    return next((folder for folder in file.parents if (folder / "tsconfig.json").exists()), None)


def check_typescript_types(files: list[Path]) -> bool:
    """Checks the projects that have these files, and then each file that no project includes."""
    tsc = NODE_TOOLS_DIR / "tsc"
    results = []
    included_files: set[Path] = set()
    for project_dir in sorted({folder for file in files if (folder := find_project_dir(file))}):
        listing = subprocess.run([tsc, "-p", project_dir, "--listFilesOnly"], capture_output=True, text=True).stdout
        included_files.update(Path(line).resolve() for line in listing.splitlines())
        results.append(run([tsc, "--noEmit", "-p", project_dir]))

    type_roots = ["--typeRoots", str(CONFIG_DIR / "node_modules/@types")]
    for file in files:
        if file.resolve() not in included_files:
            results.append(run([tsc, "--noEmit", *STANDALONE_TSC_OPTIONS, *type_roots, file]))
    return all(results)


def check_typescript_and_javascript(files: list[Path]) -> bool:
    if not files:
        return True
    biome = NODE_TOOLS_DIR / "biome"
    is_linted = run([biome, "lint", "--error-on-warnings", f"--config-path={CONFIG_DIR}/biome.json", *files])
    sources = [file for file in files if file.suffix in TYPESCRIPT_SUFFIXES and not is_test(file)]
    return check_typescript_types(sources) and is_linted


def main() -> int:
    os.chdir(Path(__file__).resolve().parent.parent)
    files = list_checked_files()
    python_files = [file for file in files if is_python(file)]
    web_files = [file for file in files if file.suffix in TYPESCRIPT_SUFFIXES | JAVASCRIPT_SUFFIXES]
    results = [check_python(python_files), check_typescript_and_javascript(web_files)]
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
