//! Splits cells that hold several items. A suffix on each item may give its event type, as in MIND's `N5-1 N3-0`.

use crate::messages;
use crate::row::RejectReason;
use docent_proto::v1::Event;

/// The maximum number of items in one cell. They are all in memory at once, and no list of impressions is this long.
const MAX_CELL_ITEMS: usize = 10_000;

/// The format of cells that hold several items.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MultiItemFormat {
    /// The separator between items. If empty, a cell is a single item.
    pub separator: String,
    /// `(suffix, event type)` pairs. The suffix is removed from the item id.
    pub item_suffixes: Vec<(String, String)>,
}

/// The events of one cell. They are made one at a time, because each has a copy of the line's other fields.
#[derive(Debug, Default)]
pub struct CellEvents {
    /// The fields that all events of the cell share.
    template: Event,
    items: std::vec::IntoIter<String>,
}

impl CellEvents {
    /// Returns the event of the next item.
    pub fn next(&mut self, format: &MultiItemFormat) -> Option<Result<Event, RejectReason>> {
        let item_id = self.items.next()?;
        let is_last = self.items.len() == 0;
        let template = if is_last { std::mem::take(&mut self.template) } else { self.template.clone() };
        Some(format.apply_type_suffix(Event { item_id, ..template }))
    }
}

impl MultiItemFormat {
    /// Returns true if suffixes determine the event types.
    pub fn has_types(&self) -> bool {
        !self.item_suffixes.is_empty()
    }

    /// Splits an event whose `item_id` holds a whole cell into one event per item.
    pub fn split_event(&self, mut event: Event) -> Result<CellEvents, RejectReason> {
        let cell = std::mem::take(&mut event.item_id);
        let items: Vec<String> = if self.separator.is_empty() {
            vec![cell]
        } else {
            let items = cell.split(&self.separator).map(str::trim).filter(|item| !item.is_empty());
            items.take(MAX_CELL_ITEMS + 1).map(str::to_owned).collect()
        };
        match items.len() {
            0 => Err(RejectReason::for_field("item_id", "the cell contains no item")),
            1..=MAX_CELL_ITEMS => Ok(CellEvents { template: event, items: items.into_iter() }),
            _ => Err(RejectReason::for_field("item_id", format!("the cell contains more than {MAX_CELL_ITEMS} items"))),
        }
    }

    fn apply_type_suffix(&self, mut event: Event) -> Result<Event, RejectReason> {
        if self.item_suffixes.is_empty() {
            return Ok(event);
        }
        let found = self
            .item_suffixes
            .iter()
            .find_map(|(suffix, event_type)| Some((event.item_id.strip_suffix(suffix)?, event_type)));
        let Some((item, event_type)) = found else {
            let suffixes: Vec<&str> = self.item_suffixes.iter().map(|(suffix, _)| suffix.as_str()).collect();
            let message = format!(
                "{:?} has none of the endings {}",
                messages::shorten_quote(&event.item_id),
                suffixes.join(", ")
            );
            return Err(RejectReason::for_field("item_id", message));
        };
        event.item_id = item.to_owned();
        event.r#type = event_type.clone();
        Ok(event)
    }
}
