//! Checks the `/metrics` pages of nodes and coordinators, and the alert rules and the board that read them.
//! `make test-monitoring` evaluates those with a real Prometheus.

use crate::support::{eventually, must, start_single_node};
use docent_chaos::client::NodeClient;
use docent_chaos::docs::workspace_root;
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use docent_runtime::telemetry::descriptions::{METRICS, MetricKind};
use docent_types::health::HealthProblemKind;
use serde_json::json;
use std::collections::BTreeSet;
use std::io::Write;
use std::process::{Command, Stdio};

const ALERT_RULES: &str = "cluster/deploy/monitoring/alerts.yml";
const BOARD: &str = "cluster/deploy/monitoring/dashboard.json";

/// Returns the metrics page of the coordinator with this index.
fn coordinator_page(cluster: &TestCluster, index: usize) -> String {
    let config = std::fs::read_to_string(cluster.dir().join(format!("coordinator-{}.toml", index + 1))).unwrap();
    let listen = config.lines().find(|line| line.starts_with("listen")).unwrap().split('"').nth(1).unwrap();
    NodeClient::new(listen).metrics().unwrap()
}

/// Returns the value of the first series of the metric `name` whose labels contain the text `labels`.
fn sample(page: &str, name: &str, labels: &str) -> Option<f64> {
    let prefix = format!("{name}{{");
    let line = page.lines().find(|line| line.starts_with(&prefix) && line.contains(labels))?;
    line.rsplit(' ').next()?.parse().ok()
}

fn problem_count(page: &str, kind: HealthProblemKind) -> Option<f64> {
    sample(page, "docent_health_problems", &format!("kind=\"{}\"", kind.name()))
}

/// Returns the name and the labels of each series of a counter.
fn counter_series(page: &str) -> BTreeSet<&str> {
    let series = page.lines().filter(|line| line.starts_with("docent_")).filter_map(|line| line.split(' ').next());
    series.filter(|series| metric_name(series).ends_with("_total")).collect()
}

fn metric_name(series: &str) -> &str {
    series.split_once('{').map_or(series, |(name, _)| name)
}

fn read_project_file(path: &str) -> String {
    std::fs::read_to_string(workspace_root().join(path)).unwrap()
}

/// Lints a metrics page by the standard rules, adding promtool's output if it is installed.
fn lint_problems(page: &str) -> Vec<String> {
    let names =
        |what: &str| page.lines().filter_map(|line| line.strip_prefix(what)?.split(' ').next()).collect::<Vec<_>>();
    let documented = names("# HELP ");
    let mut problems: Vec<String> = names("# TYPE ")
        .into_iter()
        .filter(|name| !documented.contains(name))
        .map(|name| format!("{name}: no help"))
        .collect();
    let mut promtool = Command::new("promtool");
    promtool.args(["check", "metrics"]).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let Ok(mut promtool) = promtool.spawn() else {
        println!("promtool (Debian's prometheus) is not installed, so only the help texts were checked");
        return problems;
    };
    promtool.stdin.take().unwrap().write_all(page.as_bytes()).unwrap();
    let output = promtool.wait_with_output().unwrap();
    let printed = [output.stdout, output.stderr].concat();
    problems.extend(String::from_utf8(printed).unwrap().lines().map(str::to_owned));
    problems
}

#[test]
fn the_metrics_of_nodes_and_coordinators_pass_the_prometheus_linter() {
    let cluster = start_single_node();
    cluster.client(0).ingest(&[json!({ "user_id": "u", "item_id": "i" })]).unwrap();
    cluster.client(0).recommend("u", 1).unwrap();
    let node = cluster.client(0).metrics().unwrap();
    let coordinator = coordinator_page(&cluster, 0);
    for (page, names) in [
        (
            &node,
            [
                "docent_requests_total{",
                "docent_raft_is_leader{shard=\"users/3\"} 1",
                "docent_journal_batch_records_bucket{le=\"16\"}",
            ],
        ),
        (
            &coordinator,
            ["docent_coordinator_is_leader{", "docent_raft_term{shard=\"metadata\"}", "docent_cluster_nodes{"],
        ),
    ] {
        assert_eq!(lint_problems(page), [""; 0], "{page}");
        for name in names.into_iter().chain([
            "process_resident_memory_bytes ",
            "process_open_fds ",
            "process_cpu_seconds_total ",
        ]) {
            assert!(page.lines().any(|line| line.starts_with(name)), "{name} is missing:\n{page}");
        }
    }
}

#[test]
fn every_counter_exists_from_the_start_and_lists_and_models_are_reported() {
    let cluster = start_single_node();
    let client = cluster.client(0);
    let read_pages = || client.metrics().unwrap() + &coordinator_page(&cluster, 0);
    let at_start = read_pages();
    let initial_series = counter_series(&at_start);
    for (name, ..) in METRICS.iter().filter(|(_, kind, _)| *kind == MetricKind::Counter) {
        let exists = initial_series.iter().any(|series| metric_name(series) == *name);
        // A cluster without further collections has no series about them.
        let is_per_collection = name.starts_with("docent_collection_");
        assert!(exists != is_per_collection, "create {name} at startup, with `telemetry::register_counter`");
    }
    assert_eq!(sample(&at_start, "docent_model_trained_timestamp_seconds", ""), None);

    let list_count = |content: &str| {
        client.metric(&format!("docent_lists_total{{method=\"recommend\",content=\"{content}\"}}")).unwrap()
    };
    client.recommend("ann", 5).unwrap();
    assert_eq!(list_count("empty"), 1.0);

    let likes = [("ann", "tea"), ("bob", "tea"), ("bob", "cake"), ("eve", "tea"), ("eve", "cake")];
    client.ingest(&likes.map(|(user, item)| json!({ "user_id": user, "item_id": item, "type": "like" }))).unwrap();
    cluster.run_cli(&["train", "--algorithm", "ials", "--dim", "2", "--holdout", "0", "--wait"]).unwrap();
    client.recommend("ann", 1).unwrap();
    assert_eq!(list_count("ranked"), 1.0);
    eventually("a stranger's list counts as backfilled", || {
        client.recommend("stranger", 1).unwrap();
        list_count("backfilled") > 0.0
    });
    assert_eq!(client.get("/v1/users/nobody").unwrap().0, 404);
    must(client.get("/v1/popular"));

    let at_end = read_pages();
    assert!(sample(&at_end, "docent_model_trained_timestamp_seconds", "").is_some_and(|seconds| seconds > 1e9));
    let final_series = counter_series(&at_end);
    let late_series: Vec<_> = final_series.difference(&initial_series).collect();
    assert!(late_series.is_empty(), "these series did not exist from the start: {late_series:?}");
}

#[test]
fn danger_is_reported_with_and_without_a_leader_and_an_isolated_leader_reports_nothing_outdated() {
    use HealthProblemKind::{CoordinatorsUnreachable, MemberDown, UnderReplicated};
    let options = TestClusterOptions { user_shards: 1, item_shards: 1, ..TestClusterOptions::default() };
    let mut cluster = TestCluster::start(&options).unwrap();
    let survivor = cluster.client(0);
    let is_leader = |page: &str| sample(page, "docent_coordinator_is_leader", "") == Some(1.0);

    cluster.nodes[2].kill().unwrap();
    eventually("the leader reports the dead node and both of its shards", || {
        let pages = (0..3).map(|index| coordinator_page(&cluster, index));
        pages.filter(|page| is_leader(page)).any(|page| {
            HealthProblemKind::all().all(|kind| problem_count(&page, kind).is_some())
                && problem_count(&page, MemberDown) == Some(1.0)
                && problem_count(&page, UnderReplicated) == Some(2.0)
                && sample(&page, "docent_cluster_shard_healthy_replicas", "users/0") == Some(2.0)
        })
    });

    // On a busy machine an election may be under way, and any coordinator then serves as the survivor.
    let leader = (0..3).find(|index| is_leader(&coordinator_page(&cluster, *index))).unwrap_or(0);
    for follower in (0..3).filter(|index| *index != leader) {
        cluster.coordinators[follower].kill().unwrap();
    }
    cluster.nodes[1].kill().unwrap();
    eventually("the former leader stops describing the cluster", || {
        let page = coordinator_page(&cluster, leader);
        !is_leader(&page)
            && problem_count(&page, CoordinatorsUnreachable) == Some(1.0)
            && problem_count(&page, MemberDown).is_none()
            && !page.contains("docent_cluster_nodes_alive")
    });
    eventually("the status no longer repeats the former leader's view", || {
        survivor.get("/v1/cluster").unwrap().1["problems"].to_string().contains("coordinators_unreachable")
    });

    cluster.coordinators[leader].kill().unwrap();
    eventually("the last node reports the danger by itself", || {
        let page = survivor.metrics().unwrap();
        sample(&page, "docent_node_leaderless_replicas", "") == Some(2.0)
            && problem_count(&page, CoordinatorsUnreachable) == Some(1.0)
    });
}

#[test]
fn the_alert_rules_and_the_board_name_only_metrics_that_exist() {
    let rules = read_project_file(ALERT_RULES);
    for text in [&rules, &read_project_file(BOARD)] {
        let words = text.split(|character: char| !character.is_ascii_alphanumeric() && !"_:".contains(character));
        for word in words {
            if word.starts_with("docent_") {
                let name = word.strip_suffix("_bucket").unwrap_or(word);
                assert!(METRICS.iter().any(|(described, ..)| *described == name), "there is no metric {word}");
            } else if word.starts_with("cluster:docent_") {
                assert!(rules.contains(&format!("record: {word}\n")), "no rule records {word}");
            }
        }
    }
}

#[test]
fn every_problem_has_an_alert_and_every_alert_has_a_severity_and_a_runbook() {
    let rules = read_project_file(ALERT_RULES);
    let reference = read_project_file("docs/reference/failures.md");
    for kind in HealthProblemKind::all() {
        let name = kind.name();
        let alert = kind.alert();
        assert_eq!(json!(kind), name);
        let rule = rules.split("- alert: ").find(|rule| rule.lines().next() == Some(alert));
        let label = format!("problem: {name}\n");
        assert!(rule.is_some_and(|rule| rule.contains(&label)), "add {alert} for {name} to {ALERT_RULES}");
        assert!(reference.contains(&format!("`{name}`")), "add {name} to docs/reference/failures.md");
    }
    for after_selector in rules.split("kind=\"").skip(1) {
        let (selected, _) = after_selector.split_once('"').unwrap();
        assert!(HealthProblemKind::all().any(|kind| kind.name() == selected), "there is no problem {selected}");
    }

    let mut alerts = Vec::new();
    for rule in rules.split("- alert: ").skip(1) {
        let name = rule.lines().next().unwrap();
        let severities = ["severity: critical\n", "severity: warning\n", "severity: info\n"];
        assert!(severities.iter().any(|severity| rule.contains(severity)), "{name} has no severity");
        let link = format!("runbook_url: docs/runbooks.md#{}\n", name.to_lowercase());
        assert!(rule.contains(&link), "{name} lacks {link}");
        alerts.push(name);
    }
    let runbooks = read_project_file("docs/runbooks.md");
    let headings: Vec<&str> = runbooks.lines().filter_map(|line| line.strip_prefix("### ")).collect();
    assert_eq!(headings, alerts, "docs/runbooks.md must have a section for each alert, in the order of the rules");
}
