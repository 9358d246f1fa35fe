//! Tells a shard which differences make an event replace the stored one with its id.

use super::{EventIngester, IngestMode, IngestParams};
use docent_types::context::UNDATED_KEY;
use docent_types::event::Event;
use docent_types::experiment::ORDER_ID_KEY;
use docent_types::order_line::{COMPARE_TIMES, ORDER_SOURCES_FORMAT, REPLACEMENT_RULES_KEY};
use docent_types::packed_impressions::packed_record_id;

impl EventIngester<'_> {
    /// Returns true if [`Self::add_replacement_rules`] would change the event.
    pub(super) fn lacks_replacement_rules(self, event: &Event, params: IngestParams) -> bool {
        params.mode == IngestMode::Replace
            && !event.context.contains_key(REPLACEMENT_RULES_KEY)
            && !event.has_browser_mark()
            && packed_record_id(event.event_id.as_str()).is_none()
            && self.gateway.newest_metadata().format() >= ORDER_SOURCES_FORMAT
    }

    /// Adds [`REPLACEMENT_RULES_KEY`] to an event that may replace another, once all replicas understand it.
    pub(super) fn add_replacement_rules(self, event: &mut Event, params: IngestParams) {
        if !self.lacks_replacement_rules(event, params) {
            return;
        }
        let has_own_time = event.timestamp_ms != params.received_ms && !event.context.contains_key(UNDATED_KEY);
        // A reloaded confirmation page reports its order again, with a later time.
        let rules = if has_own_time && !event.context.contains_key(ORDER_ID_KEY) { COMPARE_TIMES } else { "" };
        event.context.insert(REPLACEMENT_RULES_KEY.to_owned(), rules.to_owned());
    }
}
