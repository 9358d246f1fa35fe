//! Gives the impressions of a list the ids that are derived from their items.

use crate::hash::fingerprint;
use docent_types::Result;
use docent_types::event::EventKind;
use docent_types::event_record::EventRecord;
use docent_types::packed_impressions::stored_id;

/// Like [`EventRecord::for_each_event`], but impressions have their own ids and come in the order of those.
///
/// # Errors
/// The first error of `visit`.
pub fn for_each_event_by_id(
    record: &EventRecord<'_>,
    mut visit: impl FnMut(&EventRecord<'_>) -> Result<()>,
) -> Result<()> {
    let EventKind::Impressions(impressions) = &record.kind else { return visit(record) };
    let mut by_hash = Vec::from_iter(impressions.iter().map(|seen| (fingerprint(seen.item_id), seen)));
    by_hash.sort_by_key(|(hash, _)| *hash);
    by_hash.iter().try_for_each(|(hash, seen)| {
        visit(&EventRecord { event_id: &stored_id(record.event_id, *hash), ..record.with_impression(seen) })
    })
}
