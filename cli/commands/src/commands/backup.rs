//! `docent backup create|list|show|verify|restore|expire`.

use crate::commands::backup_verify::{self, VerifyArgs};
use crate::error::{CliError, Result};
use crate::global_flags::GlobalFlags;
use crate::output::{self, TerminalObserver};
use crate::path_arguments::LocationParser;
use docent_api::keys::parse_lifetime_ms;
use docent_backup::collections::{self, CollectionSelection};
use docent_backup::erasure_list::{self, ErasureListFile, ErasureListOptions};
use docent_backup::manifest::StoredBackup;
use docent_backup::restore::RestoreResult;
use docent_backup::succession::DeclaredRoles;
use docent_backup::{create, expire, manifest, restore};
use docent_object_storage::Location;
use docent_object_storage::collection_folders::COLLECTIONS_FOLDER;
use docent_proto::v1;
use docent_runtime::{Clock, SystemClock};
use docent_types::ErrorKind;
use docent_types::collection::CollectionName;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};

/// Subcommands of `docent backup`.
#[derive(Debug, clap::Subcommand)]
pub enum BackupCommand {
    /// Back up the data, the live model, the experiments and the settings into DIR/NAME, encrypted under the data key,
    /// and update the list of erasures, opt-outs, blocks and take-downs in DIR. It covers every collection unless one
    /// is named
    Create {
        /// Directory or s3:// URL that holds backups; a directory is created with mode 0700
        #[arg(value_parser = LocationParser)]
        dir: Location,
        /// Name of the backup [default: the current time in UTC]
        #[arg(long)]
        name: Option<String>,
    },
    /// Verify the checksums of every backup and erasure list in DIR, and list them. This needs no data key
    List {
        /// Directory or s3:// URL that holds backups, or a single backup
        #[arg(value_parser = LocationParser)]
        dir: Location,
    },
    /// Show a backup's manifest
    Show {
        /// Directory or s3:// URL of the backup
        #[arg(value_parser = LocationParser)]
        dir: Location,
        /// Print the coordinator settings that a cluster needs to restore this backup
        #[arg(long)]
        settings: bool,
        /// File with the backup's data key, which --settings needs to decrypt the placement key
        #[arg(long, value_name = "FILE", default_value = "docent-data.key")]
        data_key_file: PathBuf,
    },
    /// Prove that a backup is restorable, by restoring it into a temporary cluster on this machine and querying that.
    /// Exits with 1 if it is not, and with 3 if the verification could not finish
    Verify {
        /// Directory or s3:// URL of the backup, or one that holds backups, of which each collection's newest is taken
        #[arg(value_parser = LocationParser)]
        dir: Location,
        #[command(flatten)]
        args: VerifyArgs,
    },
    /// Restore into a new, empty cluster of any size with the settings from `backup show --settings`. It applies the
    /// erasure list first, and returns once the model serves. If interrupted, run it again to resume.
    /// With --collection, restore a copy under that name, also beside the running original
    Restore {
        /// Directory or s3:// URL of the backup
        #[arg(value_parser = LocationParser)]
        dir: Location,
        #[command(flatten)]
        lists: ErasureListArgs,
        /// Also restore the API keys that were active, even those that were revoked since. This needs an admin's key
        #[arg(long)]
        with_api_keys: bool,
        /// Restore the newest backup of each collection in DIR, under its own name
        #[arg(long, conflicts_with = "erasure_list")]
        all_collections: bool,
    },
    /// Remove old and interrupted backups from DIR. A cluster's newest intact backup and the erasure lists are always
    /// kept
    Expire {
        /// Directory or s3:// URL that holds backups
        #[arg(value_parser = LocationParser)]
        dir: Location,
        /// Age above which a backup is removed, such as 36h or 30d
        #[arg(long, value_name = "DURATION", value_parser = parse_lifetime_ms)]
        older_than: u64,
        /// Print what would be removed, and remove nothing
        #[arg(long)]
        dry_run: bool,
    },
}

/// Flags that choose the erasure lists of a restore.
#[derive(Debug, clap::Args)]
pub struct ErasureListArgs {
    /// File or s3:// URL with a list of erasures and opt-outs to apply; may be repeated [default: the *.erasures files
    /// beside the backup]
    #[arg(long, value_name = "FILE", value_parser = LocationParser)]
    erasure_list: Vec<Location>,
    /// Restore even if no list of this cluster is as new as the backup. People who were erased since the backup come
    /// back, and their later opt-outs are lost
    #[arg(long)]
    allow_missing_erasure_list: bool,
    /// Name or id of a restored collection that has taken the place of the backup's, so that its erasures, opt-outs,
    /// blocks and take-downs apply; may be repeated. The restore asks for this where it cannot tell
    #[arg(long, value_name = "COLLECTION")]
    replaced_by: Vec<String>,
    /// Name or id of a restored collection that was only a staging or test copy, so that they do not apply; may be
    /// repeated
    #[arg(long, value_name = "COLLECTION")]
    ignore_copy: Vec<String>,
}

impl ErasureListArgs {
    pub(super) fn options(&self) -> ErasureListOptions {
        ErasureListOptions {
            files: self.erasure_list.clone(),
            allows_missing_list: self.allow_missing_erasure_list,
            declared_roles: DeclaredRoles { replacements: self.replaced_by.clone(), copies: self.ignore_copy.clone() },
            ..Default::default()
        }
    }
}

/// Runs a subcommand of `docent backup`.
pub async fn run(flags: &GlobalFlags, command: &BackupCommand) -> Result<()> {
    match command {
        BackupCommand::Create { dir, name } => run_create(flags, dir, name.as_deref()).await,
        BackupCommand::List { dir } => run_list(flags, dir),
        BackupCommand::Show { dir, settings, data_key_file } => run_show(dir, *settings, data_key_file),
        BackupCommand::Verify { dir, args } => run_verify(flags, dir, args).await,
        BackupCommand::Restore { dir, lists, with_api_keys, all_collections } => {
            let backups = choose_backups_to_restore(flags, dir, *all_collections)?;
            run_restore(flags, backups, lists, *with_api_keys).await
        }
        BackupCommand::Expire { dir, older_than, dry_run } => run_expire(flags, dir, *older_than, *dry_run),
    }
}

async fn run_create(flags: &GlobalFlags, dir: &Location, name: Option<&str>) -> Result<()> {
    let cluster = flags.cluster_client()?;
    let now_ms = SystemClock::default().now_ms();
    let name = match name {
        Some(name) => name.to_owned(),
        None => create::default_name(now_ms),
    };
    let selection = CollectionSelection::fetch(&cluster).await?;
    let covered: &[CollectionName] = if selection.covers_cluster { &selection.included } else { &[] };
    let backups = selection.run_for_each(&cluster, async |client, _| {
        let (path, manifest) = create::create_backup(client, &TerminalObserver, dir, &name, now_ms, covered).await?;
        if !flags.is_json() {
            print_created(&path, &manifest);
        }
        Ok((path, manifest))
    });
    let backups = backups.await?;
    if !selection.left_out.is_empty() {
        output::print_note(format!(
            "left out {}, so this is no backup of the cluster; without --collection, all are backed up",
            output::pluralize(selection.left_out.len() as u64, "other collection")
        ));
    }
    // A backup needs no coordinator, and is most wanted when they are down.
    if selection.covers_cluster
        && let Err(failure) = create::record_backups(&cluster, dir, &backups).await
    {
        output::print_note(format!(
            "the backup is complete, but `docent status` will not show it: {}",
            failure.error.message
        ));
    }
    print_json_results(flags, backups.iter().map(|(path, manifest)| backup_json(path, manifest, None)).collect());
    Ok(())
}

fn print_created(path: &Location, manifest: &manifest::BackupManifest) {
    output::print_line(format!(
        "backed up {} of {} into {path} ({})",
        output::pluralize(manifest.total_records(), "record"),
        output::pluralize(manifest.shards.len() as u64, "shard"),
        output::format_bytes(manifest.total_bytes())
    ));
    output::print_line(format!("it holds {}", describe_serving_state(manifest)));
    manifest.omissions.iter().for_each(output::print_note);
}

/// For `--output json`, prints the result for the first collection with those for the others inside it, so that a
/// script keeps working when the cluster gets a second collection.
fn print_json_results(flags: &GlobalFlags, mut results: Vec<Value>) {
    if flags.is_json()
        && let [first, others @ ..] = results.as_mut_slice()
    {
        if !others.is_empty() {
            first["other_collections"] = Value::from(others.to_vec());
        }
        output::print_json(&*first);
    }
}

/// Refuses `--collection` for a command that works on all backups in `dir`, instead of ignoring it.
fn reject_collection_flag(flags: &GlobalFlags, dir: &Location) -> Result<()> {
    let Some(name) = flags.collection()? else { return Ok(()) };
    Err(CliError::usage(format!("this command covers all collections in {dir}, but collection {name} is named"))
        .with_hint("leave out --collection and DOCENT_COLLECTION; DIR/collections/NAME holds a single one"))
}

/// Names the models and counts the experiments, as in `live model version 3, 1 more version and 1 experiment`.
fn describe_serving_state(manifest: &manifest::BackupManifest) -> String {
    let state = &manifest.serving_state;
    let mut text = state.live_version.map_or("no live model".to_owned(), |live| format!("live model version {live}"));
    let other_count = state.versions.iter().filter(|version| Some(**version) != state.live_version).count() as u64;
    if other_count > 0 {
        text += &format!(", {}", output::pluralize(other_count, "more version"));
    }
    format!("{text} and {}", output::pluralize(state.experiments, "experiment"))
}

/// Describes the schedule and the last backup in one line of `docent status`.
pub fn describe_status(status: &v1::BackupStatus) -> String {
    let mut text = match &status.last_success {
        Some(last) => format!(
            "last at {} into {} ({})",
            output::format_time(last.finished_ms),
            last.location,
            output::format_bytes(last.bytes)
        ),
        None => "none yet".to_owned(),
    };
    if status.interval_s == 0 {
        return format!("{text}; no schedule");
    }
    text += &format!("; every {}, kept for {}", format_seconds(status.interval_s), format_seconds(status.retention_s));
    if let Some(node) = status.running_node {
        text += &format!("; node {node} takes the next");
    }
    if let Some(failure) = &status.failure {
        text += &format!("; an attempt failed at {}", output::format_time(failure.failed_ms));
    }
    text
}

/// Formats a duration in a form such as `1h 30m`.
fn format_seconds(seconds: u64) -> String {
    format!("{:#}", jiff::SignedDuration::from_secs(i64::try_from(seconds).unwrap_or(i64::MAX)))
}

/// Describes a backup for `--output json`. `damage` is the error of its verification, if that failed.
fn backup_json(path: &Location, manifest: &manifest::BackupManifest, damage: Option<&CliError>) -> Value {
    let shards = manifest.shards.iter().map(|file| {
        json!({
            "shard": file.shard, "log_index": file.log_index, "records": file.records, "bytes": file.bytes,
            "digest": file.content,
        })
    });
    let mut value = json!({
        "path": path.to_string(), "name": manifest.name, "cluster_id": manifest.cluster_id,
        "format": manifest.format,
        "created_ms": manifest.created_ms, "records": manifest.total_records(), "bytes": manifest.total_bytes(),
        "live_model": manifest.serving_state.live_version, "model_versions": manifest.serving_state.versions,
        "experiments": manifest.serving_state.experiments, "api_keys": manifest.serving_state.api_keys,
        "omissions": manifest.omissions, "data_key_fingerprint": manifest.data_key_fingerprint,
        "shards": shards.collect::<Vec<_>>(), "error": damage.map(ToString::to_string),
    });
    if !manifest.collection.is_default() {
        value["collection"] = json!(manifest.collection);
    }
    value
}

/// Describes an erasure list for `--output json`.
fn erasure_list_json(list: &ErasureListFile, now_ms: i64) -> Value {
    let extension = list.summary.extension.as_ref();
    json!({
        "path": list.location.to_string(), "created_ms": list.summary.created_ms, "age_s": list.age_s(now_ms),
        "erasures": list.summary.erasures, "opt_outs": list.summary.opt_outs,
        "blocks": extension.map(|extension| extension.blocks),
        "take_downs": extension.map(|extension| extension.take_downs),
    })
}

/// Returns the path of a backup within `dir`, or its name if it is `dir` itself.
fn relative_name(dir: &Location, backup: &Location) -> String {
    match backup.to_path_buf().strip_prefix(dir.to_path_buf()) {
        Ok(relative) if backup != dir => relative.display().to_string(),
        _ => backup.name(),
    }
}

fn run_list(flags: &GlobalFlags, dir: &Location) -> Result<()> {
    let mut rows = Vec::new();
    let mut json_entries = Vec::new();
    let mut damage_messages = Vec::new();
    let paths = manifest::list_all_backups(dir)?;
    // A mistyped prefix of a bucket is no error, because it cannot be told from an empty folder.
    if paths.is_empty() {
        output::print_note(format!("{dir} holds no backup"));
    }
    for path in paths {
        let name = relative_name(dir, &path);
        let damage = match manifest::read(&path).map_err(CliError::from) {
            Ok(backup) => {
                let damage = backup.verify_files(&mut |_| ()).err().map(CliError::from);
                let manifest = &backup.manifest;
                json_entries.push(backup_json(&path, manifest, damage.as_ref()));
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
                json_entries.push(json!({ "path": path.to_string(), "error": damage.to_string() }));
                rows.push(vec![name, String::new(), String::new(), String::new(), String::new(), "damaged".to_owned()]);
                Some(damage)
            }
        };
        match damage {
            // A backup that cannot be reached is not damaged.
            Some(failure) if failure.error.kind == ErrorKind::Unavailable => return Err(failure),
            Some(damage) => damage_messages.push(damage.error.message),
            None => {}
        }
    }

    // Only the descriptions are kept, because each list holds its file open.
    let now_ms = SystemClock::default().now_ms();
    let mut list_lines = Vec::new();
    let mut json_lists = Vec::new();
    for folder in collections::list_folders(dir)? {
        for list in erasure_list::open_lists(&folder)? {
            match list.and_then(|list| list.verify_checksum().map(|_| list)) {
                Ok(list) => {
                    list_lines.push(list.describe(now_ms));
                    json_lists.push(erasure_list_json(&list, now_ms));
                }
                Err(damage) => damage_messages.push(damage.error.message),
            }
        }
    }

    if flags.is_json() {
        output::print_json(&json!({ "backups": json_entries, "erasure_lists": json_lists }));
    } else {
        let header = ["backup", "created", "shards", "records", "bytes", "state"];
        output::print_table(&header, &["shards", "records", "bytes"], rows);
        list_lines.iter().for_each(output::print_line);
    }
    if !damage_messages.is_empty() {
        return Err(CliError::failed(damage_messages.join("\n")).with_hint("a damaged backup cannot be restored"));
    }
    Ok(())
}

fn run_show(dir: &Location, settings: bool, data_key_file: &Path) -> Result<()> {
    let path = manifest::locate_backup(dir)?;
    let manifest = manifest::read(&path)?.manifest;
    if settings {
        let (users, items) = manifest.shard_counts();
        let key = manifest.placement_key(data_key_file)?;
        output::print_line(format!("placement_key = \"{key}\"\nuser_shards = {users}\nitem_shards = {items}"));
        return Ok(());
    }
    let mut value = backup_json(&path, &manifest, None);
    value["id"] = Value::from(format!("{:016x}", manifest.id));
    output::print_json(&value);
    Ok(())
}

async fn run_verify(flags: &GlobalFlags, dir: &Location, args: &VerifyArgs) -> Result<()> {
    let backups = collections::read_current_backups(&TerminalObserver, dir)
        .map_err(|failure| backup_verify::classify_failure(&dir.to_string(), failure.into()))?;
    let classify = |failure| backup_verify::classify_failure(&dir.to_string(), CliError::from(failure));
    let backups = backups.into_iter().map(|backup| backup.map_err(classify)).collect();
    run_for_each_backup(flags, backups, async |backup| {
        let sample = backup_verify::verify_backup(backup, args).await?;
        let mut value = backup_json(&backup.location, &backup.manifest, None);
        value["queried_users"] = Value::from(sample.users);
        value["recommended_items"] = Value::from(sample.items);
        if !flags.is_json() {
            output::print_line(format!(
                "{} is restorable: a temporary cluster restored {} with {}, and recommended {} to {}",
                backup.location,
                output::pluralize(backup.manifest.total_records(), "record"),
                describe_serving_state(&backup.manifest),
                output::pluralize(sample.items, "item"),
                output::pluralize(sample.users, "user")
            ));
        }
        Ok(value)
    })
    .await
}

/// Runs `work` for the backup of each collection, and prints the results. One failure does not stop the others.
async fn run_for_each_backup(
    flags: &GlobalFlags,
    backups: Vec<Result<StoredBackup>>,
    work: impl AsyncFn(&StoredBackup) -> Result<Value>,
) -> Result<()> {
    let total = backups.len();
    let mut results = Vec::new();
    let mut messages = Vec::new();
    let mut first_failure = None;
    for backup in backups {
        let (subject, result) = match backup {
            Ok(backup) => (format!("collection {}", backup.manifest.collection.name), work(&backup).await),
            Err(failure) => ("missing or unreadable backup".to_owned(), Err(failure)),
        };
        match result {
            Ok(value) => results.push(value),
            Err(failure) if backup_verify::is_interruption(&failure) => return Err(failure),
            Err(failure) => {
                messages.push(format!("{subject}: {}", failure.error.message));
                first_failure.get_or_insert(failure);
            }
        }
    }
    print_json_results(flags, results);
    let Some(mut failure) = first_failure else { return Ok(()) };
    if total > 1 {
        failure.error.message = format!("{} of {total} collections failed\n{}", messages.len(), messages.join("\n"));
    }
    Err(failure)
}

fn choose_backups_to_restore(
    flags: &GlobalFlags,
    dir: &Location,
    all_collections: bool,
) -> Result<Vec<Result<StoredBackup>>> {
    if all_collections {
        reject_collection_flag(flags, dir)?;
        if manifest::is_backup(dir)? {
            return Err(CliError::usage(format!("{dir} is the backup of one collection"))
                .with_hint("with --all-collections, name the directory that holds the backups"));
        }
        let backups = collections::read_current_backups(&TerminalObserver, dir)?;
        return Ok(backups.into_iter().map(|backup| backup.map_err(CliError::from)).collect());
    }
    let path = manifest::locate_backup(dir)?;
    if flags.collection()?.is_none()
        && let Ok(parent) = path.parent()
        && parent.join(COLLECTIONS_FOLDER).is_folder().unwrap_or(false)
    {
        output::print_note(format!(
            "this restores only one collection; `docent backup restore {parent} --all-collections` restores all"
        ));
    }
    Ok(vec![Ok(manifest::read(&path)?)])
}

async fn run_restore(
    flags: &GlobalFlags,
    backups: Vec<Result<StoredBackup>>,
    list_args: &ErasureListArgs,
    with_api_keys: bool,
) -> Result<()> {
    let cluster = flags.cluster_client()?;
    let list_options = list_args.options();
    run_for_each_backup(flags, backups, async |backup| {
        let manifest = &backup.manifest;
        let result = restore::restore_backup(&cluster, &TerminalObserver, backup, &list_options, with_api_keys).await?;
        let target = cluster.collection().unwrap_or(&manifest.collection.name);
        if manifest.serving_state.api_keys > 0 && *target == manifest.collection.name {
            let keys = output::pluralize(manifest.serving_state.api_keys, "API key");
            output::print_note(if with_api_keys {
                format!("restored {keys}; check `docent keys list`, and revoke any that was revoked after the backup")
            } else {
                format!("left out {keys}; an admin restores them by running this command again with --with-api-keys")
            });
        }
        if !flags.is_json() {
            print_restored(backup, target, &result);
        }
        Ok(restore_json(backup, &result))
    })
    .await
}

fn restore_json(backup: &StoredBackup, result: &RestoreResult) -> Value {
    let mut value = backup_json(&backup.location, &backup.manifest, None);
    value["restored"] = Value::from("before");
    if let RestoreResult::Restored(lists) = result {
        let now_ms = SystemClock::default().now_ms();
        value["restored"] = Value::from("now");
        value["erasure_lists"] = lists.iter().map(|list| erasure_list_json(list, now_ms)).collect();
    }
    value
}

fn print_restored(backup: &StoredBackup, target: &CollectionName, result: &RestoreResult) {
    let StoredBackup { location: path, manifest, .. } = backup;
    let subject =
        if *target == CollectionName::default() { "cluster".to_owned() } else { format!("collection {target}") };
    let contents = format!(
        "{} of {}",
        output::pluralize(manifest.total_records(), "record"),
        output::pluralize(manifest.shards.len() as u64, "shard")
    );
    match result {
        RestoreResult::Restored(lists) => {
            output::print_line(format!("restored {contents} from {path}; every digest matches the backup"));
            output::print_line(format!("the {subject} serves with {}", describe_serving_state(manifest)));
            // The list of an ancestor says nothing about how recent the erasures of its copy are.
            let is_of_source = |list: &ErasureListFile| list.summary.lineage.includes(&manifest.lineage);
            if let Some(newest) = lists.iter().max_by_key(|list| (is_of_source(list), list.summary.created_ms)) {
                let mut applied = "opt-outs, blocks and take-downs";
                if newest.summary.extension.is_none() {
                    applied = "opt-outs";
                    output::print_note("the erasure list has no blocks or take-downs; repeat those since the backup");
                }
                output::print_line(format!(
                    "left out the erased users and applied the {applied}; repeat those made in the last {}, since {}",
                    newest.format_age(SystemClock::default().now_ms()),
                    output::format_time(newest.summary.created_ms)
                ));
            }
            if manifest.serving_state.live_version.is_some() && lists.iter().any(|list| list.summary.erasures > 0) {
                output::print_note(
                    "the model may have learned from users who are erased; the next full training ends that",
                );
            }
            manifest.omissions.iter().for_each(output::print_note);
        }
        RestoreResult::AlreadyRestored => {
            output::print_line(format!(
                "this {subject} was restored from {path} before; nothing was done to its shards"
            ));
        }
    }
}

fn run_expire(flags: &GlobalFlags, dir: &Location, max_age_ms: u64, is_dry_run: bool) -> Result<()> {
    reject_collection_flag(flags, dir)?;
    let cutoff_ms = SystemClock::default().now_ms().saturating_sub_unsigned(max_age_ms);
    let plan = expire::plan_expiry(dir, cutoff_ms)?;
    plan.notes.iter().for_each(output::print_note);
    let action = if is_dry_run { "would remove" } else { "removed" };
    for backup in &plan.expired {
        if !is_dry_run {
            expire::remove_backup(backup)?;
        }
        if !flags.is_json() {
            output::print_line(format!("{action} {backup}"));
        }
    }
    let mut incomplete = Vec::new();
    for abandoned in &plan.abandoned {
        if is_dry_run || expire::remove_abandoned(abandoned)? {
            incomplete.push(abandoned.files.to_string());
        }
    }

    if flags.is_json() {
        let expired: Vec<String> = plan.expired.iter().map(Location::to_string).collect();
        output::print_json(&json!({ "expired": expired, "incomplete": incomplete, "is_dry_run": is_dry_run }));
        return Ok(());
    }
    for files in &incomplete {
        output::print_line(format!("{action} {files}, an incomplete backup"));
    }
    if plan.expired.is_empty() {
        output::print_line("no backup has expired");
    }
    Ok(())
}
