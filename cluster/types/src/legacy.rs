//! The layouts of earlier formats, and their conversion to today's types.
//!
//! A cluster writes format 35 until its upgrade is finalized, and its data and backups stay readable after that.
//!
//! | module | contents |
//! |---|---|
//! | [`reserved_keys`] | the entries of a context that stand for an event's origin and order line |
//! | `flat_events` | events without those fields, as they are stored and sent |
//! | `packed_items` | the impressions of a list as text |
//! | `appends` | the commands that store such events |
//! | `order_lines` | an order as loose lines |
//! | `limits` | the lower limits of items, users, event ids and filters |
//! | [`mixed_results`] | results that do not keep currencies apart |
//! | `oldest_data` | the refusal of data that is too old to be read |

mod appends;
mod flat_events;
mod limits;
pub mod mixed_results;
mod oldest_data;
mod order_lines;
mod packed_items;
pub mod reserved_keys;

pub use appends::{
    REPLACEMENT_RULES_KEY, SHARED_APPEND_RECEIVED_MS, SOURCE_APPEND_RECEIVED_MS, append_command, take_comparison,
};
pub use flat_events::{FlatRecord, decode_record, encode_record, is_flat_record, write_digest_content};
pub use oldest_data::{MIN_DATA_FORMAT, check_data_format};
pub use order_lines::order_events;
