"""Checks the shipped alert rules and the board with a real Prometheus, against real faults.

`make test-monitoring` runs this in a network and a mount namespace of its own. Each scenario has its own cluster, and
one Prometheus watches them all at once, so a rule that confused two clusters would fail the test. The rules keep their
waiting times, which makes a run take about a quarter of an hour. On an overloaded machine the clusters really are
unhealthy, and the test fails.
"""

import argparse
import concurrent.futures
import contextlib
import os
import pathlib
import shutil
import subprocess
import sys
import traceback

from cluster import MonitoredCluster
from prometheus import Prometheus
from rule_cases import check_rule_cases
from scenarios import SCENARIOS


def parse_arguments():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("docent", type=pathlib.Path, help="the binary to test")
    parser.add_argument("prometheus", type=pathlib.Path, help="the directory of prometheus and promtool")
    parser.add_argument("output", type=pathlib.Path, help="a directory that is replaced by one with the logs")
    names = [scenario.name for scenario in SCENARIOS]
    parser.add_argument("--only", nargs="+", choices=names, default=names, help="the scenarios to run")
    parser.add_argument("--skip-rule-cases", action="store_true", help="leave out the cases with made-up series")
    return parser.parse_args()


def check_scenario(scenario, prometheus):
    """Returns true if the scenario passes, and otherwise prints why it did not."""
    try:
        scenario.check(prometheus)
    except Exception:
        scenario.report(f"FAILED\n{traceback.format_exc()}")
        return False
    return True


def main():
    arguments = parse_arguments()
    # Members refuse secrets that others can read.
    os.umask(0o077)
    log_directory = arguments.output.resolve()
    shutil.rmtree(log_directory, ignore_errors=True)
    data_directory = log_directory / "data"
    data_directory.mkdir(parents=True)
    # On the machine's own disk, the alerts about free space would depend on how full that is.
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=8g", "tmpfs", data_directory], check=True)

    if not arguments.skip_rule_cases:
        case_count = check_rule_cases(arguments.prometheus / "promtool", log_directory)
        print(f"All {case_count} cases with made-up series passed.", flush=True)

    with contextlib.ExitStack() as cleanup:
        scenarios = []
        for scenario_class in SCENARIOS:
            if scenario_class.name not in arguments.only:
                continue
            directory = data_directory / scenario_class.name
            directory.mkdir()
            cluster = MonitoredCluster(arguments.docent.resolve(), directory, log_directory)
            cleanup.callback(cluster.kill)
            scenario = scenario_class(cluster)
            scenario.prepare()
            scenario.report("the cluster is ready")
            scenarios.append(scenario)

        clusters = [scenario.cluster for scenario in scenarios]
        prometheus = Prometheus(arguments.prometheus.resolve(), clusters, data_directory, log_directory)
        cleanup.callback(prometheus.server.kill)
        prometheus.start()

        # The pool is not awaited on an interrupt, so that the processes are stopped at once.
        pool = concurrent.futures.ThreadPoolExecutor(len(scenarios))
        checks = [pool.submit(check_scenario, scenario, prometheus) for scenario in scenarios]
        outcomes = [check.result() for check in checks]
        failed_groups = prometheus.failed_rule_groups()

    if failed_groups:
        sys.exit(f"Prometheus could not evaluate some rules; see its log in {log_directory}: {failed_groups}")
    if not all(outcomes):
        sys.exit(f"{outcomes.count(False)} of {len(outcomes)} scenarios failed; the logs are in {log_directory}")
    print(f"All {len(outcomes)} scenarios passed.")


if __name__ == "__main__":
    main()
