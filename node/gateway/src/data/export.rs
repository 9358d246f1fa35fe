//! Exports stored data as streams of pages, reading the shards one after the other from their leaders.
//!
//! An error ends the stream, so a client can never mistake a partial export for a complete one.

use crate::admission::shares::CollectionPermit;
use crate::data::snapshot::{SnapshotAccess, UserSnapshot};
use crate::gateway::Gateway;
use docent_api::operations::Operation;
use docent_proto::internal::shard::{ExportKind, ExportPage, SnapshotStep};
use docent_runtime::Deadline;
use docent_types::{Error, ErrorKind, Keyspace, Result, ShardId, codec};
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt, TryStreamExt};
use std::sync::Arc;
use std::time::Duration;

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

/// Streams the pages of all shards of a keyspace.
#[derive(Clone, Copy)]
pub struct ShardExporter<'a> {
    gateway: &'a Gateway,
}

impl<'a> ShardExporter<'a> {
    /// Creates the handlers, which run with the permissions of the client that `gateway` was authenticated for.
    pub fn new(gateway: &'a Gateway) -> Self {
        Self { gateway }
    }

    /// Streams the pages of every shard of a keyspace, in shard order.
    pub fn export_keyspace(
        self,
        operation: Operation,
        keyspace: Keyspace,
        kind: ExportKind,
        read_point: ExportReadPoint,
    ) -> BoxFuture<'a, Result<PageStream<ExportPage>>> {
        Box::pin(async move {
            let deadline = Deadline::after(Duration::from_millis(self.gateway.settings().export_deadline_ms));
            let needs_own_snapshot = read_point == ExportReadPoint::OwnSnapshot;
            let open = async {
                let shards = self.gateway.metadata_view()?.shards(keyspace);
                let snapshot = match read_point {
                    ExportReadPoint::Latest => None,
                    ExportReadPoint::OwnSnapshot => Some(SnapshotAccess::new(self.gateway).take_snapshot().await?),
                    ExportReadPoint::Snapshot(snapshot) => Some(snapshot),
                };
                Ok((shards, snapshot.map(Arc::new)))
            };
            let ((shards, snapshot), permit) = self.gateway.admit_export(operation, open).await?;

            // This last, empty stream releases the snapshot once all shards have been read.
            let own_snapshot_id = snapshot.as_ref().filter(|_| needs_own_snapshot).map(|snapshot| snapshot.id);
            let gateway = self.gateway.clone();
            let release = futures::stream::once(async move {
                if let Some(snapshot_id) = own_snapshot_id {
                    SnapshotAccess::new(&gateway).clean_up_snapshot(snapshot_id, SnapshotStep::Release).await;
                }
                Ok(futures::stream::empty().boxed())
            });
            let gateway = self.gateway.clone();
            let shard_streams = futures::stream::iter(shards).then(move |shard| {
                ShardExporter::new(&gateway).export_slots_of(shard, kind, snapshot.clone(), deadline)
            });
            Ok(attach_permit(permit, shard_streams.chain(release).try_flatten().boxed()))
        })
    }

    /// Streams the pages of a shard or, if it has been split since the export began, those of its children.
    pub fn export_slots_of(
        self,
        shard: ShardId,
        kind: ExportKind,
        snapshot: Option<Arc<UserSnapshot>>,
        deadline: Deadline,
    ) -> BoxFuture<'static, Result<PageStream<ExportPage>>> {
        let gateway = self.gateway.clone();
        async move {
            match ShardExporter::new(&gateway).export_shard(shard, kind, snapshot.clone(), deadline).await {
                Err(error) if error.is_shard_retired() => {
                    let children = futures::stream::iter(gateway.routing_collection().successors(shard));
                    let streams = children.then(move |child| {
                        ShardExporter::new(&gateway).export_slots_of(child, kind, snapshot.clone(), deadline)
                    });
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
        let open_deadline = deadline.at_most(Duration::from_millis(self.gateway.settings().write_deadline_ms));
        let chunks =
            SnapshotAccess::new(self.gateway).open_export(shard, kind, snapshot.as_deref(), open_deadline).await?;
        let pages =
            chunks.and_then(|bytes| std::future::ready(codec::decode::<ExportPage>("a page of an export", &bytes)));
        // The transport does not time out a stream that stalls, so each page gets its own timeout. The state becomes
        // `None` after an error, which ends the stream.
        let page_timeout = Duration::from_millis(self.gateway.settings().write_deadline_ms);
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
fn attach_permit<T: Send + 'static>(permit: CollectionPermit, pages: PageStream<T>) -> PageStream<T> {
    pages
        .map(move |page| {
            let _permit = &permit;
            page
        })
        .boxed()
}

pub fn unexpected_page_error() -> Error {
    Error::new(ErrorKind::Internal, "a shard sent an export page of an unexpected type")
}
