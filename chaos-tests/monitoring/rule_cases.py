"""Feeds made-up series to promtool, for the alerts and situations that no scenario produces with real processes."""

import dataclasses
import subprocess

import yaml

from prometheus import SHIPPED_FILES

DAY_MINUTES = 24 * 60
LEADER = 'cluster_id="a", job="docent", instance="coordinator-1"'
FOLLOWER = 'cluster_id="a", job="docent", instance="coordinator-2"'
NODE = 'job="docent", instance="node-1"'
NODE_INFO = f'docent_member_info{{{NODE}, cluster_id="a", member="101", role="node"}}'
HEALTHY_CLUSTER = {NODE_INFO: 1, f"docent_coordinator_is_leader{{{LEADER}}}": 1}


@dataclasses.dataclass(frozen=True)
class Rising:
    """The samples of a counter that rises steadily."""

    per_minute: int


@dataclasses.dataclass
class RuleCase:
    """Exactly `alerts` must be firing after `minutes`, if a healthy cluster also has `series`.

    The samples of a series are a constant, a `Rising`, or a text in promtool's notation with one value for each minute.
    Time starts at the Unix epoch.
    """

    alerts: list
    minutes: int
    series: dict


def problem(kind, labels=LEADER):
    return f'docent_health_problems{{{labels}, kind="{kind}"}}'


def requests(code):
    return f'docent_requests_total{{{NODE}, method="recommend", code="{code}"}}'


def lists(content):
    return f'docent_lists_total{{{NODE}, method="recommend", content="{content}"}}'


def latency_bucket(seconds):
    return f'docent_request_seconds_bucket{{{NODE}, method="recommend", le="{seconds}"}}'


def of_leader(metric):
    return f"{metric}{{{LEADER}}}"


def of_node(metric):
    return f"{metric}{{{NODE}}}"


CASES = [
    RuleCase(["DocentClusterDown"], 10, {name: "1 1 stale" for name in HEALTHY_CLUSTER}),
    RuleCase(["DocentScrapeFailing"], 10, {NODE_INFO: "1 stale", of_node("up"): 0, of_leader("docent_member_info"): 1}),
    RuleCase(["DocentCoordinatorsUnreachable"], 6, {problem("coordinators_unreachable", FOLLOWER): 1}),
    RuleCase(["DocentMemberRestarting"], 10, {of_node("process_start_time_seconds"): Rising(60)}),
    # An election, during which nobody reports the problem, does not restart the waiting time.
    RuleCase(
        ["DocentUnderReplicated"],
        11,
        {problem("under_replicated"): "1x4 stale", problem("under_replicated", FOLLOWER): "_x6 1x6"},
    ),
    # A node that is cut off does not mean a lost quorum, as long as the leader reports none.
    RuleCase([], 10, {f'docent_node_leaderless_replicas{{{NODE}, cluster_id="a"}}': 3, problem("no_writes"): 0}),
    # A copy of a cluster in another namespace has the same id and the same names of pods.
    RuleCase(["DocentCoordinatorsHaveNoLeader"], 5, {NODE_INFO.replace("{", '{namespace="copy", '): 1}),
    RuleCase(["DocentRequestsFailing"], 10, {requests("ok"): Rising(100), requests("unavailable"): Rising(10)}),
    RuleCase([], 10, {requests("ok"): Rising(100), requests("invalid"): Rising(100)}),
    RuleCase([], 10, {requests("unavailable"): Rising(1)}),
    RuleCase(
        ["DocentQueriesSlow"],
        20,
        {latency_bucket(0.5): Rising(90), latency_bucket(1): Rising(100), latency_bucket("+Inf"): Rising(100)},
    ),
    RuleCase(
        ["DocentResponsesDegraded"],
        15,
        {lists("ranked"): Rising(100), of_node("docent_responses_degraded_total"): Rising(10)},
    ),
    RuleCase(["DocentListsEmpty"], 20, {lists("ranked"): Rising(70), lists("empty"): Rising(30)}),
    RuleCase(["DocentListsBackfilled"], 65, {lists("ranked"): Rising(10), lists("backfilled"): Rising(90)}),
    RuleCase(["DocentListsNarrow"], 65, {of_node("docent_exposure_narrow"): "1x30 stale _x9 1x30"}),
    RuleCase([], 65, {of_node("docent_exposure_narrow"): "1x30 0x35"}),
    RuleCase(["DocentFirstPlaceTaken"], 65, {of_node("docent_exposure_first_place_taken"): "1x65"}),
    RuleCase(["DocentGoalDeclined"], 65, {of_node("docent_exposure_goal_declined"): "1x65"}),
    RuleCase(["DocentDiskFillingUp"], 20, {of_node("docent_disk_free_bytes"): 1, of_node("docent_disk_size_bytes"): 9}),
    RuleCase(["DocentReplicasDiverged"], 2, {f'docent_digest_comparisons_total{{{NODE}, outcome="divergent"}}': "0 1"}),
    RuleCase(["DocentDataCorrupted"], 5, {of_node("docent_store_rebuilds_total"): "0 1x5"}),
    RuleCase(["DocentAuditLogFailing"], 10, {of_node("docent_audit_write_errors_total"): Rising(1)}),
    RuleCase(["DocentTrainingOverdue"], 70, {of_leader("docent_training_schedule_due_timestamp_seconds"): 0}),
    RuleCase(["DocentTrainingOverdue"], 370, {of_leader("docent_training_oldest_job_timestamp_seconds"): 0}),
    RuleCase(["DocentStoredListsDropped"], 20, {of_node("docent_recommendations_dropped_total"): Rising(1)}),
    RuleCase([], 20, {of_node("docent_recommendations_dropped_total"): "0 9x20"}),
    RuleCase([], 20, {f'docent_recommendations_dropped_total{{{NODE},reason="evicted"}}': Rising(1)}),
    RuleCase(
        ["DocentModelBelowBaseline"],
        DAY_MINUTES + 5,
        {of_leader("docent_model_ndcg"): 0.1, of_leader("docent_model_baseline_ndcg"): 0.2},
    ),
    RuleCase(
        ["DocentNoRecentBackup"],
        DAY_MINUTES + 5,
        {
            of_leader("docent_backup_last_success_timestamp_seconds"): -86400,
            of_leader("docent_backup_interval_seconds"): 0,
        },
    ),
    RuleCase(["DocentCertificateReloadFailing"], 10, {of_node("docent_query_certificate_reload_failing"): 1}),
    RuleCase([], 10, {of_node("docent_certificate_expiry_timestamp_seconds"): 3600}),
    RuleCase(
        ["DocentCertificateAboutToExpire"],
        10,
        {
            of_node("docent_certificate_expiry_timestamp_seconds"): 3600,
            problem("certificate_overdue", f'{NODE}, cluster_id="a"'): 1,
        },
    ),
]


def problem_cases():
    """Returns a case for each alert that only reports a problem of `docent status`, and so has no logic of its own."""
    cases = []
    for group in yaml.safe_load((SHIPPED_FILES / "alerts.yml").read_text())["groups"]:
        for rule in group["rules"]:
            if rule["expr"].startswith("last_over_time(cluster:docent_health_problems:max"):
                minutes = int(rule["for"][:-1]) * {"m": 1, "h": 60, "d": DAY_MINUTES}[rule["for"][-1]]
                # promtool needs too long to simulate more than a day.
                if minutes <= DAY_MINUTES:
                    cases.append(RuleCase([rule["alert"]], minutes + 2, {problem(rule["labels"]["problem"]): 1}))
    return cases


def to_promtool_values(samples, minutes):
    if isinstance(samples, str):
        return samples
    if isinstance(samples, Rising):
        return f"0+{samples.per_minute}x{minutes}"
    return f"{samples}+0x{minutes}"


def to_promtool_test(case):
    series = {**HEALTHY_CLUSTER, **case.series}
    inputs = [{"series": name, "values": to_promtool_values(values, case.minutes)} for name, values in series.items()]
    check = {
        "expr": 'count by (alertname) (ALERTS{alertstate="firing"})',
        "eval_time": f"{case.minutes}m",
        "exp_samples": [{"labels": f'{{alertname="{alert}"}}', "value": 1} for alert in case.alerts],
    }
    return {"interval": "1m", "input_series": inputs, "promql_expr_test": [check]}


def check_rule_cases(promtool, directory):
    """Runs all cases, and returns their number. promtool prints those that fail, which raises an error."""
    cases = CASES + problem_cases()
    tests = {"rule_files": [str(SHIPPED_FILES / "alerts.yml")], "tests": [to_promtool_test(case) for case in cases]}
    test_file = directory / "rule-cases.yml"
    test_file.write_text(yaml.safe_dump(tests))
    subprocess.run([promtool, "test", "rules", test_file], check=True)
    return len(cases)
