//! Everything out, as streams: each shard's leader is read to its end, one shard after the other. An error ends the stream: what was
//! sent before it is a part, and never looks like the whole.

use crate::data::snapshot::UserSnapshot;
use crate::gateway::Gateway;
use docent_proto::internal::shard::{ExportKind, ExportPage, SnapshotStep};
use docent_runtime::Deadline;
use docent_types::event::Event;
use docent_types::item::ItemState;
use docent_types::merge::ErasureMark;
use docent_types::query::{Degradation, ItemSource, QuerySubject, RecommendRequest, RecommendResponse};
use docent_types::user::User;
use docent_types::{Error, ErrorKind, ItemId, Keyspace, Result, ShardId, UserId, codec};
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::OwnedSemaphorePermit;

/// A stream of pages.
pub type PageStream<T> = BoxStream<'static, Result<T>>;

/// The state of the user shards that an export reads. Item shards are always read as they are now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ExportReadPoint {
    /// Each shard as it is when its turn comes. A visitor who is merged meanwhile may be missed or seen twice.
    Latest,
    /// A snapshot that the export takes for itself.
    OwnSnapshot,
    /// A snapshot that the caller has taken, so that several exports fit together.
    Snapshot(UserSnapshot),
}

/// Rows of one version.
#[derive(Clone, Debug, PartialEq)]
pub struct VectorPage {
    pub version: u64,
    /// Ids and their rows, all of one length.
    pub vectors: Vec<(String, Vec<f32>)>,
}

/// The best items of some users.
#[derive(Clone, Debug, PartialEq)]
pub struct RecommendationPage {
    /// The version that chose them.
    pub version: u64,
    /// Best first.
    pub users: Vec<(UserId, Vec<ItemId>)>,
}

/// Users of one page of recommendations.
const USERS_PER_PAGE: usize = 256;
/// An answer inside an export may take this long: nobody waits for it in person.
const RECOMMEND_DEADLINE_MS: u32 = 30_000;

impl Gateway {
    /// Every kept event, or those of one import.
    ///
    /// # Errors
    /// `Overloaded` when too many exports are at work; in the stream, the shard's.
    pub async fn export_events(&self, import: Option<u32>, at: ExportReadPoint) -> Result<PageStream<Vec<Event>>> {
        let pages = self.export_keyspace("export_events", Keyspace::Users, ExportKind::Events { import }, at).await?;
        Ok(pages
            .and_then(|page| {
                std::future::ready(if let ExportPage::Events(events) = page {
                    Ok(events)
                } else {
                    Err(unexpected_page_error())
                })
            })
            .boxed())
    }

    /// Every user, with consent and blocks.
    ///
    /// # Errors
    /// As [`Gateway::export_events`].
    pub async fn export_users(&self, at: ExportReadPoint) -> Result<PageStream<Vec<User>>> {
        let pages = self.export_keyspace("export_users", Keyspace::Users, ExportKind::Users, at).await?;
        Ok(pages
            .and_then(|page| {
                std::future::ready(if let ExportPage::Users(users) = page {
                    Ok(users)
                } else {
                    Err(unexpected_page_error())
                })
            })
            .boxed())
    }

    /// The marks of all erased users, including those that were imported.
    ///
    /// # Errors
    /// As [`Gateway::export_events`].
    pub async fn export_erasures(&self, at: ExportReadPoint) -> Result<PageStream<Vec<ErasureMark>>> {
        let pages = self.export_keyspace("export_erasures", Keyspace::Users, ExportKind::Erasures, at).await?;
        let marks = pages.map(|page| match page? {
            ExportPage::Erasures(marks) => Ok(marks),
            _ => Err(unexpected_page_error()),
        });
        Ok(marks.boxed())
    }

    /// Streams all items in pages.
    ///
    /// # Errors
    /// As [`Gateway::export_events`].
    pub async fn export_items(&self) -> Result<PageStream<Vec<ItemState>>> {
        let pages =
            self.export_keyspace("export_items", Keyspace::Items, ExportKind::Items, ExportReadPoint::Latest).await?;
        Ok(pages
            .and_then(|page| {
                std::future::ready(if let ExportPage::Items(items) = page {
                    Ok(items)
                } else {
                    Err(unexpected_page_error())
                })
            })
            .boxed())
    }

    /// Rows of a keyspace in a version; 0 means the live one.
    ///
    /// # Errors
    /// `NotFound` where no model is live; else as [`Gateway::export_events`].
    pub async fn export_vectors(&self, keyspace: Keyspace, version: u64) -> Result<PageStream<VectorPage>> {
        let version = if version == 0 { self.live_version()? } else { version };
        let pages = self
            .export_keyspace("export_vectors", keyspace, ExportKind::Vectors { version }, ExportReadPoint::Latest)
            .await?;
        let page = move |page| {
            std::future::ready(match page {
                ExportPage::Vectors(vectors) => Ok(VectorPage { version, vectors }),
                _ => Err(unexpected_page_error()),
            })
        };
        Ok(pages.and_then(page).boxed())
    }

    /// The best `n` items of every user that the live model knows, by shard and user id. Users whom it does not know, or who opted
    /// out, are left out.
    ///
    /// # Errors
    /// `NotFound` where no model is live. In the stream: `Unavailable` for an answer that is less than whole, `Conflict` when another
    /// version went live meanwhile.
    pub async fn export_recommendations(&self, n: u32) -> Result<PageStream<RecommendationPage>> {
        let version = self.live_version()?;
        let pages = self
            .export_keyspace("export_recommendations", Keyspace::Users, ExportKind::UserIds, ExportReadPoint::Latest)
            .await?;
        let users = pages.map_ok(|page| match page {
            ExportPage::UserIds(users) => futures::stream::iter(users.into_iter().map(Ok)).boxed(),
            _ => futures::stream::iter([Err(unexpected_page_error())]).boxed(),
        });
        let gateway = self.clone();
        let answers = users.try_flatten().map(move |user| {
            let gateway = gateway.clone();
            async move { gateway.recommend_for_export(user?, n, version).await }
        });
        let answers = answers.buffered(self.settings().export_concurrency.clamp(1, 256));
        let known = answers.try_filter_map(|answer| std::future::ready(Ok(answer)));
        let pages = known.try_chunks(USERS_PER_PAGE).map_err(|chunk| chunk.1);
        Ok(pages.map_ok(move |users| RecommendationPage { version, users }).boxed())
    }

    async fn recommend_for_export(
        &self,
        user_id: UserId,
        n: u32,
        version: u64,
    ) -> Result<Option<(UserId, Vec<ItemId>)>> {
        let request = RecommendRequest::new(QuerySubject::User(user_id.clone())).with_page_size(n);
        let answer = self.recommend_ids(&RecommendRequest { deadline_ms: RECOMMEND_DEADLINE_MS, ..request }).await?;
        if answer.model.version != version {
            let message = format!(
                "version {} went live during the export of version {version}; export again",
                answer.model.version
            );
            return Err(Error::new(ErrorKind::Conflict, message));
        }
        check_complete(&answer)?;
        let is_known = answer.items.iter().any(|item| item.source == ItemSource::Model);
        let ids = answer.items.into_iter().map(|item| item.item_id).collect();
        Ok(is_known.then_some((user_id, ids)))
    }

    fn live_version(&self) -> Result<u64> {
        match self.metadata_view()?.model_version() {
            0 => Err(Error::new(ErrorKind::NotFound, "no model is live; train one first")),
            version => Ok(version),
        }
    }

    /// The pages of every shard of a keyspace, in the shards' order.
    async fn export_keyspace(
        &self,
        method: &'static str,
        keyspace: Keyspace,
        what: ExportKind,
        at: ExportReadPoint,
    ) -> Result<PageStream<ExportPage>> {
        let deadline = Deadline::after(Duration::from_millis(self.settings().export_deadline_ms));
        let needs_own_snapshot = at == ExportReadPoint::OwnSnapshot;
        let open = async {
            let shards = self.metadata_view()?.shards(keyspace);
            let snapshot = match at {
                ExportReadPoint::Latest => None,
                ExportReadPoint::OwnSnapshot => Some(self.take_snapshot().await?),
                ExportReadPoint::Snapshot(snapshot) => Some(snapshot),
            };
            Ok((shards, snapshot.map(Arc::new)))
        };
        let ((shards, snapshot), permit) = self.admit_export(method, open).await?;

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
            .then(move |shard| gateway.clone().export_shard(shard, what, snapshot.clone(), deadline));
        Ok(attach_permit(permit, shard_streams.chain(release).try_flatten().boxed()))
    }

    async fn export_shard(
        self,
        shard: ShardId,
        what: ExportKind,
        snapshot: Option<Arc<UserSnapshot>>,
        deadline: Deadline,
    ) -> Result<PageStream<ExportPage>> {
        let opening = deadline.at_most(Duration::from_millis(self.settings().write_deadline_ms));
        let chunks = self.open_export(shard, what, snapshot.as_deref(), opening).await?;
        let pages =
            chunks.and_then(|bytes| std::future::ready(codec::decode::<ExportPage>("a page of an export", &bytes)));
        // A stream that stalls is ours to bound.
        let stall = Duration::from_millis(self.settings().write_deadline_ms);
        let bounded = futures::stream::unfold(Some(pages.boxed()), move |pages| async move {
            let mut pages = pages?;
            match deadline
                .at_most(stall)
                .run_with_timeout("the next page of an export", async { Ok(pages.next().await) })
                .await
            {
                Ok(None) => None,
                Ok(Some(Ok(page))) => Some((Ok(page), Some(pages))),
                Ok(Some(Err(error))) | Err(error) => {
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
            let _held = &permit;
            page
        })
        .boxed()
}

/// An export must not pass off a partial answer as a whole one.
fn check_complete(answer: &RecommendResponse) -> Result<()> {
    let lacks = answer.coverage.degraded.iter().find(|degraded| !matches!(degraded, Degradation::StaleItems { .. }));
    lacks.map_or(Ok(()), |degraded| {
        Err(Error::new(
            ErrorKind::Unavailable,
            format!("the export stopped at an incomplete answer ({degraded:?}); export again"),
        ))
    })
}

fn unexpected_page_error() -> Error {
    Error::new(ErrorKind::Internal, "a shard sent a page of the wrong export")
}
