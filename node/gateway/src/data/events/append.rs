//! Writes events to their users' shards, and forwards those of aliases to their accounts.

use super::outcome::{IndexedResults, fail_all, to_indexed_result};
use super::proposal::{EventProposal, ProposalOutcomes, retry_key};
use super::{EventIngester, IndexedEvents};
use crate::data::merge::ClusterUserShards;
use crate::data::merge::protocol::{self, CONCURRENT_OPERATIONS, waiting_for_merge};
use crate::data::recommendation_store::RecommendationStore;
use crate::data::write_queue::event_outcomes;
use crate::routing::batch;
use crate::routing::concurrent::join_all;
use crate::routing::metadata_view::MetadataView;
use crate::routing::shard_map::ShardMap;
use docent_proto::internal::shard::ShardResponse;
use docent_runtime::Deadline;
use docent_types::append::AppendPolicy;
use docent_types::command::UserOutcome;
use docent_types::event::{Event, EventOutcome};
use docent_types::merge::{MAX_REDIRECTS, MergeLink, too_many_redirects};
use docent_types::{Error, Result, ShardId, UserId, codec};
use std::collections::{BTreeMap, BTreeSet};

/// An event that has no final outcome yet.
struct PendingEvent {
    /// Its index in the client's batch.
    batch_index: usize,
    /// The event as the client sent it.
    event: Event,
    route: EventRoute,
}

/// The shard to which an event is sent next.
enum EventRoute {
    /// The event goes to the shard of its own user id.
    Direct,
    /// The event goes to the account that its user id is an alias of.
    Forwarded(Box<MergeLink>),
    /// The event goes to the shard of its own user id once that user's merge has ended.
    AfterMerge,
    /// The account no longer has this merge. The event goes to the shard of its own user id once the merge has been
    /// removed there too.
    AfterLinkEnds(Box<MergeLink>),
}

/// The result of sending events to their shards once.
#[derive(Default)]
struct AppendRoundResult {
    finished: IndexedResults,
    pending: Vec<PendingEvent>,
}

impl AppendRoundResult {
    fn extend(&mut self, other: AppendRoundResult) {
        self.finished.extend(other.finished);
        self.pending.extend(other.pending);
    }
}

/// The events that go to one shard under their own user ids.
#[derive(Default)]
struct DirectEvents {
    batch_indexes: Vec<usize>,
    events: Vec<Event>,
}

/// An event that was sent under an alias.
struct ForwardedEvent {
    batch_index: usize,
    /// The event as the client sent it.
    original: Event,
    /// The event as the account stores it.
    moved: Event,
    link: Box<MergeLink>,
}

impl ForwardedEvent {
    fn to_pending(&self, has_link_ended: bool) -> PendingEvent {
        let link = self.link.clone();
        let route = if has_link_ended { EventRoute::AfterLinkEnds(link) } else { EventRoute::Forwarded(link) };
        PendingEvent { batch_index: self.batch_index, event: self.original.clone(), route }
    }
}

/// Groups events by their user's shard, keeping their order. A run of one user's events is routed once.
fn group_by_shard(view: &MetadataView, events: IndexedEvents) -> Result<ShardMap<DirectEvents>> {
    let mut runs = Vec::new();
    let mut counts: ShardMap<usize> = ShardMap::default();
    for run in events.chunk_by(|(_, a), (_, b)| a.user_id == b.user_id) {
        let shard = view.user_shard(&run[0].1.user_id)?;
        *counts.get_or_insert(shard, 0) += run.len();
        runs.push((shard, run.len()));
    }
    // An event is large, so it must not be copied again by a vector that grows.
    let mut groups = ShardMap::default();
    for (shard, count) in counts {
        let group = DirectEvents { batch_indexes: Vec::with_capacity(count), events: Vec::with_capacity(count) };
        groups.get_or_insert(shard, group);
    }
    let mut events = events.into_iter();
    for (shard, length) in runs {
        let group = groups.get_or_insert(shard, DirectEvents::default());
        for (batch_index, event) in events.by_ref().take(length) {
            group.batch_indexes.push(batch_index);
            group.events.push(event);
        }
    }
    Ok(groups)
}

impl EventIngester<'_> {
    /// Writes events to their users' shards. Most events need one round. Those of aliases, of users who are being
    /// merged or whose shard is split need more.
    pub(super) async fn append_events(
        self,
        events: IndexedEvents,
        policy: AppendPolicy,
        deadline: Deadline,
    ) -> Result<IndexedResults> {
        let mut round_result = self.append_round(events, Vec::new(), policy, true, deadline).await?;
        let mut finished = std::mem::take(&mut round_result.finished);
        for _ in 0..MAX_REDIRECTS {
            if round_result.pending.is_empty() {
                return Ok(finished);
            }
            let blocked_users = self.finish_blocking_merges(&round_result.pending, deadline).await;
            let mut direct = IndexedEvents::new();
            let mut forwarded = Vec::new();
            for pending in round_result.pending {
                if let Some(error) = blocked_users.get(&pending.event.user_id) {
                    finished.extend(fail_all(&[pending.batch_index], error));
                } else if matches!(pending.route, EventRoute::Forwarded(_)) {
                    forwarded.push(pending);
                } else {
                    direct.push((pending.batch_index, pending.event));
                }
            }
            round_result = self.append_round(direct, forwarded, policy, false, deadline).await?;
            finished.append(&mut round_result.finished);
        }
        let batch_indexes: Vec<usize> = round_result.pending.iter().map(|pending| pending.batch_index).collect();
        finished.extend(fail_all(&batch_indexes, &too_many_redirects()));
        Ok(finished)
    }

    /// Finishes the merges and erasures that events wait for. Returns the users for whom that failed.
    async fn finish_blocking_merges(self, events: &[PendingEvent], deadline: Deadline) -> BTreeMap<UserId, Error> {
        let mut waiting: BTreeMap<&UserId, Option<&MergeLink>> = BTreeMap::new();
        for pending in events {
            match &pending.route {
                EventRoute::AfterMerge => waiting.insert(&pending.event.user_id, None),
                EventRoute::AfterLinkEnds(link) => waiting.insert(&pending.event.user_id, Some(link)),
                EventRoute::Direct | EventRoute::Forwarded(_) => None,
            };
        }
        let waiting: Vec<_> = waiting.into_iter().collect();
        let mut failures = BTreeMap::new();
        for users in waiting.chunks(CONCURRENT_OPERATIONS) {
            let mut calls = Vec::new();
            for (user_id, ended_link) in users {
                calls.push(self.finish_blocking_merge(user_id, *ended_link, deadline));
            }
            for ((user_id, _), result) in users.iter().zip(join_all(calls).await) {
                if let Err(error) = result {
                    failures.insert((*user_id).clone(), error);
                }
            }
        }
        failures
    }

    async fn finish_blocking_merge(
        self,
        user_id: &UserId,
        ended_link: Option<&MergeLink>,
        deadline: Deadline,
    ) -> Result<()> {
        let shards = ClusterUserShards::new(self.gateway, deadline);
        match ended_link {
            Some(link) => protocol::end_link(&shards, link).await.map_err(waiting_for_merge),
            None => protocol::resolve_alias(&shards, user_id).await.map(drop),
        }
    }

    /// Sends each event to its shard once, writing to all shards concurrently.
    async fn append_round(
        self,
        direct: IndexedEvents,
        forwarded: Vec<PendingEvent>,
        policy: AppendPolicy,
        is_first_round: bool,
        deadline: Deadline,
    ) -> Result<AppendRoundResult> {
        let view = self.gateway.metadata_view()?;
        let direct_by_shard = group_by_shard(&view, direct)?;
        let mut forwarded_by_shard: ShardMap<Vec<ForwardedEvent>> = ShardMap::default();
        for PendingEvent { batch_index, event, route } in forwarded {
            let EventRoute::Forwarded(link) = route else { continue };
            let moved =
                protocol::moved_event(&ClusterUserShards::new(self.gateway, deadline), event.clone(), &link.account)?;
            let shard = view.user_shard(&link.account)?;
            forwarded_by_shard.push(shard, ForwardedEvent { batch_index, original: event, moved, link });
        }

        let direct_writes = direct_by_shard
            .into_iter()
            .map(|(shard, events)| self.append_direct(shard, events, policy, is_first_round, deadline));
        let forwarded_writes = forwarded_by_shard
            .into_iter()
            .map(|(shard, events)| self.append_forwarded(shard, events, policy, deadline));
        let (direct_results, forwarded_results) = futures::join!(join_all(direct_writes), join_all(forwarded_writes));
        let mut shard_results = direct_results.into_iter().chain(forwarded_results);
        let mut result = shard_results.next().unwrap_or_default();
        for shard_result in shard_results {
            result.extend(shard_result);
        }
        Ok(result)
    }

    /// Writes events under their own user ids. If they need several proposals, these are sent sequentially, so that a
    /// user's events keep their order and the first of two events with the same id wins.
    async fn append_direct(
        self,
        shard: ShardId,
        direct: DirectEvents,
        policy: AppendPolicy,
        is_first_round: bool,
        deadline: Deadline,
    ) -> AppendRoundResult {
        let mut result = AppendRoundResult::default();
        result.finished.reserve(direct.events.len());
        let mut used_keys = BTreeSet::new();
        for range in batch::proposal_ranges(direct.events.iter().map(batch::estimate_event_bytes)) {
            let batch_indexes = &direct.batch_indexes[range.clone()];
            let events = &direct.events[range.clone()];
            let batch_key = self.attempt.map(|attempt| attempt.batch_key).filter(|_| is_first_round);
            // A second proposal with the same ids is no retry of the first.
            let retry_key = batch_key.map(|key| retry_key(key, events)).filter(|key| used_keys.insert(*key));
            let proposal = EventProposal { shard, events, policy, links: &[], retry_key, deadline };
            match self.propose_direct(proposal, is_first_round).await {
                Ok(outcomes) => self.sort_out(proposal, batch_indexes, outcomes, &mut result),
                // The later proposals wait for the next round too, so that they do not overtake this one.
                Err(error) if error.is_shard_retired() => {
                    for (batch_index, event) in direct.batch_indexes.into_iter().zip(direct.events).skip(range.start) {
                        result.pending.push(PendingEvent { batch_index, event, route: EventRoute::Direct });
                    }
                    break;
                }
                Err(error) => result.finished.extend(fail_all(batch_indexes, &error)),
            }
        }
        result
    }

    /// Divides the events of a proposal into those that are finished and those that need another round.
    fn sort_out(
        self,
        proposal: EventProposal<'_>,
        batch_indexes: &[usize],
        ProposalOutcomes { position, outcomes, is_provisional }: ProposalOutcomes,
        result: &mut AppendRoundResult,
    ) {
        for ((&batch_index, event), outcome) in batch_indexes.iter().zip(proposal.events).zip(outcomes) {
            self.store_referenced_list(proposal.shard, event, &outcome);
            let route = match outcome {
                EventOutcome::Alias(_) if !self.gateway.principal().follows_merges() => {
                    result.finished.push(to_indexed_result(batch_index, EventOutcome::NotCollected, position));
                    continue;
                }
                EventOutcome::Alias(link) => EventRoute::Forwarded(Box::new(link)),
                EventOutcome::MergePending => EventRoute::AfterMerge,
                outcome if is_provisional(event, &outcome) => EventRoute::Direct,
                outcome => {
                    result.finished.push(to_indexed_result(batch_index, outcome, position));
                    continue;
                }
            };
            result.pending.push(PendingEvent { batch_index, event: event.clone(), route });
        }
    }

    /// Writes events that came under aliases to the accounts on one shard.
    async fn append_forwarded(
        self,
        shard: ShardId,
        all_events: Vec<ForwardedEvent>,
        policy: AppendPolicy,
        deadline: Deadline,
    ) -> AppendRoundResult {
        let mut result = AppendRoundResult::default();
        let size =
            |event: &ForwardedEvent| batch::estimate_event_bytes(&event.moved) + codec::encoded_len(&*event.link);
        let ranges = batch::proposal_ranges(all_events.iter().map(size));
        for range in ranges {
            let events = &all_events[range.clone()];
            let moved: Vec<Event> = events.iter().map(|event| event.moved.clone()).collect();
            let links_by_id: BTreeMap<u64, &MergeLink> =
                events.iter().map(|event| (event.link.merge_id, &*event.link)).collect();
            let links: Vec<MergeLink> = links_by_id.into_values().cloned().collect();
            let proposal = EventProposal { shard, events: &moved, policy, links: &links, retry_key: None, deadline };

            let outcomes = match self.propose(proposal).await {
                Ok(ShardResponse::WroteUsers { outcome: UserOutcome::LinksEnded(ended), .. }) => {
                    let ended: BTreeSet<u64> =
                        batch::select_by_index(&links, &ended).iter().map(|link| link.merge_id).collect();
                    let pending = events.iter().map(|event| event.to_pending(ended.contains(&event.link.merge_id)));
                    result.pending.extend(pending);
                    continue;
                }
                Err(error) if error.is_shard_retired() => {
                    result.pending.extend(all_events[range.start..].iter().map(|event| event.to_pending(false)));
                    break;
                }
                response => response.and_then(|response| event_outcomes(shard, &moved, response)),
            };
            match outcomes {
                Ok((position, outcomes)) => {
                    for (event, outcome) in events.iter().zip(outcomes) {
                        self.store_referenced_list(shard, &event.moved, &outcome);
                        result.finished.push(to_indexed_result(event.batch_index, outcome, position));
                    }
                }
                Err(error) => {
                    let batch_indexes: Vec<usize> = events.iter().map(|event| event.batch_index).collect();
                    result.finished.extend(fail_all(&batch_indexes, &error));
                }
            }
        }
        result
    }

    /// Stores the list that a stored event refers to, if a gateway still holds it. A duplicate counts too, because a
    /// write that was retried during a failover reports one.
    fn store_referenced_list(self, shard: ShardId, event: &Event, outcome: &EventOutcome) {
        if matches!(outcome, EventOutcome::Accepted | EventOutcome::Duplicate) {
            RecommendationStore::new(self.gateway).store_referenced_list(shard, event);
        }
    }
}
