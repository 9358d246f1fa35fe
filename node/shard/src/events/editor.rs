//! Reads, replaces and removes a user's events by id, and decides where new ones are stored.
//!
//! The caller names all ids first. Only their single records and the blocks that may change are decoded, so the cost does
//! not depend on the length of the history.

use super::blocks::{BlockFinder, StoredAs, block_key, encode_blocks, first_block_from, last_block_key, parse_suffix};
use super::fold_state::{read_fold_state, write_fold_state};
use super::{StoredValue, UserEvents};
use crate::layout::record::{corruption_error, decode_event_id};
use crate::state::view::{StateView, Transaction};
use crate::writes::import_slots;
use bytes::Bytes;
use docent_types::append::FoldState;
use docent_types::event_block::{BlockSummary, BlockWriter, EventBlock};
use docent_types::event_record::EventRecord;
use docent_types::{Keyspace, Result, legacy};
use std::collections::BTreeSet;
use std::ops::ControlFlow;

/// New events that come in bulk join a block if it has at most this many events for each of them. That bounds what is
/// rewritten for one event. All replicas must use the same value.
const MAX_REWRITTEN_PER_EVENT: usize = 8;

/// Where new events are stored in a shard that writes blocks.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Placement {
    /// As single records, unless their block is decoded anyway.
    Single,
    /// In their block, unless that is much larger than they are.
    Bulk,
    /// In their block. The caller knows the user's single records.
    Block,
}

/// The stored values that hold, or will hold, some ids.
pub(crate) struct LoadedEvents<'i> {
    events: &'i UserEvents,
    writes_blocks: bool,
    /// Sorted, each with the index of its block if that is loaded.
    ids: Vec<(&'i str, Option<usize>)>,
    /// Each with its key.
    blocks: Vec<(Vec<u8>, EventBlock)>,
    /// Sorted by id.
    singles: Vec<StoredSingle<'i>>,
}

enum StoredSingle<'i> {
    Block(Box<EventBlock>),
    Flat { event_id: &'i str, bytes: Bytes },
}

impl<'i> StoredSingle<'i> {
    fn decode(event_id: &'i str, bytes: Bytes) -> Result<StoredSingle<'i>> {
        Ok(match StoredValue::decode(&[], &bytes)? {
            StoredValue::Block(block) => StoredSingle::Block(block),
            StoredValue::Flat { .. } => StoredSingle::Flat { event_id, bytes },
        })
    }

    fn record(&self) -> Result<EventRecord<'_>> {
        match self {
            StoredSingle::Flat { event_id, bytes } => legacy::decode_record(event_id, bytes),
            StoredSingle::Block(block) => block.events().next().ok_or_else(|| corruption_error("an event is empty"))?,
        }
    }
}

impl UserEvents {
    /// Reads what is needed to edit `ids`, which may repeat.
    pub(crate) fn load<'i>(
        &'i self,
        view: &dyn StateView,
        ids: Vec<&'i str>,
        placement: Placement,
    ) -> Result<LoadedEvents<'i>> {
        let mut loaded = self.load_blocks(view, ids, placement)?;
        if placement != Placement::Block {
            loaded.load_singles(view)?;
        }
        Ok(loaded)
    }

    /// Like [`Self::load`], for ids that are known to have no single record.
    pub(crate) fn load_blocks<'i>(
        &'i self,
        view: &dyn StateView,
        ids: Vec<&'i str>,
        placement: Placement,
    ) -> Result<LoadedEvents<'i>> {
        let mut loaded = self.prepare(view, ids)?;
        let finder = loaded.writes_blocks.then(|| BlockFinder::new(view, &self.prefix)).transpose()?;
        let mut first = 0;
        while let Some(finder) = &finder
            && first < loaded.ids.len()
        {
            let Some((key, block)) = finder.find(loaded.ids[first].0)? else {
                loaded.start_first_block(placement);
                break;
            };
            let ids = &mut loaded.ids[first..];
            let count = match parse_suffix(&key[self.prefix.len()..]) {
                StoredAs::Block { last_id } => ids.partition_point(|(id, _)| id.as_bytes() <= last_id),
                _ => ids.len(),
            };
            if is_needed(&block, &ids[..count], placement)? {
                ids[..count].iter_mut().for_each(|(_, index)| *index = Some(loaded.blocks.len()));
                loaded.blocks.push((key, EventBlock::decode(&block)?));
            }
            first += count;
        }
        Ok(loaded)
    }

    /// Like [`Self::load`] without any read of events, for a user who is known to have none.
    pub(crate) fn load_none<'i>(
        &'i self,
        view: &dyn StateView,
        ids: Vec<&'i str>,
        placement: Placement,
    ) -> Result<LoadedEvents<'i>> {
        let mut loaded = self.prepare(view, ids)?;
        loaded.start_first_block(placement);
        Ok(loaded)
    }

    fn prepare<'i>(&'i self, view: &dyn StateView, mut ids: Vec<&'i str>) -> Result<LoadedEvents<'i>> {
        ids.sort_unstable();
        ids.dedup();
        Ok(LoadedEvents {
            events: self,
            writes_blocks: read_fold_state(view)?.is_some(),
            ids: ids.into_iter().map(|id| (id, None)).collect(),
            blocks: Vec::new(),
            singles: Vec::new(),
        })
    }

    /// Visits the records that have one of these ids, in their order.
    pub(crate) fn for_each_with_id(
        &self,
        view: &dyn StateView,
        ids: Vec<&str>,
        mut visit: impl FnMut(&EventRecord<'_>) -> Result<()>,
    ) -> Result<()> {
        let loaded = self.load(view, ids, Placement::Single)?;
        let mut editor = loaded.edit()?;
        for (id, _) in &loaded.ids {
            editor.slot(id)?.get().map(&mut visit).transpose()?;
        }
        Ok(())
    }

    /// Removes the records with these ids if `should_remove` agrees, and returns their number.
    pub(crate) fn remove(
        &self,
        tx: &mut Transaction<'_>,
        ids: Vec<&str>,
        mut should_remove: impl FnMut(&EventRecord<'_>) -> bool,
    ) -> Result<u64> {
        let loaded = self.load(tx, ids.clone(), Placement::Single)?;
        let mut editor = loaded.edit()?;
        let mut removed_count = 0;
        for id in ids {
            let slot = editor.slot(id)?;
            if slot.get().is_some_and(&mut should_remove) {
                removed_count += 1;
                slot.set(None);
            }
        }
        editor.commit(tx)?;
        Ok(removed_count)
    }

    /// Moves up to `limit` single records into blocks, and returns their number. `after` and `through` bound their ids.
    /// The shard must write blocks.
    pub(crate) fn fold(
        &self,
        tx: &mut Transaction<'_>,
        after: Option<&str>,
        through: Option<&str>,
        limit: usize,
    ) -> Result<usize> {
        let key_after = |id: &str| crate::layout::key::next_key(&self.single_key(id));
        let from = after.map_or_else(|| self.prefix.clone(), key_after);
        let to = through.map_or_else(|| block_key(&self.prefix, &[]), key_after);
        let mut singles = Vec::new();
        tx.scan(&from, Some(&to), &mut |key, value| {
            singles.push((decode_event_id(&key[self.prefix.len()..])?.to_owned(), Bytes::copy_from_slice(value)));
            Ok(if singles.len() < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
        })?;
        if singles.is_empty() {
            return Ok(0);
        }
        let mut loaded = self.load(tx, singles.iter().map(|(id, _)| id.as_str()).collect(), Placement::Block)?;
        for (id, value) in &singles {
            loaded.singles.push(StoredSingle::decode(id, value.clone())?);
        }
        let mut editor = loaded.edit()?;
        editor.slots.iter_mut().for_each(|slot| slot.is_changed = slot.is_single);
        editor.commit(tx)?;
        Ok(singles.len())
    }
}

/// Returns true if a block has one of the ids, or is to get them.
fn is_needed(block: &[u8], ids: &[(&str, Option<usize>)], placement: Placement) -> Result<bool> {
    let summary = BlockSummary::parse(block)?;
    let is_small = summary.event_count() <= MAX_REWRITTEN_PER_EVENT * ids.len();
    if placement == Placement::Block || (placement == Placement::Bulk && is_small) {
        return Ok(true);
    }
    for (id, _) in ids {
        if summary.contains_id(id)? {
            return Ok(true);
        }
    }
    Ok(false)
}

impl LoadedEvents<'_> {
    fn start_first_block(&mut self, placement: Placement) {
        if self.writes_blocks && placement != Placement::Single {
            self.ids.iter_mut().for_each(|(_, index)| *index = Some(0));
            self.blocks.push((last_block_key(&self.events.prefix), EventBlock::default()));
        }
    }

    /// Looks up the ids that no loaded block has.
    fn load_singles(&mut self, view: &dyn StateView) -> Result<()> {
        let mut stored_ids = self.blocks.iter().flat_map(|(_, block)| block.ids()).peekable();
        for &(id, _) in &self.ids {
            while stored_ids.next_if(|stored_id| *stored_id < id).is_some() {}
            if stored_ids.peek() != Some(&id)
                && let Some(value) = view.get(&self.events.single_key(id))?
            {
                self.singles.push(StoredSingle::decode(id, value)?);
            }
        }
        Ok(())
    }

    pub(crate) fn edit(&self) -> Result<EventEditor<'_>> {
        let block_events: usize = self.blocks.iter().map(|(_, block)| block.event_count()).sum();
        let mut slots = Vec::with_capacity(self.ids.len().max(block_events));
        let mut ids = self.ids.iter().copied().peekable();
        let vacant = |(id, block)| EventSlot { id, record: None, block, is_single: false, is_changed: false };
        for (index, (_, block)) in self.blocks.iter().enumerate() {
            for record in block.events() {
                let record = record?;
                while let Some(earlier) = ids.next_if(|(id, _)| *id < record.event_id) {
                    slots.push(vacant(earlier));
                }
                ids.next_if(|(id, _)| *id == record.event_id);
                let slot = vacant((record.event_id, Some(index)));
                slots.push(EventSlot { record: Some(record), ..slot });
            }
        }
        slots.extend(ids.map(vacant));
        let mut editor = EventEditor { loaded: self, slots };
        for single in &self.singles {
            let record = single.record()?;
            let slot = editor.slot(record.event_id)?;
            slot.record = Some(record);
            slot.is_single = true;
        }
        Ok(editor)
    }
}

/// The place of one id, which may be vacant.
pub(crate) struct EventSlot<'a> {
    id: &'a str,
    record: Option<EventRecord<'a>>,
    /// The index of the loaded block whose range has the id.
    block: Option<usize>,
    /// Whether the store has a single record under the id.
    is_single: bool,
    is_changed: bool,
}

impl<'a> EventSlot<'a> {
    pub(crate) fn get(&self) -> Option<&EventRecord<'a>> {
        self.record.as_ref()
    }

    /// Returns the record, which is then written again.
    pub(crate) fn get_mut(&mut self) -> Option<&mut EventRecord<'a>> {
        self.is_changed = true;
        self.record.as_mut()
    }

    /// Stores a record with this slot's id, or removes the stored one.
    pub(crate) fn set(&mut self, record: Option<EventRecord<'a>>) {
        self.is_changed = true;
        self.record = record;
    }

    /// A single record moves into its block only when it changes.
    fn is_in_block(&self) -> bool {
        self.block.is_some() && (self.is_changed || !self.is_single)
    }
}

/// Changes to loaded events, which reach the transaction with [`Self::commit`].
pub(crate) struct EventEditor<'a> {
    loaded: &'a LoadedEvents<'a>,
    /// Sorted by id.
    slots: Vec<EventSlot<'a>>,
}

impl<'a> EventEditor<'a> {
    /// Returns the slot of an id that was loaded.
    pub(crate) fn slot(&mut self, event_id: &str) -> Result<&mut EventSlot<'a>> {
        match self.slots.binary_search_by(|slot| slot.id.cmp(event_id)) {
            Ok(index) => Ok(&mut self.slots[index]),
            Err(_) => Err(corruption_error("a stored event has another id than its key")),
        }
    }

    pub(crate) fn commit(self, tx: &mut Transaction<'_>) -> Result<()> {
        let LoadedEvents { events, writes_blocks, .. } = *self.loaded;
        let mut new_single_count = 0;
        let mut imports = BTreeSet::new();
        for slot in self.slots.iter().filter(|slot| slot.is_changed) {
            match &slot.record {
                Some(record) if slot.block.is_none() => {
                    let value =
                        if writes_blocks { BlockWriter::encode([record]) } else { legacy::encode_record(record) };
                    tx.put(events.single_key(slot.id), value.into());
                    new_single_count += u64::from(!slot.is_single);
                }
                _ if slot.is_single => tx.delete(events.single_key(slot.id)),
                _ => {}
            }
            if let Some(record) = slot.record.as_ref().filter(|_| writes_blocks) {
                record.for_each_event(|event| {
                    imports.extend(event.imports());
                    Ok(())
                })?;
            }
        }
        if !writes_blocks {
            return Ok(());
        }
        self.write_blocks(tx)?;
        for import in imports {
            import_slots::mark(tx, Keyspace::Users, import, events.slot)?;
        }
        if new_single_count > 0 {
            let state = read_fold_state(tx)?.unwrap_or_default();
            write_fold_state(tx, FoldState { single_count: state.single_count + new_single_count, ..state });
        }
        Ok(())
    }

    fn write_blocks(&self, tx: &mut Transaction<'_>) -> Result<()> {
        let prefix = &self.loaded.events.prefix;
        let mut has_emptied_block = false;
        for slots in self.slots.chunk_by(|slot, next| slot.block == next.block) {
            let Some(index) = slots[0].block.filter(|_| slots.iter().any(|slot| slot.is_changed)) else { continue };
            let key = self.loaded.blocks[index].0.clone();
            let records = Vec::from_iter(slots.iter().filter(|slot| slot.is_in_block()).filter_map(EventSlot::get));
            let mut blocks = encode_blocks(&records);
            // The last part keeps the key, and so the end of the range.
            match blocks.pop() {
                Some((_, block)) => tx.put(key, block.into()),
                None if key == last_block_key(prefix) => tx.put(key, BlockWriter::default().finish().into()),
                None => tx.delete(key),
            }
            has_emptied_block |= records.is_empty();
            for (last_id, block) in blocks {
                tx.put(block_key(prefix, last_id.as_bytes()), block.into());
            }
        }
        // Only the last block can be empty, and it is needed only while there are others.
        if has_emptied_block
            && let Some((key, block)) = first_block_from(tx, prefix, "")?
            && BlockSummary::parse(&block)?.event_count() == 0
        {
            tx.delete(key);
        }
        Ok(())
    }
}
