//! The encoding of the Raft data that is stored in the journal, the state machine and snapshot files. Every record
//! starts with a version byte, so that a change in openraft's types is detected rather than misread.

use bytes::{BufMut, Bytes, BytesMut};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::type_config::{Entry, EntryPayload, LeaderId, LogId, OpaquePayload, StoredMembership, Vote};
use crate::{AppliedState, GroupError, LogEntryId};

const FORMAT_VERSION: u8 = 1;

/// The size of an entry's header, which consists of the version, the entry's tag, and the replica id of the leader that
/// proposed it.
const ENTRY_HEADER_BYTES: usize = 1 + 1 + 8;
const BLANK_ENTRY_TAG: u8 = 0;
const NORMAL_ENTRY_TAG: u8 = 1;
const MEMBERSHIP_ENTRY_TAG: u8 = 2;

/// Encodes a value as the version byte followed by postcard.
pub(crate) fn encode<T: Serialize>(value: &T) -> Bytes {
    match postcard::serialize_with_flavor(value, vec![FORMAT_VERSION]) {
        Ok(bytes) => bytes.into(),
        // Writing to memory cannot fail, and all types used here are serializable.
        Err(error) => unreachable!("serialising a record to memory: {error}"),
    }
}

/// Decodes what [`encode`] wrote, rejecting other versions and trailing bytes. `description` names the record in
/// errors.
pub(crate) fn decode<T: DeserializeOwned>(description: &'static str, bytes: &[u8]) -> Result<T, GroupError> {
    let body = strip_version(description, bytes)?;
    let (value, rest) = postcard::take_from_bytes(body).map_err(|error| malformed(description, error))?;
    if !rest.is_empty() {
        return Err(malformed(description, format!("unexpected trailing data (length {})", rest.len())));
    }
    Ok(value)
}

fn strip_version<'a>(description: &'static str, bytes: &'a [u8]) -> Result<&'a [u8], GroupError> {
    match bytes.split_first() {
        Some((&FORMAT_VERSION, body)) => Ok(body),
        Some((version, _)) => Err(malformed(
            description,
            format!("it has format version {version}, but this binary reads version {FORMAT_VERSION}"),
        )),
        None => Err(malformed(description, "it is empty")),
    }
}

pub(crate) fn malformed(description: &'static str, message: impl ToString) -> GroupError {
    GroupError::Malformed { description, message: message.to_string() }
}

/// Encodes a vote with the id of the replica that cast it, which records whose log this is.
pub(crate) fn encode_vote(replica: u64, vote: &Vote) -> Bytes {
    encode(&(replica, vote))
}

pub(crate) fn decode_vote(bytes: &[u8]) -> Result<(u64, Vote), GroupError> {
    decode("vote record", bytes)
}

/// Encodes an entry without its term and index, which the journal stores itself.
pub(crate) fn encode_entry(entry: &Entry) -> Bytes {
    let (tag, body): (u8, Bytes) = match &entry.payload {
        EntryPayload::Blank => (BLANK_ENTRY_TAG, Bytes::new()),
        EntryPayload::Normal(payload) => (NORMAL_ENTRY_TAG, payload.0.clone()),
        EntryPayload::Membership(membership) => (MEMBERSHIP_ENTRY_TAG, encode(membership)),
    };
    let mut bytes = BytesMut::with_capacity(ENTRY_HEADER_BYTES + body.len());
    bytes.put_u8(FORMAT_VERSION);
    bytes.put_u8(tag);
    bytes.put_u64_le(entry.log_id.leader_id.node_id);
    bytes.put_slice(&body);
    bytes.freeze()
}

/// Decodes what [`encode_entry`] wrote. A proposal's payload shares the memory of `record`.
pub(crate) fn decode_entry(index: u64, term: u64, record: &Bytes) -> Result<Entry, GroupError> {
    let description = "log entry";
    let header =
        record.get(..ENTRY_HEADER_BYTES).ok_or_else(|| malformed(description, "it is shorter than its header"))?;
    let header = strip_version(description, header)?;
    let mut proposer = [0; 8];
    proposer.copy_from_slice(&header[1..]);
    let body = record.slice(ENTRY_HEADER_BYTES..);
    let payload = match header[0] {
        BLANK_ENTRY_TAG if body.is_empty() => EntryPayload::Blank,
        NORMAL_ENTRY_TAG => EntryPayload::Normal(OpaquePayload(body)),
        MEMBERSHIP_ENTRY_TAG => EntryPayload::Membership(decode("membership entry", &body)?),
        tag => return Err(malformed(description, format!("unknown kind {tag}"))),
    };
    let leader_id = LeaderId { term, node_id: u64::from_le_bytes(proposer) };
    Ok(Entry { log_id: LogId::new(leader_id, index), payload })
}

/// Builds the [`AppliedState`] that a state machine stores with its state.
pub(crate) fn encode_applied(last: Option<LogId>, membership: &StoredMembership) -> AppliedState {
    AppliedState {
        last_entry: last.map(|id| LogEntryId { term: id.leader_id.term, index: id.index }),
        raft_state: encode(&(last, membership)),
    }
}

/// Decodes an [`AppliedState`] into the last applied log id and the membership, and checks that its two fields agree.
pub(crate) fn decode_applied(applied: &AppliedState) -> Result<(Option<LogId>, StoredMembership), GroupError> {
    let description = "applied position";
    if applied.raft_state.is_empty() && applied.last_entry.is_none() {
        return Ok((None, StoredMembership::default()));
    }
    let (last, membership): (Option<LogId>, StoredMembership) = decode(description, &applied.raft_state)?;
    let encoded_entry = last.map(|id| LogEntryId { term: id.leader_id.term, index: id.index });
    if encoded_entry != applied.last_entry {
        let message = format!("its raft state is at {encoded_entry:?}, but its last entry is {:?}", applied.last_entry);
        return Err(malformed(description, message));
    }
    Ok((last, membership))
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use proptest::prelude::*;

    use super::*;
    use crate::type_config::ReplicaAddress;

    fn log_id(term: u64, node_id: u64, index: u64) -> LogId {
        LogId::new(LeaderId { term, node_id }, index)
    }

    fn membership() -> openraft::Membership<u64, ReplicaAddress> {
        let peers: BTreeMap<u64, ReplicaAddress> =
            (1..=3).map(|id| (id, ReplicaAddress { node: id, addr: format!("a{id}") })).collect();
        openraft::Membership::new(vec![BTreeSet::from([1, 2])], peers).unwrap()
    }

    #[test]
    fn entries_of_every_kind_round_trip() {
        let payloads = [
            EntryPayload::Blank,
            EntryPayload::Normal(OpaquePayload(Bytes::from_static(b"hello"))),
            EntryPayload::Normal(OpaquePayload(Bytes::new())),
            EntryPayload::Membership(membership()),
        ];
        for payload in payloads {
            let entry = Entry { log_id: log_id(7, 3, 11), payload };
            assert_eq!(decode_entry(11, 7, &encode_entry(&entry)).unwrap(), entry);
        }
    }

    #[test]
    fn an_applied_state_round_trips_and_an_inconsistent_one_is_rejected() {
        let stored = StoredMembership::new(Some(log_id(1, 1, 0)), membership());
        let applied = encode_applied(Some(log_id(2, 1, 9)), &stored);
        assert_eq!(decode_applied(&applied).unwrap(), (Some(log_id(2, 1, 9)), stored));
        assert_eq!(decode_applied(&AppliedState::default()).unwrap(), (None, StoredMembership::default()));
        assert!(decode_applied(&AppliedState { last_entry: None, ..applied }).is_err());
    }

    #[test]
    fn the_error_for_a_newer_format_names_its_version() {
        let mut bytes = encode_vote(1, &Vote::new(3, 1)).to_vec();
        bytes[0] = 9;
        let error = decode_vote(&bytes).unwrap_err().to_string();
        assert!(error.contains("version 9"), "{error}");
    }

    proptest! {
        #[test]
        fn decoding_arbitrary_bytes_never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            let mut versioned = vec![FORMAT_VERSION];
            versioned.extend_from_slice(&bytes);
            for bytes in [bytes, versioned] {
                let record = Bytes::from(bytes);
                let _ = decode_vote(&record);
                let _ = decode_entry(1, 1, &record);
                let last_entry = Some(LogEntryId { term: 1, index: 1 });
                let _ = decode_applied(&AppliedState { last_entry, raft_state: record });
            }
        }
    }
}
