//! `docent check`: compares a cluster with the checklist for production, and adds its health problems.

mod public_address;

use crate::error::{CliError, Result, is_refusal};
use crate::global_flags::GlobalFlags;
use crate::local::readiness;
use crate::output;
use docent_client::GrpcClient;
use docent_proto::v1;
use docent_runtime::{Clock, SystemClock};
use docent_types::api_key::{ApiKeyKind, LAST_USE_RESOLUTION_MS, Role};
use docent_types::health::{HealthProblemKind, ProblemSeverity};
use reqwest::Url;
use serde::Serialize;
use std::collections::BTreeSet;

/// The number of machines with which a cluster survives the loss of one.
const MIN_MACHINES: usize = 3;
/// Prometheus counts as running if a key for metrics was used this recently.
const MAX_SCRAPE_AGE_MS: i64 = 3 * LAST_USE_RESOLUTION_MS;
const UNCHECKED_STEPS: &str = "Docent cannot see whether its disks are encrypted, whether you have a copy of the \
                               secret and the data key, whether alerts reach somebody, and whether your account pages \
                               pass on consent and erasure.";

/// Flags of `docent check`.
#[derive(Debug, clap::Args)]
pub struct ProductionCheckArgs {
    /// The address that pages call, such as https://docent.shop.example; it gets a burst of requests to test its limit
    #[arg(long, value_name = "URL")]
    public_url: Option<Url>,
}

/// What the checklist is judged by.
pub struct ClusterFacts {
    pub status: v1::Cluster,
    pub active_keys: Vec<v1::ApiKey>,
    pub schema: v1::Schema,
    /// True if some address has refused a call without a key, and none has served it.
    pub requires_key: bool,
    /// What is wrong with the public address, or `None` if none was given.
    pub public_problems: Option<Vec<String>>,
    /// Milliseconds since 1970.
    pub now_ms: i64,
}

/// One step on the way to production.
struct ChecklistStep {
    name: &'static str,
    /// Returns what is missing, or `None` if the step is done.
    find_gap: fn(&ClusterFacts) -> Option<String>,
    fix: &'static str,
}

const CHECKLIST: &[ChecklistStep] = &[
    ChecklistStep {
        name: "redundancy",
        find_gap: redundancy_gap,
        fix: "Run a coordinator and a node on each of three machines, as `docent setup create` does.",
    },
    ChecklistStep {
        name: "authentication",
        find_gap: |facts| (!facts.requires_key).then(|| "A call without a key was not refused.".to_owned()),
        fix: "Set `gateway.require_keys = true` on every node.",
    },
    ChecklistStep {
        name: "backend_key",
        find_gap: backend_key_gap,
        fix: "Give your backend the key from `docent keys create --role ingest,query`.",
    },
    ChecklistStep {
        name: "proxy",
        find_gap: proxy_gap,
        fix: "Put the proxy of `docent setup create` in front of the nodes, and give its address with --public-url.",
    },
    ChecklistStep {
        name: "backups",
        find_gap: backup_gap,
        fix: "Set `backup_dir` on the nodes and `backup_interval_s` on the coordinators. The first backup follows the \
              first import.",
    },
    ChecklistStep {
        name: "monitoring",
        find_gap: monitoring_gap,
        fix: "Let Prometheus scrape the members with the key from `docent keys create --role metrics`.",
    },
    ChecklistStep { name: "model", find_gap: model_gap, fix: "Import your history, and run `docent train --wait`." },
    ChecklistStep {
        name: "expiry",
        find_gap: expiry_gap,
        fix: "Set `automatic_expiry = true` in the schema, with `docent schema apply FILE`.",
    },
];

/// A step of the checklist or a health problem.
#[derive(Debug, Serialize)]
pub struct CheckResult {
    pub name: String,
    pub outcome: CheckOutcome,
    message: Option<String>,
    fix: Option<&'static str>,
}

/// How a step or a problem is judged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum CheckOutcome {
    Done,
    Missing,
    /// A health problem that needs attention.
    Problem,
    /// A health problem that does not fail the check.
    Advice,
}

/// Prints every step and every problem. It fails with exit code 1 if a step is missing or a problem needs attention.
pub async fn run(flags: &GlobalFlags, args: &ProductionCheckArgs) -> Result<()> {
    let results = evaluate(&gather_facts(flags, args).await?);
    if flags.is_json() {
        output::print_json(&serde_json::json!({ "results": results, "unchecked": UNCHECKED_STEPS }));
    } else {
        output::print_multiline_table(&["check", "outcome", "what to do"], &[], results.iter().map(table_row));
        output::print_line(UNCHECKED_STEPS);
    }
    let failed =
        results.iter().filter(|result| matches!(result.outcome, CheckOutcome::Missing | CheckOutcome::Problem));
    let names = Vec::from_iter(BTreeSet::from_iter(failed.map(|result| result.name.as_str())));
    if !names.is_empty() {
        return Err(CliError::failed(format!("the cluster is not ready for production: {}", names.join(", "))));
    }
    Ok(())
}

async fn gather_facts(flags: &GlobalFlags, args: &ProductionCheckArgs) -> Result<ClusterFacts> {
    let cluster = flags.cluster_client()?;
    let status = readiness::fetch_cluster_status(&cluster).await?;
    let mut active_keys = cluster.call_idempotent(GrpcClient::list_keys, v1::ListKeysRequest {}).await?.keys;
    active_keys.retain(|key| key.state == "active");
    let schema = cluster.call_idempotent(GrpcClient::get_schema, v1::GetSchemaRequest {}).await?;

    let mut has_served = false;
    let mut has_refused = false;
    for node in flags.anonymous_node_clients()? {
        match readiness::fetch_cluster_status(&node).await {
            Ok(_) => has_served = true,
            Err(error) if is_refusal(&error) => has_refused = true,
            Err(error) => output::print_note(format!("cannot tell whether a node requires keys: {}", error.message)),
        }
    }
    let requires_key = has_refused && !has_served;
    let public_problems = match &args.public_url {
        Some(url) => Some(public_address::find_problems(url).await?),
        None => None,
    };
    let now_ms = SystemClock::default().now_ms();
    Ok(ClusterFacts { status, active_keys, schema, requires_key, public_problems, now_ms })
}

/// Returns a result for each step of the checklist, and then one for each health problem.
pub fn evaluate(facts: &ClusterFacts) -> Vec<CheckResult> {
    let mut results = Vec::new();
    for step in CHECKLIST {
        let message = (step.find_gap)(facts);
        results.push(CheckResult {
            name: step.name.to_owned(),
            outcome: if message.is_some() { CheckOutcome::Missing } else { CheckOutcome::Done },
            fix: message.is_some().then_some(step.fix),
            message,
        });
    }
    for problem in &facts.status.problems {
        // A newer cluster may know further kinds.
        let kind = HealthProblemKind::all().find(|kind| kind.name() == problem.kind);
        let is_advice = kind.is_some_and(|kind| kind.severity() == ProblemSeverity::Info);
        results.push(CheckResult {
            name: problem.kind.clone(),
            outcome: if is_advice { CheckOutcome::Advice } else { CheckOutcome::Problem },
            message: Some(output::single_line(&problem.message)),
            fix: kind.map(HealthProblemKind::fix),
        });
    }
    results
}

fn table_row(result: &CheckResult) -> Vec<String> {
    let lines = Vec::from_iter(result.message.as_deref().into_iter().chain(result.fix));
    vec![result.name.clone(), format!("{:?}", result.outcome).to_lowercase(), lines.join("\n")]
}

/// Returns the machine that a member reports, or else the host of its address.
fn machine_of(member: &v1::Member) -> &str {
    let host = member.internal_addr.rsplit_once(':').map_or("", |(host, _)| host);
    member.machine.as_deref().unwrap_or(host)
}

/// Returns the number of different machines on which the members run.
fn count_machines(members: &[v1::Member]) -> usize {
    let current = members.iter().filter(|member| member.state != "removed");
    BTreeSet::from_iter(current.map(machine_of)).len()
}

/// Returns a machine without which the other members of a Raft group are no majority.
fn find_indispensable_machine<'a>(group: &[&'a v1::Member]) -> Option<&'a str> {
    let mut machines = group.iter().map(|member| machine_of(member));
    machines.find(|machine| 2 * group.iter().filter(|member| machine_of(member) == *machine).count() >= group.len())
}

/// Names a group that the loss of one machine would stop, although there are enough machines.
fn concentration_gap(status: &v1::Cluster) -> Option<String> {
    if let Some(machine) = find_indispensable_machine(&Vec::from_iter(&status.coordinators)) {
        return Some(format!("Without machine {machine}, the coordinators have no majority."));
    }
    status.shards.iter().find_map(|shard| {
        let has_replica = |node: &&v1::Member| shard.replicas.iter().any(|replica| replica.node == node.id);
        let machine = find_indispensable_machine(&Vec::from_iter(status.nodes.iter().filter(has_replica)))?;
        Some(format!(
            "Without machine {machine}, shard {} has no majority. Nodes on one machine need the same `zone`.",
            shard.id
        ))
    })
}

fn redundancy_gap(facts: &ClusterFacts) -> Option<String> {
    let node_machines = count_machines(&facts.status.nodes);
    let coordinator_machines = count_machines(&facts.status.coordinators);
    let replication = facts.status.replication as usize;
    if node_machines.min(coordinator_machines).min(replication) >= MIN_MACHINES {
        return concentration_gap(&facts.status);
    }
    Some(format!(
        "The nodes run on {} and the coordinators on {coordinator_machines}, and a shard has {}.",
        output::pluralize(node_machines as u64, "machine"),
        output::pluralize(replication as u64, "replica"),
    ))
}

fn has_role(key: &v1::ApiKey, role: Role) -> bool {
    key.kind == ApiKeyKind::Secret.name() && key.roles.iter().any(|name| name == role.name())
}

fn backend_key_gap(facts: &ClusterFacts) -> Option<String> {
    let mut limited_keys = facts.active_keys.iter().filter(|key| !has_role(key, Role::Admin));
    let has_backend_key = limited_keys.any(|key| has_role(key, Role::Ingest) || has_role(key, Role::Query));
    (!has_backend_key).then(|| "An application could only use an admin key.".to_owned())
}

fn proxy_gap(facts: &ClusterFacts) -> Option<String> {
    let Some(problems) = &facts.public_problems else {
        let serves_pages = facts.active_keys.iter().any(|key| key.kind != ApiKeyKind::Secret.name());
        return serves_pages.then(|| "Pages have a key, but their address was not checked.".to_owned());
    };
    (!problems.is_empty()).then(|| problems.join(" "))
}

fn backup_gap(facts: &ClusterFacts) -> Option<String> {
    let backups = facts.status.backups.clone().unwrap_or_default();
    if backups.interval_s == 0 {
        return Some("No backups are scheduled.".to_owned());
    }
    backups.last_success.is_none().then(|| "No backup has been taken yet.".to_owned())
}

fn monitoring_gap(facts: &ClusterFacts) -> Option<String> {
    let metrics_keys = facts.active_keys.iter().filter(|key| has_role(key, Role::Metrics));
    let last_scrape_ms = metrics_keys.filter_map(|key| key.last_used_ms).max();
    let is_scraped = last_scrape_ms.is_some_and(|used_ms| facts.now_ms.saturating_sub(used_ms) <= MAX_SCRAPE_AGE_MS);
    (!is_scraped).then(|| "No key for metrics has been used recently.".to_owned())
}

fn model_gap(facts: &ClusterFacts) -> Option<String> {
    if facts.status.live_version == 0 {
        return Some("No model is live.".to_owned());
    }
    let reason = output::single_line(&facts.status.model_updates_reason);
    (facts.status.model_updates == "paused").then(|| format!("Model updates are paused: {reason}"))
}

fn expiry_gap(facts: &ClusterFacts) -> Option<String> {
    let schema = &facts.schema;
    let keep_days = schema.types.get("impression").and_then(|impression| impression.keep_days);
    let expires = schema.automatic_expiry == Some(true) || keep_days.or(schema.default_keep_days).is_some();
    (!expires).then(|| "Impressions are kept for ever, and will fill the disks.".to_owned())
}
