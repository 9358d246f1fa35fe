//! Turns a shard's pages of events into those that a client gets.
//!
//! Decrypting ids is the largest cost of an export, so each user and each of their sessions is decrypted once.

use crate::local_times::apply_time_zone;
use docent_gateway::data::export::{PageStream, unexpected_page_error};
use docent_gateway::identity::pseudonyms::IdTranslator;
use docent_ingest::row::ImportRecord;
use docent_placement::impressions::for_each_event_by_id;
use docent_proto::event_page::append_event;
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
use futures::{StreamExt, TryStreamExt};
use std::collections::HashMap;
use std::sync::Arc;

/// The approximate memory of a client's page. A block can be much smaller than its events.
const PAGE_BYTES: usize = 1 << 20;

/// The number of one user's sessions that are remembered.
const MAX_SESSIONS: usize = 4_096;

/// A client's page of events, while it is being filled.
pub(super) trait ClientPage: Default + Send + 'static {
    fn add(&mut self, event: &v1::Event);
}

impl ClientPage for Vec<v1::Event> {
    fn add(&mut self, event: &v1::Event) {
        self.push(event.clone());
    }
}

/// The encoding of a [`v1::EventPage`].
#[derive(Default)]
pub(super) struct EncodedPage(pub(super) Vec<u8>);

impl ClientPage for EncodedPage {
    fn add(&mut self, event: &v1::Event) {
        append_event(&mut self.0, event);
    }
}

/// Presents the events of one export, which come user by user.
pub(super) struct EventPresenter {
    ids: IdTranslator,
    schema: Arc<Schema>,
    /// The current user.
    stored_user_id: Option<UserId>,
    /// The presented ids of this user's sessions, by their stored ids.
    sessions: HashMap<String, String, foldhash::fast::RandomState>,
    /// The latest event. Its memory serves the next one.
    presented: v1::Event,
}

impl EventPresenter {
    pub(super) fn new(ids: IdTranslator, schema: Arc<Schema>) -> EventPresenter {
        let sessions = HashMap::default();
        EventPresenter { ids, schema, stored_user_id: None, sessions, presented: v1::Event::default() }
    }

    /// Returns at least one page for each of the shards' pages. It may be empty, so that a client that waits for rare
    /// events does not time out.
    pub(super) fn present_pages<P: ClientPage>(mut self, pages: PageStream<ExportPage>) -> PageStream<P> {
        let presented = pages.map(move |page| self.present_page(page?));
        presented.map_ok(|pages| futures::stream::iter(pages).map(Ok)).try_flatten().boxed()
    }

    fn present_page<P: ClientPage>(&mut self, page: ExportPage) -> Result<Vec<P>> {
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
            self.presented.user_id = self.ids.present(IdKind::User, user_id.as_str())?;
            self.stored_user_id = Some(user_id.clone());
            self.sessions.clear();
        }
        Ok(())
    }

    /// Presents a single event of the current user.
    fn present(&mut self, event: &EventRecord<'_>) -> Result<&v1::Event> {
        let mut local = event.order().and_then(|line| line.marks.offset_minutes).map(|_| event.clone());
        if let Some(local) = &mut local {
            apply_time_zone(&mut local.timestamp_ms, &mut local.kind, &self.schema);
        }
        let event = local.as_ref().unwrap_or(event);
        self.present_session(event.session_id)?;

        // Naming every field makes a new one fail to compile, where it would keep the value of the previous event.
        let v1::Event {
            event_id,
            user_id: _,
            item_id,
            r#type,
            value,
            timestamp_ms,
            session_id: _,
            recommendation_id,
            position,
            context,
            import,
        } = &mut self.presented;
        *event_id = self.ids.present_event_text(event.event_id)?;
        event.item_id.clone_into(item_id);
        event.event_type.clone_into(r#type);
        *value = event.value;
        *timestamp_ms = Some(event.timestamp_ms);
        event.recommendation_id.unwrap_or_default().clone_into(recommendation_id);
        *position = event.position;
        *import = event.import.unwrap_or_default();
        context.clear();
        if !event.context.is_empty() || event.origin != Origin::default() || event.kind != EventKind::Action {
            context.extend(client_context(event).into_iter().map(|(key, value)| (key.to_owned(), value.into_owned())));
        }
        Ok(&self.presented)
    }

    fn present_session(&mut self, stored: Option<&str>) -> Result<()> {
        self.presented.session_id.clear();
        let Some(stored) = stored else { return Ok(()) };
        if let Some(presented) = self.sessions.get(stored) {
            self.presented.session_id.push_str(presented);
            return Ok(());
        }
        if self.sessions.len() == MAX_SESSIONS {
            self.sessions.clear();
        }
        let presented = self.ids.present(IdKind::Session, stored)?;
        self.presented.session_id.push_str(&presented);
        self.sessions.insert(stored.to_owned(), presented);
        Ok(())
    }
}

/// Divides events into pages by their size.
#[derive(Default)]
struct PageBuilder<P> {
    full_pages: Vec<P>,
    page: P,
    page_bytes: usize,
}

impl<P: ClientPage> PageBuilder<P> {
    fn push(&mut self, event: &v1::Event) {
        if self.page_bytes >= PAGE_BYTES {
            self.full_pages.push(std::mem::take(&mut self.page));
            self.page_bytes = 0;
        }
        self.page_bytes += event.size_bytes();
        self.page.add(event);
    }

    fn finish(mut self) -> Vec<P> {
        self.full_pages.push(self.page);
        self.full_pages
    }
}
