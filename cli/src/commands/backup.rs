//! `docent backup create|list|show|restore`.

use crate::backup::restore::RestoreResult;
use crate::backup::{create, encode_hex, manifest, restore};
use crate::error::{CliError, Result};
use crate::global_flags::GlobalFlags;
use crate::{output, schedules};
use docent_runtime::{Clock, SystemClock};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};

/// Subcommands of `docent backup`. Backups contain no models, so train after a restore.
#[derive(Debug, clap::Subcommand)]
pub enum BackupCommand {
    /// Back up every shard into DIR/NAME. The backup contains user data and the placement key: protect it like the
    /// cluster itself
    Create {
        /// Directory that holds backups; created with mode 0700
        dir: PathBuf,
        /// Name of the backup [default: the current time in UTC]
        #[arg(long)]
        name: Option<String>,
    },
    /// Verify every backup in DIR against its manifest and list them
    List {
        /// Directory that holds backups, or a single backup
        dir: PathBuf,
    },
    /// Show a backup's manifest
    Show {
        /// Directory of the backup
        dir: PathBuf,
        /// Print the coordinator settings that a cluster needs to restore this backup
        #[arg(long)]
        settings: bool,
    },
    /// Restore into a new, empty cluster of any size with the settings from `backup show --settings`. If interrupted,
    /// run it again to resume. Erasures and opt-outs made after the backup are not included and must be repeated
    Restore {
        /// Directory of the backup
        dir: PathBuf,
    },
}

/// Runs a subcommand of `docent backup`.
pub async fn run(flags: &GlobalFlags, command: &BackupCommand) -> Result<()> {
    match command {
        BackupCommand::Create { dir, name } => run_create(flags, dir, name.as_deref()).await,
        BackupCommand::List { dir } => run_list(flags, dir),
        BackupCommand::Show { dir, settings } => run_show(dir, *settings),
        BackupCommand::Restore { dir } => run_restore(flags, dir).await,
    }
}

async fn run_create(flags: &GlobalFlags, dir: &Path, name: Option<&str>) -> Result<()> {
    let cluster = flags.cluster_client()?;
    let now_ms = SystemClock::default().now_ms();
    let name = match name {
        Some(name) => name.to_owned(),
        None => output::format_time(now_ms).replace(':', "-"),
    };
    let (path, manifest) = create::create_backup(&cluster, dir, &name, now_ms).await?;
    if flags.is_json() {
        output::print_json(&backup_json(&path, &manifest, None));
    } else {
        output::print_line(format!(
            "backed up {} of {} into {} ({})",
            output::pluralize(manifest.total_records(), "record"),
            output::pluralize(manifest.shards.len() as u64, "shard"),
            path.display(),
            output::format_bytes(manifest.total_bytes())
        ));
        manifest.omissions.iter().for_each(output::print_note);
    }
    Ok(())
}

/// Describes a backup for `--output json`. `damage` is the error of its verification, if that failed.
fn backup_json(path: &Path, manifest: &manifest::BackupManifest, damage: Option<&CliError>) -> Value {
    let shards = manifest.shards.iter().map(|file| {
        json!({
            "shard": file.shard, "log_index": file.log_index, "records": file.records, "bytes": file.bytes,
            "digest": file.content,
        })
    });
    json!({
        "path": path.display().to_string(), "name": manifest.name, "cluster_id": manifest.cluster_id,
        "created_ms": manifest.created_ms, "records": manifest.total_records(), "bytes": manifest.total_bytes(),
        "live_model": manifest.live_model.as_ref().map(|model| model.version),
        "omissions": manifest.omissions, "data_key_fingerprint": manifest.data_key_fingerprint,
        "shards": shards.collect::<Vec<_>>(), "error": damage.map(ToString::to_string),
    })
}

fn run_list(flags: &GlobalFlags, dir: &Path) -> Result<()> {
    let mut rows = Vec::new();
    let mut json_entries = Vec::new();
    let mut damage_messages = Vec::new();
    for path in manifest::list_backups(dir)? {
        let name = path.file_name().map_or_else(String::new, |name| name.to_string_lossy().into_owned());
        let damage = match manifest::read(&path) {
            Ok((manifest, _)) => {
                let damage = manifest.verify_files(&path, &mut |_| ()).err();
                json_entries.push(backup_json(&path, &manifest, damage.as_ref()));
                rows.push(vec![
                    name,
                    output::format_time(manifest.created_ms),
                    manifest.shards.len().to_string(),
                    output::format_count(manifest.total_records()),
                    output::format_bytes(manifest.total_bytes()),
                    if damage.is_some() { "damaged" } else { "verified" }.to_owned(),
                ]);
                damage
            }
            Err(damage) => {
                json_entries.push(json!({ "path": path.display().to_string(), "error": damage.to_string() }));
                rows.push(vec![name, String::new(), String::new(), String::new(), String::new(), "damaged".to_owned()]);
                Some(damage)
            }
        };
        if let Some(damage) = damage {
            damage_messages.push(damage.error.message);
        }
    }

    if flags.is_json() {
        output::print_json(&json!({ "backups": json_entries }));
    } else {
        let header = ["backup", "created", "shards", "records", "bytes", "state"];
        output::print_table(&header, &["shards", "records", "bytes"], rows);
    }
    if !damage_messages.is_empty() {
        return Err(CliError::failed(damage_messages.join("\n")).with_hint("a damaged backup cannot be restored"));
    }
    Ok(())
}

fn run_show(dir: &Path, settings: bool) -> Result<()> {
    let path = manifest::locate_backup(dir)?;
    let (manifest, backup_id) = manifest::read(&path)?;
    if settings {
        let (users, items) = manifest.shard_counts();
        let key = &manifest.placement_key;
        output::print_line(format!("placement_key = \"{key}\"\nuser_shards = {users}\nitem_shards = {items}"));
        return Ok(());
    }
    let mut value = backup_json(&path, &manifest, None);
    value["id"] = Value::from(encode_hex(&backup_id));
    output::print_json(&value);
    Ok(())
}

async fn run_restore(flags: &GlobalFlags, dir: &Path) -> Result<()> {
    let path = manifest::locate_backup(dir)?;
    let (manifest, backup_id) = manifest::read(&path)?;
    let cluster = flags.cluster_client()?;
    let saved_schedules = schedules::parse(&path.join(manifest::MANIFEST_FILE), &manifest.schedules)?;
    let result = restore::restore_backup(&cluster, &path, &manifest, backup_id).await?;
    // Do this even if the shards were already restored, because an earlier run may have stopped just before this step.
    let notes = schedules::restore(&cluster, saved_schedules).await?;
    notes.iter().for_each(output::print_note);
    if flags.is_json() {
        let mut value = backup_json(&path, &manifest, None);
        value["restored"] = Value::from(match result {
            RestoreResult::Restored => "now",
            RestoreResult::AlreadyRestored => "before",
        });
        output::print_json(&value);
        return Ok(());
    }
    let contents = format!(
        "{} of {}",
        output::pluralize(manifest.total_records(), "record"),
        output::pluralize(manifest.shards.len() as u64, "shard")
    );
    match result {
        RestoreResult::Restored => {
            output::print_line(format!("restored {contents} from {}; every digest matches the backup", path.display()));
            manifest.omissions.iter().for_each(output::print_note);
        }
        RestoreResult::AlreadyRestored => {
            output::print_line(format!(
                "this cluster was restored from {} before; nothing was done to its shards",
                path.display()
            ));
        }
    }
    Ok(())
}
