//! The file in which an export carries erasures to another cluster: one JSON object per erased user, without the id.
//!
//! Without it, an erased user's old events would be accepted again after a move, and their opt-outs would be lifted.
//! A second file has their orders, which a source could otherwise bring back as a guest's. Each of its lines is a page
//! that the cluster has encrypted, in Base64.

use crate::error::{CliError, Result};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use docent_backup::{decode_hex, encode_hex};
use docent_client::{ClusterClient, GrpcClient};
use docent_ingest::file::InputFile;
use docent_proto::v1;
use docent_types::user::Consent;
use serde::{Deserialize, Serialize};

/// The number of erasure marks in one request. A mark takes at most 4 KiB.
const BATCH_SIZE: usize = 250;
/// A request takes no further page of erased orders beyond this size.
const ORDER_BATCH_BYTES: usize = 256 << 10;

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

/// Formats an erasure mark as a line of the file, without a line break.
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

/// Sends the marks of a file to the cluster and returns their number. A dry run only reads the file. `data_key` is the
/// fingerprint that the export names.
///
/// # Errors
/// An invalid line aborts the import, because continuing could bring back that user's erased data.
pub async fn import(cluster: &ClusterClient, file: &InputFile, data_key: &str, is_dry_run: bool) -> Result<u64> {
    let mut lines = file.lines()?;
    let mut count = 0;
    let mut batch = Vec::new();
    loop {
        let line = lines.next_line().map_err(|error| CliError::io("read", file.path(), &error))?;
        let Some(line) = line else { break };
        if line.is_blank() {
            continue;
        }

        let mark = parse_line(&line.bytes).map_err(|reason| {
            CliError::failed(format!("{}, line {}: {reason}", file.name(), line.number))
                .with_hint("no users or events were imported; export again")
        })?;
        count += 1;
        if !is_dry_run {
            batch.push(mark);
        }
        if batch.len() == BATCH_SIZE {
            send_marks(cluster, data_key, std::mem::take(&mut batch)).await?;
        }
    }
    if !batch.is_empty() {
        send_marks(cluster, data_key, batch).await?;
    }
    Ok(count)
}

/// Formats a page of erased orders as a line of their file, without a line break.
pub fn format_order_line(page: &[u8]) -> String {
    STANDARD.encode(page)
}

/// Like [`import`], for the file of erased orders.
///
/// # Errors
/// An invalid line aborts the import, because continuing could bring back those orders.
pub async fn import_orders(cluster: &ClusterClient, file: &InputFile, data_key: &str, is_dry_run: bool) -> Result<()> {
    let mut lines = file.lines()?;
    let mut batch = empty_page(data_key);
    let mut batch_bytes = 0;
    while let Some(line) = lines.next_line().map_err(|error| CliError::io("read", file.path(), &error))? {
        let page = STANDARD.decode(line.bytes.trim_ascii()).map_err(|error| {
            CliError::failed(format!("{}, line {}: {error}", file.name(), line.number))
                .with_hint("no users or events were imported; export again")
        })?;
        if is_dry_run || page.is_empty() {
            continue;
        }
        batch_bytes += page.len();
        batch.erased_orders.push(page.into());
        if batch_bytes >= ORDER_BATCH_BYTES {
            send(cluster, std::mem::replace(&mut batch, empty_page(data_key))).await?;
            batch_bytes = 0;
        }
    }
    if batch_bytes > 0 {
        send(cluster, batch).await?;
    }
    Ok(())
}

/// Asks the cluster whether it has the data key with this fingerprint, by importing no erasures under it.
///
/// # Errors
/// `Conflict` if it has another key.
pub async fn check_data_key(cluster: &ClusterClient, data_key: &str) -> docent_types::Result<()> {
    cluster.call_idempotent(GrpcClient::import_erasures, empty_page(data_key)).await.map(drop)
}

fn empty_page(data_key: &str) -> v1::ErasurePage {
    v1::ErasurePage { data_key_fingerprint: data_key.to_owned(), ..v1::ErasurePage::default() }
}

async fn send_marks(cluster: &ClusterClient, data_key: &str, erasures: Vec<v1::Erasure>) -> Result<()> {
    send(cluster, v1::ErasurePage { erasures, ..empty_page(data_key) }).await
}

async fn send(cluster: &ClusterClient, page: v1::ErasurePage) -> Result<()> {
    cluster
        .call_idempotent(GrpcClient::import_erasures, page)
        .await
        .map_err(|error| CliError::from(error).with_hint("no users or events were imported; run the import again"))?;
    Ok(())
}
