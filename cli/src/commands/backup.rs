//! `docent backup create|list|show|restore`.

use crate::backup::restore::RestoreResult;
use crate::backup::{create, encode_hex, manifest, restore};
use crate::cli::GlobalFlags;
use crate::error::{CliError, Result};
use crate::{output, schedules};
use docent_runtime::{Clock, SystemClock};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};

/// Backups in directories: each shard exact at a position of its own log. Models are not in them: train after a restore.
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
    /// Restore into a new, empty cluster of any size that has the backup's placement key and shards. If interrupted,
    /// run it again to resume. Erasures and opt-outs made after the backup are not included and must be repeated
    Restore {
        /// Directory of the backup
        dir: PathBuf,
    },
}

/// Runs a command on backups.
pub async fn run(shared: &GlobalFlags, command: &BackupCommand) -> Result<()> {
    match command {
        BackupCommand::Create { dir, name } => run_create(shared, dir, name.as_deref()).await,
        BackupCommand::List { dir } => run_list(shared, dir),
        BackupCommand::Show { dir, settings } => run_show(dir, *settings),
        BackupCommand::Restore { dir } => run_restore(shared, dir).await,
    }
}

async fn run_create(shared: &GlobalFlags, dir: &Path, name: Option<&str>) -> Result<()> {
    let cluster = shared.cluster_client()?;
    let now_ms = SystemClock::default().now_ms();
    let name = name.map_or_else(|| output::format_time(now_ms).replace(':', "-"), str::to_owned);
    let (path, manifest) = create::create_backup(&cluster, dir, &name, now_ms).await?;
    match shared.is_json() {
        true => output::print_json(&backup_json(&path, &manifest, None)),
        false => {
            output::print_line(format!(
                "backed up {} of {} into {} ({})",
                output::pluralize(manifest.total_records(), "record"),
                output::pluralize(manifest.shards.len() as u64, "shard"),
                path.display(),
                output::format_bytes(manifest.total_bytes())
            ));
            manifest.omissions.iter().for_each(output::print_note);
        }
    }
    Ok(())
}

fn backup_json(path: &Path, manifest: &manifest::BackupManifest, damage: Option<&CliError>) -> Value {
    let parts = manifest.shards.iter().map(|part| {
        json!({ "shard": part.shard, "log_index": part.log_index, "records": part.records, "bytes": part.bytes, "digest": part.content })
    });
    json!({
        "path": path.display().to_string(), "name": manifest.name, "cluster_id": manifest.cluster_id,
        "created_ms": manifest.created_ms, "records": manifest.total_records(), "bytes": manifest.total_bytes(),
        "live_model": manifest.live_model.as_ref().map(|model| model.version),
        "omissions": manifest.omissions,
        "shards": parts.collect::<Vec<_>>(), "error": damage.map(ToString::to_string),
    })
}

fn run_list(shared: &GlobalFlags, dir: &Path) -> Result<()> {
    let (mut rows, mut values, mut damaged) = (Vec::new(), Vec::new(), Vec::new());
    for path in manifest::list_backups(dir)? {
        let name = path.file_name().map_or_else(String::new, |name| name.to_string_lossy().into_owned());
        let read = manifest::read(&path);
        let checked = match &read {
            Ok((manifest, _)) => manifest.verify_files(&path, &mut |_| ()),
            Err(_) => Ok(()),
        };
        let damage = read.as_ref().err().or(checked.as_ref().err());
        if let Some(failure) = damage {
            damaged.push(failure.error.message.clone());
        }
        let state = if damage.is_some() { "damaged" } else { "verified" };
        match &read {
            Ok((manifest, _)) => {
                values.push(backup_json(&path, manifest, damage));
                let [records, bytes] =
                    [output::format_count(manifest.total_records()), output::format_bytes(manifest.total_bytes())];
                let shards = manifest.shards.len().to_string();
                rows.push(vec![
                    name,
                    output::format_time(manifest.created_ms),
                    shards,
                    records,
                    bytes,
                    state.to_owned(),
                ]);
            }
            Err(failure) => {
                values.push(json!({ "path": path.display().to_string(), "error": failure.to_string() }));
                rows.push(vec![name, String::new(), String::new(), String::new(), String::new(), state.to_owned()]);
            }
        }
    }
    match shared.is_json() {
        true => output::print_json(&json!({ "backups": values })),
        false => {
            let header = ["backup", "created", "shards", "records", "bytes", "state"];
            output::print_line(output::build_table(&header, &["shards", "records", "bytes"], rows).to_string());
        }
    }
    match damaged.is_empty() {
        true => Ok(()),
        false => Err(CliError::failed(damaged.join("\n")).with_hint("a damaged backup cannot be restored")),
    }
}

fn run_show(dir: &Path, settings: bool) -> Result<()> {
    let path = manifest::locate_backup(dir)?;
    let (manifest, backup) = manifest::read(&path)?;
    if settings {
        let (users, items) = manifest.shard_counts();
        let key = &manifest.placement_key;
        output::print_line(format!("placement_key = \"{key}\"\nuser_shards = {users}\nitem_shards = {items}"));
        return Ok(());
    }
    let mut value = backup_json(&path, &manifest, None);
    value["id"] = Value::from(encode_hex(&backup));
    output::print_json(&value);
    Ok(())
}

async fn run_restore(shared: &GlobalFlags, dir: &Path) -> Result<()> {
    let path = manifest::locate_backup(dir)?;
    let (manifest, backup) = manifest::read(&path)?;
    let cluster = shared.cluster_client()?;
    let saved_schedules = schedules::parse(&path.join(manifest::MANIFEST_FILE), &manifest.schedules)?;
    let done = restore::restore_backup(&cluster, &path, &manifest, backup).await?;
    // Also when the shards were whole already: an earlier run may have ended just before this step.
    schedules::restore(&cluster, saved_schedules).await?.iter().for_each(output::print_note);
    if shared.is_json() {
        let mut value = backup_json(&path, &manifest, None);
        value["restored"] = Value::from(match done {
            RestoreResult::Restored => "now",
            RestoreResult::AlreadyRestored => "before",
        });
        output::print_json(&value);
        return Ok(());
    }
    let what = format!(
        "{} of {}",
        output::pluralize(manifest.total_records(), "record"),
        output::pluralize(manifest.shards.len() as u64, "shard")
    );
    match done {
        RestoreResult::Restored => {
            output::print_line(format!("restored {what} from {}; every digest matches the backup", path.display()));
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
