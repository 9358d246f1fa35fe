//! The layouts of keys, records and encoded events.
//!
//! | module | contents |
//! |---|---|
//! | [`key`] | the layout of keys, which never changes |
//! | [`record`] | the layout of values, which is versioned |
//! | [`event_view`] | events that are read in place from an encoded command |

pub mod event_view;
pub mod key;
pub mod record;
