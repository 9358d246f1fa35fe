"""Measures the CPU time of reading events without sending them, beside an earlier build and DuckDB.

    bench/run reading --against OLD

OLD is a binary of 0.3.0. The exit status is 1 if a ratio of two medians exceeds its limit.
"""

import argparse
import resource
import statistics
import subprocess
import sys
import tempfile
from pathlib import Path

ROUNDS = 3
UNUSED_COLUMNS = 30
EVENT_COLUMNS = """
    'user-' || hash(i) % 50000 AS user_id, 'item-' || hash(i + 1) % 10000 AS item_id,
    ['view', 'click', 'purchase'][1 + i % 3] AS type, (1 + i % 50 / 4)::DOUBLE AS value,
    make_timestamp((1700000000 + i) * 1000000) AS timestamp"""
# DuckDB has to produce the same five columns. It times itself, so that the start of Python does not count.
DUCKDB_READER = """
import duckdb, sys, time
duckdb.sql("SET threads = 1")
start = time.process_time()
duckdb.sql(f"SELECT max(user_id), max(item_id), max(type), max(value), max(timestamp) FROM '{sys.argv[1]}'").fetchall()
print(time.process_time() - start)
"""


def run_python(code: str, argument: str) -> str:
    return subprocess.run([sys.executable, "-c", code, argument], check=True, stdout=subprocess.PIPE, text=True).stdout


def write_events(path: Path, row_count: int, unused_count: int) -> Path:
    kinds = ["'text-' || hash(i + {0}) % 1000", "hash(i + {0}) % 100000", "(i + {0}) % 977 / 8"]
    unused = "".join(f", {kinds[index % 3].format(index)} AS extra_{index}" for index in range(unused_count))
    query = f"COPY (SELECT {EVENT_COLUMNS}{unused} FROM range({row_count}) AS numbers(i)) TO '{path}'"
    run_python("import duckdb, sys; duckdb.sql(sys.argv[1])", query)
    return path


def children_cpu_seconds() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def read_with_docent(binary: Path, path: Path) -> float:
    before = children_cpu_seconds()
    subprocess.run([binary, "import", path, "--dry-run"], check=True, capture_output=True)
    return children_cpu_seconds() - before


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--against", type=Path, metavar="OLD", required=True)
    parser.add_argument("--rows", type=int, default=1_000_000)
    arguments = parser.parse_args()

    seconds: dict[str, list[float]] = {}
    with tempfile.TemporaryDirectory(prefix="docent-reading-") as directory:
        csv = write_events(Path(directory, "events.csv"), arguments.rows, 0)
        parquet = write_events(Path(directory, "events.parquet"), arguments.rows, 0)
        wide_json = write_events(Path(directory, "wide.jsonl"), arguments.rows, UNUSED_COLUMNS)
        for _ in range(ROUNDS):
            measured = {
                "CSV": read_with_docent(arguments.binary, csv),
                "CSV, old build": read_with_docent(arguments.against, csv),
                "Parquet": read_with_docent(arguments.binary, parquet),
                "wide JSON Lines": read_with_docent(arguments.binary, wide_json),
                "wide JSON Lines, DuckDB": float(run_python(DUCKDB_READER, str(wide_json)).split()[-1]),
            }
            for name, value in measured.items():
                seconds.setdefault(name, []).append(value)

    is_met = True
    limits = [("CSV", "CSV, old build", 0.5), ("Parquet", "CSV", 1), ("wide JSON Lines", "wide JSON Lines, DuckDB", 3)]
    for name, other_name, limit in limits:
        own, other = statistics.median(seconds[name]), statistics.median(seconds[other_name])
        print(f"{name}: {own:.2f} CPU-s; {other_name}: {other:.2f}; ratio {own / other:.2f}, at most {limit}")
        is_met = is_met and own <= limit * other
    return 0 if is_met else 1


if __name__ == "__main__":
    sys.exit(main())
