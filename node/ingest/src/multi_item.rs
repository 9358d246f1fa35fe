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
    /// The items before the last one.
    items: std::vec::IntoIter<String>,
    /// The event of the last item. The others copy its fields.
    last_event: Option<Event>,
}

impl CellEvents {
    /// Returns the event of the next item.
    pub fn next(&mut self, format: &MultiItemFormat) -> Option<Result<Event, RejectReason>> {
        let event = match self.items.next() {
            Some(item_id) => Event { item_id, ..self.last_event.clone()? },
            None => self.last_event.take()?,
        };
        Some(format.apply_type_suffix(event))
    }
}

impl MultiItemFormat {
    /// Returns true if suffixes determine the event types.
    pub fn has_types(&self) -> bool {
        !self.item_suffixes.is_empty()
    }

    /// Returns true if a cell is just the id of one item.
    pub(crate) fn is_plain(&self) -> bool {
        self.separator.is_empty() && !self.has_types()
    }

    /// Splits an event whose `item_id` holds a whole cell into one event per item.
    pub fn split_event(&self, mut event: Event) -> Result<CellEvents, RejectReason> {
        let mut items = Vec::new();
        if !self.separator.is_empty() {
            let ids = event.item_id.split(&self.separator).map(str::trim).filter(|item| !item.is_empty());
            items.extend(ids.take(MAX_CELL_ITEMS + 1).map(str::to_owned));
            if items.len() > MAX_CELL_ITEMS {
                let message = format!("the cell contains more than {MAX_CELL_ITEMS} items");
                return Err(RejectReason::for_field("item_id", message));
            }
            event.item_id =
                items.pop().ok_or_else(|| RejectReason::for_field("item_id", "the cell contains no item"))?;
        }
        Ok(CellEvents { items: items.into_iter(), last_event: Some(event) })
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
