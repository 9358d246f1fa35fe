"""Runs the checks of a release, and writes their results to target/release-check/checks.md.

That page is the only state. A check that it shows as passed on the current commit is skipped, so the same command
resumes an interrupted run. It becomes the message of the release's tag, from which the release workflow reads it.
The exit status is 0 only if the tree is clean and every check has passed, including those that were not chosen.
"""

import argparse
import contextlib
import fcntl
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from dataclasses import astuple, dataclass
from pathlib import Path

LOG_DIRECTORY = Path("target/release-check")
PAGE = LOG_DIRECTORY / "checks.md"
PAGE_DRAFT = PAGE.with_suffix(".part")


@dataclass(frozen=True)
class Check:
    """A make target. Checks with the same `lock` wait for each other, also across invocations."""

    target: str
    lock: str | None = None
    needs_fresh_clone: bool = False
    needs_datasets: bool = False


# Quick checks come first, and those that share a build are adjacent. Those with the lock `debug` each put their own
# kind of binary at target/debug/docent, or listen on the default ports.
CHECKS = [
    Check("check-workflows"),
    Check("check"),
    Check("check-macos"),
    Check("demo", lock="debug", needs_fresh_clone=True),
    Check("test", lock="debug", needs_fresh_clone=True),
    Check("test-long", lock="debug"),
    Check("test-deploy", lock="debug"),
    Check("test-site", lock="debug"),
    Check("test-generated-clients", lock="debug"),
    Check("test-s3", lock="debug"),
    Check("test-collector", lock="debug"),
    Check("test-clients", lock="debug"),
    Check("test-monitoring", lock="debug"),
    Check("test-oscar", lock="debug"),
    Check("test-upgrade", lock="debug"),
    Check("test-install", lock="debug"),
    Check("test-arm", lock="debug", needs_datasets=True),
    # It is the last of its lock, because it builds patched sources into target/debug.
    Check("sabotage", lock="debug"),
    Check("chaos"),
    Check("quality", needs_datasets=True),
    Check("soak"),
    Check("time-lapse"),
    Check("test-packages"),
]

# These variables would narrow a check, give it another binary, or pass on the settings of the calling make.
REMOVED_VARIABLES = """
    ARCH ARGS ARM_BINARIES BINARIES DATA KEEP PREV PREV_BINARY PROFILE
    MAKEFLAGS MAKELEVEL MFLAGS INCREMENTAL CARGO_PROFILE_DEV_INCREMENTAL CARGO_PROFILE_DEV_CODEGEN_UNITS
    CARGO_TARGET_DIR DOCENT_BINARY DOCENT_COMMIT DOCENT_RECORD_RELEASE DOCENT_UPDATE_DOCS
""".split()

INTRODUCTION = """
`make release-check` writes this page. Each check is a make target, and `demo` and `test` run in a fresh clone.
The minutes include builds, and checks may have shared the machine. After a late fix, only the checks that it can affect
are repeated, so the commits may differ.

| check | commit | result | minutes | date (UTC) |
|---|---|---|---|---|
"""


@dataclass(frozen=True)
class Row:
    commit: str = ""
    result: str = "not run"
    minutes: str = ""
    date: str = ""

    @property
    def has_passed(self) -> bool:
        return self.result.startswith("passed")


def output_of(*command: str) -> str:
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout.rstrip()


def clean_commit() -> str:
    """Returns the current commit. Exits if the tree differs from it."""
    changes = output_of("git", "status", "--porcelain", "--untracked-files=normal")
    if changes:
        sys.exit(f"docent: a result counts only for a clean tree; commit or remove these changes:\n{changes}")
    return output_of("git", "log", "-1", "--format=%H")[:12]


def require_unchanged(commit: str) -> None:
    if clean_commit() != commit:
        sys.exit(f"docent: the tree is no longer at {commit}, so nothing more is recorded; run the command again")


@contextlib.contextmanager
def locked(name: str) -> Iterator[None]:
    with (LOG_DIRECTORY / f"{name}.lock").open("w") as file:
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            print(f"waiting for another invocation, which holds the lock `{name}`", flush=True)
            fcntl.flock(file, fcntl.LOCK_EX)
        yield


def page_heading() -> str:
    return f"# Checks of release {output_of('.ci/version')}"


def read_rows() -> dict[str, Row]:
    """Returns a row for every check. The results of another version do not count."""
    rows = {check.target: Row() for check in CHECKS}
    lines = PAGE.read_text().splitlines() if PAGE.exists() else []
    if page_heading() not in lines:
        return rows
    for line in lines:
        target, *cells = [cell.strip(" `") for cell in line.strip("|").split("|")]
        if target in rows:
            rows[target] = Row(*cells)
    return rows


def record(target: str, row: Row) -> None:
    with locked("page"):
        rows = read_rows() | {target: row}
        lines = [f"| `{name}` | {' | '.join(astuple(cells))} |\n" for name, cells in rows.items()]
        # Neither an interruption nor another invocation may see half a page.
        PAGE_DRAFT.write_text(f"{page_heading()}\n{INTRODUCTION}{''.join(lines)}")
        PAGE_DRAFT.replace(PAGE)


def run_make(check: Check, log_path: Path) -> bool:
    """Runs the check's target, and returns whether it succeeded."""
    environment = {name: value for name, value in os.environ.items() if name not in REMOVED_VARIABLES}
    with log_path.open("w") as log, contextlib.ExitStack() as stack:
        directory = "."
        if check.needs_fresh_clone:
            directory = stack.enter_context(tempfile.TemporaryDirectory(prefix="docent-clone-"))
            output_of("git", "-c", "advice.detachedHead=false", "clone", "--quiet", ".", directory)
        make = subprocess.run(
            ["make", check.target], cwd=directory, env=environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log
        )
    return make.returncode == 0


def run_unless_passed(check: Check, commit: str) -> None:
    earlier = read_rows()[check.target]
    if earlier.commit == commit and earlier.has_passed:
        print(f"{check.target}: has already passed", flush=True)
        return

    require_unchanged(commit)
    log_path = LOG_DIRECTORY / f"{check.target}-{time.strftime('%Y%m%dT%H%M%S', time.gmtime())}-{commit}.log"
    print(f"{check.target}: running; see {log_path}", flush=True)
    start = time.monotonic()
    has_passed = run_make(check, log_path)
    minutes = f"{(time.monotonic() - start) / 60:.1f}"
    require_unchanged(commit)

    if not has_passed:
        result = "failed"
    elif earlier.commit == commit:
        result = "passed after a failure"
    else:
        result = "passed"
    record(check.target, Row(commit, result, minutes, time.strftime("%Y-%m-%d", time.gmtime())))
    print(f"{check.target}: {result} ({minutes} minutes)", flush=True)


def report(commit: str) -> None:
    """Summarizes the page, and exits with an error unless every check has passed."""
    rows = read_rows()
    older = [target for target, row in rows.items() if row.has_passed and row.commit != commit]
    if older:
        print(f"passed on another commit than {commit}: {' '.join(older)}", flush=True)
    remaining = [target for target, row in rows.items() if not row.has_passed]
    if remaining:
        sys.exit(f"docent: the release is not ready; these checks failed or have not run: {' '.join(remaining)}")
    print(f"all {len(rows)} checks have passed, {len(rows) - len(older)} of them on {commit}")


def main() -> None:
    checks = {check.target: check for check in CHECKS}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    choice = parser.add_mutually_exclusive_group()
    choice.add_argument("targets", nargs="*", default=list(checks), metavar="CHECK", help=" ".join(checks))
    choice.add_argument("--status", action="store_true", help="run nothing, and only summarize the page")
    arguments = parser.parse_args()
    targets = [] if arguments.status else arguments.targets
    for target in targets:
        if target not in checks:
            parser.error(f"there is no check {target}; choose from: {' '.join(checks)}")
        if checks[target].needs_datasets and not os.path.isdir(os.environ.get("DOCENT_DATASETS", "")):
            parser.error(f"{target} needs the data sets' folder in DOCENT_DATASETS; see bench/README.md")

    commit = clean_commit()
    LOG_DIRECTORY.mkdir(parents=True, exist_ok=True)
    for target in targets:
        with locked(checks[target].lock or target):
            run_unless_passed(checks[target], commit)
    report(commit)


if __name__ == "__main__":
    main()
