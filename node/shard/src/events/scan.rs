//! Scans a range of keys, and presents each user's events in the order of their ids, however they are stored.
//!
//! A user's single records come before the blocks, so they wait in a buffer until the block of their range arrives.

use super::StoredValue;
use super::blocks::{StoredAs, block_key, encode_blocks, parse_suffix};
use crate::layout::key::{self, ParsedKey, RecordKind};
use crate::layout::record::check_stored_id;
use crate::state::view::StateView;
use docent_types::event_record::EventRecord;
use docent_types::{Result, UserId};
use std::borrow::Cow;
use std::ops::{ControlFlow, Range};

/// With this many single records in the buffer, their blocks are read at once.
const MAX_WAITING_SINGLES: usize = 1_024;

/// One step of [`scan_with_events`]: some of a user's events, or a stored record of another kind.
pub enum Scanned<'a> {
    /// A record that holds no events.
    Record {
        key: &'a [u8],
        value: &'a [u8],
    },
    Events(EventRun<'a>),
}

/// Some consecutive events of one user.
pub struct EventRun<'a> {
    /// The prefix of the keys of the user's events.
    pub user_prefix: &'a [u8],
    /// True for the first run of a user in this scan.
    pub is_first: bool,
    /// At least one, sorted by id.
    pub records: &'a [EventRecord<'a>],
    /// The stored block, if the records are exactly its own.
    block: Option<&'a [u8]>,
}

impl EventRun<'_> {
    /// Returns the slot, and the user id as it is in keys.
    ///
    /// # Errors
    /// This and [`Self::user_id`] fail if the key is corrupt.
    pub fn user_key(&self) -> Result<ParsedKey<'_>> {
        key::parse(self.user_prefix).ok_or_else(key::malformed_key)
    }

    pub fn user_id(&self) -> Result<UserId> {
        user_id_in_prefix(self.user_prefix)
    }

    /// Returns the events as blocks, each with its last id.
    pub(crate) fn blocks(&self) -> Vec<(&str, Cow<'_, [u8]>)> {
        if let Some((block, last)) = self.block.zip(self.records.last()) {
            return vec![(last.event_id, block.into())];
        }
        let blocks = encode_blocks(&Vec::from_iter(self.records));
        blocks.into_iter().map(|(last_id, block)| (last_id, block.into())).collect()
    }
}

/// Returns the user whose events have keys with this prefix.
pub(crate) fn user_id_in_prefix(user_prefix: &[u8]) -> Result<UserId> {
    let parsed = key::parse(user_prefix).ok_or_else(key::malformed_key)?;
    check_stored_id(UserId::new(key::split_id(parsed.suffix)?.0))
}

/// [`scan_with_events`] or [`scan_with_blocks`].
pub(crate) type EventScan = fn(&dyn StateView, &[u8], Option<&[u8]>, Visitor<'_>) -> Result<()>;

type Flow = Result<ControlFlow<()>>;
type Visitor<'v> = &'v mut dyn FnMut(Scanned<'_>) -> Flow;

/// Visits the records from `from` (inclusive) to `to` (exclusive) in ascending order, where an event has the place of a
/// single record. `from` may be such a place, but `to` must not lie among a user's events.
///
/// # Errors
/// Fails if the store cannot be read, a record is corrupt, or `visit` fails.
pub fn scan_with_events(view: &dyn StateView, from: &[u8], to: Option<&[u8]>, visit: Visitor<'_>) -> Result<()> {
    scan_merged(EventMerger::new(view, from), to, visit)
}

/// Like [`scan_with_events`], but a block that needs no merging is not decoded, and comes as a [`Scanned::Record`].
pub(crate) fn scan_with_blocks(view: &dyn StateView, from: &[u8], to: Option<&[u8]>, visit: Visitor<'_>) -> Result<()> {
    scan_merged(EventMerger { decodes_all_blocks: false, ..EventMerger::new(view, from) }, to, visit)
}

fn scan_merged(mut merger: EventMerger<'_>, to: Option<&[u8]>, visit: Visitor<'_>) -> Result<()> {
    let EventMerger { view, from, .. } = merger;
    let mut start = Some(from.to_vec());
    let mut is_stopped = false;
    while let Some(start_key) = start.take() {
        view.scan(&start_key, to, &mut |record_key, value| {
            // A scan that begins within a long history seeks past the blocks before it.
            if merger.is_passed_block(record_key) {
                start = Some(block_key(&merger.user_prefix, &merger.first_id));
                return Ok(ControlFlow::Break(()));
            }
            let flow = merger.accept(record_key, value, visit)?;
            is_stopped = flow.is_break();
            Ok(flow)
        })?;
    }
    if !is_stopped {
        let _ = merger.finish(visit)?;
    }
    Ok(())
}

/// Turns stored records, in the order of their keys, into what [`scan_with_events`] visits.
pub(crate) struct EventMerger<'a> {
    view: &'a dyn StateView,
    from: &'a [u8],
    decodes_all_blocks: bool,
    /// That of the current user, or empty.
    user_prefix: Vec<u8>,
    has_visited_user: bool,
    /// The user's events before this id are not to be visited, or have been.
    first_id: Vec<u8>,
    /// The ids and values of the waiting single records.
    single_bytes: Vec<u8>,
    singles: Vec<(Range<usize>, Range<usize>)>,
}

impl<'a> EventMerger<'a> {
    pub(crate) fn new(view: &'a dyn StateView, from: &'a [u8]) -> EventMerger<'a> {
        EventMerger {
            view,
            from,
            decodes_all_blocks: true,
            user_prefix: Vec::new(),
            has_visited_user: false,
            first_id: Vec::new(),
            single_bytes: Vec::new(),
            singles: Vec::new(),
        }
    }

    fn suffix<'k>(&self, record_key: &'k [u8]) -> Option<&'k [u8]> {
        record_key.strip_prefix(self.user_prefix.as_slice()).filter(|_| !self.user_prefix.is_empty())
    }

    fn is_passed_block(&self, record_key: &[u8]) -> bool {
        !self.first_id.is_empty()
            && matches!(
                self.suffix(record_key).map(parse_suffix),
                Some(StoredAs::Block { last_id }) if last_id < self.first_id.as_slice()
            )
    }

    pub(crate) fn accept(&mut self, record_key: &[u8], value: &[u8], visit: Visitor<'_>) -> Flow {
        if self.suffix(record_key).is_none() {
            if self.finish(visit)?.is_break() {
                return Ok(ControlFlow::Break(()));
            }
            let Some(parsed) = key::parse(record_key).filter(|parsed| parsed.kind == RecordKind::Event) else {
                return visit(Scanned::Record { key: record_key, value });
            };
            let (_, suffix) = key::split_id(parsed.suffix)?;
            self.user_prefix.extend_from_slice(&record_key[..record_key.len() - suffix.len()]);
            self.first_id.extend_from_slice(self.suffix(self.from).unwrap_or_default());
        }
        match parse_suffix(&record_key[self.user_prefix.len()..]) {
            StoredAs::Single { event_id } => self.add_single(event_id, value, visit),
            _ if self.is_passed_block(record_key) => Ok(ControlFlow::Continue(())),
            _ if !self.decodes_all_blocks && self.singles.is_empty() && self.first_id.is_empty() => {
                visit(Scanned::Record { key: record_key, value })
            }
            _ => self.visit_run(Some(value), None, visit),
        }
    }

    /// Visits what is left of the current user.
    pub(crate) fn finish(&mut self, visit: Visitor<'_>) -> Flow {
        let flow = self.visit_run(None, None, visit)?;
        self.user_prefix.clear();
        self.first_id.clear();
        self.has_visited_user = false;
        Ok(flow)
    }

    fn add_single(&mut self, event_id: &[u8], value: &[u8], visit: Visitor<'_>) -> Flow {
        let start = self.single_bytes.len();
        self.single_bytes.extend_from_slice(event_id);
        self.single_bytes.extend_from_slice(value);
        self.singles.push((start..start + event_id.len(), start + event_id.len()..self.single_bytes.len()));
        if self.singles.len() < MAX_WAITING_SINGLES {
            return Ok(ControlFlow::Continue(()));
        }

        let mut flow = ControlFlow::Continue(());
        let view = self.view;
        let prefix_len = self.user_prefix.len();
        let from = block_key(&self.user_prefix, &self.first_id);
        view.scan(&from, key::successor(&self.user_prefix).as_deref(), &mut |block_key, block| {
            flow = self.visit_run(Some(block), Some(event_id), visit)?;
            let ends_earlier =
                matches!(parse_suffix(&block_key[prefix_len..]), StoredAs::Block { last_id } if last_id < event_id);
            Ok(if ends_earlier { flow } else { ControlFlow::Break(()) })
        })?;
        self.first_id = key::next_key(event_id);
        if flow.is_break() { Ok(flow) } else { self.visit_run(None, None, visit) }
    }

    /// Visits the events of `block` before `end_id` with the single records among them, or else all single records.
    fn visit_run(&mut self, block: Option<&[u8]>, end_id: Option<&[u8]>, visit: Visitor<'_>) -> Flow {
        if block.is_none() && self.singles.is_empty() {
            return Ok(ControlFlow::Continue(()));
        }
        let stored_block = block.map(|block| StoredValue::decode(&[], block)).transpose()?;
        let mut stored_singles = Vec::new();
        let mut records = Vec::new();
        let mut single_count = self.singles.len();
        let mut is_whole_block = false;
        if let Some(stored) = &stored_block {
            stored.append_to(&mut records)?;
            let stored_count = records.len();
            if !self.first_id.is_empty() || end_id.is_some() {
                records.retain(|record| {
                    let id = record.event_id.as_bytes();
                    id >= self.first_id.as_slice() && end_id.is_none_or(|end_id| id < end_id)
                });
            }
            let Some(last) = records.last() else { return Ok(ControlFlow::Continue(())) };
            single_count =
                self.singles.partition_point(|(id, _)| self.single_bytes[id.clone()] < *last.event_id.as_bytes());
            is_whole_block = records.len() == stored_count && single_count == 0;
        }
        for (id, value) in self.singles.drain(..single_count) {
            stored_singles.push(StoredValue::decode(&self.single_bytes[id], &self.single_bytes[value])?);
        }
        records.reserve(single_count);
        for stored in &stored_singles {
            stored.append_to(&mut records)?;
        }
        if block.is_some() && single_count > 0 {
            records.sort_by_key(|record| record.event_id);
        }

        let is_first = !std::mem::replace(&mut self.has_visited_user, true);
        let block = block.filter(|_| is_whole_block);
        let flow =
            visit(Scanned::Events(EventRun { user_prefix: &self.user_prefix, is_first, records: &records, block }));
        drop(records);
        drop(stored_singles);
        if self.singles.is_empty() {
            self.single_bytes.clear();
        }
        flow
    }
}
