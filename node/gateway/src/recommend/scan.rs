//! Root side of a search: every item shard is asked, and their lists are merged.

use super::coverage::CoverageTracker;
use super::merge;
use crate::gateway::Gateway;
use crate::routing::metadata_view::MetadataView;
use crate::routing::router::scatter::{PerShardResults, ScatterRequest};
use docent_placement::hash::fingerprint;
use docent_proto::internal::fingerprints::Fingerprints;
use docent_proto::internal::query::EncodedQuery;
use docent_proto::internal::shard::{
    RetrievalSource, SearchRequest, ShardExclusions, ShardHits, ShardRequest, ShardResponse,
};
use docent_runtime::Deadline;
use docent_steering::filter::ScanFilter;
use docent_types::query::ScoredItem;
use docent_types::sabotage::{Bug, is_active};
use docent_types::{ItemId, Keyspace, Result, ShardId, TenantId};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

/// The version that shards must have for it.
fn required_version(wanted: &RetrievalSource) -> Option<u64> {
    match wanted {
        RetrievalSource::Model { version, .. } => Some(*version),
        RetrievalSource::Popular(_) => None,
    }
}

const EXTRACT_HITS: fn(ShardResponse) -> Option<PerShardResults<ShardHits>> = |response| match response {
    ShardResponse::Hits(parts) => Some(parts),
    _ => None,
};

/// Ids that an answer must not have, by shard: each shard is sent only its own.
#[derive(Clone, Debug, Default)]
pub(crate) struct ExcludedItems {
    by_shard: BTreeMap<ShardId, BTreeSet<ItemId>>,
    seen: BTreeMap<ShardId, Fingerprints>,
    /// Fingerprints that every shard is sent: a cursor does not tell their shards.
    broadcast_fingerprints: Vec<u64>,
}

impl ExcludedItems {
    pub(crate) fn add(
        &mut self,
        view: &MetadataView,
        tenant: &TenantId,
        ids: impl IntoIterator<Item = ItemId>,
    ) -> Result<()> {
        for (shard, ids) in view.group_by_item_shard(tenant, ids, |id| id)? {
            self.by_shard.entry(shard).or_default().extend(ids);
        }
        Ok(())
    }

    /// Sets the items that the user has seen, as reported by the user's shard.
    pub(crate) fn set_seen(&mut self, seen: Vec<(ShardId, Fingerprints)>) {
        self.seen = seen.into_iter().collect();
    }

    pub(crate) fn add_fingerprints(&mut self, prints: impl Iterator<Item = u64>) {
        self.broadcast_fingerprints.extend(prints);
    }

    /// These items too, for one scan.
    pub(crate) fn with_items<'a>(&self, ids: impl Iterator<Item = &'a ItemId>) -> Cow<'_, ExcludedItems> {
        let mut excluded = Cow::Borrowed(self);
        ids.for_each(|id| excluded.to_mut().broadcast_fingerprints.push(fingerprint(id.as_str())));
        excluded
    }

    pub(crate) fn contains(&self, id: &ItemId) -> bool {
        let print = fingerprint(id.as_str());
        let mut prints = self.seen.values().flat_map(Fingerprints::as_slice).chain(&self.broadcast_fingerprints);
        self.by_shard.values().any(|ids| ids.contains(id)) || prints.any(|other| *other == print)
    }

    fn shard_exclusions(&self, shards: &[ShardId]) -> Vec<ShardExclusions> {
        let of = |shard: &ShardId| self.by_shard.get(shard).into_iter().flatten().cloned().collect();
        let seen = |shard: &ShardId| {
            let seen = self.seen.get(shard).cloned().unwrap_or_default();
            if self.broadcast_fingerprints.is_empty() {
                seen
            } else {
                Fingerprints::new([seen.as_slice(), &self.broadcast_fingerprints].concat())
            }
        };
        shards.iter().map(|shard| ShardExclusions { shard: *shard, exclude: of(shard), seen: seen(shard) }).collect()
    }
}

/// One search of all item shards.
#[derive(Clone, Copy)]
pub(crate) struct ScanRequest<'a> {
    pub(crate) retrieval_source: &'a RetrievalSource,
    pub(crate) limit: u32,
    pub(crate) excluded: &'a ExcludedItems,
    pub(crate) scan_filter: &'a ScanFilter,
}

impl Gateway {
    /// The best `n` of all item shards, exactly merged; what each shard said goes into `tally`.
    pub(crate) async fn scan_item_shards(
        &self,
        view: &MetadataView,
        ScanRequest { retrieval_source: wanted, limit: n, excluded, scan_filter: selection }: ScanRequest<'_>,
        tally: &mut CoverageTracker,
        deadline: Deadline,
    ) -> Vec<ScoredItem> {
        let tenant = self.tenant();
        let version = required_version(wanted);
        let selection = (*selection != ScanFilter::default()).then(|| EncodedQuery::new(selection));
        let each = if is_active(Bug::ShardReturnsTooFew) { n.div_ceil(4) } else { n };
        let question = ScatterRequest {
            shards: view.shards(Keyspace::Items),
            build_request: &|shards| {
                let (tenant, wanted, shards) = (tenant.clone(), wanted.clone(), excluded.shard_exclusions(shards));
                ShardRequest::Search(SearchRequest {
                    tenant,
                    source: wanted,
                    n: each,
                    shards,
                    scan_filter: selection.clone(),
                })
            },
            extract_results: EXTRACT_HITS,
            is_preferred: &|shard, node| version.is_none_or(|version| view.has_staged(version, shard, node)),
        };
        tally.record_queried(question.shards.iter().copied());
        let gathered =
            self.inner.router.scatter_gather(view, &question, self.inner.id_generator.next_u64(), deadline).await;
        for (shard, error) in &gathered.missing {
            tracing::debug!(%shard, %error, "an item shard is missing from an answer");
            tally.record_missing(*shard);
        }
        let mut absent = gathered.by_shard.values().map(|part| &part.value.missing_attributes);
        let first = absent.next().filter(|_| gathered.missing.is_empty()).into_iter().flatten();
        tally.absent_attributes.extend(first.filter(|name| absent.clone().all(|names| names.contains(name))).cloned());
        let mut lists = Vec::with_capacity(gathered.by_shard.len());
        for (shard, part) in gathered.by_shard {
            tally.record_response(shard, part.node, &part.value);
            lists.push(part.value.hits);
        }
        merge::top_n(n as usize, lists)
    }
}
