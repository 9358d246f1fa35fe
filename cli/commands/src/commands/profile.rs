//! `docent profile set|use|list|remove`.

use crate::error::{CliError, Result};
use crate::global_flags::{self, GlobalFlags, print_confirmation};
use crate::output;
use crate::profiles::{ClusterProfile, ProfileFile};
use docent_client::NodeAddress;
use docent_security::api_key::ApiKeySecret;
use serde::Serialize;

const MAX_NAME_CHARS: usize = 64;

/// Subcommands of `docent profile`.
#[derive(Debug, clap::Subcommand)]
pub enum ProfileCommand {
    /// Store --node and the contents of --ca-file and --key-file under a name; what is not given stays as it is, and
    /// the first profile becomes the current one
    Set {
        /// 1 to 64 letters, digits, dots, hyphens and underscores
        name: String,
    },
    /// Choose the profile of commands that name neither a profile nor a node
    Use {
        /// The profile's name
        #[arg(required_unless_present = "none")]
        name: Option<String>,
        /// Use no profile, so that commands call the local cluster of `docent up`
        #[arg(long, conflicts_with = "name")]
        none: bool,
    },
    /// List the profiles, without their keys' secrets
    List,
    /// Delete a profile; its key stays valid until it is revoked
    Remove {
        /// The profile's name
        name: String,
    },
}

/// Runs the subcommand. None of them calls a cluster.
pub fn run(flags: &GlobalFlags, command: &ProfileCommand) -> Result<()> {
    match command {
        ProfileCommand::Set { name } => set(flags, name),
        ProfileCommand::Use { name, .. } => select(flags, name.as_deref()),
        ProfileCommand::List => list(flags),
        ProfileCommand::Remove { name } => remove(flags, name),
    }
}

pub(super) fn check_name(name: &str) -> Result<()> {
    let has_valid_characters = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte));
    if !has_valid_characters || !(1..=MAX_NAME_CHARS).contains(&name.len()) {
        let rule = format!("1 to {MAX_NAME_CHARS} letters, digits, dots, hyphens and underscores");
        return Err(CliError::usage(format!("a profile's name must have {rule}")));
    }
    Ok(())
}

/// Stores only what the flags give. A forgotten environment variable could otherwise redirect a stored key.
fn set(flags: &GlobalFlags, name: &str) -> Result<()> {
    check_name(name)?;
    for node in &flags.nodes {
        NodeAddress::parse(node, false)?;
    }
    let ca = flags.ca_file.as_deref().map(global_flags::read_ca_file).transpose()?;
    let key = flags.key_file.as_deref().map(global_flags::read_key_file).transpose()?;

    let summary = ProfileFile::update(|file| {
        if file.profiles.is_empty() {
            file.current = Some(name.to_owned());
        }
        let profile = file.profiles.entry(name.to_owned()).or_default();
        if !flags.nodes.is_empty() {
            profile.nodes.clone_from(&flags.nodes);
        }
        if profile.nodes.is_empty() {
            return Err(CliError::usage(format!("profile {name} needs an address")).with_hint("give it with --node"));
        }
        if ca.is_some() {
            profile.ca = ca;
        }
        if key.is_some() {
            profile.key = key;
        }
        Ok(ProfileSummary::new(name, profile, file.current.as_deref()))
    })?;

    if flags.is_json() {
        output::print_json(&summary);
        return Ok(());
    }
    let usage = if summary.is_current {
        "commands without --node or DOCENT_NODES use this profile".to_owned()
    } else {
        format!("select it with --profile {name} or `docent profile use {name}`")
    };
    print_table(vec![summary]);
    output::print_note(usage);
    Ok(())
}

fn select(flags: &GlobalFlags, name: Option<&str>) -> Result<()> {
    ProfileFile::update(|file| {
        if let Some(name) = name {
            file.get(name)?;
        }
        file.current = name.map(str::to_owned);
        Ok(())
    })?;
    let choice = name.map_or_else(|| "no profile".to_owned(), |name| format!("profile {name}"));
    print_confirmation(flags, &format!("commands without --node or DOCENT_NODES now use {choice}"));
    Ok(())
}

fn list(flags: &GlobalFlags) -> Result<()> {
    let file = ProfileFile::read()?;
    let current = file.current.as_deref();
    let summaries: Vec<_> =
        file.profiles.iter().map(|(name, profile)| ProfileSummary::new(name, profile, current)).collect();
    if flags.is_json() {
        output::print_json(&serde_json::json!({ "profiles": summaries }));
    } else if summaries.is_empty() {
        output::print_line("there are no profiles; create one with `docent profile set NAME --node ADDRESS`");
    } else {
        print_table(summaries);
    }
    Ok(())
}

fn remove(flags: &GlobalFlags, name: &str) -> Result<()> {
    ProfileFile::update(|file| {
        file.get(name)?;
        file.profiles.remove(name);
        if file.current.as_deref() == Some(name) {
            file.current = None;
        }
        Ok(())
    })?;
    print_confirmation(flags, &format!("removed profile {name}"));
    Ok(())
}

/// A profile as it is shown.
#[derive(Serialize)]
struct ProfileSummary {
    name: String,
    is_current: bool,
    nodes: Vec<String>,
    has_ca: bool,
    /// The id under which `docent keys list` shows the key, or `unknown` for another kind of credential.
    key_id: Option<String>,
}

impl ProfileSummary {
    fn new(name: &str, profile: &ClusterProfile, current: Option<&str>) -> ProfileSummary {
        ProfileSummary {
            name: name.to_owned(),
            is_current: current == Some(name),
            nodes: profile.nodes.clone(),
            has_ca: profile.ca.is_some(),
            key_id: profile.key.as_deref().map(key_id),
        }
    }
}

pub(super) fn key_id(key: &str) -> String {
    ApiKeySecret::parse(key).map_or_else(|| "unknown".to_owned(), |key| key.id().to_string())
}

fn print_table(summaries: Vec<ProfileSummary>) {
    let rows = summaries.into_iter().map(|summary| {
        vec![
            summary.name,
            output::yes_no(summary.is_current),
            summary.nodes.join(", "),
            if summary.has_ca { "stored" } else { "the system's" }.to_owned(),
            summary.key_id.unwrap_or_else(|| "none".to_owned()),
        ]
    });
    output::print_table(&["profile", "current", "nodes", "CA", "key id"], &[], rows);
}
