//! The search that a user, a basket or an item stands for, and the reasons for what it finds.

use super::draft::{Channel, Draft, Person};
use super::{Detail, basket, hydrate, share};
use crate::catalog::CatalogView;
use crate::gateway::Gateway;
use crate::merge::protocol::{REDIRECTS_MAX, too_many_redirects};
use crate::route::Repeat;
use crate::route::scatter::{Parts, Question};
use crate::users::unfitting;
use docent_proto::internal::query::Query;
use docent_proto::internal::shard::{FoldIn, Folded, Read, Request, Response, UserState, Wanted, What};
use docent_runtime::Deadline;
use docent_steering::filter::{Filter, Test};
use docent_types::query::{Among, BasketEvent, Reason, RecommendedItem, Source, Subject};
use docent_types::sabotage::{Bug, is};
use docent_types::{ItemId, Result, ShardId, UserId};
use std::collections::BTreeSet;
use std::time::Duration;

/// Pause before replicas that all refused are asked again.
const RETRY: Duration = Duration::from_millis(25);

impl Gateway {
    /// Sets the draft's channels and exclusions.
    pub(super) async fn aim(&self, draft: &mut Draft<'_>) -> Result<()> {
        let request = draft.request;
        draft.excluded.add(&draft.view, &self.tenant(), request.exclude_ids.iter().cloned())?;
        draft.excluded.add_prints(draft.cursor.delivered());
        // The version is known only once the user has been read.
        let model = |query: Option<Query>, draft: &Draft<'_>| {
            query.map(|query| Wanted::Model { version: draft.view.version(), query })
        };
        let (wanted, source) = match &request.subject {
            Subject::User(user_id) => {
                let state = self.for_user(draft, user_id).await?;
                (model(state.and_then(|state| draft.situated(state.query, &state.ignored)), draft), Source::Model)
            }
            Subject::Basket(events, user_id) => {
                (model(self.for_basket(draft, events, user_id.as_ref()).await?, draft), Source::Model)
            }
            Subject::Similar(item_id) => (model(self.for_item(draft, item_id).await?, draft), Source::Similar),
            Subject::Popular(among) => (Some(Wanted::Popular(among.clone())), Source::Popular),
            Subject::Onboarding(user_id) => {
                if let Some(user_id) = user_id {
                    self.for_user(draft, user_id).await?;
                }
                (Some(everything(&request.subject)), Source::Popular)
            }
        };
        if wanted.is_none() && !request.context.is_empty() {
            draft.warn("context had no effect: no model ranked this list");
        }
        draft.channels.extend(wanted.map(|wanted| Channel { wanted, source, is_backfill: false }));
        if draft.rules.backfill.unwrap_or(source == Source::Model) {
            draft.channels.push(Channel {
                wanted: everything(&request.subject),
                source: Source::Popular,
                is_backfill: true,
            });
        }
        if request.steering.exclude_own.is_some() && draft.not_own.is_empty() {
            draft.warn("exclude_own has no effect without a user");
        }
        Ok(())
    }

    /// Applies a user's blocks, seen items and own items. Gives the user's state if the answer may be personal.
    async fn for_user(&self, draft: &mut Draft<'_>, user_id: &UserId) -> Result<Option<UserState>> {
        let mut user = (draft.view.user_shard(&self.tenant(), user_id)?, user_id.clone());
        let state = self.user_state(&mut user, draft).await;
        let (shard, id) = user;
        if let Some(owner) = &draft.rules.owner {
            draft.not_own = !Filter::new(owner.clone(), Test::TextIn([user_id.to_string(), id.to_string()].into()));
            draft.rules.selection = draft.rules.selection.narrowed(draft.not_own.clone());
        }
        let Ok(mut state) = state.inspect_err(|error| tracing::debug!(%shard, %error, "an answer is not personal"))
        else {
            // Consent cannot be read: nothing personal is used, and the answer says so. Blocks must hold all the same.
            draft.tally.without_user_state(shard);
            match self.blocks_from_quorum(&draft.view, user_id, share(draft.deadline, 60)).await {
                Ok(blocks) => {
                    draft.excluded.add(&draft.view, &self.tenant(), blocks.iter().cloned())?;
                    draft.blocks = Some(blocks.into_iter().collect());
                }
                Err(error) => {
                    draft.blocks = None;
                    draft.warn(format!(
                        "the list is empty because the user's blocks could not be read: {}; try again",
                        error.message
                    ));
                }
            }
            return Ok(None);
        };
        if is(Bug::BlocksNotFiltered) && self.shared.route.leaders.get(shard) != Some(self.shared.route.me) {
            state.blocks.clear();
        }
        draft.excluded.add(&draft.view, &self.tenant(), state.blocks.iter().cloned())?;
        draft.blocks = Some(std::mem::take(&mut state.blocks));
        draft.user = Some(Person {
            shard,
            id,
            position: state.position,
            is_recorded: state.is_known && state.consent.collect && state.consent.recommend,
            fatigued: std::mem::take(&mut state.fatigued),
        });
        self.note_opinions(draft, std::mem::take(&mut state.opinions))?;
        if state.is_unsolved {
            // What the user has seen and blocked is known all the same.
            draft.tally.without_user_state(shard);
        }
        if state.consent.recommend && draft.rules.include_seen != Some(true) {
            draft.excluded.see(std::mem::take(&mut state.hidden));
        }
        Ok((state.consent.recommend && !state.is_unsolved && draft.view.version() != 0).then_some(state))
    }

    /// Reads a user's state, following merges and updating `user` to the merge target.
    async fn user_state(&self, user: &mut (ShardId, UserId), draft: &mut Draft<'_>) -> Result<UserState> {
        let deadline = share(draft.deadline, 50);
        for _ in 0..REDIRECTS_MAX {
            // An export is of the live version alone.
            if draft.detail == Detail::Full {
                draft.view.assign(&self.tenant(), &user.1);
            }
            let state = self.state_of(user.0, &user.1, draft, deadline).await?;
            let Some(into) = &state.merged_into else { return Ok(state) };
            *user = (draft.view.user_shard(&self.tenant(), into)?, into.clone());
        }
        Err(too_many_redirects())
    }

    async fn state_of(
        &self,
        shard: ShardId,
        user_id: &UserId,
        draft @ Draft { view, request, .. }: &Draft<'_>,
        deadline: Deadline,
    ) -> Result<UserState> {
        let (version, schema) = (view.version(), view.catalog.schema.revision);
        let (user_id, opinions, context) = (user_id.clone(), draft.opinions_wanted(), request.context.clone());
        let request = Request::UserState { shard, tenant: self.tenant(), user_id, opinions, version, schema, context };
        match self.shared.route.leader(shard, &request, Repeat::Read, deadline).await? {
            Response::UserState(state) => Ok(state),
            _ => Err(unfitting(shard)),
        }
    }

    async fn for_basket(
        &self,
        draft: &mut Draft<'_>,
        events: &[BasketEvent],
        user: Option<&UserId>,
    ) -> Result<Option<Query>> {
        let is_personal = match user {
            Some(user_id) => self.for_user(draft, user_id).await?.is_some(),
            None => draft.view.version() != 0,
        };
        let (schema, now_ms) = (draft.view.catalog.schema.clone(), draft.now_ms);
        let types: BTreeSet<&String> = events.iter().flat_map(|event| &event.event_type).collect();
        for name in types.into_iter().filter(|name| !schema.types.contains_key(*name)) {
            draft.warn(format!("events of the type {name} were ignored: the schema does not declare it"));
        }
        let hidden = basket::hidden_items(events, &schema, now_ms, draft.rules.include_seen == Some(true));
        draft.excluded.add(&draft.view, &self.tenant(), hidden)?;
        let Some(first) = events.first().filter(|_| is_personal) else { return Ok(None) };
        draft.note_basket(events);
        match self.fold_in(draft, events, Vec::new()).await {
            Ok(folded) => Ok(draft.situated(folded.query, &folded.ignored)),
            Err(error) => {
                draft.tally.without_user_state(draft.view.item_shard(&self.tenant(), &first.item_id)?);
                draft.warn(format!("the basket was not used: {error}"));
                Ok(None)
            }
        }
    }

    /// Has the live version read a basket.
    async fn fold_in(&self, draft: &Draft<'_>, events: &[BasketEvent], candidates: Vec<ItemId>) -> Result<Folded> {
        let Some(first) = events.first() else { return Ok(Folded::default()) };
        let (view, tenant) = (&draft.view, self.tenant());
        let shard = view.item_shard(&tenant, &first.item_id)?;
        let signals = basket::signals(events, &view.catalog.schema, draft.now_ms);
        let words = signals.map(|signal| (signal.event.item_id.clone(), signal.weight, signal.timestamp_ms)).collect();
        let (context, reasons) = (draft.request.context.clone(), self.settings().reasons);
        let basket = FoldIn { tenant, version: view.version(), words, context, candidates, reasons };
        let parts = |response| if let Response::Folded(parts) = response { Some(parts) } else { None };
        self.ask_version(view, shard, &Request::FoldIn { shard, basket }, parts, share(draft.deadline, 50)).await
    }

    /// The query for items like one. There is no partial answer without the item's shard, so it is asked until half of the
    /// deadline is over: its only replica refuses for a moment when it restarts or is recovered.
    async fn for_item(&self, draft: &mut Draft<'_>, item_id: &ItemId) -> Result<Option<Query>> {
        draft.excluded.add(&draft.view, &self.tenant(), [item_id.clone()])?;
        let patience = share(draft.deadline, 50);
        loop {
            match self.alike(&draft.view, item_id, draft.deadline).await {
                Err(error) if error.kind.is_retryable() && !patience.is_over() => {
                    tokio::time::sleep(RETRY).await; // no event tells a gateway that a replica serves again
                }
                outcome => return outcome,
            }
        }
    }

    /// `None` if no version is live, or the version does not have the item.
    async fn alike(&self, view: &CatalogView, item_id: &ItemId, deadline: Deadline) -> Result<Option<Query>> {
        self.find_item(view, item_id, share(deadline, 40)).await?;
        let (tenant, version @ 1..) = (self.tenant(), view.version()) else { return Ok(None) };
        let shard = view.item_shard(&tenant, item_id)?;
        let read = Read { tenant, what: What::Alike { version }, shards: vec![(shard, vec![item_id.clone()])] };
        let parts = |response| if let Response::Alike(parts) = response { Some(parts) } else { None };
        Ok(self.ask_version(view, shard, &Request::Read(read), parts, share(deadline, 40)).await?.pop().flatten())
    }

    /// Asks any replica of a shard that has the live version.
    pub(super) async fn ask_version<T>(
        &self,
        view: &CatalogView,
        shard: ShardId,
        request: &Request,
        parts: fn(Response) -> Option<Parts<T>>,
        deadline: Deadline,
    ) -> Result<T> {
        let prefers = &|shard, node| view.has_staged(view.version(), shard, node);
        let question = Question { shards: vec![shard], request: &|_| request.clone(), parts, prefers };
        let mut gathered = self.shared.route.gather(view, &question, self.shared.ids.salt(), deadline).await;
        let part = gathered.parts.remove(&shard).map(|part| part.value);
        part.ok_or_else(|| gathered.missing.remove(&shard).unwrap_or_else(|| unfitting(shard)))
    }

    /// Adds reasons to what the model chose; a failure leaves them out. A reason names only items that are known to be shown,
    /// and none that the user blocked.
    pub(super) async fn add_reasons(&self, draft: &Draft<'_>, items: &mut [RecommendedItem]) {
        let chosen: Vec<&mut RecommendedItem> = items.iter_mut().filter(|item| item.source == Source::Model).collect();
        let shares = self.shares(draft, chosen.iter().map(|item| item.item_id.clone()).collect()).await;
        let shares =
            shares.inspect_err(|error| tracing::debug!(%error, "an answer has no reasons")).unwrap_or_default();
        let ids = shares.iter().flatten().map(|(id, _)| id.clone()).filter(|id| !draft.is_blocked(id)).collect();
        let (found, _room) = hydrate::items(self, &draft.view, &ids, draft.deadline).await.unwrap_or_default();
        let reason = |(item_id, contribution)| {
            let state = found.get(&item_id)?.as_ref().filter(|state| hydrate::is_shown(state, draft.now_ms))?;
            Some(Reason { item_id, title: state.item.title.clone(), contribution })
        };
        for (item, shares) in chosen.into_iter().zip(shares) {
            item.reasons = shares.into_iter().filter_map(reason).collect();
        }
    }

    /// For each candidate, the history items that add most to its score.
    async fn shares(&self, draft: &Draft<'_>, candidates: Vec<ItemId>) -> Result<Vec<Vec<(ItemId, f32)>>> {
        match (&draft.request.subject, &draft.user) {
            _ if candidates.is_empty() => Ok(Vec::new()),
            (Subject::Basket(events, _), _) => Ok(self.fold_in(draft, events, candidates).await?.reasons),
            (_, None) => Ok(Vec::new()),
            (_, Some(Person { shard, id, .. })) => {
                let (tenant, version, reasons) = (self.tenant(), draft.view.version(), self.settings().reasons);
                let request =
                    Request::Explain { shard: *shard, tenant, user_id: id.clone(), version, candidates, reasons };
                match self.shared.route.leader(*shard, &request, Repeat::Read, share(draft.deadline, 60)).await? {
                    Response::Explained(shares) => Ok(shares),
                    _ => Err(unfitting(*shard)),
                }
            }
        }
    }
}

/// The one ranking that has every item that a list may have: popularity without a window.
pub(super) fn everything(subject: &Subject) -> Wanted {
    let category = if let Subject::Popular(among) = subject { among.category.clone() } else { None };
    Wanted::Popular(Among { window_days: None, category })
}
