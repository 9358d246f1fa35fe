//! Turns a shard's pages of events into those that a client gets.
//!
//! Decrypting ids is the largest cost of an export, so each user and each of their sessions is decrypted once.

use crate::local_times::apply_time_zone;
use docent_gateway::data::export::unexpected_page_error;
use docent_gateway::identity::pseudonyms::IdTranslator;
use docent_ingest::row::ImportRecord;
use docent_placement::impressions::for_each_event_by_id;
use docent_proto::internal::shard::ExportPage;
use docent_proto::v1;
use docent_security::pseudonym::IdKind;
use docent_types::event::EventKind;
use docent_types::event_block::EventBlock;
use docent_types::event_record::EventRecord;
use docent_types::event_source::Origin;
use docent_types::legacy::reserved_keys::client_context;
use docent_types::schema::Schema;
use docent_types::{Result, UserId};
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

/// The approximate memory of a client's page. A block can be much smaller than its events.
const PAGE_BYTES: usize = 1 << 20;

/// The number of one user's sessions that are remembered.
const MAX_SESSIONS: usize = 4_096;

/// Presents the events of one export, which come user by user.
pub(super) struct EventPresenter {
    ids: IdTranslator,
    schema: Arc<Schema>,
    /// The current user.
    stored_user_id: Option<UserId>,
    presented_user_id: String,
    /// The presented ids of this user's sessions, by their stored ids.
    sessions: HashMap<String, String>,
}

impl EventPresenter {
    pub(super) fn new(ids: IdTranslator, schema: Arc<Schema>) -> EventPresenter {
        EventPresenter { ids, schema, stored_user_id: None, presented_user_id: String::new(), sessions: HashMap::new() }
    }

    /// Returns at least one page, which may be empty, so that a client that waits for rare events does not time out.
    pub(super) fn present_page(&mut self, page: ExportPage) -> Result<Vec<Vec<v1::Event>>> {
        let mut pages = PageBuilder::default();
        match page {
            ExportPage::Events(events) => {
                for event in events {
                    self.start_user(&event.user_id)?;
                    pages.push(self.present(&EventRecord::from(&event))?);
                }
            }
            ExportPage::EventBlocks(blocks) => {
                for (user_id, bytes) in blocks {
                    self.start_user(&user_id)?;
                    let block = EventBlock::decode(&bytes.0)?;
                    for record in block.events() {
                        for_each_event_by_id(&record?, |single| {
                            pages.push(self.present(single)?);
                            Ok(())
                        })?;
                    }
                }
            }
            _ => return Err(unexpected_page_error()),
        }
        Ok(pages.finish())
    }

    fn start_user(&mut self, user_id: &UserId) -> Result<()> {
        if self.stored_user_id.as_ref() != Some(user_id) {
            self.presented_user_id = self.ids.present(IdKind::User, user_id.as_str())?;
            self.stored_user_id = Some(user_id.clone());
            self.sessions.clear();
        }
        Ok(())
    }

    /// Presents a single event of the current user.
    fn present(&mut self, event: &EventRecord<'_>) -> Result<v1::Event> {
        let mut local = event.order().and_then(|line| line.marks.offset_minutes).map(|_| event.clone());
        if let Some(local) = &mut local {
            apply_time_zone(&mut local.timestamp_ms, &mut local.kind, &self.schema);
        }
        let event = local.as_ref().unwrap_or(event);
        let mut context = BTreeMap::new();
        if !event.context.is_empty() || event.origin != Origin::default() || event.kind != EventKind::Action {
            context.extend(client_context(event).into_iter().map(|(key, value)| (key.to_owned(), value.into_owned())));
        }
        Ok(v1::Event {
            event_id: self.ids.present_event_text(event.event_id)?,
            user_id: self.presented_user_id.clone(),
            item_id: event.item_id.to_owned(),
            r#type: event.event_type.to_owned(),
            value: event.value,
            timestamp_ms: Some(event.timestamp_ms),
            session_id: event.session_id.map(|stored| self.present_session(stored)).transpose()?.unwrap_or_default(),
            recommendation_id: event.recommendation_id.unwrap_or_default().to_owned(),
            position: event.position,
            context,
            import: event.import.unwrap_or_default(),
        })
    }

    fn present_session(&mut self, stored: &str) -> Result<String> {
        if let Some(presented) = self.sessions.get(stored) {
            return Ok(presented.clone());
        }
        if self.sessions.len() == MAX_SESSIONS {
            self.sessions.clear();
        }
        let presented = self.ids.present(IdKind::Session, stored)?;
        self.sessions.insert(stored.to_owned(), presented.clone());
        Ok(presented)
    }
}

/// Divides events into pages by their size.
#[derive(Default)]
struct PageBuilder {
    full_pages: Vec<Vec<v1::Event>>,
    page: Vec<v1::Event>,
    page_bytes: usize,
}

impl PageBuilder {
    fn push(&mut self, event: v1::Event) {
        if self.page_bytes >= PAGE_BYTES {
            self.full_pages.push(std::mem::take(&mut self.page));
            self.page_bytes = 0;
        }
        self.page_bytes += event.size_bytes();
        self.page.push(event);
    }

    fn finish(mut self) -> Vec<Vec<v1::Event>> {
        self.full_pages.push(self.page);
        self.full_pages
    }
}
