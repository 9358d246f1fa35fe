//! `docent recover --coordinator`: restarts the coordinators from one survivor after a majority is permanently lost.

use crate::commands::member;
use crate::member_settings;
use docent_commands::error::Result;
use docent_commands::global_flags::GlobalFlags;
use docent_commands::member_flags::MemberArgs;
use docent_commands::output;
use docent_coordinator::{Coordinator, CoordinatorSettings};
use docent_runtime::{Platform, Supervisor};
use serde_json::json;
use std::path::PathBuf;

/// Makes the stopped coordinator with the settings file `config` the only voter.
pub async fn recover_coordinators(flags: &GlobalFlags, config: Option<PathBuf>) -> Result<()> {
    let args = MemberArgs { config, set: Vec::new() };
    let settings = member_settings::load::<CoordinatorSettings>(&args)?.settings;
    let id = settings.id;
    let index =
        Coordinator::recover(settings, Platform::real(), Supervisor::new()).await.map_err(member::startup_error)?;
    if flags.is_json() {
        output::print_json(&json!({ "coordinator": id, "index": index }));
    } else {
        output::print_line(format!("coordinator {id} continues alone from log index {index}: start it"));
        output::print_line("then start the others on empty directories; they will copy its state");
    }
    Ok(())
}
