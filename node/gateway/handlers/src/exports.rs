//! Exports stored data as streams of pages, with the ids in the form that the caller may see.

mod compared_users;
mod events;
mod examples;

pub use compared_users::ExportedComparedUsers;
pub use examples::ExportedExamples;

use crate::personal_data::{PersonalPage, without_identifiers};
use bytes::Bytes;
use docent_api::operations::Operation;
use docent_gateway::Gateway;
use docent_gateway::data::export::{ExportReadPoint, PageStream, ShardExporter, unexpected_page_error};
use docent_gateway::data::recommendation_store::RecommendationStore;
use docent_gateway::data::snapshot::{SnapshotAccess, UserSnapshot};
use docent_gateway::gateway::metadata::check_version_is_loaded;
use docent_proto::internal::shard::{ExportKind, ExportPage, SnapshotStep};
use docent_proto::v1;
use docent_security::backup_key::PageContext;
use docent_security::pseudonym::IdKind;
use docent_types::item::{DeletedItem, Item, ItemState};
use docent_types::merge::ErasureMark;
use docent_types::personal_data::{PersonalFieldKind, PersonalFields};
use docent_types::recommendation_store::RecommendationWithEvents;
use docent_types::store_row::StoreRow;
use docent_types::upgrade::Feature;
use docent_types::user::User;
use docent_types::{Keyspace, Result, UserId, codec};
use events::{EncodedPage, EventPresenter};
use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt};
use std::collections::BTreeSet;

/// A page of user or item vectors from one model version.
#[derive(Clone, Debug, PartialEq)]
pub struct VectorPage {
    pub version: u64,
    /// Ids with their vectors, which all have the same dimension.
    pub vectors: Vec<(String, Vec<f32>)>,
}

/// Stored recommendations of one user, newest first. They may continue on the next page.
#[derive(Clone, Debug, PartialEq)]
pub struct StoredRecommendationPage {
    pub user_id: UserId,
    /// At least one recommendation.
    pub recommendations: Vec<RecommendationWithEvents>,
}

impl PersonalPage for StoredRecommendationPage {
    fn personal_fields(&mut self) -> Vec<PersonalFields<'_>> {
        let kind = PersonalFieldKind::Context;
        let person = self.user_id.as_str();
        let lists = self.recommendations.iter_mut();
        lists.map(|list| PersonalFields { kind, person, values: &mut list.recommendation.context }).collect()
    }
}

/// The exports of stored data, and their snapshots.
#[derive(Clone, Copy)]
pub struct ExportHandlers<'a> {
    gateway: &'a Gateway,
}

impl<'a> ExportHandlers<'a> {
    /// Creates the handlers, which run with the permissions of the client that `gateway` was authenticated for.
    pub fn new(gateway: &'a Gateway) -> Self {
        Self { gateway }
    }

    /// Removes the values that identify people, unless the caller gets plain ids too.
    fn for_caller<P: PersonalPage>(self, pages: PageStream<P>) -> PageStream<P> {
        if self.gateway.is_pseudonymous() { without_identifiers(pages) } else { pages }
    }

    /// Streams all stored events, or only those of one `import`, as encoded [`v1::EventPage`]s.
    ///
    /// # Errors
    /// `Overloaded` if too many exports are running. Errors from the shards appear in the stream.
    pub fn export_events(
        self,
        import: Option<u32>,
        read_point: ExportReadPoint,
    ) -> BoxFuture<'a, Result<PageStream<Bytes>>> {
        Box::pin(async move {
            let reads_blocks = import.is_none() && self.gateway.newest_metadata().supports(Feature::EventBlocks);
            let kind = if reads_blocks { ExportKind::EventBlocks } else { ExportKind::Events { import } };
            let pages = ShardExporter::new(self.gateway)
                .export_keyspace(Operation::ExportEvents, Keyspace::Users, kind, read_point)
                .await?;
            let presenter = EventPresenter::new(self.gateway.id_translator(), self.gateway.current_schema());
            if self.gateway.is_pseudonymous() {
                let pages = without_identifiers(presenter.present_pages::<Vec<v1::Event>>(pages));
                return Ok(pages.map_ok(|events| docent_proto::to_bytes(&v1::EventPage { events })).boxed());
            }
            Ok(presenter.present_pages::<EncodedPage>(pages).map_ok(|EncodedPage(bytes)| bytes.into()).boxed())
        })
    }

    /// Streams all users with their consent and blocks.
    ///
    /// # Errors
    /// The same as [`ExportHandlers::export_events`].
    pub fn export_users(self, read_point: ExportReadPoint) -> BoxFuture<'a, Result<PageStream<Vec<User>>>> {
        Box::pin(async move {
            let pages = ShardExporter::new(self.gateway)
                .export_keyspace(Operation::ExportUsers, Keyspace::Users, ExportKind::Users, read_point)
                .await?;
            let mut ids = self.gateway.id_translator();
            let users = pages.map(move |page| match page? {
                ExportPage::Users(users) => ids.present_users(users),
                _ => Err(unexpected_page_error()),
            });
            Ok(self.for_caller(users.boxed()))
        })
    }

    /// Streams the tombstones of all erased users, including those imported from other clusters.
    ///
    /// # Errors
    /// The same as [`ExportHandlers::export_events`].
    pub fn export_erasures(self, read_point: ExportReadPoint) -> BoxFuture<'a, Result<PageStream<Vec<ErasureMark>>>> {
        Box::pin(async move {
            let pages = ShardExporter::new(self.gateway)
                .export_keyspace(Operation::ExportErasures, Keyspace::Users, ExportKind::Erasures, read_point)
                .await?;
            let marks = pages.map(|page| match page? {
                ExportPage::Erasures(marks) => Ok(marks),
                _ => Err(unexpected_page_error()),
            });
            Ok(marks.boxed())
        })
    }

    /// Streams the hints of the orders that erased users have had, which keep such an order from returning as a guest's.
    /// The pages are sealed under the data key, because they contain placement keys. A page without any hint is `None`.
    /// There are no pages until an upgrade is finalized.
    ///
    /// # Errors
    /// The same as [`ExportHandlers::export_events`].
    pub fn export_erased_orders(
        self,
        read_point: ExportReadPoint,
    ) -> BoxFuture<'a, Result<PageStream<Option<Vec<u8>>>>> {
        Box::pin(async move {
            let mut erased_hashes = BTreeSet::new();
            let mut mark_pages = self.export_erasures(read_point.clone()).await?;
            while let Some(marks) = mark_pages.try_next().await? {
                erased_hashes.extend(marks.iter().map(|mark| mark.user_hash));
            }
            // The stream holds one of the permits for exports.
            drop(mark_pages);
            if erased_hashes.is_empty() || !self.gateway.newest_metadata().supports(Feature::ErasedOrderExports) {
                return Ok(futures::stream::empty().boxed());
            }

            let pages = ShardExporter::new(self.gateway)
                .export_keyspace(Operation::ExportErasures, Keyspace::Users, ExportKind::OrderHints, read_point)
                .await?;
            let own_placement_key = self.gateway.metadata_view()?.hasher().key();
            let key = self.gateway.backup_key();
            let sealed_pages = pages.map(move |page| {
                let ExportPage::OrderHints(mut page) = page? else { return Err(unexpected_page_error()) };
                // The importing cluster makes the other hints itself, from the events.
                page.hints.retain(|hint| erased_hashes.contains(&hint.location.holder.hash));
                if page.hints.is_empty() {
                    return Ok(None);
                }
                page.placement_keys.insert(own_placement_key);
                key.seal(PageContext::ErasedOrders, &codec::encode(&page)).map(Some)
            });
            Ok(sealed_pages.boxed())
        })
    }

    /// Streams the unexpired stored recommendations, with their events, of all users without an opt-out.
    ///
    /// # Errors
    /// The same as [`ExportHandlers::export_events`].
    pub fn export_stored_recommendations(
        self,
        read_point: ExportReadPoint,
    ) -> BoxFuture<'a, Result<PageStream<StoredRecommendationPage>>> {
        Box::pin(async move {
            let since_ms = RecommendationStore::new(self.gateway).retention_horizon_ms();
            let kind = ExportKind::StoredRecommendations { since_ms };
            let operation = Operation::ExportStoredRecommendations;
            let pages =
                ShardExporter::new(self.gateway).export_keyspace(operation, Keyspace::Users, kind, read_point).await?;
            let mut ids = self.gateway.id_translator();
            let presented = pages.map(move |page| {
                let ExportPage::StoredRecommendations(user_id, mut recommendations) = page? else {
                    return Err(unexpected_page_error());
                };
                ids.present_attributed_events(&mut recommendations)?;
                Ok(StoredRecommendationPage { user_id: ids.present_user_id(&user_id)?, recommendations })
            });
            // An empty page would reveal the id of a user who opted out.
            Ok(self
                .for_caller(presented.try_filter(|page| std::future::ready(!page.recommendations.is_empty())).boxed()))
        })
    }

    /// Streams all items.
    ///
    /// # Errors
    /// The same as [`ExportHandlers::export_events`].
    pub fn export_items(self) -> BoxFuture<'a, Result<PageStream<Vec<ItemState>>>> {
        Box::pin(async move {
            let pages = ShardExporter::new(self.gateway)
                .export_keyspace(Operation::ExportItems, Keyspace::Items, ExportKind::Items, ExportReadPoint::Latest)
                .await?;
            let mut ids = self.gateway.id_translator();
            let items = pages.map(move |page| match page? {
                ExportPage::Items(mut items) => {
                    items.iter_mut().for_each(|state| ids.present_item(&mut state.item));
                    Ok(items)
                }
                _ => Err(unexpected_page_error()),
            });
            Ok(items.boxed())
        })
    }

    /// Streams the tombstones of all deleted items. There are no pages until an upgrade is finalized.
    ///
    /// # Errors
    /// The same as [`ExportHandlers::export_events`].
    pub fn export_deleted_items(self) -> BoxFuture<'a, Result<PageStream<Vec<DeletedItem>>>> {
        Box::pin(async move {
            self.gateway.principal().authorize(Operation::ExportItems)?;
            if !self.gateway.newest_metadata().supports(Feature::DeletedVariantProducts) {
                return Ok(futures::stream::empty().boxed());
            }
            let kind = ExportKind::DeletedItems;
            let pages = ShardExporter::new(self.gateway)
                .export_keyspace(Operation::ExportItems, Keyspace::Items, kind, ExportReadPoint::Latest)
                .await?;
            let items = pages.map(|page| match page? {
                ExportPage::DeletedItems(items) => Ok(items),
                _ => Err(unexpected_page_error()),
            });
            Ok(items.boxed())
        })
    }

    /// Streams the attributes of all items in all stores.
    ///
    /// # Errors
    /// The same as [`ExportHandlers::export_events`].
    pub fn export_store_rows(self) -> BoxFuture<'a, Result<PageStream<Vec<StoreRow>>>> {
        Box::pin(async move {
            let pages = ShardExporter::new(self.gateway)
                .export_keyspace(
                    Operation::ExportItems,
                    Keyspace::Items,
                    ExportKind::StoreRows,
                    ExportReadPoint::Latest,
                )
                .await?;
            let mut ids = self.gateway.id_translator();
            let rows = pages.map(move |page| {
                let ExportPage::StoreRows(rows) = page? else { return Err(unexpected_page_error()) };
                let presented = rows.into_iter().map(|StoreRow { item_id, store_code, attributes }| {
                    let mut item = Item { attributes, ..Item::stub(item_id) };
                    ids.present_item(&mut item);
                    StoreRow { item_id: item.item_id, store_code, attributes: item.attributes }
                });
                Ok(presented.collect())
            });
            Ok(rows.boxed())
        })
    }

    /// Streams the user or item vectors of a model `version`, where 0 selects the live version.
    ///
    /// # Errors
    /// `NotFound` if the version is unknown or no model is live, and `Conflict` if the nodes have not loaded it;
    /// otherwise the same as [`ExportHandlers::export_events`].
    pub fn export_vectors(self, keyspace: Keyspace, version: u64) -> BoxFuture<'a, Result<PageStream<VectorPage>>> {
        Box::pin(async move {
            self.gateway.principal().authorize(Operation::ExportVectors)?;
            let version = if version == 0 { self.gateway.live_version()? } else { version };
            check_version_is_loaded(&self.gateway.newest_metadata(), &self.gateway.collection(), version)?;
            let kind = ExportKind::Vectors { version };
            let pages = ShardExporter::new(self.gateway)
                .export_keyspace(Operation::ExportVectors, keyspace, kind, ExportReadPoint::Latest)
                .await?;
            let mut ids = self.gateway.id_translator();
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
        })
    }

    /// Takes a snapshot. It lasts until it is released, and at most `export_deadline_ms`.
    ///
    /// # Errors
    /// `Overloaded` when too many exports are running; `Unavailable` if a user shard has no leader.
    pub fn create_snapshot(self) -> BoxFuture<'a, Result<UserSnapshot>> {
        Box::pin(async move {
            let (snapshot, _permit) = self
                .gateway
                .admit_export(Operation::CreateSnapshot, SnapshotAccess::new(self.gateway).take_snapshot())
                .await?;
            Ok(snapshot)
        })
    }

    /// Frees the disk space and memory that a snapshot holds. Shards that do not respond free theirs when it expires.
    ///
    /// # Errors
    /// `PermissionDenied` without the permission to export.
    pub fn release_snapshot(self, snapshot_id: u64) -> BoxFuture<'a, Result<()>> {
        let work = async move {
            SnapshotAccess::new(self.gateway).clean_up_snapshot(snapshot_id, SnapshotStep::Release).await;
            Ok(())
        };
        self.gateway.admit(Operation::ReleaseSnapshot, work)
    }
}
