//! The item table, which lists a part's items ahead of the model's data for them.
//!
//! ```text
//! width u16 | slot_first u16 | slot_end u16 | 0 u16 | count u32 | id_bytes u32
//! | count x (slot u16, id length u16, positives u32) | ids | zeros to a multiple of 64 from the start of the file
//! ```
use super::{HEADER_BYTES, PartFormatError, truncated};
use docent_train::shuffle::ItemSide;
use docent_train::{MAX_ID_BYTES, SLOTS, wire::ByteReader};
use std::ops::Range;
use std::sync::Arc;

/// The size of the part's header plus the table's fixed fields.
const PREFIX_BYTES: usize = HEADER_BYTES + 16;
const ENTRY_BYTES: usize = 8;
/// The model's data starts at a multiple of this offset.
const ALIGNMENT: usize = 64;

/// An item of a part.
#[derive(Debug, Clone, PartialEq)]
pub struct PartItem {
    /// The item's slot.
    pub slot: u16,
    /// The item's id, as clients know it.
    pub id: Arc<str>,
    /// The number of positives that the item was trained on.
    pub positives: u32,
}

impl PartItem {
    /// Returns the table entries (slot, id and number of positives) of the items whose row indexes in `side` lie in
    /// `range`.
    pub(crate) fn from_item_side(side: &ItemSide, range: &Range<usize>) -> Vec<PartItem> {
        range
            .clone()
            .map(|row| {
                let (slot, id) = side.items[row].clone();
                PartItem { slot, id, positives: side.positive_counts[row] }
            })
            .collect()
    }
}

/// Appends the table to `bytes`, which must hold just the part's header. `width` is the dimension of the vectors, or 0
/// if the part has none.
pub(super) fn write(
    bytes: &mut Vec<u8>,
    width: u16,
    slots: (u16, u16),
    items: &[PartItem],
) -> Result<(), PartFormatError> {
    check(slots, items)?;
    let id_bytes: usize = items.iter().map(|item| item.id.len()).sum();
    let too_many = |_| PartFormatError::Corrupt("it has more than 2^32 items or id bytes");
    for field in [width, slots.0, slots.1, 0] {
        bytes.extend(field.to_le_bytes());
    }
    bytes.extend(u32::try_from(items.len()).map_err(too_many)?.to_le_bytes());
    bytes.extend(u32::try_from(id_bytes).map_err(too_many)?.to_le_bytes());
    for item in items {
        bytes.extend(item.slot.to_le_bytes());
        bytes.extend((item.id.len() as u16).to_le_bytes());
        bytes.extend(item.positives.to_le_bytes());
    }
    for item in items {
        bytes.extend(item.id.as_bytes());
    }
    bytes.resize(bytes.len().next_multiple_of(ALIGNMENT), 0);
    Ok(())
}

/// The decoded output of [`write()`].
pub(super) struct PartItemTable {
    pub(super) width: u16,
    pub(super) slots: (u16, u16),
    pub(super) items: Vec<PartItem>,
}

/// Reads the table and its padding. `reader` must be positioned directly after the part's header.
pub(super) fn read(reader: &mut ByteReader<'_>) -> Result<PartItemTable, PartFormatError> {
    let width = reader.u16().ok_or_else(truncated)?;
    let slots = (reader.u16().ok_or_else(truncated)?, reader.u16().ok_or_else(truncated)?);
    let reserved = reader.u16().ok_or_else(truncated)?;
    let count = reader.u32().ok_or_else(truncated)? as usize;
    let id_bytes = reader.u32().ok_or_else(truncated)? as usize;
    if reserved != 0 {
        return Err(PartFormatError::Corrupt("a reserved field is not 0"));
    }
    // Check that the bytes exist before allocating memory for a count that may be corrupt.
    let mut entries = ByteReader(reader.take(count.saturating_mul(ENTRY_BYTES)).ok_or_else(truncated)?);
    let mut ids = ByteReader(reader.take(id_bytes).ok_or_else(truncated)?);
    let end = PREFIX_BYTES + count * ENTRY_BYTES + id_bytes;
    let padding = reader.take(end.next_multiple_of(ALIGNMENT) - end).ok_or_else(truncated)?;
    let mut items = Vec::with_capacity(count);
    for _ in 0..count {
        let slot = entries.u16().ok_or_else(truncated)?;
        let len = entries.u16().ok_or_else(truncated)?;
        let positives = entries.u32().ok_or_else(truncated)?;
        let id = ids.take(usize::from(len)).and_then(|id| std::str::from_utf8(id).ok());
        items.push(PartItem {
            slot,
            id: id.ok_or(PartFormatError::Corrupt("an item id is not valid UTF-8"))?.into(),
            positives,
        });
    }
    if !ids.0.is_empty() || padding.iter().any(|byte| *byte != 0) {
        return Err(PartFormatError::Corrupt("the item table has unused id bytes or non-zero padding"));
    }
    check(slots, &items)?;
    Ok(PartItemTable { width, slots, items })
}

fn check(slots: (u16, u16), items: &[PartItem]) -> Result<(), PartFormatError> {
    if slots.0 > slots.1 || slots.1 > SLOTS {
        return Err(PartFormatError::Corrupt("its slot range is invalid"));
    }
    if items.windows(2).any(|pair| (pair[0].slot, &pair[0].id) >= (pair[1].slot, &pair[1].id)) {
        return Err(PartFormatError::Corrupt("its items are not sorted by slot and id"));
    }
    let in_range =
        |item: &PartItem| (slots.0..slots.1).contains(&item.slot) && (1..=MAX_ID_BYTES).contains(&item.id.len());
    if !items.iter().all(in_range) {
        return Err(PartFormatError::Corrupt("an item's slot or id is out of range"));
    }
    Ok(())
}
