//! Exports stored data as streams of pages, reading the shards one after the other from their leaders.
//!
//! An error ends the stream, so a client can never mistake a partial export for a complete one.

use crate::data::recommendation_store::store_disabled_error;
use crate::data::snapshot::UserSnapshot;
use crate::gateway::Gateway;
use docent_api::operations::Operation;
use docent_proto::internal::shard::{ExportKind, ExportPage, SnapshotStep};
use docent_runtime::Deadline;
use docent_security::pseudonym::IdKind;
use docent_types::event::Event;
use docent_types::item::ItemState;
use docent_types::merge::ErasureMark;
use docent_types::query::{Degradation, ItemSource, QuerySubject, RecommendRequest, RecommendResponse};
use docent_types::recommendation_store::RecommendationWithEvents;
use docent_types::rules::BusinessRules;
use docent_types::user::User;
use docent_types::{Error, ErrorKind, ItemId, Keyspace, Result, ShardId, UserId, codec};
use futures::future::BoxFuture;
use futures::stream::{BoxStream, TryChunksError};
use futures::{FutureExt, StreamExt, TryStreamExt};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::OwnedSemaphorePermit;

/// A stream of pages.
pub type PageStream<T> = BoxStream<'static, Result<T>>;

/// The state of the user shards that an export reads. Item shards are always read as they are now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ExportReadPoint {
    /// Each shard as it is when the export reaches it. A visitor who is merged meanwhile may be missed or seen twice.
    Latest,
    /// A snapshot that the export takes for itself.
    OwnSnapshot,
    /// A snapshot that the caller has taken, so that several exports are consistent with each other.
    Snapshot(UserSnapshot),
}

/// A page of user or item vectors from one model version.
#[derive(Clone, Debug, PartialEq)]
pub struct VectorPage {
    pub version: u64,
    /// Ids with their vectors, which all have the same dimension.
    pub vectors: Vec<(String, Vec<f32>)>,
}

/// A page of users with their top recommendations.
#[derive(Clone, Debug, PartialEq)]
pub struct RecommendationPage {
    /// The model version that ranked the items.
    pub version: u64,
    /// Each user's items, best first.
    pub users: Vec<(UserId, Vec<ItemId>)>,
    /// The first few distinct warnings about the lists, including those of users who were skipped.
    pub warnings: Vec<String>,
}

/// Stored recommendations of one user, newest first. They may continue on the next page.
#[derive(Clone, Debug, PartialEq)]
pub struct StoredRecommendationPage {
    pub user_id: UserId,
    /// At least one recommendation.
    pub recommendations: Vec<RecommendationWithEvents>,
}

/// One user's list in an export of recommendations.
struct ExportedList {
    user_id: UserId,
    /// True if any item came from the model.
    is_personalized: bool,
    item_ids: Vec<ItemId>,
    warnings: Vec<String>,
}

impl RecommendationPage {
    fn from_lists(version: u64, lists: Vec<ExportedList>) -> RecommendationPage {
        let mut page = RecommendationPage { version, users: Vec::new(), warnings: Vec::new() };
        for list in lists {
            for warning in list.warnings {
                if page.warnings.len() < MAX_WARNINGS_PER_PAGE && !page.warnings.contains(&warning) {
                    page.warnings.push(warning);
                }
            }
            if list.is_personalized {
                page.users.push((list.user_id, list.item_ids));
            }
        }
        page
    }
}

/// The maximum number of warnings in one page of recommendations.
const MAX_WARNINGS_PER_PAGE: usize = 10;
/// Number of users in one page of recommendations.
const USERS_PER_PAGE: usize = 256;
/// Deadline for one user's recommendations in an export. It is generous, because no end user is waiting.
const RECOMMEND_DEADLINE_MS: u32 = 30_000;

impl Gateway {
    /// Streams all stored events, or only those of one `import`.
    ///
    /// # Errors
    /// `Overloaded` if too many exports are running. Errors from the shards appear in the stream.
    pub async fn export_events(
        &self,
        import: Option<u32>,
        read_point: ExportReadPoint,
    ) -> Result<PageStream<Vec<Event>>> {
        let kind = ExportKind::Events { import };
        let pages = self.export_keyspace(Operation::ExportEvents, Keyspace::Users, kind, read_point).await?;
        let mut ids = self.id_translator();
        let events = pages.map(move |page| match page? {
            ExportPage::Events(events) => ids.present_events(events),
            _ => Err(unexpected_page_error()),
        });
        Ok(events.boxed())
    }

    /// Streams all users with their consent and blocks.
    ///
    /// # Errors
    /// The same as [`Gateway::export_events`].
    pub async fn export_users(&self, read_point: ExportReadPoint) -> Result<PageStream<Vec<User>>> {
        let pages =
            self.export_keyspace(Operation::ExportUsers, Keyspace::Users, ExportKind::Users, read_point).await?;
        let mut ids = self.id_translator();
        let users = pages.map(move |page| match page? {
            ExportPage::Users(users) => ids.present_users(users),
            _ => Err(unexpected_page_error()),
        });
        Ok(users.boxed())
    }

    /// Streams the tombstones of all erased users, including those imported from other clusters.
    ///
    /// # Errors
    /// The same as [`Gateway::export_events`].
    pub async fn export_erasures(&self, read_point: ExportReadPoint) -> Result<PageStream<Vec<ErasureMark>>> {
        let pages =
            self.export_keyspace(Operation::ExportErasures, Keyspace::Users, ExportKind::Erasures, read_point).await?;
        let marks = pages.map(|page| match page? {
            ExportPage::Erasures(marks) => Ok(marks),
            _ => Err(unexpected_page_error()),
        });
        Ok(marks.boxed())
    }

    /// Streams the unexpired stored recommendations, with their events, of all users without an opt-out.
    ///
    /// # Errors
    /// `Conflict` if the recommendation store is off; otherwise the same as [`Gateway::export_events`].
    pub async fn export_stored_recommendations(
        &self,
        read_point: ExportReadPoint,
    ) -> Result<PageStream<StoredRecommendationPage>> {
        let since_ms = self.retention_horizon_ms().ok_or_else(store_disabled_error)?;
        let kind = ExportKind::StoredRecommendations { since_ms };
        let operation = Operation::ExportStoredRecommendations;
        let pages = self.export_keyspace(operation, Keyspace::Users, kind, read_point).await?;
        let mut ids = self.id_translator();
        let presented = pages.map(move |page| {
            let ExportPage::StoredRecommendations(user_id, mut recommendations) = page? else {
                return Err(unexpected_page_error());
            };
            ids.present_attributed_events(&mut recommendations)?;
            Ok(StoredRecommendationPage { user_id: ids.present_user_id(&user_id)?, recommendations })
        });
        // An empty page would reveal the id of a user who opted out.
        Ok(presented.try_filter(|page| std::future::ready(!page.recommendations.is_empty())).boxed())
    }

    /// Streams all items.
    ///
    /// # Errors
    /// The same as [`Gateway::export_events`].
    pub async fn export_items(&self) -> Result<PageStream<Vec<ItemState>>> {
        let pages = self
            .export_keyspace(Operation::ExportItems, Keyspace::Items, ExportKind::Items, ExportReadPoint::Latest)
            .await?;
        let mut ids = self.id_translator();
        let items = pages.map(move |page| match page? {
            ExportPage::Items(mut items) => {
                items.iter_mut().for_each(|state| ids.present_item(&mut state.item));
                Ok(items)
            }
            _ => Err(unexpected_page_error()),
        });
        Ok(items.boxed())
    }

    /// Streams the user or item vectors of a model `version`, where 0 selects the live version.
    ///
    /// # Errors
    /// `NotFound` if no model is live; otherwise the same as [`Gateway::export_events`].
    pub async fn export_vectors(&self, keyspace: Keyspace, version: u64) -> Result<PageStream<VectorPage>> {
        let version = if version == 0 { self.live_version()? } else { version };
        let kind = ExportKind::Vectors { version };
        let pages = self.export_keyspace(Operation::ExportVectors, keyspace, kind, ExportReadPoint::Latest).await?;
        let mut ids = self.id_translator();
        let vectors = pages.map(move |page| match page? {
            ExportPage::Vectors(mut vectors) => {
                if keyspace == Keyspace::Users {
                    for (user_id, _) in &mut vectors {
                        *user_id = ids.present(IdKind::User, user_id)?;
                    }
                }
                Ok(VectorPage { version, vectors })
            }
            _ => Err(unexpected_page_error()),
        });
        Ok(vectors.boxed())
    }

    /// Streams every user's list under `rules` and a scenario, ordered by shard and pseudonym. A user is skipped if no
    /// item of the list came from the model, as for users who are unknown to it or have opted out.
    ///
    /// # Errors
    /// `Invalid` for the rules; `NotFound` if no model is live or the scenario is unknown. The stream ends with
    /// `Unavailable` if a recommendation is degraded, and with `Conflict` if the live version or the scenario changes.
    pub async fn export_recommendations(
        &self,
        rules: BusinessRules,
        scenario: Option<String>,
    ) -> Result<PageStream<RecommendationPage>> {
        let version = self.live_version()?;
        let operation = Operation::ExportRecommendations;
        let id_pages =
            self.export_keyspace(operation, Keyspace::Users, ExportKind::UserIds, ExportReadPoint::Latest).await?;
        // Each user replaces the template's subject.
        let template = Arc::new(RecommendRequest {
            rules,
            scenario,
            deadline_ms: RECOMMEND_DEADLINE_MS,
            ..RecommendRequest::new(QuerySubject::Basket(Vec::new(), None))
        });
        let scenario_revision = self.check_rules(&template).await?;

        let user_ids = id_pages.map_ok(|page| match page {
            ExportPage::UserIds(user_ids) => futures::stream::iter(user_ids.into_iter().map(Ok)).boxed(),
            _ => futures::stream::iter([Err(unexpected_page_error())]).boxed(),
        });

        let gateway = self.clone();
        let requests = user_ids.try_flatten().map(move |user_id| {
            let gateway = gateway.clone();
            let template = template.clone();
            async move { gateway.recommend_for_export(user_id?, &template, version, scenario_revision).await }
        });
        let pages = requests
            .buffered(self.settings().export_concurrency.clamp(1, 256))
            .try_chunks(USERS_PER_PAGE)
            .map_err(|TryChunksError(_partial_page, error)| error)
            .map_ok(move |lists| RecommendationPage::from_lists(version, lists));
        Ok(pages.boxed())
    }

    /// Computes one user's list with the rules of `template`.
    async fn recommend_for_export(
        &self,
        user_id: UserId,
        template: &RecommendRequest,
        version: u64,
        scenario_revision: Option<u64>,
    ) -> Result<ExportedList> {
        let request = RecommendRequest { subject: QuerySubject::User(user_id.clone()), ..template.clone() };
        let response = self.recommend_ids(&request).await?;
        if response.model.version != version {
            let message = format!(
                "version {} went live during the export of version {version}; export again",
                response.model.version
            );
            return Err(Error::new(ErrorKind::Conflict, message));
        }
        if response.scenario.as_ref().map(|(_, revision)| *revision) != scenario_revision {
            return Err(Error::new(ErrorKind::Conflict, "the scenario changed during the export; export again"));
        }
        check_complete(&response)?;
        Ok(ExportedList {
            user_id: self.id_translator().present_user_id(&user_id)?,
            is_personalized: response.items.iter().any(|item| item.source == ItemSource::Model),
            item_ids: response.items.into_iter().map(|item| item.item_id).collect(),
            warnings: response.warnings,
        })
    }

    pub(crate) fn live_version(&self) -> Result<u64> {
        match self.metadata_view()?.model_version() {
            0 => Err(Error::new(ErrorKind::NotFound, "no model is live; train one first")),
            version => Ok(version),
        }
    }

    /// Streams the pages of every shard of a keyspace, in shard order.
    pub(crate) async fn export_keyspace(
        &self,
        operation: Operation,
        keyspace: Keyspace,
        kind: ExportKind,
        read_point: ExportReadPoint,
    ) -> Result<PageStream<ExportPage>> {
        let deadline = Deadline::after(Duration::from_millis(self.settings().export_deadline_ms));
        let needs_own_snapshot = read_point == ExportReadPoint::OwnSnapshot;
        let open = async {
            let shards = self.metadata_view()?.shards(keyspace);
            let snapshot = match read_point {
                ExportReadPoint::Latest => None,
                ExportReadPoint::OwnSnapshot => Some(self.take_snapshot().await?),
                ExportReadPoint::Snapshot(snapshot) => Some(snapshot),
            };
            Ok((shards, snapshot.map(Arc::new)))
        };
        let ((shards, snapshot), permit) = self.admit_export(operation, open).await?;

        // This last, empty stream releases the snapshot once all shards have been read.
        let own_snapshot_id = snapshot.as_ref().filter(|_| needs_own_snapshot).map(|snapshot| snapshot.id);
        let gateway = self.clone();
        let release = futures::stream::once(async move {
            if let Some(snapshot_id) = own_snapshot_id {
                gateway.clean_up_snapshot(snapshot_id, SnapshotStep::Release).await;
            }
            Ok(futures::stream::empty().boxed())
        });
        let gateway = self.clone();
        let shard_streams = futures::stream::iter(shards)
            .then(move |shard| gateway.clone().export_slots_of(shard, kind, snapshot.clone(), deadline));
        Ok(attach_permit(permit, shard_streams.chain(release).try_flatten().boxed()))
    }

    /// Streams the pages of a shard or, if it has been split since the export began, those of its children.
    fn export_slots_of(
        self,
        shard: ShardId,
        kind: ExportKind,
        snapshot: Option<Arc<UserSnapshot>>,
        deadline: Deadline,
    ) -> BoxFuture<'static, Result<PageStream<ExportPage>>> {
        async move {
            match self.clone().export_shard(shard, kind, snapshot.clone(), deadline).await {
                Err(error) if error.is_shard_retired() => {
                    let children = futures::stream::iter(self.routing_metadata().successors(shard));
                    let streams = children
                        .then(move |child| self.clone().export_slots_of(child, kind, snapshot.clone(), deadline));
                    Ok(streams.try_flatten().boxed())
                }
                result => result,
            }
        }
        .boxed()
    }

    async fn export_shard(
        self,
        shard: ShardId,
        kind: ExportKind,
        snapshot: Option<Arc<UserSnapshot>>,
        deadline: Deadline,
    ) -> Result<PageStream<ExportPage>> {
        let open_deadline = deadline.at_most(Duration::from_millis(self.settings().write_deadline_ms));
        let chunks = self.open_export(shard, kind, snapshot.as_deref(), open_deadline).await?;
        let pages =
            chunks.and_then(|bytes| std::future::ready(codec::decode::<ExportPage>("a page of an export", &bytes)));
        // The transport does not time out a stream that stalls, so each page gets its own timeout. The state becomes
        // `None` after an error, which ends the stream.
        let page_timeout = Duration::from_millis(self.settings().write_deadline_ms);
        let bounded = futures::stream::unfold(Some(pages.boxed()), move |pages| async move {
            let mut pages = pages?;
            match deadline.at_most(page_timeout).run_with_timeout("the next page of an export", pages.try_next()).await
            {
                Ok(None) => None,
                Ok(Some(page)) => Some((Ok(page), Some(pages))),
                Err(error) => {
                    let message = format!("the export of shard {shard} was interrupted: {}", error.message);
                    Some((Err(Error { message, ..error }), None))
                }
            }
        });
        Ok(bounded.boxed())
    }
}

/// Keeps the permit until the stream is dropped.
fn attach_permit<T: Send + 'static>(permit: OwnedSemaphorePermit, pages: PageStream<T>) -> PageStream<T> {
    pages
        .map(move |page| {
            let _permit = &permit;
            page
        })
        .boxed()
}

/// Rejects a response that lacks a shard or the user's history. Slightly stale items are acceptable.
fn check_complete(response: &RecommendResponse) -> Result<()> {
    for degradation in &response.coverage.degraded {
        if !matches!(degradation, Degradation::StaleItems { .. }) {
            let message = format!("the export stopped at a degraded recommendation ({degradation:?}); export again");
            return Err(Error::new(ErrorKind::Unavailable, message));
        }
    }
    Ok(())
}

fn unexpected_page_error() -> Error {
    Error::new(ErrorKind::Internal, "a shard sent an export page of an unexpected type")
}
