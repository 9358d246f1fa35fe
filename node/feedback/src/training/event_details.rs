//! Reduces an event's type, session and context to eight bytes, so that training can keep them for every event.

use crate::context_features;
use docent_types::context::{EncodedContext, EventDetails};
use docent_types::event_record::EventRecord;
use docent_types::experiment::ORDER_ID_KEY;
use docent_types::schema::Schema;
use std::collections::BTreeMap;

/// The number of a user's latest contexts among which an equal one is looked for.
const MAX_COMPARED_CONTEXTS: usize = 16;

/// Numbers the sessions and contexts of one user at a time, in the order in which they are first seen.
#[derive(Default)]
pub(crate) struct EventDetailsEncoder {
    contexts: Vec<EncodedContext>,
    sessions: BTreeMap<String, u16>,
    /// The first order that was seen in each session.
    orders_by_session: BTreeMap<String, String>,
    previous_session_id: String,
    /// The number of the previous event's session, which is 0 at the start of a user.
    previous_session_number: u16,
    /// The event types seen so far with their indexes. There are few, and walking the schema's map is slow.
    event_types: Vec<(String, u8)>,
    /// The context of the previous event as it was sent and as it was encoded. Most events repeat it, and comparing it
    /// is much faster than hashing it.
    previous_pairs: Vec<(String, String)>,
    previous_context: EncodedContext,
}

impl EventDetailsEncoder {
    /// Encodes an event of the current user. The caller decides whether it is recommended.
    pub(crate) fn encode(&mut self, event: &EventRecord<'_>, schema: &Schema) -> EventDetails {
        EventDetails {
            context_number: self.context_number(event),
            event_type: self.event_type_index(event.event_type, schema),
            is_recommended: false,
            session: self.session_or_order(event, schema).map_or(0, |id| self.session_number(id)),
        }
    }

    /// Returns the contexts of the current user, and starts the next user.
    pub(crate) fn finish_user(&mut self) -> Vec<EncodedContext> {
        self.sessions.clear();
        self.orders_by_session.clear();
        self.previous_session_number = 0;
        #[expect(clippy::drain_collect, reason = "it allocates no more than this user needs, and keeps the buffer")]
        self.contexts.drain(..).collect()
    }

    fn event_type_index(&mut self, name: &str, schema: &Schema) -> u8 {
        if let Some((_, index)) = self.event_types.iter().find(|(known, _)| known == name) {
            return *index;
        }
        let index = schema.types.keys().position(|declared| declared == name).unwrap_or_default() as u8;
        self.event_types.push((name.to_owned(), index));
        index
    }

    /// Items count as bought together if they share a session, so each further order of a session is one by itself.
    fn session_or_order<'e>(&mut self, event: &'e EventRecord<'_>, schema: &Schema) -> Option<&'e str> {
        let order_id = event.context_value(ORDER_ID_KEY).filter(|_| schema.is_purchase(event.event_type));
        let Some((session_id, order_id)) = event.session_id.zip(order_id) else { return event.session_id.or(order_id) };
        let first_order = self.orders_by_session.entry(session_id.to_owned()).or_insert_with(|| order_id.to_owned());
        Some(if first_order == order_id { session_id } else { order_id })
    }

    fn session_number(&mut self, id: &str) -> u16 {
        if self.previous_session_number == 0 || self.previous_session_id != id {
            self.previous_session_number = self.find_or_add_session(id);
            id.clone_into(&mut self.previous_session_id);
        }
        self.previous_session_number
    }

    fn find_or_add_session(&mut self, id: &str) -> u16 {
        if let Some(number) = self.sessions.get(id) {
            return *number;
        }
        let Ok(number) = u16::try_from(self.sessions.len() + 1) else { return u16::MAX };
        self.sessions.insert(id.to_owned(), number);
        number
    }

    fn context_number(&mut self, event: &EventRecord<'_>) -> u32 {
        let previous_pairs = self.previous_pairs.iter().map(|(key, value)| (key.as_str(), value.as_str()));
        if !previous_pairs.eq(event.context.iter().copied()) {
            self.previous_pairs =
                event.context.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
            self.previous_context = context_features::encode_context(event.context.iter().copied());
        }
        self.previous_context.position = event.position;
        let context = &self.previous_context;
        if *context == EncodedContext::default() {
            return 0;
        }

        match self.contexts.iter().rev().take(MAX_COMPARED_CONTEXTS).position(|other| other == context) {
            Some(distance) => (self.contexts.len() - distance) as u32,
            None => {
                self.contexts.push(context.clone());
                self.contexts.len() as u32
            }
        }
    }
}
