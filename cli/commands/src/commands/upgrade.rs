//! `docent upgrade`: shows which binary each member runs, and finalizes an upgrade.

use crate::error::Result;
use crate::global_flags::GlobalFlags;
use crate::http_types;
use crate::local::readiness;
use crate::output;
use docent_api::cluster::FinalizeUpgradeResponse;
use docent_client::GrpcClient;
use docent_proto::v1;
use docent_types::health::HealthProblemKind;

/// The subcommands of `docent upgrade`.
#[derive(Debug, clap::Subcommand)]
pub enum UpgradeCommand {
    /// Show the cluster's format, and each member's version, commit and format
    Status,
    /// Start to write the new format. Afterwards no member can return to the previous version
    Finalize,
}

/// Runs a subcommand of `docent upgrade`.
pub async fn run(flags: &GlobalFlags, command: &UpgradeCommand) -> Result<()> {
    let cluster = flags.cluster_client()?;
    let state = readiness::fetch_cluster_status(&cluster).await?;
    match command {
        UpgradeCommand::Status if flags.is_json() => output::print_json(&http_types::cluster(&state)?),
        UpgradeCommand::Status => print_upgrade_status(&state),
        UpgradeCommand::Finalize => {
            let request = v1::FinalizeUpgradeRequest {};
            let format = cluster.call_idempotent(GrpcClient::finalize_upgrade, request).await?.format;
            if flags.is_json() {
                output::print_json(&FinalizeUpgradeResponse { format });
            } else if format == state.format {
                output::print_line(format!("nothing to finalize: no member supports a newer format than {format}"));
            } else {
                output::print_line(format!("finalized the upgrade from format {} to format {format}", state.format));
            }
        }
    }
    Ok(())
}

/// Describes a member's binary in a few words, such as `1.2.0 (0123456789ab, format 40)`.
pub fn describe_build(member: &v1::Member) -> String {
    match &member.build {
        Some(build) => format!("{} ({}, format {})", build.version, build.commit, build.format),
        None => "unknown".to_owned(),
    }
}

/// Describes the cluster's format, with the progress of a migration to it.
pub fn describe_format(state: &v1::Cluster) -> String {
    match state.event_migration_percent {
        Some(percent) => format!("{}; migrating the stored events, {percent} % done", state.format),
        None => state.format.to_string(),
    }
}

fn print_upgrade_status(state: &v1::Cluster) {
    output::print_line(format!("the cluster writes format {}", describe_format(state)));
    let coordinators = state.coordinators.iter().map(|member| member_row("coordinator", member));
    let nodes = state.nodes.iter().map(|member| member_row("node", member));
    output::print_table(&["member", "state", "version"], &[], coordinators.chain(nodes));

    let relevant_kinds = [HealthProblemKind::UpgradeNotFinalized, HealthProblemKind::CoordinatorsUnreachable];
    let is_relevant = |problem: &&v1::HealthProblem| relevant_kinds.iter().any(|kind| kind.name() == problem.kind);
    match state.problems.iter().find(is_relevant) {
        Some(problem) => output::print_line(&problem.message),
        None => output::print_line("there is nothing to finalize"),
    }
}

fn member_row(role: &str, member: &v1::Member) -> Vec<String> {
    let state = if member.is_alive { "up" } else { "down" };
    vec![format!("{role} {}", member.id), state.to_owned(), describe_build(member)]
}
