//! Exports one shard as a stream of pages. The shard's leader serves the export.

use crate::queries::user_query::{UserQueryService, UserQueryServiceFactory};
use crate::replicas::local_replica::{ItemReplicaState, LocalReplicas, UserReplicaState};
use crate::replicas::user_snapshots;
use bytes::Bytes;
use docent_feedback::history::read_history;
use docent_feedback::purchases::drop_refunded_purchases;
use docent_proto::internal::shard::{ExportKind, ExportPage, ExportShardRequest};
use docent_rpc::RpcHandler;
use docent_rpc::peer_client::ChunkStream;
use docent_runtime::Deadline;
use docent_shard::StateView;
use docent_shard::items::import::store_rows::scan_store_rows;
use docent_shard::items::listed_take_downs::list_take_downs;
use docent_shard::items::state_machine::{scan_deleted_items, scan_items};
use docent_shard::reads::export::{ExportCursor, export_event_blocks, export_events, export_import, scan_users};
use docent_shard::users::erasure::imported_marks;
use docent_shard::users::order_owners::{imported_placement_keys, slot_hints};
use docent_shard::users::recommendation_store::users_with_recommendations;
use docent_types::backup::ErasureListEntry;
use docent_types::item::ItemState;
use docent_types::merge::ErasureMark;
use docent_types::order_owner::OrderHintPage;
use docent_types::recommendation_store::RecommendationWithEvents;
use docent_types::schema::Schema;
use docent_types::{Keyspace, Result, Slot, SlotRange, UserId, codec};
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, TryStreamExt};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

/// The approximate payload of one page.
const PAGE_BYTES: usize = 1 << 20;
/// The size of a page of blocks. Its events take several times as much, and should stay in the processor's cache.
const BLOCK_PAGE_BYTES: usize = 64 << 10;

/// The number of users whose vectors are computed for one page.
const USERS_PER_PAGE: usize = 256;
/// Timeout for computing one page of user vectors.
const PAGE_TIMEOUT: Duration = Duration::from_secs(30);
/// The number of items, or user ids, in one page.
const ITEMS_PER_PAGE: usize = 512;
/// The number of erasure marks in one page. A mark has at most 4 KiB.
const ERASURE_MARKS_PER_PAGE: usize = 200;
/// The number of hints of orders in one page.
const ORDER_HINTS_PER_PAGE: usize = 2_000;
/// A scan that finds nothing sends an empty page after this many slots, so that its reader does not time out.
const MAX_SLOTS_WITHOUT_PAGE: u16 = 16;

/// Serves exports of the shards on this node.
#[derive(Clone)]
pub struct ExportService {
    replicas: Arc<LocalReplicas>,
    user_queries: Arc<UserQueryServiceFactory>,
}

impl ExportService {
    /// Creates the service. `user_queries` computes the vectors of users.
    pub fn new(replicas: Arc<LocalReplicas>, user_queries: Arc<UserQueryServiceFactory>) -> ExportService {
        ExportService { replicas, user_queries }
    }

    async fn open(self, request: ExportShardRequest, deadline: Deadline) -> Result<ChunkStream> {
        let replica = self.replicas.get(request.shard)?;
        let view = match request.snapshot {
            Some(snapshot) => {
                let (_, users) = self.replicas.user_replica(request.shard)?;
                user_snapshots::snapshot_view(&replica, &users, snapshot, deadline).await?
            }
            None => user_snapshots::current_view(&replica, deadline).await?,
        };

        match request.kind {
            ExportKind::State => {
                let users = match request.shard.keyspace {
                    Keyspace::Users => Some(self.replicas.user_replica(request.shard)?.1.machine),
                    Keyspace::Items => None,
                };
                crate::replicas::backup::state_pages(&replica, view, users)
            }
            ExportKind::ErasureList => {
                let (_, users) = self.replicas.user_replica(request.shard)?;
                let max_sequence = crate::replicas::backup::max_sequence(&view, request.shard)?;
                let end = codec::encode(&ExportPage::ErasureListEnd { slots: replica.slots, max_sequence });
                let pages = erasure_list_pages(view, replica.slots, users);
                Ok(pages.chain(futures::stream::iter([Ok(end)])).boxed())
            }
            ExportKind::Exclusions if request.shard.keyspace == Keyspace::Users => {
                let (_, users) = self.replicas.user_replica(request.shard)?;
                Ok(entry_pages(replica.slots, move |slot| users.machine.list_blocks(&*view, Slot(slot.first))))
            }
            ExportKind::Exclusions => Ok(entry_pages(replica.slots, move |slot| list_take_downs(&*view, slot))),
            ExportKind::Erasures => {
                let (_, users) = self.replicas.user_replica(request.shard)?;
                Ok(erasure_pages(view, replica.slots, users))
            }
            ExportKind::Events { import } => Ok(event_pages(view, replica.slots, import)),
            ExportKind::EventBlocks => Ok(event_block_pages(view, replica.slots)),
            ExportKind::Items => {
                let (_, items) = self.replicas.item_replica(request.shard)?;
                Ok(item_pages(view, replica.slots, items))
            }
            ExportKind::StoredRecommendations { since_ms } => {
                let (_, users) = self.replicas.user_replica(request.shard)?;
                let schema = self.user_queries.in_collection(request.shard.collection)?.schema();
                Ok(stored_recommendation_pages(view, replica.slots, users, schema, since_ms))
            }
            ExportKind::StoreRows => Ok(store_row_pages(view, replica.slots)),
            ExportKind::OrderHints => order_hint_pages(view, replica.slots),
            ExportKind::DeletedItems => Ok(deleted_item_pages(view, replica.slots)),
            ExportKind::UserIds => Ok(user_id_pages(view, replica.slots)),
            ExportKind::Users => {
                let (_, users) = self.replicas.user_replica(request.shard)?;
                Ok(user_pages(view, replica.slots, users))
            }
            ExportKind::Vectors { version } => match self.replicas.user_replica(request.shard) {
                Ok((replica, users)) => {
                    let user_queries = self.user_queries.in_collection(request.shard.collection)?;
                    let export = UserVectorExport { view, users, user_queries, version };
                    Ok(export.into_pages(replica.slots))
                }
                Err(_) => item_vector_pages(&self.replicas, request.shard, version),
            },
        }
    }
}

/// Computes the vectors of a shard's users under one model version. Users who opted out of recommendations are
/// skipped.
struct UserVectorExport {
    view: Arc<dyn StateView>,
    users: Arc<UserReplicaState>,
    user_queries: UserQueryService,
    version: u64,
}

impl UserVectorExport {
    fn into_pages(self, slots: SlotRange) -> ChunkStream {
        let export = Arc::new(self);
        let pages = futures::stream::iter(slots.first..slots.end).then(move |slot| {
            let export = export.clone();
            async move { export.pages_for_slot(slot).await }
        });
        flatten_pages(pages.boxed())
    }

    async fn pages_for_slot(&self, slot: u16) -> Result<Vec<ExportPage>> {
        let user_ids = list_user_ids(&*self.view, SlotRange { first: slot, end: slot + 1 })?;
        let schema = self.user_queries.schema();
        let vector_set = self.user_queries.vector_set(self.version);
        let mut pages = Vec::new();
        for page_user_ids in user_ids.chunks(USERS_PER_PAGE) {
            let mut histories = Vec::new();
            for user_id in page_user_ids {
                let interpretation = self.user_queries.event_interpretation(&schema);
                if let Some(history) = read_history(&self.users.machine, &*self.view, user_id, interpretation)?
                    && history.consent.recommend
                {
                    let stored = vector_set.map(|set| self.users.machine.usable_vector(&*self.view, user_id, set));
                    histories.push((user_id.clone(), history, stored.transpose()?.flatten()));
                }
            }
            let deadline = Deadline::after(PAGE_TIMEOUT);
            let vectors = self.user_queries.user_vectors(histories, self.version, deadline).await?;
            pages.push(ExportPage::Vectors(vectors));
        }
        Ok(pages)
    }
}

/// Flattens batches of pages into one stream of encoded pages.
fn flatten_pages(batches: futures::stream::BoxStream<'static, Result<Vec<ExportPage>>>) -> ChunkStream {
    let chunks = batches.flat_map(|batch| {
        let encoded = match batch {
            Ok(pages) => pages.into_iter().map(|page| Ok(codec::encode(&page))).collect(),
            Err(error) => vec![Err(error)],
        };
        futures::stream::iter(encoded)
    });
    chunks.boxed()
}

fn list_user_ids(view: &dyn StateView, slots: SlotRange) -> Result<Vec<UserId>> {
    let mut ids = Vec::new();
    scan_users(view, slots, &mut |id, _| {
        ids.push(id);
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(ids)
}

/// Streams the pages that `read_page` returns, each with the cursor of the next if there is one.
fn cursor_pages(
    read_page: impl Fn(Option<&ExportCursor>) -> Result<(ExportPage, Option<ExportCursor>)> + Send + 'static,
) -> ChunkStream {
    let mut cursor = None;
    let mut is_finished = false;
    let pages = std::iter::from_fn(move || {
        if is_finished {
            return None;
        }
        let page = read_page(cursor.take().as_ref()).map(|(page, next)| {
            cursor = next;
            codec::encode(&page)
        });
        is_finished = cursor.is_none();
        Some(page)
    });
    futures::stream::iter(pages).boxed()
}

/// Streams the events of `slots`; with `import`, only those that this import has had.
fn event_pages(view: Arc<dyn StateView>, slots: SlotRange, import: Option<u32>) -> ChunkStream {
    cursor_pages(move |after| {
        let page = match import {
            Some(import) => export_import(&*view, slots, import, after, PAGE_BYTES)?,
            None => export_events(&*view, slots, after, PAGE_BYTES)?,
        };
        let events = page.events.into_iter().map(|sequenced| sequenced.event);
        Ok((ExportPage::Events(events.collect()), page.next))
    })
}

fn event_block_pages(view: Arc<dyn StateView>, slots: SlotRange) -> ChunkStream {
    cursor_pages(move |after| {
        let page = export_event_blocks(&*view, slots, after, BLOCK_PAGE_BYTES)?;
        Ok((ExportPage::EventBlocks(page.blocks), page.next))
    })
}

/// Streams the pages that `read_slot` returns for each slot in turn. A slot is 1/4,096 of the keyspace, so it can be
/// read into memory as a whole.
fn slot_pages(
    slots: SlotRange,
    read_slot: impl Fn(SlotRange) -> Result<Vec<ExportPage>> + Send + Sync + 'static,
) -> ChunkStream {
    let slots = (slots.first..slots.end).map(|slot| SlotRange { first: slot, end: slot + 1 });
    let pages = futures::stream::iter(slots.collect::<Vec<_>>()).map(read_slot);
    flatten_pages(pages.boxed())
}

/// Streams items with their event counts, which are not stored in the shard but derived from the user shards.
fn item_pages(view: Arc<dyn StateView>, slots: SlotRange, replica_state: Arc<ItemReplicaState>) -> ChunkStream {
    slot_pages(slots, move |slot| {
        let mut items: Vec<ItemState> = Vec::new();
        scan_items(&*view, slot, &mut |state| {
            let events = replica_state.serving.table().event_count(&state.item.item_id);
            items.push(ItemState { events, ..state });
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(items.chunks(ITEMS_PER_PAGE).map(|page| ExportPage::Items(page.to_vec())).collect())
    })
}

fn store_row_pages(view: Arc<dyn StateView>, slots: SlotRange) -> ChunkStream {
    slot_pages(slots, move |slot| {
        let mut rows = Vec::new();
        scan_store_rows(&*view, slot, &mut |row| rows.push(row))?;
        Ok(rows.chunks(ITEMS_PER_PAGE).map(|page| ExportPage::StoreRows(page.to_vec())).collect())
    })
}

fn deleted_item_pages(view: Arc<dyn StateView>, slots: SlotRange) -> ChunkStream {
    slot_pages(slots, move |slot| {
        let mut items = Vec::new();
        scan_deleted_items(&*view, slot, &mut |item| items.push(item))?;
        if items.is_empty() && slot.first.is_multiple_of(MAX_SLOTS_WITHOUT_PAGE) {
            return Ok(vec![ExportPage::DeletedItems(items)]);
        }
        Ok(items.chunks(ITEMS_PER_PAGE).map(|page| ExportPage::DeletedItems(page.to_vec())).collect())
    })
}

fn order_hint_pages(view: Arc<dyn StateView>, slots: SlotRange) -> Result<ChunkStream> {
    let placement_keys = imported_placement_keys(&*view)?;
    Ok(slot_pages(slots, move |slot| {
        let mut pages = Vec::new();
        for hints in slot_hints(&*view, Slot(slot.first))?.chunks(ORDER_HINTS_PER_PAGE) {
            let page = OrderHintPage { hints: hints.to_vec(), placement_keys: placement_keys.clone() };
            pages.push(ExportPage::OrderHints(page));
        }
        Ok(pages)
    }))
}

fn user_id_pages(view: Arc<dyn StateView>, slots: SlotRange) -> ChunkStream {
    slot_pages(slots, move |slot| {
        let ids = list_user_ids(&*view, slot)?;
        Ok(ids.chunks(ITEMS_PER_PAGE).map(|page| ExportPage::UserIds(page.to_vec())).collect())
    })
}

/// Streams users in pages limited by size rather than by count, because a user may block thousands of items.
fn user_pages(view: Arc<dyn StateView>, slots: SlotRange, users: Arc<UserReplicaState>) -> ChunkStream {
    slot_pages(slots, move |slot| {
        let mut pages = Vec::new();
        let mut page = Vec::new();
        let mut page_bytes = 0;
        for user_id in list_user_ids(&*view, slot)? {
            let Some(user) = users.machine.user(&*view, &user_id)? else { continue };
            page_bytes += codec::encode(&user).len();
            page.push(user);
            if page_bytes >= PAGE_BYTES {
                pages.push(ExportPage::Users(std::mem::take(&mut page)));
                page_bytes = 0;
            }
        }
        if !page.is_empty() {
            pages.push(ExportPage::Users(page));
        }
        Ok(pages)
    })
}

/// Streams stored recommendations user by user, because those of a whole slot may be too large to hold in memory.
fn stored_recommendation_pages(
    view: Arc<dyn StateView>,
    slots: SlotRange,
    users: Arc<UserReplicaState>,
    schema: Arc<Schema>,
    since_ms: i64,
) -> ChunkStream {
    let user_ids = {
        let view = view.clone();
        futures::stream::iter(slots.first..slots.end)
            .map(move |slot| users_with_recommendations(&*view, SlotRange { first: slot, end: slot + 1 }))
            .map_ok(|user_ids| futures::stream::iter(user_ids).map(Ok))
            .try_flatten()
    };
    let pages = user_ids.map(move |user_id: Result<UserId>| {
        let user_id = user_id?;
        let mut stored = users.machine.stored_recommendations(&user_id).read_for_export(&*view, since_ms)?;
        drop_refunded_purchases(&users.machine, &*view, &user_id, &schema, &mut stored)?;
        Ok(paginate_recommendations(user_id, stored))
    });
    flatten_pages(pages.boxed())
}

/// Divides a user's recommendations into pages by size. A user without any gets an empty page, so that the reader does
/// not time out while many users are skipped.
fn paginate_recommendations(user_id: UserId, recommendations: Vec<RecommendationWithEvents>) -> Vec<ExportPage> {
    let mut pages = Vec::new();
    let mut page = Vec::new();
    let mut page_bytes = 0;
    for recommendation in recommendations {
        let bytes = codec::encode(&recommendation).len();
        if page_bytes + bytes > PAGE_BYTES {
            pages.push(ExportPage::StoredRecommendations(user_id.clone(), std::mem::take(&mut page)));
            page_bytes = 0;
        }
        page_bytes += bytes;
        page.push(recommendation);
    }
    pages.push(ExportPage::StoredRecommendations(user_id, page));
    pages
}

fn erasure_pages(view: Arc<dyn StateView>, slots: SlotRange, users: Arc<UserReplicaState>) -> ChunkStream {
    let imported = imported_mark_pages(view.clone(), ExportPage::Erasures);
    let own = slot_pages(slots, move |slot| {
        let marks = users.machine.own_erasure_marks(&*view, Slot(slot.first))?;
        Ok(marks.chunks(ERASURE_MARKS_PER_PAGE).map(|page| ExportPage::Erasures(page.to_vec())).collect())
    });
    // Every user shard has all imported erasure marks, so only one of them sends them.
    if slots.first == 0 { own.chain(imported).boxed() } else { own }
}

/// Streams a shard's entries of the erasure list.
fn erasure_list_pages(view: Arc<dyn StateView>, slots: SlotRange, users: Arc<UserReplicaState>) -> ChunkStream {
    let imported = imported_mark_pages(view.clone(), |marks| {
        ExportPage::ErasureList(marks.into_iter().map(ErasureListEntry::ImportedErasure).collect())
    });
    let own = entry_pages(slots, move |slot| users.machine.erasure_list(&*view, Slot(slot.first)));
    if slots.first == 0 { own.chain(imported).boxed() } else { own }
}

/// Streams the entries of the erasure list that `read_slot` returns for each slot in turn.
fn entry_pages(
    slots: SlotRange,
    read_slot: impl Fn(SlotRange) -> Result<Vec<ErasureListEntry>> + Send + Sync + 'static,
) -> ChunkStream {
    slot_pages(slots, move |slot| {
        let entries = read_slot(slot)?;
        if entries.is_empty() && slot.first.is_multiple_of(MAX_SLOTS_WITHOUT_PAGE) {
            return Ok(vec![ExportPage::ErasureList(entries)]);
        }
        Ok(entries.chunks(ERASURE_MARKS_PER_PAGE).map(|page| ExportPage::ErasureList(page.to_vec())).collect())
    })
}

fn imported_mark_pages(view: Arc<dyn StateView>, to_page: fn(Vec<ErasureMark>) -> ExportPage) -> ChunkStream {
    let pages = futures::stream::try_unfold(None, move |last_sent: Option<ErasureMark>| {
        let page = imported_marks(&*view, last_sent.as_ref(), ERASURE_MARKS_PER_PAGE).map(|marks| {
            let last = marks.last().cloned()?;
            Some((codec::encode(&to_page(marks)), Some(last)))
        });
        std::future::ready(page)
    });
    pages.boxed()
}

fn item_vector_pages(replicas: &LocalReplicas, shard: docent_types::ShardId, version: u64) -> Result<ChunkStream> {
    let (_, items) = replicas.item_replica(shard)?;
    let index = items.serving.index(version)?;
    let rows = index.retriever().item_vectors()?.flat_map(move |(vector_id, row)| {
        let mut item_ids = index.retriever().items_with_vector(&vector_id);
        item_ids.retain(|item_id| items.serving.owns(item_id));
        item_ids.into_iter().map(move |item_id| (item_id, row.clone()))
    });
    let pages = futures::stream::iter(rows).chunks(ITEMS_PER_PAGE);
    Ok(pages.map(|page| Ok(codec::encode(&ExportPage::Vectors(page)))).boxed())
}

impl RpcHandler for ExportService {
    fn fetch(&self, body: Bytes, deadline: Deadline) -> BoxFuture<'static, Result<ChunkStream>> {
        let service = self.clone();
        async move {
            let request: ExportShardRequest = codec::decode("an export request", &body)?;
            service.open(request, deadline).await
        }
        .boxed()
    }
}
