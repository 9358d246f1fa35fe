"""Paths, commands, waiting and the guide's command blocks, for all tests of the deployments. `run` starts them."""

import atexit
import os
import pathlib
import re
import subprocess
import sys
import time

REPOSITORY = pathlib.Path(__file__).resolve().parents[2]
CHART = REPOSITORY / "cluster/deploy/helm/docent"
RUN_DIR = pathlib.Path(os.environ["DOCENT_DEPLOY_WORK"]) / "run"
LOG_DIR = pathlib.Path(os.environ["DOCENT_DEPLOY_WORK"]) / "logs"
TIMEOUT_SECONDS = 600
STARTED_AT = time.monotonic()


def report(message):
    print(f"[{time.monotonic() - STARTED_AT:4.0f} s] {message}", file=sys.stderr, flush=True)


class CommandFailed(Exception):
    pass


def run(*command, **options):
    """Returns a command's standard output. Raises `CommandFailed` with all of its output unless it exits with 0."""
    words = [str(word) for word in command]
    options.setdefault("input", "")
    result = subprocess.run(words, capture_output=True, text=True, timeout=TIMEOUT_SECONDS, **options)
    if result.returncode != 0:
        raise CommandFailed(f"{' '.join(words)} exited with {result.returncode}:\n{result.stdout}{result.stderr}")
    return result.stdout


def start_daemon(log_name, *command):
    """Starts a program that runs until the tests end."""
    with open(LOG_DIR / f"{log_name}.log", "w") as log:
        process = subprocess.Popen([str(word) for word in command], stdout=log, stderr=log)
    atexit.register(process.wait)
    atexit.register(process.kill)


def wait_until(goal, is_reached):
    """Polls `is_reached`. A failed command or connection counts as "not yet", and explains a timeout."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    last_error = None
    while time.monotonic() < deadline:
        try:
            if is_reached():
                return
        except (CommandFailed, OSError) as error:
            last_error = error
        time.sleep(1)
    raise TimeoutError(f"timed out waiting until {goal}") from last_error


def make_directory(*parts):
    path = RUN_DIR.joinpath(*parts)
    path.mkdir(parents=True, exist_ok=True)
    return path


def guide_block(name):
    """Returns the code block of the guide or its reference page that follows `<!-- test: NAME -->`."""
    guide = (REPOSITORY / "docs/kubernetes.md").read_text()
    guide += (REPOSITORY / "docs/reference/containers.md").read_text()
    match = re.search(rf"<!-- test: {re.escape(name)} -->\n```\w+\n(.*?)```", guide, re.DOTALL)
    if not match:
        raise LookupError(f"the guide has no block {name}")
    return match[1]
