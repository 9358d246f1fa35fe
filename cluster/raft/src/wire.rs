//! The messages between replicas, and their dispatch to openraft. They are encoded as [`crate::record`]s, and checked
//! for properties that openraft assumes without checking.

use std::time::Duration;

use bytes::Bytes;
use openraft::EntryPayload;
use openraft::async_runtime::WatchReceiver;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::read_leases::{LeaseHolder, lease_holder};
use crate::record::{decode, encode, malformed};
use crate::type_config::{LogId, Raft, SnapshotMeta, TypeConfig, Vote};
use crate::{GroupError, RaftGroup};

/// The time that openraft gets to reject a heartbeat. If it needs longer, it rejects the next one.
const HEARTBEAT_REJECTION_WAIT: Duration = Duration::from_millis(10);

/// The first message of a snapshot stream.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct SnapshotStreamHeader {
    /// The sending leader's vote.
    pub(crate) vote: Vote,
    /// The metadata that the received file must match.
    pub(crate) meta: SnapshotMeta,
    /// The size of the snapshot file.
    pub(crate) size_bytes: u64,
}

/// A request for a vote or a pre-vote as it is sent. Unlike openraft's type, it keeps its bytes between releases.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct VoteMessage {
    pub(crate) vote: Vote,
    last_log_id: Option<LogId>,
    /// True if the leader is transferring its leadership to this candidate.
    is_transfer: bool,
}

impl From<VoteRequest<TypeConfig>> for VoteMessage {
    fn from(request: VoteRequest<TypeConfig>) -> VoteMessage {
        let VoteRequest { vote, last_log_id, leadership_transfer_from } = request;
        VoteMessage { vote, last_log_id, is_transfer: leadership_transfer_from.is_some() }
    }
}

impl VoteMessage {
    /// A transfer overrides the lease of whichever leader this replica follows. That leader's reads stay correct,
    /// because the winner waits for [`VoteResponseWithLease::remaining_lease_ms`].
    fn to_request(&self, raft: &Raft) -> VoteRequest<TypeConfig> {
        let leadership_transfer_from = self.is_transfer.then(|| raft.metrics().borrow_watched().vote);
        VoteRequest { vote: self.vote, last_log_id: self.last_log_id, leadership_transfer_from }
    }
}

/// A vote request, extended with what the candidate knows about released read leases.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct VoteRequestWithLease {
    pub(crate) request: VoteMessage,
    /// The latest leader that the candidate has seen transfer its leadership.
    pub(crate) released: Option<LeaseHolder>,
}

/// A vote response, extended with how long the candidate must wait before it serves clients.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct VoteResponseWithLease {
    pub(crate) response: VoteResponse<TypeConfig>,
    /// The time left on read leases that this voter granted to earlier leaders.
    pub(crate) remaining_lease_ms: u64,
}

pub(crate) type AppendRequest = AppendEntriesRequest<TypeConfig>;

/// The response to an append or a heartbeat.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum AppendResponse {
    /// The replica has all entries of the request.
    Success,
    /// The replica has the entries up to this one.
    PartialSuccess(Option<LogId>),
    /// The replica lacks the entry before those of the request.
    Conflict,
    HigherVote(Vote),
}

impl AppendResponse {
    /// Converts openraft's result for a request whose [`last_log_id`] is `last`.
    fn from_result(result: AppendResult<TypeConfig>, last: Option<LogId>) -> AppendResponse {
        match result {
            Ok(accepted) if accepted == last => AppendResponse::Success,
            Ok(accepted) => AppendResponse::PartialSuccess(accepted),
            Err(AppendError::Conflict { .. }) => AppendResponse::Conflict,
            Err(AppendError::HigherVote(vote)) => AppendResponse::HigherVote(vote),
        }
    }

    /// Converts the response to openraft's result. `previous` and `last` are the request's `prev_log_id` and
    /// [`last_log_id`]. Returns `None` if it reports a conflict although there is no previous entry.
    pub(crate) fn into_result(self, previous: Option<LogId>, last: Option<LogId>) -> Option<AppendResult<TypeConfig>> {
        Some(match self {
            AppendResponse::Success => Ok(last),
            AppendResponse::PartialSuccess(accepted) => Ok(accepted),
            AppendResponse::Conflict => Err(AppendError::Conflict { log_id: previous?, hint: None }),
            AppendResponse::HigherVote(vote) => Err(AppendError::HigherVote(vote)),
        })
    }
}

/// Returns the id of the last entry that a replica has once it accepts `request`.
pub(crate) fn last_log_id(request: &AppendRequest) -> Option<LogId> {
    request.entries.last().map(|entry| entry.log_id).or(request.prev_log_id)
}

/// Decodes an append request, and rejects it if its entries are not consecutive. openraft would store them anyway.
fn decode_append(body: &[u8]) -> Result<AppendRequest, GroupError> {
    let description = "append message";
    let request: AppendRequest = decode(description, body)?;
    let mut expected_index = request.prev_log_id.map_or(Some(0), |id| id.index.checked_add(1));
    for entry in &request.entries {
        let index = entry.log_id.index;
        if Some(index) != expected_index {
            return Err(malformed(description, format!("found entry {index}, but expected {expected_index:?}")));
        }
        expected_index = index.checked_add(1);
    }
    Ok(request)
}

/// A replica whose disk is full adds this byte after its response to an append.
const DISK_FULL_FLAG: &[u8] = &[1];

/// Decodes the response to an append, and returns it with true if the replica's disk is full.
pub(crate) fn decode_append_response(body: &[u8]) -> Result<(AppendResponse, bool), GroupError> {
    // A response without the flag can end in the same byte, but then it does not decode without that byte.
    if let Some(without_flag) = body.strip_suffix(DISK_FULL_FLAG)
        && let Ok(response) = decode("append response", without_flag)
    {
        return Ok((response, true));
    }
    decode("append response", body).map(|response| (response, false))
}

fn encode_append_response(response: &AppendResponse, is_disk_full: bool) -> Bytes {
    let encoded = encode(response);
    if is_disk_full { [&encoded, DISK_FULL_FLAG].concat().into() } else { encoded }
}

pub(crate) async fn handle_append(group: &RaftGroup, body: &[u8]) -> Result<Bytes, GroupError> {
    let request = decode_append(body)?;
    let last = last_log_id(&request);
    let is_disk_low = group.is_disk_low();
    // The blank entry that begins a term may use the disk's reserve, because it commits the entries before it.
    let needs_space = request.entries.last().is_some_and(|entry| !matches!(entry.payload, EntryPayload::Blank));
    if is_disk_low && needs_space {
        return Err(GroupError::DiskFull { group: group.id() });
    }
    group.leases().grant(Instant::now(), lease_holder(&request.vote));
    let response = group.raft().append_entries(request).await.map_err(|error| group.fatal_error(&error))?;
    Ok(encode_append_response(&AppendResponse::from_result(response, last), is_disk_low))
}

/// Acknowledges a heartbeat without waiting for the disk, provided that the vote for its leader is durable.
///
/// openraft rejects a heartbeat at once, but accepts it only after all earlier entries are synced. The leader takes the
/// response as a renewal of its lease and never as a statement about the log, so that wait protects nothing.
pub(crate) async fn handle_heartbeat(group: &RaftGroup, body: &[u8]) -> Result<Bytes, GroupError> {
    let request = decode_append(body)?;
    let mut response = std::pin::pin!(handle_append(group, body));
    if let Ok(response) = tokio::time::timeout(HEARTBEAT_REJECTION_WAIT, &mut response).await {
        return response;
    }
    // The lease has been granted by now, so any later vote for another candidate reports it.
    let is_vote_durable = group.raft().metrics().borrow_watched().vote == request.vote;
    if is_vote_durable && group.has_vote(&request.vote) && request.entries.is_empty() {
        return Ok(encode_append_response(&AppendResponse::Success, group.is_disk_low()));
    }
    response.await
}

pub(crate) async fn handle_vote(group: &RaftGroup, body: &[u8]) -> Result<Bytes, GroupError> {
    let VoteRequestWithLease { request, released } = decode("vote message", body)?;
    let candidate = lease_holder(&request.vote);
    // Rejecting votes protects the leader's lease, so it does not apply if the leader asked for the election.
    let response = if group.should_reject_votes() && !request.is_transfer {
        vote_rejection(group.raft())
    } else {
        group.raft().vote(request.to_request(group.raft())).await.map_err(|error| group.fatal_error(&error))?
    };

    // Read the leases after voting, because only from then on can no older leader have its lease extended.
    let remaining_lease = group.leases().remaining_lease_time(Instant::now(), candidate, released);
    let remaining_lease_ms = u64::try_from(remaining_lease.as_micros().div_ceil(1_000)).unwrap_or(u64::MAX);
    Ok(encode(&VoteResponseWithLease { response, remaining_lease_ms }))
}

pub(crate) async fn handle_pre_vote(group: &RaftGroup, body: &[u8]) -> Result<Bytes, GroupError> {
    let request: VoteMessage = decode("pre-vote message", body)?;
    let response = if group.should_reject_votes() {
        vote_rejection(group.raft())
    } else {
        group.raft().pre_vote(request.to_request(group.raft())).await.map_err(|error| group.fatal_error(&error))?
    };
    Ok(encode(&response))
}

pub(crate) async fn handle_transfer_leader(group: &RaftGroup, body: &[u8]) -> Result<Bytes, GroupError> {
    let request: TransferLeaderRequest<TypeConfig> = decode("transfer message", body)?;
    group.leases().release(lease_holder(request.from_leader()));
    group.sleep().revoke_leader_lease(request.from_leader().leader_id.term);
    let response: TransferLeaderResponse<TypeConfig> =
        group.raft().handle_transfer_leader(request).await.map_err(|error| group.fatal_error(&error))?;
    Ok(encode(&response))
}

/// Builds a rejection of a vote request. It omits the last log id, because a candidate that sees a more recent log
/// delays its next campaign.
fn vote_rejection(raft: &Raft) -> VoteResponse<TypeConfig> {
    let vote = raft.metrics().borrow_watched().vote;
    VoteResponse::new(vote, None, false)
}

pub(crate) fn encode_snapshot_response(response: &SnapshotResponse<TypeConfig>) -> Bytes {
    encode(response)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::type_config::{Entry, EntryPayload, LeaderId, LogId, OpaquePayload};

    fn entry(index: u64) -> Entry {
        let log_id = LogId::new(LeaderId { term: 1, node_id: 1 }, index);
        Entry { log_id, payload: EntryPayload::Normal(OpaquePayload(Bytes::from_static(b"x"))) }
    }

    fn append(prev: Option<u64>, indexes: &[u64]) -> AppendRequest {
        AppendRequest {
            vote: Vote::new_committed(1, 1),
            prev_log_id: prev.map(|index| entry(index).log_id),
            entries: indexes.iter().map(|index| entry(*index)).collect(),
            leader_commit: None,
        }
    }

    #[test]
    fn an_append_round_trips_and_one_with_a_gap_is_rejected() {
        let whole = append(Some(4), &[5, 6, 7]);
        assert_eq!(format!("{:?}", decode_append(&encode(&whole)).unwrap()), format!("{whole:?}"));
        assert!(decode_append(&encode(&append(None, &[0, 1]))).is_ok());
        for broken in [append(Some(4), &[6]), append(Some(4), &[5, 7]), append(None, &[1])] {
            assert!(decode_append(&encode(&broken)).is_err(), "{broken:?}");
        }
    }

    #[test]
    fn messages_keep_their_released_bytes() {
        let (vote, last_log_id) = (Vote::new(3, 2), Some(entry(5).log_id));
        let request = VoteRequest { vote, last_log_id, leadership_transfer_from: Some(Vote::new_committed(2, 1)) };
        assert_eq!(*encode(&VoteMessage::from(request)), [1, 3, 2, 0, 1, 1, 1, 5, 1]);
        assert_eq!(*encode(&VoteResponse::<TypeConfig>::new(vote, None, true)), [1, 3, 2, 0, 1, 0]);
        assert_eq!(*encode(&append(Some(4), &[5])), [1, 1, 1, 1, 1, 1, 1, 4, 1, 1, 1, 5, 1, 1, b'x', 0]);
        assert_eq!(*encode(&AppendResponse::Success), [1, 0]);
        assert_eq!(*encode(&AppendResponse::PartialSuccess(last_log_id)), [1, 1, 1, 1, 1, 5]);
        assert_eq!(*encode(&AppendResponse::Conflict), [1, 2]);
        assert_eq!(*encode(&AppendResponse::HigherVote(vote)), [1, 3, 3, 2, 0]);
    }

    #[test]
    fn the_leader_gets_the_result_that_the_follower_had() {
        let request = append(Some(4), &[5, 6]);
        let (previous, last) = (request.prev_log_id, last_log_id(&request));
        let conflict = AppendError::Conflict { log_id: entry(4).log_id, hint: None };
        for result in [Ok(last), Ok(previous), Err(conflict), Err(AppendError::HigherVote(Vote::new(3, 2)))] {
            assert_eq!(AppendResponse::from_result(result.clone(), last).into_result(previous, last), Some(result));
        }
        assert_eq!(AppendResponse::Conflict.into_result(None, last), None);
    }

    proptest! {
        #[test]
        fn decoding_arbitrary_bytes_never_panics(body in proptest::collection::vec(any::<u8>(), 0..300)) {
            let mut versioned = vec![1];
            versioned.extend_from_slice(&body);
            for body in [body, versioned] {
                let _ = decode_append(&body);
                let _ = decode::<VoteRequestWithLease>("vote", &body);
                let _ = decode::<SnapshotStreamHeader>("header", &body);
            }
        }
    }
}
