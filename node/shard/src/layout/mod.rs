//! The layouts of keys, records and encoded events.
//!
//! | module | contents |
//! |---|---|
//! | [`key`] | the layout of keys, which never changes |
//! | [`record`] | the layout of values, which is versioned |
//! | `packed_record` | the event records that hold all impressions of a list |
//! | [`event_view`] | events that are read in place from an encoded command |

pub mod event_view;
pub mod key;
mod packed_record;
pub mod record;
