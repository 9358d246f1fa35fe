//! The layout of a shard's keys: `[keyspace u8][slot u16 BE][length u8][namespace][kind u8][id ...]`.
//!
//! The store adds its own `store_id` prefix, so these bytes, and hence snapshots and digests, are the same on every
//! replica. A user id or item id has its zero bytes escaped and is followed by a terminator. As a result no id's key is
//! a prefix of another's, and keys sort in the order of their ids.
//!
//! The layout must never change: existing clusters could no longer find their records.

use docent_types::codec::NAMESPACE;
use docent_types::error::{Error, ErrorKind, Result};
use docent_types::purge::ReceiptId;
use docent_types::{ItemId, Keyspace, SLOTS, Slot, SlotRange, UserId};
use std::borrow::Cow;

/// The bytes that end an id in a key. They sort below any escaped or plain byte, so an id sorts before the longer ids
/// that start with it.
const ID_TERMINATOR: [u8; 2] = [0x00, 0x01];
/// The bytes that replace a zero byte inside an id.
const ESCAPED_ZERO: [u8; 2] = [0x00, 0xff];

/// The pseudo-slot of records that belong to the shard as a whole. It sorts after all real slots.
pub const SHARD_WIDE: Slot = Slot(SLOTS);

/// The type of a record. The numbers are part of the format and never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum RecordKind {
    /// A user's attributes and consent. Every known user has this record.
    User = 1,
    /// A user's block list; absent if the list is empty.
    Blocks = 2,
    /// One event, or a block of a user's events; see [`crate::events`].
    Event = 3,
    /// Shard-wide: the backup that a user shard was restored from.
    UserLineage = 7,
    /// The erasure mark (tombstone) of an erased user.
    Erased = 9,
    /// Shard-wide: the outcome of an idempotent write, by idempotency key.
    WriteOutcome = 10,
    /// Shard-wide: one position in the ring that evicts old write outcomes.
    WriteExpiry = 11,
    /// The aliases of an erased account that have yet to be erased.
    PendingErasures = 12,
    /// Shard-wide: the unfinished merges and erasures.
    MergeActivity = 13,
    /// Shard-wide: the erasure mark of a user who was erased in another cluster.
    ImportedErasure = 14,
    /// Shard-wide: the hash keys of the imported erasure marks.
    ImportedErasureKeys = 15,
    /// An item's metadata and take-down flag.
    Item = 16,
    /// Shard-wide: the backup that an item shard was restored from.
    ItemLineage = 18,
    /// The tombstone of a deleted item.
    Deleted = 19,
    /// Like [`RecordKind::WriteOutcome`], for an item shard.
    ItemWriteOutcome = 20,
    /// Like [`RecordKind::WriteExpiry`], for an item shard.
    ItemWriteExpiry = 21,
    /// The values of an item that recent imports overwrote.
    ImportUndo = 22,
    /// Like [`RecordKind::UserSplit`], for an item shard.
    ItemSplit = 23,
    /// Like [`RecordKind::UserWriteTimes`], for an item shard.
    ItemWriteTimes = 24,
    /// An item's attributes in one store, whose code follows the item id in the key. Since format 34.
    StoreRow = 25,
    /// Like [`RecordKind::UserImportSlots`], for an item shard.
    ItemImportSlots = 26,
    /// One recommendation that was served to a user.
    StoredRecommendation = 32,
    /// The range of numbers that a user's stored recommendations occupy.
    RecommendationWindow = 33,
    /// A user's arm in each experiment that has shown them a list.
    Enrollments = 34,
    /// The times of the latest writes in one slot, by hashes of their ids.
    UserWriteTimes = 35,
    /// A user's imported vector. The id of its vector set follows the user id in the key. Since format 34.
    UserVector = 36,
    /// Totals of the results that name no user, in a shard's first slot. Since format 34.
    Results = 37,
    /// Says by hashes that a user has had an order, in the slot of the order's number. Since format 35.
    OrderHint = 38,
    /// Shard-wide: the placement keys of the clusters whose hints of orders were imported. Since format 36.
    ImportedPlacementKeys = 39,
    /// The states of an event that imports have replaced. Its id follows the user id in the key. Since format 36.
    ReplacedEvent = 40,
    /// The amounts of an erased order, by a hash of its owner and its number. Since format 36.
    ErasedOrder = 41,
    /// Shard-wide: the number of events that a user shard has ever accepted.
    IngestCount = 48,
    /// Shard-wide: a user shard's phase in a split, and what it has inherited from its parent.
    UserSplit = 49,
    /// Shard-wide: the latest purge of a user shard, and whether the next one has anything to remove.
    Purge = 50,
    /// Shard-wide: the receipt of an erasure, by its random id.
    Receipt = 51,
    /// Shard-wide: the progress of a user shard's latest pass over its expired events.
    EventExpiry = 52,
    /// Shard-wide: whether a user shard writes blocks of events, and the progress of folding. Since format 36.
    Fold = 53,
    /// Shard-wide: the slots in which one import has written. Since format 36.
    UserImportSlots = 54,
}

impl RecordKind {
    pub(crate) fn keyspace(self) -> Keyspace {
        match self {
            RecordKind::Item | RecordKind::ItemLineage | RecordKind::Deleted => Keyspace::Items,
            RecordKind::ItemWriteOutcome | RecordKind::ItemWriteExpiry | RecordKind::ImportUndo => Keyspace::Items,
            RecordKind::ItemSplit | RecordKind::ItemWriteTimes | RecordKind::StoreRow => Keyspace::Items,
            RecordKind::ItemImportSlots => Keyspace::Items,
            _ => Keyspace::Users,
        }
    }

    pub(crate) fn from_byte(number: u8) -> Option<RecordKind> {
        use RecordKind::*;
        let all = [
            User,
            Blocks,
            Event,
            UserLineage,
            Erased,
            WriteOutcome,
            WriteExpiry,
            PendingErasures,
            MergeActivity,
            ImportedErasure,
            ImportedErasureKeys,
            Item,
            ItemLineage,
            Deleted,
            ItemWriteOutcome,
            ItemWriteExpiry,
            ImportUndo,
            ItemSplit,
            ItemWriteTimes,
            StoreRow,
            StoredRecommendation,
            RecommendationWindow,
            Enrollments,
            UserWriteTimes,
            UserVector,
            Results,
            OrderHint,
            ImportedPlacementKeys,
            ReplacedEvent,
            ErasedOrder,
            IngestCount,
            UserSplit,
            Purge,
            Receipt,
            EventExpiry,
            ItemImportSlots,
            Fold,
            UserImportSlots,
        ];
        all.into_iter().find(|kind| *kind as u8 == number)
    }
}

/// Returns the key of the record that names the backup from which a shard was restored.
pub fn lineage(keyspace: Keyspace) -> Vec<u8> {
    let kind = match keyspace {
        Keyspace::Users => RecordKind::UserLineage,
        Keyspace::Items => RecordKind::ItemLineage,
    };
    shard_wide(kind)
}

/// Returns the key of the record that holds a shard's phase in a split.
pub(crate) fn split_record(keyspace: Keyspace) -> Vec<u8> {
    let kind = match keyspace {
        Keyspace::Users => RecordKind::UserSplit,
        Keyspace::Items => RecordKind::ItemSplit,
    };
    shard_wide(kind)
}

/// Returns the key of the record that lists a user shard's unfinished merges and erasures.
pub(crate) fn merge_activity() -> Vec<u8> {
    shard_wide(RecordKind::MergeActivity)
}

/// Returns the key of a user shard's record of purges.
pub(crate) fn purge_record() -> Vec<u8> {
    shard_wide(RecordKind::Purge)
}

/// Returns the key of a user shard's progress in deleting expired events.
pub(crate) fn expiry_progress() -> Vec<u8> {
    shard_wide(RecordKind::EventExpiry)
}

/// Returns the key of a user shard's state of folding.
pub(crate) fn fold_state() -> Vec<u8> {
    shard_wide(RecordKind::Fold)
}

/// Returns the key of the set of slots in which an import has written.
pub(crate) fn import_slots(keyspace: Keyspace, import: u32) -> Vec<u8> {
    let kind = match keyspace {
        Keyspace::Users => RecordKind::UserImportSlots,
        Keyspace::Items => RecordKind::ItemImportSlots,
    };
    numbered_key(kind, import.into())
}

/// Returns the key of an erasure's receipt. It has no slot, which would tell something about the person.
pub(crate) fn receipt(id: ReceiptId) -> Vec<u8> {
    [prefix(SHARD_WIDE, RecordKind::Receipt), id.0.to_be_bytes().to_vec()].concat()
}

/// Returns the key of the record that lists the hash keys of imported erasure marks.
pub(crate) fn imported_erasure_keys() -> Vec<u8> {
    shard_wide(RecordKind::ImportedErasureKeys)
}

/// Returns the key of the record that lists the placement keys of imported hints of orders.
pub(crate) fn imported_placement_keys() -> Vec<u8> {
    shard_wide(RecordKind::ImportedPlacementKeys)
}

/// Returns the key of an erasure mark that was imported from the cluster with this hash key.
pub(crate) fn imported_erasure(hash_key: &[u8; 16], user_hash: u64) -> Vec<u8> {
    let mut key = prefix(SHARD_WIDE, RecordKind::ImportedErasure);
    key.extend_from_slice(hash_key);
    key.extend_from_slice(&user_hash.to_be_bytes());
    key
}

/// Returns the key, or key prefix, of a record that has no slot and an empty namespace.
fn shard_wide(kind: RecordKind) -> Vec<u8> {
    let [high, low] = SHARD_WIDE.0.to_be_bytes();
    vec![keyspace_byte(kind.keyspace()), high, low, 0, kind as u8]
}

/// Returns the key under which the outcome of an idempotent write is stored.
pub(crate) fn write_outcome(keyspace: Keyspace, idempotency_key: u64) -> Vec<u8> {
    let kind = match keyspace {
        Keyspace::Users => RecordKind::WriteOutcome,
        Keyspace::Items => RecordKind::ItemWriteOutcome,
    };
    numbered_key(kind, idempotency_key)
}

/// Returns the key of one position in the ring that evicts old write outcomes.
pub(crate) fn write_expiry(keyspace: Keyspace, ring_position: u64) -> Vec<u8> {
    let kind = match keyspace {
        Keyspace::Users => RecordKind::WriteExpiry,
        Keyspace::Items => RecordKind::ItemWriteExpiry,
    };
    numbered_key(kind, ring_position)
}

/// Returns the key of a user shard's count of accepted events.
pub(crate) fn ingest_count() -> Vec<u8> {
    numbered_key(RecordKind::IngestCount, 0)
}

fn numbered_key(kind: RecordKind, number: u64) -> Vec<u8> {
    [&shard_wide(kind)[..], &number.to_be_bytes()].concat()
}

/// The fields of a key that precede the id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ParsedKey<'a> {
    /// [`SHARD_WIDE`] for records of the shard as a whole.
    pub slot: Slot,
    pub kind: RecordKind,
    /// The id, and what follows it.
    pub suffix: &'a [u8],
}

/// Parses a key. Returns `None` if it is malformed or of a kind that this binary does not know.
pub fn parse(key: &[u8]) -> Option<ParsedKey<'_>> {
    let (header, rest) = key.split_at_checked(4)?;
    let (_namespace, rest) = rest.split_at_checked(usize::from(header[3]))?;
    let (&kind, suffix) = rest.split_first()?;
    let kind = RecordKind::from_byte(kind)?;
    if header[0] != keyspace_byte(kind.keyspace()) {
        return None;
    }
    let slot = Slot(u16::from_be_bytes([header[1], header[2]]));
    Some(ParsedKey { slot, kind, suffix })
}

/// Returns the prefix of all records of one kind in one slot.
pub fn prefix(slot: Slot, kind: RecordKind) -> Vec<u8> {
    // Reserve space for a typical id, because reallocating is the most expensive part of building a key.
    let mut key = Vec::with_capacity(5 + NAMESPACE.len() + 64);
    key.push(keyspace_byte(kind.keyspace()));
    key.extend_from_slice(&slot.0.to_be_bytes());
    key.push(NAMESPACE.len() as u8);
    key.extend_from_slice(NAMESPACE.as_bytes());
    key.push(kind as u8);
    key
}

/// Returns the inclusive start key and exclusive end key of the records in `slots`, of all kinds.
pub fn slot_bounds(keyspace: Keyspace, slots: SlotRange) -> (Vec<u8>, Vec<u8>) {
    (slot_start(keyspace, slots.first), slot_start(keyspace, slots.end))
}

/// Returns a key that sorts before all records of `slot`, and after those of earlier slots.
pub(crate) fn slot_start(keyspace: Keyspace, slot: u16) -> Vec<u8> {
    let [high, low] = slot.to_be_bytes();
    vec![keyspace_byte(keyspace), high, low]
}

fn keyspace_byte(keyspace: Keyspace) -> u8 {
    match keyspace {
        Keyspace::Users => 1,
        Keyspace::Items => 2,
    }
}

/// Returns the key of a user's record. For [`RecordKind::Event`] this is the prefix of all of the user's events.
pub fn user(slot: Slot, kind: RecordKind, user_id: &UserId) -> Vec<u8> {
    append_id(prefix(slot, kind), user_id.as_str())
}

/// Returns the key of an erased user's tombstone, which contains only a hash of the id.
pub fn erasure_mark(slot: Slot, user_hash: u64) -> Vec<u8> {
    let mut key = prefix(slot, RecordKind::Erased);
    key.extend_from_slice(&user_hash.to_be_bytes());
    key
}

/// Returns the key of an item's record.
pub fn item(slot: Slot, kind: RecordKind, item_id: &ItemId) -> Vec<u8> {
    append_id(prefix(slot, kind), item_id.as_str())
}

/// Returns the key of a single event, given the prefix of its user's events. The id needs no terminator.
pub(crate) fn event(user_prefix: &[u8], event_id: &str) -> Vec<u8> {
    [user_prefix, event_id.as_bytes()].concat()
}

pub(crate) fn malformed_key() -> Error {
    Error::new(ErrorKind::Corrupt, "a stored key is malformed, or was written by a newer version of Docent")
}

/// Appends an escaped and terminated id. The empty id gives a key before those of all real ids.
pub(crate) fn append_id(mut key: Vec<u8>, id: &str) -> Vec<u8> {
    if id.as_bytes().contains(&0) {
        for byte in id.bytes() {
            if byte == 0 {
                key.extend_from_slice(&ESCAPED_ZERO);
            } else {
                key.push(byte);
            }
        }
    } else {
        key.extend_from_slice(id.as_bytes());
    }
    key.extend_from_slice(&ID_TERMINATOR);
    key
}

/// Splits a key's suffix into the unescaped id and the bytes after its terminator.
///
/// # Errors
/// Returns `Corrupt` if the id is unterminated, badly escaped or not UTF-8.
pub fn split_id(bytes: &[u8]) -> Result<(Cow<'_, str>, &[u8])> {
    let malformed = || Error::new(ErrorKind::Corrupt, "a stored key has no well-formed id");
    let mut unescaped: Option<Vec<u8>> = None;
    let mut from = 0;
    while let Some(offset) = bytes[from..].iter().position(|&byte| byte == 0) {
        let zero = from + offset;
        match bytes.get(zero + 1) {
            Some(&next_byte) if next_byte == ID_TERMINATOR[1] => {
                let id = match unescaped {
                    None => Cow::Borrowed(std::str::from_utf8(&bytes[..zero]).map_err(|_| malformed())?),
                    Some(mut id) => {
                        id.extend_from_slice(&bytes[from..zero]);
                        Cow::Owned(String::from_utf8(id).map_err(|_| malformed())?)
                    }
                };
                return Ok((id, &bytes[zero + 2..]));
            }
            Some(&next_byte) if next_byte == ESCAPED_ZERO[1] => {
                let id = unescaped.get_or_insert_with(Vec::new);
                id.extend_from_slice(&bytes[from..=zero]);
                from = zero + 2;
            }
            _ => return Err(malformed()),
        }
    }
    Err(malformed())
}

/// Returns the smallest key that sorts after `key`, for resuming a scan.
pub(crate) fn next_key(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}

/// Returns the smallest key that sorts after all keys with `prefix`, or `None` if there is no such key.
pub fn successor(prefix: &[u8]) -> Option<Vec<u8>> {
    let last = prefix.iter().rposition(|&byte| byte != 0xff)?;
    let mut next = prefix[..=last].to_vec();
    next[last] += 1;
    Some(next)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn user_id(text: &str) -> UserId {
        UserId::new(text).unwrap()
    }

    #[test]
    fn the_layout_never_changes() {
        let events = user(Slot(0x0abc), RecordKind::Event, &user_id("u\0x"));
        assert_eq!(events, b"\x01\x0a\xbc\x07default\x03u\x00\xffx\x00\x01");
        assert_eq!(event(&events, "e1"), [&events[..], b"e1"].concat());
        let item_id = ItemId::new("i").unwrap();
        assert_eq!(item(Slot(1), RecordKind::Item, &item_id), b"\x02\x00\x01\x07default\x10i\x00\x01");
        assert_eq!(item(Slot(1), RecordKind::Deleted, &item_id), b"\x02\x00\x01\x07default\x13i\x00\x01");
        assert_eq!(user(Slot(1), RecordKind::User, &user_id("u")), b"\x01\x00\x01\x07default\x01u\x00\x01");
        assert_eq!(user(Slot(1), RecordKind::Blocks, &user_id("u")), b"\x01\x00\x01\x07default\x02u\x00\x01");
        assert_eq!(erasure_mark(Slot(1), 258), b"\x01\x00\x01\x07default\x09\0\0\0\0\0\0\x01\x02");
        assert_eq!(item(Slot(1), RecordKind::Deleted, &item_id), b"\x02\x00\x01\x07default\x13i\x00\x01");
        assert_eq!(lineage(Keyspace::Users), b"\x01\x10\x00\x00\x07");
        assert_eq!(lineage(Keyspace::Items), b"\x02\x10\x00\x00\x12");
        assert_eq!(write_outcome(Keyspace::Users, 258), b"\x01\x10\x00\x00\x0a\0\0\0\0\0\0\x01\x02");
        assert_eq!(write_expiry(Keyspace::Items, 258), b"\x02\x10\x00\x00\x15\0\0\0\0\0\0\x01\x02");
    }

    #[test]
    fn valid_keys_parse_and_malformed_keys_do_not() {
        let event = event(&user(Slot(0x0abc), RecordKind::Event, &user_id("u")), "e1");
        let expected = ParsedKey { slot: Slot(0x0abc), kind: RecordKind::Event, suffix: b"u\x00\x01e1" };
        assert_eq!(parse(&event), Some(expected));
        assert_eq!(parse(&lineage(Keyspace::Items)).unwrap().kind, RecordKind::ItemLineage);
        for bad in [
            &b""[..],
            b"\x01",
            b"\x02\x00\x01\x07default\x01u\x00\x01",
            b"\x01\x00\x01\x07default\x63u",
            b"\x01\x00\x01\xffd",
        ] {
            assert_eq!(parse(bad), None, "{bad:?}");
        }
    }

    #[test]
    fn the_successor_bounds_a_prefix() {
        assert_eq!(successor(b"a"), Some(b"b".to_vec()));
        assert_eq!(successor(b"a\xff\xff"), Some(b"b".to_vec()));
        assert_eq!(successor(b"\xff"), None);
        assert_eq!(successor(b""), None);
    }

    /// Generates ids made of the bytes that terminators and escapes use.
    fn adversarial_id() -> impl Strategy<Value = String> {
        proptest::collection::vec(
            prop_oneof![Just('\0'), Just('\u{1}'), Just('a'), Just('b'), Just('\u{ff}'), Just('\u{10ffff}')],
            1..6,
        )
        .prop_map(String::from_iter)
    }

    proptest! {
        #[test]
        fn a_scan_of_one_user_never_catches_another(
            a in adversarial_id(), b in adversarial_id(), event_id in adversarial_id(),
        ) {
            let user_key = |id: &str| user(Slot(7), RecordKind::Event, &user_id(id));
            let key = event(&user_key(&b), &event_id);
            prop_assert_eq!(key.starts_with(&user_key(&a)), a == b);
        }

        #[test]
        fn keys_sort_as_ids(a in adversarial_id(), b in adversarial_id()) {
            let user_key = |id: &str| user(Slot(7), RecordKind::User, &user_id(id));
            prop_assert_eq!(user_key(&a).cmp(&user_key(&b)), a.as_bytes().cmp(b.as_bytes()));
        }

        #[test]
        fn an_id_is_read_back(id in adversarial_id(), rest in proptest::collection::vec(any::<u8>(), 0..5)) {
            let mut bytes = append_id(Vec::new(), &id);
            bytes.extend_from_slice(&rest);
            let (read, left) = split_id(&bytes).unwrap();
            prop_assert_eq!(read.as_ref(), id.as_str());
            prop_assert_eq!(left, &rest[..]);
        }

        #[test]
        fn splitting_arbitrary_bytes_never_panics(bytes in proptest::collection::vec(0u8..3, 0..20)) {
            let _ = split_id(&bytes);
        }

        #[test]
        fn slot_bounds_contain_exactly_their_slots(first in 0u16..SLOTS, slot in 0u16..=SLOTS, id in adversarial_id()) {
            let (from, to) = slot_bounds(Keyspace::Users, SlotRange { first, end: SLOTS.min(first + 64) });
            let key = user(Slot(slot), RecordKind::Event, &user_id(&id));
            let is_within = (first..SLOTS.min(first + 64)).contains(&slot);
            prop_assert_eq!((&from..&to).contains(&&key), is_within);
        }
    }
}
