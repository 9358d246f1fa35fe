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

impl Several {
    /// Whether endings say the type of events.
    pub fn has_types(&self) -> bool {
        !self.endings.is_empty()
    }

    /// An event for each item that `event` names.
    pub fn events(&self, event: Event) -> Vec<Result<Event, Reason>> {
        if self.by.is_empty() {
            return vec![self.typed(event)];
        }
        let items: Vec<&str> = event.item_id.split(&self.by).map(str::trim).filter(|item| !item.is_empty()).collect();
        match items.len() {
            0 => return vec![Err(Reason::of("item_id", "the cell names no item"))],
            1..=ITEMS_MAX => {}
            n => return vec![Err(Reason::of("item_id", format!("the cell names {n} items; at most {ITEMS_MAX}")))],
        }
        items.into_iter().map(|item| self.typed(Event { item_id: item.to_owned(), ..event.clone() })).collect()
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
