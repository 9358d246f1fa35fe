//! Root side of a search: every item shard is asked, and their lists are merged.

use super::coverage::Tally;
use super::merge;
use crate::catalog::CatalogView;
use crate::gateway::Gateway;
use crate::route::scatter::{Parts, Question};
use docent_placement::hash::fingerprint;
use docent_proto::internal::fingerprints::Fingerprints;
use docent_proto::internal::query::Query;
use docent_proto::internal::shard::{Request, Response, Search, ShardFilter, ShardHits, Wanted};
use docent_runtime::Deadline;
use docent_steering::filter::Selection;
use docent_types::query::ScoredItem;
use docent_types::sabotage::{Bug, is};
use docent_types::{ItemId, Keyspace, Result, ShardId, TenantId};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

/// The version that shards must have for it.
fn version_of(wanted: &Wanted) -> Option<u64> {
    match wanted {
        Wanted::Model { version, .. } => Some(*version),
        Wanted::Popular(_) => None,
    }
}

const HITS: fn(Response) -> Option<Parts<ShardHits>> = |response| match response {
    Response::Hits(parts) => Some(parts),
    _ => None,
};

/// Ids that an answer must not have, by shard: each shard is sent only its own.
#[derive(Clone, Debug, Default)]
pub(crate) struct Excluded {
    by_shard: BTreeMap<ShardId, BTreeSet<ItemId>>,
    seen: BTreeMap<ShardId, Fingerprints>,
    /// Fingerprints that every shard is sent: a cursor does not tell their shards.
    anywhere: Vec<u64>,
}

impl Excluded {
    pub(crate) fn add(
        &mut self,
        view: &CatalogView,
        tenant: &TenantId,
        ids: impl IntoIterator<Item = ItemId>,
    ) -> Result<()> {
        for (shard, ids) in view.by_item_shard(tenant, ids, |id| id)? {
            self.by_shard.entry(shard).or_default().extend(ids);
        }
        Ok(())
    }

    /// Sets the items that the user has seen, as reported by the user's shard.
    pub(crate) fn see(&mut self, seen: Vec<(ShardId, Fingerprints)>) {
        self.seen = seen.into_iter().collect();
    }

    pub(crate) fn add_prints(&mut self, prints: impl Iterator<Item = u64>) {
        self.anywhere.extend(prints);
    }

    /// These items too, for one scan.
    pub(crate) fn and<'a>(&self, ids: impl Iterator<Item = &'a ItemId>) -> Cow<'_, Excluded> {
        let mut excluded = Cow::Borrowed(self);
        ids.for_each(|id| excluded.to_mut().anywhere.push(fingerprint(id.as_str())));
        excluded
    }

    pub(crate) fn has(&self, id: &ItemId) -> bool {
        let print = fingerprint(id.as_str());
        let mut prints = self.seen.values().flat_map(Fingerprints::as_slice).chain(&self.anywhere);
        self.by_shard.values().any(|ids| ids.contains(id)) || prints.any(|other| *other == print)
    }

    fn filters(&self, shards: &[ShardId]) -> Vec<ShardFilter> {
        let of = |shard: &ShardId| self.by_shard.get(shard).into_iter().flatten().cloned().collect();
        let seen = |shard: &ShardId| {
            let seen = self.seen.get(shard).cloned().unwrap_or_default();
            if self.anywhere.is_empty() { seen } else { Fingerprints::new([seen.as_slice(), &self.anywhere].concat()) }
        };
        shards.iter().map(|shard| ShardFilter { shard: *shard, exclude: of(shard), seen: seen(shard) }).collect()
    }
}

/// One search of all item shards.
#[derive(Clone, Copy)]
pub(crate) struct Scan<'a> {
    pub(crate) wanted: &'a Wanted,
    pub(crate) n: u32,
    pub(crate) excluded: &'a Excluded,
    pub(crate) selection: &'a Selection,
}

impl Gateway {
    /// The best `n` of all item shards, exactly merged; what each shard said goes into `tally`.
    pub(crate) async fn scan(
        &self,
        view: &CatalogView,
        Scan { wanted, n, excluded, selection }: Scan<'_>,
        tally: &mut Tally,
        deadline: Deadline,
    ) -> Vec<ScoredItem> {
        let tenant = self.tenant();
        let version = version_of(wanted);
        let selection = (*selection != Selection::default()).then(|| Query::new(selection));
        let each = if is(Bug::ShardReturnsTooFew) { n.div_ceil(4) } else { n };
        let question = Question {
            shards: view.shards(Keyspace::Items),
            request: &|shards| {
                let (tenant, wanted, shards) = (tenant.clone(), wanted.clone(), excluded.filters(shards));
                Request::Search(Search { tenant, wanted, n: each, shards, selection: selection.clone() })
            },
            parts: HITS,
            prefers: &|shard, node| version.is_none_or(|version| view.has_staged(version, shard, node)),
        };
        tally.ask(question.shards.iter().copied());
        let gathered = self.shared.route.gather(view, &question, self.shared.ids.salt(), deadline).await;
        for (shard, error) in &gathered.missing {
            tracing::debug!(%shard, %error, "an item shard is missing from an answer");
            tally.missed(*shard);
        }
        let mut absent = gathered.parts.values().map(|part| &part.value.absent);
        let first = absent.next().filter(|_| gathered.missing.is_empty()).into_iter().flatten();
        tally.absent.extend(first.filter(|name| absent.clone().all(|names| names.contains(name))).cloned());
        let mut lists = Vec::with_capacity(gathered.parts.len());
        for (shard, part) in gathered.parts {
            tally.answered(shard, part.node, &part.value);
            lists.push(part.value.hits);
        }
        merge::top(n as usize, lists)
    }
}
