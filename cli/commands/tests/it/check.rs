//! Tests the checklist of `docent check`.

use docent_commands::commands::check::{CheckOutcome, ClusterFacts, evaluate};
use docent_proto::v1;
use docent_types::DAY_MS;
use docent_types::api_key::{ApiKeyKind, Role};

fn key(kind: ApiKeyKind, role: Role) -> v1::ApiKey {
    let roles = vec![role.name().to_owned()];
    v1::ApiKey { kind: kind.name().to_owned(), roles, last_used_ms: Some(0), ..Default::default() }
}

fn production_facts() -> ClusterFacts {
    let member = |host| v1::Member { internal_addr: format!("10.0.0.{host}:7601"), ..Default::default() };
    let backups = v1::BackupStatus { interval_s: 1, last_success: Some(Default::default()), ..Default::default() };
    ClusterFacts {
        status: v1::Cluster {
            nodes: [1, 2, 3].map(member).into(),
            coordinators: [1, 2, 3].map(member).into(),
            replication: 3,
            live_version: 1,
            backups: Some(backups),
            ..Default::default()
        },
        active_keys: vec![
            key(ApiKeyKind::Secret, Role::Query),
            key(ApiKeyKind::Secret, Role::Metrics),
            key(ApiKeyKind::Publishable, Role::Query),
        ],
        schema: v1::Schema { automatic_expiry: Some(true), ..Default::default() },
        requires_key: true,
        public_problems: Some(Vec::new()),
        now_ms: 0,
    }
}

/// Returns the names of the results that are not done, after a change to a cluster that is ready for production.
fn names_after(change: impl FnOnce(&mut ClusterFacts)) -> Vec<String> {
    let mut facts = production_facts();
    change(&mut facts);
    let results = evaluate(&facts).into_iter();
    results.filter(|result| result.outcome != CheckOutcome::Done).map(|result| result.name).collect()
}

#[test]
fn the_check_names_exactly_the_step_that_was_left_out() {
    assert!(names_after(|_| {}).is_empty());
    assert_eq!(names_after(|facts| facts.status.nodes[0].internal_addr = "10.0.0.2:7602".into()), ["redundancy"]);
    assert_eq!(names_after(|facts| facts.status.replication = 1), ["redundancy"]);
    assert_eq!(names_after(|facts| facts.requires_key = false), ["authentication"]);
    assert_eq!(names_after(|facts| facts.active_keys[0].roles.push("admin".into())), ["backend_key"]);
    assert_eq!(names_after(|facts| facts.public_problems = None), ["proxy"]);
    assert_eq!(names_after(|facts| facts.public_problems = Some(vec!["It is down.".into()])), ["proxy"]);
    assert_eq!(names_after(|facts| facts.status.backups = None), ["backups"]);
    assert_eq!(names_after(|facts| facts.now_ms = DAY_MS), ["monitoring"]);
    assert_eq!(names_after(|facts| facts.status.model_updates = "paused".into()), ["model"]);
    assert_eq!(names_after(|facts| facts.schema.automatic_expiry = None), ["expiry"]);
    let problem = v1::HealthProblem { kind: "clock_skew".into(), ..Default::default() };
    assert_eq!(names_after(|facts| facts.status.problems.push(problem)), ["clock_skew"]);
}

#[test]
fn redundancy_goes_by_machines_and_by_what_the_loss_of_one_would_stop() {
    let on_machines = |machines: &str| -> Vec<v1::Member> {
        let member = |(id, machine): (u64, char)| v1::Member {
            id,
            internal_addr: format!("pod-{id}:7601"),
            machine: Some(machine.to_string()),
            ..Default::default()
        };
        (1..).zip(machines.chars()).map(member).collect()
    };
    for (coordinators, nodes, is_redundant) in [
        ("abc", "abc", true),
        ("aabbc", "abca", true),
        ("aaa", "abc", false),
        ("abc", "aab", false),
        ("aaabc", "abc", false),
        ("abc", "aabc", false),
    ] {
        let names = names_after(|facts| {
            facts.status.coordinators = on_machines(coordinators);
            facts.status.nodes = on_machines(nodes);
            let replicas = [1, 2, 3].map(|node| v1::Replica { node, ..Default::default() }).into();
            facts.status.shards = vec![v1::Shard { replicas, ..Default::default() }];
        });
        assert_eq!(names.is_empty(), is_redundant, "coordinators on {coordinators}, nodes on {nodes}: {names:?}");
    }
}
