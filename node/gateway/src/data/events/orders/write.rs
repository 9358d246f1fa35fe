//! Writes orders to their owners' shards, and forwards those of aliases to their accounts.

use crate::data::events::EventIngester;
use crate::data::merge::ClusterUserShards;
use crate::data::merge::protocol::{self, CONCURRENT_OPERATIONS, UserShards, waiting_for_merge};
use crate::data::users::UserAccess;
use crate::routing::batch;
use crate::routing::concurrent::try_join_all;
use crate::routing::router::RetryPolicy;
use crate::routing::splits::WrittenProposal;
use docent_proto::internal::shard::{ShardRequest, ShardResponse, unexpected_shard_response};
use docent_runtime::Deadline;
use docent_types::command::{UserCommand, UserOutcome};
use docent_types::event::EventOutcome;
use docent_types::merge::{MAX_REDIRECTS, MergeLink, too_many_redirects};
use docent_types::order::{LineKey, Order, OrderOutcome};
use docent_types::order_owner::OrderHolder;
use docent_types::{Keyspace, Result, ShardId, UserId};
use serde::Serialize;
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

/// An order on its way to a shard.
#[derive(Clone, Serialize)]
struct RoutedOrder<'a> {
    index: usize,
    order: Cow<'a, Order>,
    /// Set if the order is forwarded from an alias.
    link: Option<MergeLink>,
}

/// What a shard has said about an order.
enum ShardReply {
    Decided(Result<OrderOutcome>),
    /// Its proposal has a link that the account no longer has, which may be this one.
    LinkEnded(Option<MergeLink>),
}

/// What has become of an order, or would in a dry run.
pub(in crate::data::events) struct WrittenOrder {
    pub(in crate::data::events) outcome: Result<OrderOutcome>,
    /// Whether its owner is an alias, so that the outcome is the account's.
    pub(in crate::data::events) is_forwarded: bool,
}

impl EventIngester<'_> {
    /// Returns the outcome of each order, or the error that it has met.
    pub(in crate::data::events) async fn write_orders(
        self,
        orders: &[&Order],
        is_dry_run: bool,
        deadline: Deadline,
    ) -> Result<Vec<WrittenOrder>> {
        let shards = ClusterUserShards::new(self.gateway, deadline);
        let direct = |index: usize| RoutedOrder { index, order: Cow::Borrowed(orders[index]), link: None };
        let mut outcomes = BTreeMap::new();
        let mut forwarded = BTreeSet::new();
        let mut pending = Vec::from_iter((0..orders.len()).map(direct));
        for _ in 0..=MAX_REDIRECTS {
            let write = |shard, routed| self.write_proposal(shard, routed, is_dry_run, deadline);
            let routed = std::mem::take(&mut pending);
            let replies = self
                .gateway
                .write_in_proposals(Keyspace::Users, routed, |routed| routed.order.owner.as_str(), write)
                .await?;

            let mut merging_users = BTreeSet::new();
            let mut of_aliases = Vec::new();
            for (index, reply) in replies.into_iter().flatten() {
                match reply {
                    ShardReply::Decided(Ok(OrderOutcome { refusal: Some(EventOutcome::Alias(link)), .. })) => {
                        let order = Cow::Owned(forward(&shards, orders[index], &link.account)?);
                        forwarded.insert(index);
                        of_aliases.push(orders[index]);
                        pending.push(RoutedOrder { index, order, link: Some(link) });
                    }
                    ShardReply::Decided(Ok(OrderOutcome { refusal: Some(EventOutcome::MergePending), .. })) => {
                        merging_users.insert(&orders[index].owner);
                        pending.push(direct(index));
                    }
                    ShardReply::Decided(outcome) => outcomes.extend([(index, outcome)]),
                    ShardReply::LinkEnded(link) => {
                        forwarded.remove(&index);
                        if let Some(link) = link {
                            protocol::end_link(&shards, &link).await.map_err(waiting_for_merge)?;
                        }
                        pending.push(direct(index));
                    }
                }
            }
            if !is_dry_run && !of_aliases.is_empty() {
                self.check_not_diverted(&of_aliases, deadline).await?;
            }
            for user_ids in Vec::from_iter(merging_users).chunks(CONCURRENT_OPERATIONS) {
                let mut calls = Vec::new();
                for user_id in user_ids {
                    calls.push(protocol::resolve_alias(&shards, user_id));
                }
                try_join_all(calls).await?;
            }
        }
        let written = (0..orders.len()).map(|index| WrittenOrder {
            outcome: outcomes.remove(&index).unwrap_or_else(|| Err(too_many_redirects())),
            is_forwarded: forwarded.contains(&index),
        });
        Ok(written.collect())
    }

    async fn write_proposal(
        self,
        shard: ShardId,
        routed: Vec<RoutedOrder<'_>>,
        is_dry_run: bool,
        deadline: Deadline,
    ) -> Result<WrittenProposal<Vec<(usize, ShardReply)>>> {
        let mut indexes = Vec::with_capacity(routed.len());
        let mut orders = Vec::with_capacity(routed.len());
        let mut links_by_id = BTreeMap::new();
        for RoutedOrder { index, order, link } in routed {
            indexes.push(index);
            orders.push(order.into_owned());
            links_by_id.extend(link.map(|link| (link.merge_id, link)));
        }
        let links = Vec::from_iter(links_by_id.into_values());
        let replies: Vec<ShardReply> = match self.send_orders(shard, orders, &links, is_dry_run, deadline).await {
            Ok(UserOutcome::Orders(outcomes)) if outcomes.len() == indexes.len() => {
                outcomes.into_iter().map(|outcome| ShardReply::Decided(Ok(outcome))).collect()
            }
            Ok(UserOutcome::LinksEnded(ended)) => {
                let mut ended = batch::select_by_index(&links, &ended);
                indexes.iter().map(|_| ShardReply::LinkEnded(ended.pop())).collect()
            }
            Err(error) if error.is_shard_retired() => return Err(error),
            Ok(UserOutcome::Rejected(error)) | Err(error) => {
                indexes.iter().map(|_| ShardReply::Decided(Err(error.clone()))).collect()
            }
            Ok(_) => return Err(unexpected_shard_response(shard)),
        };
        Ok(WrittenProposal::whole(indexes.into_iter().zip(replies).collect()))
    }

    async fn send_orders(
        self,
        shard: ShardId,
        orders: Vec<Order>,
        links: &[MergeLink],
        is_dry_run: bool,
        deadline: Deadline,
    ) -> Result<UserOutcome> {
        if is_dry_run {
            let request = ShardRequest::PreviewOrders { shard, orders };
            return match self.gateway.router().call_leader(shard, &request, RetryPolicy::Read, deadline).await? {
                ShardResponse::OrderOutcomes(outcomes) => Ok(UserOutcome::Orders(outcomes)),
                _ => Err(unexpected_shard_response(shard)),
            };
        }
        let mut command = UserCommand::WriteOrders(orders);
        if !links.is_empty() {
            command = UserCommand::Forwarded { links: links.to_vec(), command: Box::new(command) };
        }
        UserAccess::new(self.gateway).write_user_shard(shard, command, deadline).await
    }

    /// Corrects the revenue that the erasures of these holders have left of their orders.
    pub(super) async fn correct_erased_orders(
        self,
        orders: &[(OrderHolder, &Order)],
        deadline: Deadline,
    ) -> Result<()> {
        let view = self.gateway.metadata_view()?;
        let mut orders_by_shard: BTreeMap<ShardId, Vec<(OrderHolder, Order)>> = BTreeMap::new();
        for &(holder, order) in orders {
            orders_by_shard
                .entry(view.shard_for_slot(Keyspace::Users, holder.slot)?)
                .or_default()
                .push((holder, order.clone()));
        }
        for (shard, orders) in orders_by_shard {
            for orders in batch::split_into_proposals(orders) {
                let command = UserCommand::CorrectErasedOrders(orders);
                UserAccess::new(self.gateway).write_user_shard(shard, command, deadline).await?;
            }
        }
        Ok(())
    }
}

/// Returns the order of an alias as that of its account, where ids of the source's own have another form.
fn forward(shards: &impl UserShards, order: &Order, account: &UserId) -> Result<Order> {
    let mut forwarded = Order { owner: account.clone(), ..order.clone() };
    let lines = forwarded.lines.iter_mut().map(|line| (line.key, &mut line.event_id));
    let refunds = forwarded.refunds.iter_mut().map(|refund| (refund.key, &mut refund.event_id));
    for (_, event_id) in lines.chain(refunds).filter(|(key, _)| *key == LineKey::EventId) {
        *event_id = shards.moved_event_id(&order.owner, event_id)?;
    }
    Ok(forwarded)
}
