//! JSON of the interface's messages: one form for `--output json`, exported lines and imported lines.
//!
//! | module | owns |
//! |---|---|
//! | [`write`] | events, items, profiles and responses to JSON |

pub mod write;
