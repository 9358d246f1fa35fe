//! `docent config check`: validates a member's settings as the member would, without starting it or changing anything.

use crate::member_settings::{self, LoadedSettings, MemberSettings, values_by_key};
use crate::trace_export;
use docent_commands::error::{CliError, Result};
use docent_commands::global_flags::GlobalFlags;
use docent_commands::member_flags::{CheckArgs, MemberRole};
use docent_commands::output;
use docent_coordinator::CoordinatorSettings;
use docent_node::NodeSettings;
use docent_runtime::Platform;
use docent_types::Error;
use nix::unistd::{AccessFlags, access};
use serde::Serialize;
use serde_json::{Value, json};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// The text that is shown in place of a secret.
const HIDDEN: &str = "(hidden)";
/// A setting whose key contains one of these holds a secret. The other secrets are in files, of which only the paths
/// are shown.
const SECRET_KEY_PARTS: [&str; 2] = ["placement_key", "header"];

/// One setting, as it is shown.
#[derive(Debug, Serialize)]
struct SettingRow {
    key: String,
    value: Value,
    /// The file, the variable, `--set`, `derived` or `default`.
    source: String,
}

/// Runs `docent config check`. Invalid settings end it with the exit code of a usage error, as they end a member.
pub fn run(flags: &GlobalFlags, args: &CheckArgs) -> Result<()> {
    let platform = Platform::real();
    match args.role {
        MemberRole::Node => {
            let loaded = member_settings::load::<NodeSettings>(&args.member)?;
            let mut problems = docent_node::find_settings_problems(&loaded.settings, &platform);
            problems.extend(check_data_dir(&loaded.settings.data_dir).err());
            problems.extend(trace_export::check(&loaded.settings.telemetry.traces).err());
            report(flags, args, &loaded, &problems)
        }
        MemberRole::Coordinator => {
            let loaded = member_settings::load::<CoordinatorSettings>(&args.member)?;
            let mut problems = docent_coordinator::find_settings_problems(&loaded.settings, &platform);
            problems.extend(check_data_dir(&loaded.settings.data_dir).err());
            problems.extend(trace_export::check(&loaded.settings.telemetry.traces).err());
            report(flags, args, &loaded, &problems)
        }
    }
}

/// Checks that this user can create the data directory, or write to it and keep other users out of it.
fn check_data_dir(dir: &Path) -> docent_types::Result<()> {
    let data_dir_error =
        |problem: String| Error::invalid("data_dir", format!("cannot use data directory {}: {problem}", dir.display()));
    let existing = dir.ancestors().find(|ancestor| ancestor.exists()).unwrap_or(Path::new("."));
    let metadata = existing.metadata().map_err(|error| data_dir_error(error.to_string()))?;
    if !metadata.is_dir() {
        return Err(data_dir_error(format!("{} is not a directory", existing.display())));
    }
    if let Err(errno) = access(existing, AccessFlags::W_OK | AccessFlags::X_OK) {
        return Err(data_dir_error(format!("this user cannot write to {}: {}", existing.display(), errno.desc())));
    }

    let needs_mode_change = existing == dir && metadata.mode() & 0o077 != 0;
    if needs_mode_change && !may_change_mode(metadata.uid()) {
        let problem = "it belongs to another user, so its mode cannot be changed to 0700; if it is the root of a \
                       volume, use a subdirectory";
        return Err(data_dir_error(problem.to_owned()));
    }
    Ok(())
}

/// Returns true if this process runs as `owner` or as root, or if its user cannot be found out.
fn may_change_mode(owner: u32) -> bool {
    // A process's directory belongs to its effective user; see proc(5).
    let Ok(process_dir) = std::fs::metadata("/proc/self") else { return true };
    process_dir.uid() == owner || process_dir.uid() == 0
}

fn report<T: MemberSettings>(
    flags: &GlobalFlags,
    args: &CheckArgs,
    loaded: &LoadedSettings<T>,
    problems: &[Error],
) -> Result<()> {
    let rows = setting_rows(loaded, args.all);
    if flags.is_json() && !args.quiet {
        let problems: Vec<Value> =
            problems.iter().map(|problem| json!({ "key": problem.field, "message": problem.message })).collect();
        output::print_json(&json!({ "settings": rows, "warnings": loaded.warnings, "problems": problems }));
    } else {
        if !args.quiet {
            output::print_table(&["setting", "value", "source"], &[], rows.into_iter().map(table_row));
        }
        for message in &loaded.warnings {
            output::print_note(format!("warning: {message}"));
        }
        if !args.quiet && problems.is_empty() {
            output::print_line("the settings are valid");
        }
    }

    let messages: Vec<&str> = problems.iter().map(|problem| problem.message.as_str()).collect();
    match messages[..] {
        [] => Ok(()),
        [message] => Err(CliError::usage(message)),
        _ => {
            Err(CliError::usage(format!("the settings have {} problems:\n- {}", messages.len(), messages.join("\n- "))))
        }
    }
}

fn setting_rows<T: MemberSettings>(loaded: &LoadedSettings<T>, includes_defaults: bool) -> Vec<SettingRow> {
    let defaults = values_by_key(&T::default());
    let mut rows = Vec::new();
    for (key, value) in values_by_key(&loaded.settings) {
        let source = match loaded.source(&key) {
            Some(source) => source.to_string(),
            None if defaults.get(&key) != Some(&value) => "derived".to_owned(),
            None if includes_defaults => "default".to_owned(),
            None => continue,
        };
        rows.push(SettingRow { value: without_secrets(&key, value), key, source });
    }
    rows
}

/// Hides the value of a secret setting, and a URL that may hold credentials before its host or in its query.
fn without_secrets(key: &str, value: Value) -> Value {
    let is_secret_setting = SECRET_KEY_PARTS.iter().any(|part| key.contains(part)) && !key.ends_with("_file");
    let is_url_with_credentials = value.as_str().is_some_and(|text| text.contains("://") && text.contains(['@', '?']));
    if (is_secret_setting && !value.is_null()) || is_url_with_credentials { Value::from(HIDDEN) } else { value }
}

fn table_row(row: SettingRow) -> Vec<String> {
    let value = match row.value {
        Value::Null => "none".to_owned(),
        Value::String(text) => text,
        other => other.to_string(),
    };
    vec![row.key, value, row.source]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_hidden_and_the_paths_of_their_files_are_not() {
        assert_eq!(without_secrets("placement_key", json!("00ff")), HIDDEN);
        assert_eq!(without_secrets("backup_dir", json!("s3://id:password@bucket/docent")), HIDDEN);
        assert_eq!(without_secrets("backup_dir", json!("s3://bucket/docent")), "s3://bucket/docent");
        assert_eq!(without_secrets("secret_file", json!("/etc/docent/secret")), "/etc/docent/secret");
    }

    #[test]
    fn a_data_directory_may_be_missing_but_not_lie_below_a_file() {
        let dir = tempfile::tempdir().unwrap();
        assert!(check_data_dir(&dir.path().join("new/node")).is_ok());
        std::fs::write(dir.path().join("file"), "").unwrap();
        let error = check_data_dir(&dir.path().join("file/node")).unwrap_err();
        assert!(error.message.contains("is not a directory"), "{error}");
    }
}
