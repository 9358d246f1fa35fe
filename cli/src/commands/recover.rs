//! `docent recover --coordinator`: rebuilds lost coordinators from the newest copy of the cluster metadata.

use crate::commands::member;
use crate::member_settings;
use docent_commands::error::Result;
use docent_commands::global_flags::GlobalFlags;
use docent_commands::member_flags::MemberArgs;
use docent_commands::output;
use docent_coordinator::{Coordinator, CoordinatorSettings, RecoveryReport};
use docent_runtime::{Platform, Supervisor};
use docent_types::NodeId;
use serde_json::json;
use std::path::PathBuf;

/// Makes the stopped coordinator with the settings file `config` the only voter of a new generation.
pub async fn recover_coordinators(flags: &GlobalFlags, config: Option<PathBuf>, given_up: &[u64]) -> Result<()> {
    let args = MemberArgs { config, set: Vec::new() };
    let settings = member_settings::load::<CoordinatorSettings>(&args)?.settings;
    let id = settings.id;
    let given_up = given_up.iter().copied().map(NodeId).collect();
    let recovery = Coordinator::recover(settings, Platform::real(), Supervisor::new(), given_up);
    let RecoveryReport { generation, index, source, source_index } = recovery.await.map_err(member::startup_error)?;
    if flags.is_json() {
        output::print_json(&json!({
            "coordinator": id, "index": index, "generation": generation,
            "source": source.0, "source_index": source_index,
        }));
    } else {
        let role = if source.is_coordinator() { "coordinator" } else { "node" };
        output::print_line(format!("recovered the cluster metadata from {role} {source}, at index {source_index}"));
        output::print_line(format!("coordinator {id} continues alone in generation {generation}: start it"));
        output::print_line("then start the others on empty directories; they will copy its state");
    }
    Ok(())
}
