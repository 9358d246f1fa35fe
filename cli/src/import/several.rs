//! Cells with several items, each perhaps with an ending that says what became of it: `N5-1 N3-0`.

use crate::import::row::Reason;
use crate::import::time;
use docent_proto::v1::Event;

/// Items of one cell, which are held at once: an answer has fewer.
const ITEMS_MAX: usize = 10_000;

/// The format of cells that hold several items.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Several {
    /// Between items; empty: a cell is one item.
    pub by: String,
    /// Endings of items that are no part of their ids, each with the type of its events.
    pub endings: Vec<(String, String)>,
}

/// The events of one cell. They are made one at a time, because each has a copy of the line's other fields.
#[derive(Debug, Default)]
pub struct CellEvents {
    template: Event,
    items: std::vec::IntoIter<String>,
}

impl CellEvents {
    /// Returns the event of the next item.
    pub fn next(&mut self, format: &Several) -> Option<Result<Event, Reason>> {
        let item_id = self.items.next()?;
        let is_last = self.items.len() == 0;
        let template = if is_last { std::mem::take(&mut self.template) } else { self.template.clone() };
        Some(format.typed(Event { item_id, ..template }))
    }
}

impl Several {
    /// Whether endings say the type of events.
    pub fn has_types(&self) -> bool {
        !self.endings.is_empty()
    }

    /// An event for each item that `event` names.
    pub fn events(&self, mut event: Event) -> Result<CellEvents, Reason> {
        let cell = std::mem::take(&mut event.item_id);
        let items: Vec<String> = if self.by.is_empty() {
            vec![cell]
        } else {
            let items = cell.split(&self.by).map(str::trim).filter(|item| !item.is_empty());
            items.take(ITEMS_MAX + 1).map(str::to_owned).collect()
        };
        match items.len() {
            0 => Err(Reason::of("item_id", "the cell names no item")),
            1..=ITEMS_MAX => Ok(CellEvents { template: event, items: items.into_iter() }),
            _ => Err(Reason::of("item_id", format!("the cell names more than {ITEMS_MAX} items"))),
        }
    }

    fn typed(&self, mut event: Event) -> Result<Event, Reason> {
        if self.endings.is_empty() {
            return Ok(event);
        }
        let found = self.endings.iter().find_map(|(ending, kind)| Some((event.item_id.strip_suffix(ending)?, kind)));
        let Some((item, kind)) = found else {
            let endings: Vec<&str> = self.endings.iter().map(|(ending, _)| ending.as_str()).collect();
            let message = format!("{:?} has none of the endings {}", time::clip(&event.item_id), endings.join(", "));
            return Err(Reason::of("item_id", message));
        };
        (event.item_id, event.r#type) = (item.to_owned(), kind.clone());
        Ok(event)
    }
}
