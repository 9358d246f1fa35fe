//! Exports of one shard, as a stream of pages; the leader gives them.

use crate::local_replica::{LocalReplica, LocalReplicas, UserReplicaState};
use crate::user_query::UserQueryService;
use crate::user_snapshots;
use bytes::Bytes;
use docent_proto::internal::shard::{ExportKind, ExportPage, ExportShardRequest};
use docent_rpc::RpcHandler;
use docent_rpc::peer_client::ChunkStream;
use docent_runtime::Deadline;
use docent_shard::erasure::imported_marks;
use docent_shard::history::{ExportCursor, export_events, scan_users};
use docent_shard::item::scan_items;
use docent_shard::view::StateView;
use docent_types::item::ItemState;
use docent_types::merge::ErasureMark;
use docent_types::{Error, Result, Slot, SlotRange, TenantId, UserId, codec};
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

/// Payload of one page.
const PAGE_BYTES: usize = 1 << 20;
/// Users solved for one page of vectors.
const USERS_PER_PAGE: usize = 256;
/// Timeout for solving one page.
const PAGE_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone)]
pub struct ExportService {
    shards: Arc<LocalReplicas>,
    user_queries: UserQueryService,
}

impl ExportService {
    /// Exports of these shards.
    pub fn new(shards: Arc<LocalReplicas>, personal: UserQueryService) -> ExportService {
        ExportService { shards, user_queries: personal }
    }

    async fn open(self, export: ExportShardRequest, deadline: Deadline) -> Result<ChunkStream> {
        let hosted = self.shards.get(export.shard)?;
        let view = match export.snapshot {
            Some(snapshot) => {
                let (_, users) = self.shards.user_replica(export.shard)?;
                user_snapshots::snapshot_view(&hosted, &users, snapshot, deadline).await?
            }
            None => user_snapshots::current_view(&hosted, deadline).await?,
        };
        let tenant = export.tenant;
        match export.kind {
            ExportKind::State => crate::backup::state_pages(&hosted, view),
            ExportKind::Erasures => {
                Ok(erasure_pages(view, tenant, hosted.slots, self.shards.user_replica(export.shard)?.1))
            }
            ExportKind::Events { import } => Ok(event_pages(view, tenant, hosted.slots, import)),
            ExportKind::Items => Ok(item_pages(view, tenant, hosted.slots)),
            ExportKind::UserIds => Ok(user_id_pages(view, tenant, hosted.slots)),
            ExportKind::Users => Ok(user_pages(view, tenant, hosted.slots, self.shards.user_replica(export.shard)?.1)),
            ExportKind::Vectors { version } => match self.shards.user_replica(export.shard) {
                Ok((hosted, users)) => Ok(self.user_vector_pages(view, tenant, hosted, users, version)),
                Err(_) => item_vector_pages(&self.shards, export.shard, version),
            },
        }
    }

    fn user_vector_pages(
        self,
        view: Arc<dyn StateView>,
        tenant: TenantId,
        hosted: Arc<LocalReplica>,
        users: Arc<UserReplicaState>,
        version: u64,
    ) -> ChunkStream {
        let slots = (hosted.slots.first..hosted.slots.end).collect::<Vec<_>>();
        let chunks = futures::stream::iter(slots).then(move |slot| {
            let (view, tenant, users, personal) =
                (view.clone(), tenant.clone(), users.clone(), self.user_queries.clone());
            async move {
                let ids = list_user_ids(&*view, &tenant, SlotRange { first: slot, end: slot + 1 })?;
                let schema = personal.schema();
                let mut pages = Vec::new();
                for ids in ids.chunks(USERS_PER_PAGE) {
                    let histories = ids.iter().map(|id| {
                        let history =
                            users.machine.history(&*view, &tenant, id, personal.event_interpretation(&schema))?;
                        Ok(history.filter(|history| history.consent.recommend).map(|history| (id.clone(), history)))
                    });
                    let histories: Vec<_> = histories.collect::<Result<Vec<_>>>()?.into_iter().flatten().collect();
                    let deadline = Deadline::after(PAGE_TIMEOUT);
                    pages
                        .push(ExportPage::Vectors(personal.user_vectors(histories, &tenant, version, deadline).await?));
                }
                Ok::<_, Error>(pages)
            }
        });
        flatten_pages(chunks.boxed())
    }
}

/// Pages in one stream, empty ones left out.
fn flatten_pages(pages: futures::stream::BoxStream<'static, Result<Vec<ExportPage>>>) -> ChunkStream {
    let flat = pages.flat_map(|pages| match pages {
        Ok(pages) => futures::stream::iter(pages.into_iter().map(|page| Ok(codec::encode(&page))).collect::<Vec<_>>()),
        Err(error) => futures::stream::iter(vec![Err(error)]),
    });
    flat.boxed()
}

fn list_user_ids(view: &dyn StateView, tenant: &TenantId, slots: SlotRange) -> Result<Vec<UserId>> {
    let mut ids = Vec::new();
    scan_users(view, tenant, slots, &mut |id, _| {
        ids.push(id);
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(ids)
}

/// The progress of an event export.
enum EventExportCursor {
    Start,
    After(ExportCursor),
    End,
}

fn event_pages(view: Arc<dyn StateView>, tenant: TenantId, slots: SlotRange, import: Option<u32>) -> ChunkStream {
    let pages = futures::stream::try_unfold(EventExportCursor::Start, move |at| {
        let (view, tenant) = (view.clone(), tenant.clone());
        async move {
            let after = match &at {
                EventExportCursor::Start => None,
                EventExportCursor::After(cursor) => Some(cursor),
                EventExportCursor::End => return Ok(None),
            };
            let page = export_events(&*view, &tenant, slots, after, PAGE_BYTES)?;
            let next = page.next.map_or(EventExportCursor::End, EventExportCursor::After);
            let events = page.events.into_iter().map(|kept| kept.event);
            let events = events.filter(|event| import.is_none() || event.import == import).collect();
            Ok(Some((codec::encode(&ExportPage::Events(events)), next)))
        }
    });
    pages.boxed()
}

/// One page a slot: slots are small (a 4,096th of the keyspace), and a page is cut where one is not.
fn slot_pages(
    slots: SlotRange,
    page: impl Fn(SlotRange) -> Result<Vec<ExportPage>> + Send + Sync + 'static,
) -> ChunkStream {
    let slots = (slots.first..slots.end).map(|slot| SlotRange { first: slot, end: slot + 1 });
    let pages = futures::stream::iter(slots.collect::<Vec<_>>()).map(page);
    flatten_pages(pages.boxed())
}

/// Items of one page.
const ITEMS_PER_PAGE: usize = 512;

fn item_pages(view: Arc<dyn StateView>, tenant: TenantId, slots: SlotRange) -> ChunkStream {
    slot_pages(slots, move |slot| {
        let mut found: Vec<ItemState> = Vec::new();
        scan_items(&*view, &tenant, slot, &mut |state| {
            found.push(state);
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(found.chunks(ITEMS_PER_PAGE).map(|page| ExportPage::Items(page.to_vec())).collect())
    })
}

fn user_id_pages(view: Arc<dyn StateView>, tenant: TenantId, slots: SlotRange) -> ChunkStream {
    slot_pages(slots, move |slot| {
        let ids = list_user_ids(&*view, &tenant, slot)?;
        Ok(ids.chunks(ITEMS_PER_PAGE).map(|page| ExportPage::UserIds(page.to_vec())).collect())
    })
}

/// Cut by bytes: a user may block thousands of items.
fn user_pages(
    view: Arc<dyn StateView>,
    tenant: TenantId,
    slots: SlotRange,
    users: Arc<UserReplicaState>,
) -> ChunkStream {
    slot_pages(slots, move |slot| {
        let (mut pages, mut page, mut bytes) = (Vec::new(), Vec::new(), 0);
        for id in list_user_ids(&*view, &tenant, slot)? {
            let Some(user) = users.machine.user(&*view, &tenant, &id)? else { continue };
            bytes += codec::encode(&user).len();
            page.push(user);
            if bytes >= PAGE_BYTES {
                pages.push(ExportPage::Users(std::mem::take(&mut page)));
                bytes = 0;
            }
        }
        if !page.is_empty() {
            pages.push(ExportPage::Users(page));
        }
        Ok(pages)
    })
}

/// Erasure marks of one page. A mark has at most 4 KiB.
const ERASURE_MARKS_PER_PAGE: usize = 200;

fn erasure_pages(
    view: Arc<dyn StateView>,
    tenant: TenantId,
    slots: SlotRange,
    users: Arc<UserReplicaState>,
) -> ChunkStream {
    let imported = imported_mark_pages(view.clone(), tenant.clone());
    let own = slot_pages(slots, move |slot| {
        let marks = users.machine.own_erasure_marks(&*view, &tenant, Slot(slot.first))?;
        Ok(marks.chunks(ERASURE_MARKS_PER_PAGE).map(|page| ExportPage::Erasures(page.to_vec())).collect())
    });
    // Every user shard has all imported marks, so only one of them sends them.
    if slots.first == 0 { own.chain(imported).boxed() } else { own }
}

fn imported_mark_pages(view: Arc<dyn StateView>, tenant: TenantId) -> ChunkStream {
    let pages = futures::stream::try_unfold(None, move |last_sent: Option<ErasureMark>| {
        let page = imported_marks(&*view, &tenant, last_sent.as_ref(), ERASURE_MARKS_PER_PAGE).map(|marks| {
            let last = marks.last().cloned()?;
            Some((codec::encode(&ExportPage::Erasures(marks)), Some(last)))
        });
        std::future::ready(page)
    });
    pages.boxed()
}

fn item_vector_pages(shards: &LocalReplicas, shard: docent_types::ShardId, version: u64) -> Result<ChunkStream> {
    let vectors = shards.item_replica(shard)?.1.serving.index(version)?.retriever().item_vectors()?;
    let rows = vectors.map(|(id, row)| (id.to_string(), row));
    let pages = futures::stream::iter(rows).chunks(ITEMS_PER_PAGE);
    Ok(pages.map(|page| Ok(codec::encode(&ExportPage::Vectors(page)))).boxed())
}

impl RpcHandler for ExportService {
    fn fetch(&self, body: Bytes, deadline: Deadline) -> BoxFuture<'static, Result<ChunkStream>> {
        let service = self.clone();
        async move {
            let export: ExportShardRequest = codec::decode("an export request", &body)?;
            service.open(export, deadline).await
        }
        .boxed()
    }
}
