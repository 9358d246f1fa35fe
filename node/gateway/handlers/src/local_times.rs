//! Shows the local times of orders in the zone that the collection has now, which may have been named since.

use docent_types::event::EventKind;
use docent_types::line_marks::zone_offset_minutes;
use docent_types::schema::Schema;
use docent_types::schema::orders::find_time_zone;

/// Corrects the times of an event together with its offset, so that it can be imported again.
pub(crate) fn apply_time_zone<Text>(timestamp_ms: &mut i64, kind: &mut EventKind<Text>, schema: &Schema) {
    if let EventKind::Order(line) = kind
        && let Some(offset) = &mut line.marks.offset_minutes
        && let Some(Ok(zone)) = schema.time_zone().map(find_time_zone)
    {
        let wall_ms = line.ordered_ms.unwrap_or(*timestamp_ms).saturating_add(i64::from(*offset) * 60_000);
        let corrected = zone_offset_minutes(&zone, wall_ms);
        let shift_ms = (i64::from(*offset) - i64::from(corrected)) * 60_000;
        for time_ms in line.ordered_ms.iter_mut().chain([timestamp_ms]) {
            *time_ms = time_ms.saturating_add(shift_ms).max(0);
        }
        *offset = corrected;
    }
}
