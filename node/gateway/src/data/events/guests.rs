//! Gives an event whose user id stands for no single person to a guest.

use super::EventInput;
use super::convert::{DEFAULT_EVENT_TYPE, EventConverter};
use crate::data::warnings::{EventWarning, MAX_WARNINGS};
use docent_types::Result;
use docent_types::event::validate_name;
use docent_types::experiment::ORDER_ID_KEY;
use docent_types::guest::is_placeholder_id;
use docent_types::id::user_or_visitor;

impl EventConverter<'_> {
    /// Replaces such an id by the guest of the event's order or session. An event without either gets a guest of its
    /// own, who is named after the event so that a retry is still a duplicate.
    pub(super) fn assign_guest(&mut self, input: &mut EventInput) -> Result<()> {
        let is_placeholder = if input.user_id.is_empty() {
            input.session_id.as_deref().is_some_and(is_placeholder_id)
        } else {
            is_placeholder_id(&input.user_id)
        };
        if self.is_from_export || !(is_placeholder || self.schema.guest_ids.contains(&input.user_id)) {
            return Ok(());
        }
        if is_placeholder {
            let event_type = input.event_type.as_deref().unwrap_or(DEFAULT_EVENT_TYPE);
            validate_name("type", event_type)?;
            *self.placeholder_counts.entry(event_type.to_owned()).or_default() += 1;
        }
        let names = [input.session_id.as_ref(), input.context.get(ORDER_ID_KEY), input.event_id.as_ref()];
        let name = names.into_iter().flatten().find(|name| !name.is_empty() && !is_placeholder_id(name));
        let name = name.cloned().unwrap_or_else(|| self.id_generator.next_id());
        input.user_id = user_or_visitor(None, Some(&name))?.unwrap_or_default();
        Ok(())
    }

    pub(super) fn add_placeholder_warnings(&self, warnings: &mut Vec<EventWarning>) {
        for (event_type, &event_count) in self.placeholder_counts.iter().take(MAX_WARNINGS - warnings.len()) {
            let message = format!(
                "events of type {event_type:?} have a placeholder such as \"undefined\" as their user, and count as \
                 guests'; send the visitor's id or a session_id instead"
            );
            warnings.push(EventWarning { event_type: event_type.clone(), event_count, message });
        }
    }
}
