//! The entries of an event's context that make it the state of an order line (decision 0153).

use crate::event::Event;

/// The type of an event that undoes an order line. It is never feedback, whatever the schema declares.
pub const CANCELLATION_TYPE: &str = "cancel";
/// The type under which imports store a returned or refunded line.
pub const RETURN_TYPE: &str = "return";

/// An event with this key that is sent with `replace` replaces all of the stored one. The value is the time of the
/// line's last change in milliseconds since 1970, or empty if that is unknown.
pub const REVISION_KEY: &str = "docent.revision";
/// A state with this key deletes the stored event, and is not stored itself.
pub const REMOVED_KEY: &str = "docent.removed";
/// The value of [`REMOVED_KEY`] if the line lives on under another user.
pub const MOVED_TO_OTHER_USER: &str = "moved";
/// The time of a cancelled or returned line's order in milliseconds since 1970, or 0 if that is unknown.
pub const ORDERED_MS_KEY: &str = "docent.ordered_ms";
/// The product as the line names it, if the catalog's item has another id.
pub const PRODUCT_KEY: &str = "docent.product";
/// The keys that a stored event can have. They say nothing about the user's situation.
pub const STORED_KEYS: [&str; 3] = [REVISION_KEY, ORDERED_MS_KEY, PRODUCT_KEY];

/// The start of the derived id of a line. Such an id is unique among all users, so a merge does not change it.
pub const LINE_ID_PREFIX: &str = "ol~";

impl Event {
    /// Returns true if the event is the state of an order line.
    pub fn is_line_state(&self) -> bool {
        self.context.contains_key(REVISION_KEY)
    }

    /// Returns true if the event says that its order line is gone.
    pub fn is_line_removal(&self) -> bool {
        self.is_line_state() && self.context.contains_key(REMOVED_KEY)
    }
}
