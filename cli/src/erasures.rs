//! The file in which an export carries erasures to another cluster: one JSON object per erased user, without the id.
//!
//! Without it, an erased user's old events would be accepted again after a move, and their opt-outs would be lifted.

use crate::backup::{decode_hex, encode_hex};
use crate::client::{self, CallRetryPolicy, ClusterClient, GrpcClient};
use crate::error::{CliError, Result};
use crate::import::file::InputFile;
use docent_proto::v1;
use docent_types::user::Consent;
use serde::{Deserialize, Serialize};
use std::path::Path;

/// Marks in one request. A mark has at most 4 KiB.
const BATCH_SIZE: usize = 250;

/// A line of the file. Hashes and keys are hexadecimal.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct ErasureLine {
    hash_key: String,
    user_hash: String,
    erased_ms: i64,
    consent: Consent,
    event_hashes: Vec<String>,
}

/// Returns the line of a mark, without a line break.
pub fn format_line(mark: &v1::Erasure) -> String {
    let line = ErasureLine {
        hash_key: encode_hex(&mark.hash_key),
        user_hash: encode_hex(&mark.user_hash.to_be_bytes()),
        erased_ms: mark.erased_ms,
        consent: mark.consent.map(Consent::from).unwrap_or_default(),
        event_hashes: mark.event_hashes.iter().map(|hash| encode_hex(&hash.to_be_bytes())).collect(),
    };
    serde_json::json!(line).to_string()
}

fn parse_line(bytes: &[u8]) -> Result<v1::Erasure, String> {
    let line: ErasureLine = serde_json::from_slice(bytes).map_err(|error| error.to_string())?;
    let hash_key = decode_hex::<16>(&line.hash_key).ok_or("hash_key must have 32 hexadecimal digits")?;
    let user_hash = decode_hex::<8>(&line.user_hash).ok_or("user_hash must have 16 hexadecimal digits")?;
    let event_hashes = line.event_hashes.iter().map(|hash| decode_hex::<4>(hash).map(u32::from_be_bytes));
    Ok(v1::Erasure {
        hash_key: hash_key.to_vec().into(),
        user_hash: u64::from_be_bytes(user_hash),
        erased_ms: line.erased_ms,
        consent: Some(line.consent.into()),
        event_hashes: event_hashes.collect::<Option<_>>().ok_or("an event hash must have 8 hexadecimal digits")?,
    })
}

/// Sends the marks of a file to the cluster and returns their number. A dry run only reads the file.
///
/// # Errors
/// A line that cannot be read ends the import, because going on would bring back what that user had erased.
pub async fn import(cluster: &ClusterClient, path: &Path, is_dry_run: bool) -> Result<u64> {
    let mut lines = InputFile::open_or_empty(path)?.lines()?;
    let mut count = 0;
    let mut batch = Vec::new();
    loop {
        let line = lines.next_line().map_err(|error| CliError::io("read", path, &error))?;
        if let Some(line) = line.as_ref().filter(|line| !line.is_blank()) {
            let unreadable = |reason: String| {
                CliError::failed(format!("{}, line {}: {reason}", path.display(), line.number))
                    .with_hint("no users or events were imported; export again")
            };
            batch.push(parse_line(&line.bytes).map_err(unreadable)?);
            count += 1;
        }
        if line.is_none() || batch.len() == BATCH_SIZE {
            let erasures = std::mem::take(&mut batch);
            if !is_dry_run && !erasures.is_empty() {
                send(cluster, erasures).await?;
            }
        }
        if line.is_none() {
            return Ok(count);
        }
    }
}

async fn send(cluster: &ClusterClient, erasures: Vec<v1::Erasure>) -> Result<()> {
    let call = |mut client: GrpcClient| {
        let request = v1::ErasurePage { erasures: erasures.clone() };
        async move { client.import_erasures(request).await }
    };
    let failure =
        |error| client::to_cli_error(error).with_hint("no users or events were imported; run the import again");
    cluster.call(CallRetryPolicy::Idempotent, call).await.map_err(failure)?;
    Ok(())
}
