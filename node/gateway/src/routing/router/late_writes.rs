//! Tells a shard how long a write has waited for its leader, and reports a write that came too late.

use bytes::Bytes;
use docent_proto::internal::shard::{ShardRequest, ShardResponse};
use docent_types::command::{ItemCommand, ItemOutcome, UserCommand, UserOutcome};
use docent_types::write_timing::{MIN_LATE_DELAY_MS, late_write_error};
use docent_types::{Result, codec};
use std::time::Duration;

/// Returns an encoded request with `waited` added to its delay. It is unchanged if it has no timing, or if the wait is
/// too short to matter.
pub(super) fn add_delay(body: &Bytes, waited: Duration) -> Bytes {
    let waited_ms = waited.as_millis() as i64;
    // A packed request has no timing, so a large batch of events need not be decoded.
    if waited_ms < MIN_LATE_DELAY_MS || codec::format_of(body) == codec::BASE_FORMAT {
        return body.clone();
    }
    let Ok(mut request) = ShardRequest::decode(body) else { return body.clone() };
    match &mut request {
        ShardRequest::WriteUsers { command: UserCommand::Idempotent { timing: Some(timing), .. }, .. }
        | ShardRequest::WriteItems { command: ItemCommand::Idempotent { timing: Some(timing), .. }, .. } => {
            timing.delay_ms += waited_ms;
        }
        _ => return body.clone(),
    }
    request.encode()
}

/// Turns the response to a superseded write into an error. The shard remembers that outcome, so no earlier attempt can
/// still be applied.
pub(super) fn fail_if_superseded(response: ShardResponse) -> Result<ShardResponse> {
    match response {
        ShardResponse::WroteUsers { outcome: UserOutcome::Superseded, .. }
        | ShardResponse::WroteItems { outcome: ItemOutcome::Superseded, .. } => Err(late_write_error()),
        other => Ok(other),
    }
}
