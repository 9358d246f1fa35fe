//! The layouts of keys and records.
//!
//! | module | contents |
//! |---|---|
//! | [`key`] | the layout of keys, which never changes |
//! | [`record`] | the layout of values, which is versioned |

pub mod key;
pub mod record;
