//! Turns the inputs of a batch into validated, typed events whose ids are pseudonyms.

use super::EventInput;
use crate::gateway::Gateway;
use crate::id_generator::IdGenerator;
use crate::identity::pseudonyms::IdTranslator;
use crate::routing::metadata_view::MetadataView;
use docent_proto::convert::absent_if_empty;
use docent_types::api_key::BrowserScope;
use docent_types::event::{Event, EventKind};
use docent_types::event_source::{BrowserMark, Origin};
use docent_types::experiment::ORDER_ID_KEY;
use docent_types::id::user_or_visitor;
use docent_types::legacy::reserved_keys::{LATER_IMPORTS_KEY, ORDER_SESSION_KEY, VISITOR_KEY};
use docent_types::pseudonym::parse_exported;
use docent_types::schema::Schema;
use docent_types::{ItemId, Result, UserId};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The type of an event that has none.
pub(super) const DEFAULT_EVENT_TYPE: &str = "view";
/// The keys of a client's context that do not become part of the event.
pub(super) const DROPPED_KEYS: [&str; 3] = [LATER_IMPORTS_KEY, ORDER_SESSION_KEY, VISITOR_KEY];
/// The most types of a batch whose texts are shared. They are searched one by one.
const MAX_SHARED_TYPES: usize = 8;

/// Converts the inputs of one batch.
///
/// Neighbours in a batch often have the same user, type, session or order. They then share the text, which saves an
/// encryption, an allocation, and a cache miss in each later pass over the batch.
pub(super) struct EventConverter<'a> {
    view: &'a MetadataView,
    pub(super) ids: IdTranslator,
    pub(super) id_generator: &'a IdGenerator,
    /// The limits of the caller, if that is a browser.
    pub(super) browser_scope: Option<&'a BrowserScope>,
    pub(super) schema: Arc<Schema>,
    /// This node's clock.
    pub(super) now_ms: i64,
    previous_user: LastConversion<UserId>,
    previous_session: LastConversion<Arc<str>>,
    previous_order: LastConversion<Arc<str>>,
    shared_types: [Option<Arc<str>>; MAX_SHARED_TYPES],
    /// Whether ids that stand for guests are kept, because an export must arrive as it was stored.
    pub(super) is_from_export: bool,
    /// The number of events of each type whose user was a placeholder.
    pub(super) placeholder_counts: BTreeMap<String, u64>,
}

/// The latest text that was converted, with the result.
struct LastConversion<T>(Option<(String, T)>);

impl<T: Clone> LastConversion<T> {
    /// Returns the previous result if `text` is the previous text, and otherwise calls `convert`.
    fn get_or_convert(
        &mut self,
        text: impl AsRef<str> + Into<String>,
        convert: impl FnOnce(&str) -> Result<T>,
    ) -> Result<T> {
        if let Some((previous_text, converted)) = &self.0
            && previous_text == text.as_ref()
        {
            return Ok(converted.clone());
        }
        let converted = convert(text.as_ref())?;
        self.0 = Some((text.into(), converted.clone()));
        Ok(converted)
    }
}

impl<'a> EventConverter<'a> {
    pub(super) fn new(gateway: &'a Gateway, view: &'a MetadataView, now_ms: i64) -> EventConverter<'a> {
        EventConverter {
            view,
            ids: gateway.id_translator(),
            id_generator: gateway.id_generator(),
            browser_scope: gateway.principal().browser_key().map(|key| &key.scope),
            schema: gateway.current_schema(),
            now_ms,
            previous_user: LastConversion(None),
            previous_session: LastConversion(None),
            previous_order: LastConversion(None),
            shared_types: Default::default(),
            is_from_export: false,
            placeholder_counts: BTreeMap::new(),
        }
    }

    /// Returns the session of an event that names only its order. Imports and the collector store an order as a
    /// session, so a refund finds its purchase whichever way each has arrived. Exported events stay as they were.
    fn order_as_session(&mut self, input: &EventInput) -> Option<Arc<str>> {
        let order_id = input.context.get(ORDER_ID_KEY)?;
        let is_exported = input.event_id.iter().chain([order_id]).any(|id| parse_exported(id).is_some());
        if input.session_id.is_some() || is_exported {
            return None;
        }
        self.pseudonymize_order_id(order_id)
    }

    fn pseudonymize_order_id(&mut self, order_id: &str) -> Option<Arc<str>> {
        self.previous_order.get_or_convert(order_id, |named| self.ids.pseudonymize_session_id(named)).ok()
    }

    fn share_type(&mut self, name: &str) -> Arc<str> {
        let place = self.shared_types.iter_mut().find(|shared| shared.as_deref().is_none_or(|shared| shared == name));
        match place {
            Some(shared) => shared.get_or_insert_with(|| name.into()).clone(),
            None => name.into(),
        }
    }

    /// Fills in the defaults, replaces the ids, validates the event and records who reported it.
    pub(super) fn convert(&mut self, mut input: EventInput) -> Result<Event> {
        self.assign_guest(&mut input)?;
        let order_session_id = self.order_as_session(&input);
        let event_id =
            self.ids.pseudonymize_event_id(&input.event_id.unwrap_or_else(|| self.id_generator.next_id()))?;
        let named_user = match absent_if_empty(input.user_id) {
            None => user_or_visitor(None, input.session_id.as_deref())?,
            named => named,
        };
        let user_id =
            self.previous_user.get_or_convert(named_user.unwrap_or_default(), |named| self.ids.identify_user(named))?;
        let session_id = input
            .session_id
            .map(|named| self.previous_session.get_or_convert(named, |named| self.ids.pseudonymize_session_id(named)))
            .transpose()?;
        let timestamp_ms = input.timestamp_ms.unwrap_or(self.now_ms);
        let mut event = Event {
            event_id,
            user_id,
            item_id: ItemId::new(input.item_id)?,
            event_type: self.share_type(input.event_type.as_deref().unwrap_or(DEFAULT_EVENT_TYPE)),
            value: input.value,
            timestamp_ms,
            session_id: session_id.or(order_session_id),
            recommendation_id: input.recommendation_id.filter(|id| !self.view.has_foreign_mark(id)).map(Into::into),
            position: input.position,
            context: input.context,
            import: input.import,
            // A time that was limited to the present differs in a retry, just as one that was left out.
            origin: Origin { is_dated_on_arrival: timestamp_ms == self.now_ms, ..Origin::default() },
            kind: EventKind::Action,
        };
        for key in DROPPED_KEYS {
            event.context.remove(key);
        }
        event.validate(self.now_ms)?;
        event.read_reserved_keys();
        if self.browser_scope.is_some() || event.is_relayed_from_browser() {
            event.set_browser_mark(self.browser_mark(&event));
        }
        self.rename_unless_packable(&mut event)?;
        // The event's own session may be a visit, and a shard cannot compare a plain order id with a pseudonym.
        if let Some(order_id) = event.context.get(ORDER_ID_KEY)
            && let Some(session_id) = self.pseudonymize_order_id(order_id)
        {
            event.kind.change_order(|line| line.order_session = Some(session_id.to_string()));
        }
        Ok(event)
    }

    fn browser_mark(&self, event: &Event) -> BrowserMark {
        let signer = self.view.list_signer(&event.user_id);
        let is_dislike = self.schema.signal(&event.event_type, event.value) < 0.0;
        let is_listed = event.recommendation_id.as_ref().is_some_and(|id| signer.has_listed(id, &event.item_id));
        // A backend or an import may pass an event on much later, and answers for its time.
        let arrival_ms = if self.browser_scope.is_some() { self.now_ms } else { event.timestamp_ms };
        BrowserMark::new(is_dislike, is_listed, arrival_ms, event.timestamp_ms)
    }
}
