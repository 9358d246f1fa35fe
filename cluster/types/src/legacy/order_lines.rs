//! The loose lines as which format 35 stores an order.

use crate::error::Result;
use crate::event::Event;
use crate::line_marks::LineMarks;
use crate::order::Order;

/// Returns the events of a reading's lines and refunds, which must be sent to replace. Format 35 removes no line that a
/// whole reading lacks, and has no refund of a whole order, so the lines that the reading keeps lose their share of it.
///
/// # Errors
/// The same as [`Order::to_events`].
pub fn order_events(order: &Order) -> Result<Vec<Event>> {
    let mut events = order.to_events()?;
    let is_for_order = |event: &Event| event.order().is_some_and(|line| line.marks.is_for_order);
    let (lines, refunds) = events.split_at_mut(order.lines.len());
    let mut kept =
        Vec::from_iter(lines.iter_mut().filter(|line| line.order().is_some_and(|line| line.ordered_ms.is_none())));
    for refund in refunds.iter_mut().filter(|refund| is_for_order(refund) && !refund.is_line_removal()) {
        let paid: f32 = kept.iter().filter_map(|line| line.value).sum();
        if paid > 0.0 {
            let kept_share = 1.0 - (refund.value.unwrap_or(paid) / paid).min(1.0);
            kept.iter_mut().for_each(|line| line.value = line.value.map(|value| value * kept_share));
            refund.kind.change_order(|line| line.removal = Some(crate::order_line::Removal::Deleted));
        }
    }
    for event in &mut events {
        event.kind.change_order(|line| line.marks = LineMarks::default());
    }
    Ok(events)
}
