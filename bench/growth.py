"""Measures the CPU time of each feature on a generated shop, and on one that is ten times as large.

    bench/run growth
    bench/run growth 'undo-*' items-by-prefix

The exit status is 1 if a step marked x1, which asks the same of both shops, costs over three times as much on the
large one.
"""

import argparse
import fnmatch
import sys
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path

from growth_shop import Shop
from growth_steps import RESTS_AFTER, STEPS, Step

SIZE_FACTOR = 10
MAX_GROWTH = 3
# A cheaper step is not judged, because an idle node's work is a large part of it.
MIN_JUDGED_SECONDS = 0.1
# A cluster that uses less than this share of a core has finished the work of a step.
MAX_IDLE_LOAD = 0.04
MAX_IDLE_WAIT_SECONDS = 60
# The steps name items up to this number.
MIN_ITEMS = 2_000


@dataclass(frozen=True)
class StepCost:
    cpu_seconds: float
    peak_memory_bytes: int


def select_steps(patterns: list[str]) -> list[Step]:
    """Returns the steps that match a pattern, and those that they need."""
    names = {step.name for step in STEPS if any(fnmatch.fnmatch(step.name, pattern) for pattern in patterns)}
    for step in reversed(STEPS):
        if step.name in names:
            names.update(step.needs)
    return [step for step in STEPS if step.name in names]


def wait_until_idle(shop: Shop) -> None:
    for _ in range(MAX_IDLE_WAIT_SECONDS):
        before = shop.cpu_seconds()
        time.sleep(1)
        if shop.cpu_seconds() - before < MAX_IDLE_LOAD:
            return


def measure_step(shop: Shop, step: Step) -> StepCost:
    # This resets the node's peak to its present size.
    Path(f"/proc/{shop.cluster.node_processes[0].pid}/clear_refs").write_text("5")
    before = shop.cpu_seconds()
    step.action(shop)
    shop.disconnect()
    wait_until_idle(shop)
    return StepCost(shop.cpu_seconds() - before, shop.cluster.node_processes[0].memory_bytes("VmHWM"))


def measure_shop(binary: Path, item_count: int, steps: list[Step], rest_seconds: float) -> list[StepCost]:
    costs = []
    with tempfile.TemporaryDirectory(prefix="docent-growth-") as directory:
        shop = Shop(binary, Path(directory), item_count)
        try:
            shop.cluster.start()
            for step in steps:
                costs.append(measure_step(shop, step))
                print(f"{item_count} items, {step.name}: {costs[-1].cpu_seconds:.2f} CPU-s", file=sys.stderr)
                if step.name in RESTS_AFTER:
                    time.sleep(rest_seconds)
                    wait_until_idle(shop)
        finally:
            shop.cluster.stop()
    return costs


def print_table(steps: list[Step], small_costs: list[StepCost], large_costs: list[StepCost]) -> bool:
    """Returns true if no constant step has grown too much."""
    has_passed = True
    print(f"{'step':<28}{'work':>5}{'small, CPU-s':>14}{'large, CPU-s':>14}{'growth':>8}{'node, MiB':>11}")
    for step, small, large in zip(steps, small_costs, large_costs, strict=True):
        growth = large.cpu_seconds / small.cpu_seconds
        has_grown = step.is_constant and growth > MAX_GROWTH and large.cpu_seconds >= MIN_JUDGED_SECONDS
        has_passed = has_passed and not has_grown
        work = "x1" if step.is_constant else f"x{SIZE_FACTOR}"
        figures = f"{small.cpu_seconds:14.2f}{large.cpu_seconds:14.2f}{growth:8.1f}{large.peak_memory_bytes >> 20:11}"
        print(f"{step.name:<28}{work:>5}{figures}{'  grows too much' if has_grown else ''}")
    return has_passed


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path)
    parser.add_argument("patterns", nargs="*", metavar="STEP", default=["*"], help="a name or a pattern; default: all")
    parser.add_argument("--items", type=int, default=10_000, help="the size of the smaller catalog; default: 10000")
    parser.add_argument("--rest-seconds", type=float, default=60, help="after imports and training; default: 60")
    parser.add_argument("--list", action="store_true", help="print the steps that would run")
    arguments = parser.parse_intermixed_args()
    if arguments.items < MIN_ITEMS:
        parser.error(f"--items must be at least {MIN_ITEMS}")
    for pattern in arguments.patterns:
        if not select_steps([pattern]):
            parser.error(f"no step matches {pattern}; --list prints their names")

    steps = select_steps(arguments.patterns)
    if arguments.list:
        print("\n".join(step.name for step in steps))
        return 0
    small_costs = measure_shop(arguments.binary, arguments.items, steps, arguments.rest_seconds)
    large_costs = measure_shop(arguments.binary, SIZE_FACTOR * arguments.items, steps, arguments.rest_seconds)
    return 0 if print_table(steps, small_costs, large_costs) else 1


if __name__ == "__main__":
    sys.exit(main())
