//! Handles the request that only gateways of 0.3.0 send: several appends in one call.

use super::ShardService;
use docent_proto::internal::shard::{MAX_BATCHED_APPENDS, ShardRequest, ShardResponse};
use docent_runtime::Deadline;
use docent_types::command::UserOutcome;
use docent_types::{Error, ErrorKind, LogPosition, Result};
use futures::future::join_all;

impl ShardService {
    /// Checks and proposes each append as if it had come alone. They reach Raft together, which replicates them in one
    /// message.
    pub(super) async fn append_batch(&self, bodies: &[Vec<u8>], deadline: Deadline) -> Result<ShardResponse> {
        if bodies.len() > MAX_BATCHED_APPENDS {
            let message = format!("a batch of {} appends is over the limit of {MAX_BATCHED_APPENDS}", bodies.len());
            return Err(Error::new(ErrorKind::Invalid, message));
        }
        let mut appends = Vec::with_capacity(bodies.len());
        for body in bodies {
            appends.push(self.append_from_batch(body, deadline));
        }
        Ok(ShardResponse::Appended(join_all(appends).await))
    }

    async fn append_from_batch(&self, body: &[u8], deadline: Deadline) -> Result<(LogPosition, UserOutcome)> {
        let ShardRequest::WriteUsers { shard, command } = ShardRequest::decode(body)? else {
            return Err(Error::new(ErrorKind::Invalid, "a request in a batch is not a valid append of events"));
        };
        match self.write_users(shard, command, deadline).await? {
            ShardResponse::WroteUsers { position, outcome } => Ok((position, outcome)),
            _ => Err(Error::new(ErrorKind::Unknown, format!("a write to shard {shard} has no outcome"))),
        }
    }
}
