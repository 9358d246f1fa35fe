//! Stage: turns the subject of a request (a user, a basket, items, a text or popularity) into candidate channels,
//! and collects the items that retrieval must skip.

mod bought_together;
mod buy_again;
pub(crate) mod history_lists;
mod named_products;
mod personal_search;
mod personalized_similar;
mod series;
mod text;
mod variant_context;

use crate::backend::{PipelineBackend, read_one_shard};
use crate::context::QueryContext;
use crate::exclusions::ExcludedItems;
use crate::report::QueryReport;
use crate::rule_references::resolve_rules;
use crate::stages::load_user::{LoadedUser, MAX_HISTORY_SAMPLE, UserContext};
use crate::{basket, exposure};
use docent_proto::internal::clicks::ClickSearch;
use docent_proto::internal::query::EncodedQuery;
use docent_proto::internal::shard::{
    FoldInRequest, FoldInResponse, ItemReadRequest, PopularitySearch, ReadKind, RetrievalSource, ShardRequest,
    ShardResponse,
};
use docent_rules::filter::{ItemFilter, ScanFilter};
use docent_rules::rules::CompiledRules;
use docent_types::anonymity::{NO_ANONYMITY_THRESHOLD, SimilarityEvidence};
use docent_types::history_list::HistoryList;
use docent_types::product::VariantsByProduct;
use docent_types::query::{
    BasketEvent, ItemSource, PopularityScope, QuerySubject, RecommendedItem, WindowScore, parse_window_hours,
};
use docent_types::store_row::STORE_CODE;
use docent_types::variant_fit::VariantContext;
use docent_types::{Error, ErrorKind, ItemId, Result, ShardId};
use personal_search::PersonalSearch;
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The pause before a shard is called again after all of its replicas have failed.
const RETRY_DELAY: Duration = Duration::from_millis(25);
/// The window for trending items if neither the request nor its scenario sets one.
const DEFAULT_TRENDING_HOURS: u32 = 24;

/// The output of this stage. It does not change between fetch rounds.
#[derive(Clone)]
pub(crate) struct PreparedQuery {
    pub(crate) user: UserContext,
    /// The rules with the values of the user and the viewed item, if they name any.
    user_rules: Option<Box<CompiledRules>>,
    /// The products that the rules or the exclusions name by their ids.
    named_products: VariantsByProduct,
    /// What the variants in the list should fit.
    pub(crate) variant_context: Option<Box<VariantContext>>,
    /// The rankings to draw candidates from. A channel is used only when those before it have run out.
    pub(crate) channels: Vec<CandidateChannel>,
    /// For a personal list, the search that takes the place of the first channel's source.
    pub(crate) click_search: Option<ClickSearch>,
    /// The two rankings that the channel combines, if the request has `candidate_scores`.
    pub(crate) personal_search: Option<Box<PersonalSearch>>,
    pub(crate) excluded: ExcludedItems,
    /// Limits a list of the user's own items to those, the latest items to their category, and a personal list to the
    /// parts of series that the user has reached. It also applies to pinned items.
    pub(crate) subject_filter: ItemFilter,
    /// The history items that re-rankers compare candidates with. Empty unless a re-ranker needs them.
    pub(crate) history_sample: Vec<ItemId>,
    /// For `because_you_viewed`: the item to which the others are similar.
    pub(crate) source_item: Option<Box<RecommendedItem>>,
    /// For a list of the user's own items: the share that they have reached of each.
    pub(crate) progress: BTreeMap<ItemId, f32>,
}

/// A source of candidates.
#[derive(Clone)]
pub(crate) struct CandidateChannel {
    /// The source of the scores by which the item shards rank their items.
    pub(crate) retrieval_source: RetrievalSource,
    /// How the response labels the channel's items.
    pub(crate) item_source: ItemSource,
    pub(crate) is_backfill: bool,
    /// Whether items whose score is not above 0 are left out.
    pub(crate) requires_positive_score: bool,
}

impl CandidateChannel {
    fn new(retrieval_source: RetrievalSource, item_source: ItemSource) -> CandidateChannel {
        CandidateChannel { retrieval_source, item_source, is_backfill: false, requires_positive_score: false }
    }

    /// Returns the channel that offers every item that a list for `subject` may have.
    fn backfill(subject: &QuerySubject, store_code: Option<&str>) -> CandidateChannel {
        CandidateChannel {
            retrieval_source: all_items_source(subject, store_code),
            item_source: ItemSource::Popular,
            is_backfill: true,
            requires_positive_score: false,
        }
    }
}

impl PreparedQuery {
    /// Returns the request's rules with the values that they refer to.
    pub(crate) fn rules<'a>(&'a self, context: &'a QueryContext<'_, impl PipelineBackend>) -> &'a CompiledRules {
        self.user_rules.as_deref().unwrap_or(&context.rules)
    }

    /// Returns the items for which an id in the rules stands: a product's variants, or else the item itself.
    pub(crate) fn items_named_by<'a>(&'a self, id: &'a ItemId) -> &'a [ItemId] {
        self.named_products.get(id).map_or(std::slice::from_ref(id), Vec::as_slice)
    }

    /// Returns the channel by which Docent itself ranks the items.
    pub(crate) fn main_channel(&self) -> Option<&CandidateChannel> {
        match &self.personal_search {
            Some(search) => search.taste_channel.as_ref(),
            None => self.channels.first(),
        }
    }

    /// Returns true if something other than backfill can supply items.
    pub(crate) fn has_own_ranking(&self) -> bool {
        self.channels.iter().any(|channel| !channel.is_backfill)
    }

    pub(crate) fn has_backfill(&self) -> bool {
        self.channels.iter().any(|channel| channel.is_backfill)
    }

    /// Returns this query with backfill turned on.
    pub(crate) fn with_backfill(&self, context: &QueryContext<'_, impl PipelineBackend>) -> Cow<'_, PreparedQuery> {
        let mut query = Cow::Borrowed(self);
        if !self.has_backfill() {
            let store_code = popularity_store(context, self.rules(context));
            query.to_mut().channels.push(CandidateChannel::backfill(&context.request.subject, store_code));
        }
        query
    }

    /// Returns the filter and boosts for a scan: the request's rules, `exclude_own`, the subject's filter and
    /// `additional_filter`.
    pub(crate) fn scan_filter(
        &self,
        context: &QueryContext<'_, impl PipelineBackend>,
        additional_filter: ItemFilter,
    ) -> ScanFilter {
        let ScanFilter { filter, boosts } = self.rules(context).scan_filter.clone();
        let filter = filter & self.subject_filter.clone();
        ScanFilter { filter: filter & self.user.exclude_own_filter.clone() & additional_filter, boosts }
    }
}

/// Builds the query. Calls an item shard if the subject is a basket or items, and the user's shard for their purchases.
pub(crate) async fn build_query(
    context: &QueryContext<'_, impl PipelineBackend>,
    loaded_user: LoadedUser,
    report: &mut QueryReport,
) -> Result<PreparedQuery> {
    let backend = context.backend;
    let request = &*context.request;
    let LoadedUser { context: user, history } = loaded_user;
    let version = user.model_version;
    let user_rules = if context.list.is_empty { None } else { resolve_rules(context, &user, report).await? };

    let mut excluded = ExcludedItems::default();
    excluded.add(backend, request.exclude_ids.iter().chain(&request.page_item_id).cloned())?;
    excluded.add(backend, user.blocks.as_deref().unwrap_or_default().iter().cloned())?;
    excluded.add_fingerprints(context.cursor.delivered());
    let ancillary_ids = backend.collection().ancillary_ids(version);
    for item_id in request.candidates.iter().flatten().filter(|item_id| ancillary_ids.contains(item_id)) {
        report.warn_once(&format!("the candidate {item_id} was left out, because it is an ancillary item"));
    }
    excluded.add(backend, ancillary_ids)?;
    if context.schema().users_are_items {
        for user_id in request.user_id().into_iter().chain(user.resolved.as_ref().map(|user| &user.id)) {
            excluded.add(backend, ItemId::new(backend.reveal_user_id(user_id)?).ok())?;
        }
    }
    warn_about_undeclared_event_types(context, &context.request.pending_events, report);
    let include_seen = context.rules.options.include_seen == Some(true);
    // The events that put an item into these lists may hide it from every other.
    let lists_own_items = matches!(request.subject, QuerySubject::BuyAgain(..)) || context.lists_own_history();
    if !lists_own_items {
        excluded.set_seen(backend, &history.seen);
        let pending_events = user.usable_pending_events(request);
        excluded.add(
            backend,
            basket::hidden_items(pending_events, context.schema(), context.request_time_ms(), include_seen),
        )?;
    }
    if context.is_onboarding() {
        // Onboarding never asks about an item twice.
        excluded.add(backend, history.interactions.iter().map(|(item_id, _)| item_id.clone()))?;
    }
    let mut history_sample = sample_interactions(history.interactions, context.is_onboarding());

    let store_code = popularity_store(context, user_rules.as_deref().unwrap_or(&context.rules));
    let model_source = |query| RetrievalSource::Model { version, query };
    let user_source = history.model_query.filter(|_| history.can_personalize).map(model_source);
    let mut subject_filter = series::series_filter(context, &user, report).await;
    let mut purchases_channel = None;
    let mut source_item = None;
    let mut progress = BTreeMap::new();
    let (retrieval_source, item_source) = match &request.subject {
        QuerySubject::User(_) => {
            if user_source.is_some() {
                warn_about_ignored_context(&history.ignored_context_keys, report);
            }
            (user_source.clone(), ItemSource::Model)
        }
        QuerySubject::BuyAgain(_, event_types) => {
            check_event_types(context, event_types.as_deref())?;
            let purchases = buy_again::read_purchases(context, &user, event_types.as_deref(), report).await?;
            subject_filter = ItemFilter::from_item_ids(purchases.items.iter().map(|item| &item.item_id));
            if !purchases.items.is_empty() {
                let scored = RetrievalSource::Scored(purchases.items);
                purchases_channel = Some(CandidateChannel::new(scored, ItemSource::History));
            }
            let is_ranked_by_model = purchases.does_model_rank_repeats && purchases_channel.is_some();
            (user_source.clone().filter(|_| is_ranked_by_model), ItemSource::Model)
        }
        QuerySubject::History(subject) => {
            let event_types = subject.event_types.as_deref();
            check_event_types(context, event_types)?;
            let recent =
                Box::pin(history_lists::read_recent(context, &user, subject.list, event_types, report)).await?;
            let recent_ids = recent.iter().map(|item| &item.item_id);
            if subject.list == HistoryList::Liked {
                let source = Box::pin(history_lists::choose_source(context, &user, &recent, report)).await?;
                let (item, model_query) = source.map(|source| (source.item, source.similar_query)).unzip();
                excluded.add(backend, item.iter().map(|item| item.item_id.clone()))?;
                excluded.add(backend, recent_ids.filter(|_| !include_seen).cloned())?;
                source_item = item.map(Box::new);
                (model_query.map(model_source), ItemSource::Similar)
            } else {
                subject_filter = ItemFilter::from_item_ids(recent_ids.clone());
                progress.extend(recent.iter().filter_map(|item| Some((item.item_id.clone(), item.progress?))));
                ((!recent.is_empty()).then(|| history_lists::in_given_order(recent_ids)), ItemSource::History)
            }
        }
        QuerySubject::Text(text) => {
            (Box::pin(text::model_query(context, version, text, report)).await?.map(model_source), ItemSource::Search)
        }
        QuerySubject::Latest { category } => {
            subject_filter = category.as_deref().map(ItemFilter::from_category).unwrap_or_default();
            (Some(RetrievalSource::Latest { now_ms: context.now_ms }), ItemSource::Latest)
        }
        QuerySubject::BoughtTogether(cart) => {
            excluded.add(backend, cart.iter().cloned())?;
            let model_query = bought_together::model_query(context, version, cart, report).await?;
            (model_query.map(model_source), ItemSource::BoughtTogether)
        }
        QuerySubject::Basket(events, _) => {
            warn_about_undeclared_event_types(context, events, report);

            let hidden = basket::hidden_items(events, context.schema(), context.request_time_ms(), include_seen);
            excluded.add(backend, hidden)?;

            let mut model_query = None;
            if history.can_personalize {
                if context.needs_history_sample() && !events.is_empty() {
                    history_sample = basket::newest_likes(events, context.schema(), MAX_HISTORY_SAMPLE);
                }
                model_query = basket_query(context, version, events, report).await?;
            }
            (model_query.map(model_source), ItemSource::Model)
        }
        QuerySubject::Similar(item_id) => {
            excluded.add(backend, [item_id.clone()])?;
            let model_query = match similar_items_query(context, version, item_id).await {
                Err(error) if error.kind == ErrorKind::NotFound && context.list.tolerates_unknown_subject() => {
                    report.is_item_unknown = true;
                    report.warn(format!("no items are similar to {item_id}: {}", error.message));
                    None
                }
                result => result?,
            };
            (model_query.map(model_source), ItemSource::Similar)
        }
        QuerySubject::Popular(scope) => (Some(popularity_source(context, scope, store_code)?), ItemSource::Popular),
        QuerySubject::Onboarding(_) => (Some(all_items_source(&request.subject, store_code)), ItemSource::Popular),
    };

    let mut channels = Vec::new();
    if let Some(retrieval_source) = retrieval_source {
        // An item that too few users like scores 0, like one that nobody likes. Neither may be called popular.
        let requires_positive_score = matches!(request.subject, QuerySubject::Popular(_))
            && context.schema().anonymity_threshold > NO_ANONYMITY_THRESHOLD;
        channels.push(CandidateChannel { retrieval_source, item_source, is_backfill: false, requires_positive_score });
    } else if request.context.keys().any(|key| key != STORE_CODE || store_code.is_none()) {
        report.warn("context had no effect: no model ranked this list");
    }
    // This channel also supplies the purchases that the model has no score for.
    channels.extend(purchases_channel);
    // By default only recommendations are backfilled. No popular item can be added to a user's own items.
    let is_backfilled = context.rules.options.backfill.unwrap_or(item_source == ItemSource::Model);
    if is_backfilled && !lists_own_items {
        channels.push(CandidateChannel::backfill(&request.subject, store_code));
    }

    if request.explain || matches!(request.subject, QuerySubject::Similar(_)) {
        warn_about_outdated_anonymity(context, version, report);
    }
    warn_about_ignored_vector(context, history.can_personalize, report);
    if request.rules.exclude_own.is_some() && user.exclude_own_filter.is_empty() {
        report.warn("exclude_own has no effect without a user");
    }

    let click_search = channels.first().and_then(|first| exposure::click_search(context, first, history.exposure));
    let mut query = PreparedQuery {
        user,
        user_rules,
        named_products: VariantsByProduct::new(),
        variant_context: None,
        channels,
        click_search,
        personal_search: None,
        excluded,
        subject_filter,
        history_sample,
        source_item,
        progress,
    };
    if let Some(attribute) = &context.schema().product_attribute {
        named_products::apply(context, attribute, &mut query).await?;
        query.variant_context =
            Box::pin(variant_context::collect(context, version, history.weighted_purchases, report)).await;
    }
    if let Some(scores) = &request.candidate_scores {
        // The future is boxed so that the future of any other request stays small.
        Box::pin(personal_search::apply(context, &mut query, scores, report)).await;
    }
    if matches!(request.subject, QuerySubject::Text(_)) {
        Box::pin(text::rank_matches(context, &mut query, user_source.as_ref(), report)).await;
    }
    if let Some(taste) = &user_source
        && matches!(request.subject, QuerySubject::Similar(_))
        && context.rules.options.content_only != Some(true)
        && let Some(similar) = query.channels.first().filter(|channel| channel.item_source == ItemSource::Similar)
        && let Some(channel) =
            personalized_similar::channel(context, &query, &similar.retrieval_source, taste, report).await
    {
        // The plain ranking stays behind it, for the case that caps use up the re-ordered items.
        query.channels.insert(0, channel);
    }
    Ok(query)
}

/// Fails with `Conflict` for an event type that the schema does not declare.
fn check_event_types(context: &QueryContext<'_, impl PipelineBackend>, event_types: Option<&[String]>) -> Result<()> {
    if let Some(name) = event_types.into_iter().flatten().find(|name| !context.schema().types.contains_key(*name)) {
        let message =
            format!("the schema does not declare the event type {name}; `docent schema show` lists the types");
        return Err(Error::new(ErrorKind::Conflict, message).with_field_prefix("event_types"));
    }
    Ok(())
}

/// Returns the store whose sales count for popular items. The context can name a market that has no rows of stock.
fn popularity_store<'a>(
    context: &'a QueryContext<'_, impl PipelineBackend>,
    rules: &'a CompiledRules,
) -> Option<&'a str> {
    rules.selected_store().or_else(|| context.request.context.get(STORE_CODE).map(String::as_str))
}

/// Returns the one ranking that contains every item that a list for `subject` may have: popularity without a time
/// window.
pub(crate) fn all_items_source(subject: &QuerySubject, store_code: Option<&str>) -> RetrievalSource {
    let category = if let QuerySubject::Popular(scope) = subject { scope.category.clone() } else { None };
    RetrievalSource::Popular(PopularitySearch { window: None, category, store_code: store_code.map(str::to_owned) })
}

/// Returns the ranking of popular or trending items, within the window of the request or its scenario.
fn popularity_source(
    context: &QueryContext<'_, impl PipelineBackend>,
    scope: &PopularityScope,
    store_code: Option<&str>,
) -> Result<RetrievalSource> {
    let hours = context.rules.options.window.as_deref().map(parse_window_hours).transpose()?;
    let window = if scope.is_trending {
        Some(WindowScore::Trending { hours: hours.unwrap_or(DEFAULT_TRENDING_HOURS) })
    } else {
        hours.map(|hours| WindowScore::Popular { hours })
    };
    let store_code = store_code.map(str::to_owned);
    Ok(RetrievalSource::Popular(PopularitySearch { window, category: scope.category.clone(), store_code }))
}

/// Returns the items of the first [`MAX_HISTORY_SAMPLE`] likes, or of both likes and dislikes.
fn sample_interactions(interactions: Vec<(ItemId, bool)>, should_include_dislikes: bool) -> Vec<ItemId> {
    interactions
        .into_iter()
        .filter(|(_, is_like)| *is_like || should_include_dislikes)
        .take(MAX_HISTORY_SAMPLE)
        .map(|(item_id, _)| item_id)
        .collect()
}

fn warn_about_ignored_context(ignored_keys: &[String], report: &mut QueryReport) {
    for key in ignored_keys {
        report.warn(format!("context.{key} had no effect: the model has learned nothing about this value"));
    }
}

fn warn_about_ignored_vector(
    context: &QueryContext<'_, impl PipelineBackend>,
    can_personalize: bool,
    report: &mut QueryReport,
) {
    let Some(vector) = &context.request.user_vector else { return };
    let version = context.model_version();
    let reason = match context.backend.collection().vector_set_of_version(version) {
        _ if !can_personalize => "no model ranked this list".to_owned(),
        _ if context.user_vector().is_some() => return,
        Some(set) => format!("it has {} numbers, but model version {version} needs {}", vector.len(), set.dim),
        None => format!("model version {version} has no imported vectors"),
    };
    report.warn(format!("user_vector had no effect: {reason}"));
}

fn warn_about_outdated_anonymity(
    context: &QueryContext<'_, impl PipelineBackend>,
    version: u64,
    report: &mut QueryReport,
) {
    if version != 0 && context.backend.collection().similarity_evidence(version) == SimilarityEvidence::ContentOnly {
        report.warn(format!(
            "similar items and reasons use only the items' metadata: model version {version} was trained with a lower \
             anonymity_threshold than the schema's; train again"
        ));
    }
}

fn warn_about_undeclared_event_types(
    context: &QueryContext<'_, impl PipelineBackend>,
    events: &[BasketEvent],
    report: &mut QueryReport,
) {
    let event_types: BTreeSet<&String> = events.iter().flat_map(|event| &event.event_type).collect();
    for name in event_types {
        if !context.schema().types.contains_key(name) {
            report.warn(format!("events of the type {name} were ignored: the schema does not declare it"));
        }
    }
}

/// Returns the model's query for a basket. If fold-in fails, reports that and returns `None`, which leaves the list to
/// the backfill.
async fn basket_query(
    context: &QueryContext<'_, impl PipelineBackend>,
    version: u64,
    events: &[BasketEvent],
    report: &mut QueryReport,
) -> Result<Option<EncodedQuery>> {
    let Some(shard) = fold_in_shard(context, events)? else { return Ok(None) };
    match fold_in_basket(context, version, events, Vec::new()).await {
        Ok(response) => {
            if response.query.is_some() {
                warn_about_ignored_context(&response.ignored_context_keys, report);
            }
            Ok(response.query)
        }
        Err(error) => {
            report.coverage.record_missing_user_state(shard);
            report.warn(format!("the basket was not used: {error}"));
            Ok(None)
        }
    }
}

/// Returns the shard that builds a basket's query, or `None` if there is nothing to build it from.
fn fold_in_shard(context: &QueryContext<'_, impl PipelineBackend>, events: &[BasketEvent]) -> Result<Option<ShardId>> {
    let routing_id = match (events.first(), context.user_vector()) {
        (Some(first_event), _) => first_event.item_id.clone(),
        // Any shard can encode a vector. Routing by one of its numbers spreads the load.
        (None, Some(vector)) => ItemId::new(vector[0].to_bits().to_string())?,
        (None, None) => return Ok(None),
    };
    context.backend.item_shard(&routing_id).map(Some)
}

/// Asks the shard of a basket's first item to fold the basket into a model query. The response also names the basket
/// items that contribute most to the score of each of `candidates`.
pub(crate) async fn fold_in_basket(
    context: &QueryContext<'_, impl PipelineBackend>,
    version: u64,
    events: &[BasketEvent],
    candidates: Vec<ItemId>,
) -> Result<FoldInResponse> {
    let Some(shard) = fold_in_shard(context, events)? else { return Ok(FoldInResponse::default()) };
    let backend = context.backend;
    let signals = basket::signals(events, context.schema(), context.request_time_ms())
        .map(|signal| signal.to_event_signal(context.schema()))
        .collect();
    let basket = FoldInRequest {
        version,
        signals,
        context: context.request.context.clone(),
        candidates,
        reasons: context.reason_options(version),
        is_bought_together: matches!(context.request.subject, QuerySubject::BoughtTogether(_)),
        at_ms: context.at_ms(),
        user_vector: context.user_vector(),
    };
    let request = ShardRequest::FoldIn { shard, basket };
    let extract_results = |response| match response {
        ShardResponse::FoldIn(results) => Some(results),
        _ => None,
    };
    read_one_shard(backend, shard, version, &request, extract_results, context.partial_deadline(50)).await
}

/// Returns the model's query for items similar to `item_id`, or `None` if no model is live or the model lacks the item.
///
/// There is no partial response without the item's shard, so this retries for half of the remaining time. A shard with
/// a single replica rejects calls for a moment when it restarts or is recovered.
async fn similar_items_query(
    context: &QueryContext<'_, impl PipelineBackend>,
    version: u64,
    item_id: &ItemId,
) -> Result<Option<EncodedQuery>> {
    let retry_deadline = context.partial_deadline(50);
    loop {
        match fetch_similar_items_query(context, version, item_id).await {
            Err(error) if error.kind.is_retryable() && !retry_deadline.has_passed() => {
                // This polls because nothing notifies a gateway when a replica serves again.
                tokio::time::sleep(RETRY_DELAY).await;
            }
            result => return result,
        }
    }
}

async fn fetch_similar_items_query(
    context: &QueryContext<'_, impl PipelineBackend>,
    version: u64,
    item_id: &ItemId,
) -> Result<Option<EncodedQuery>> {
    // An unknown item is an error, whereas an item that only the model lacks has an empty list.
    context.backend.find_item(item_id, None, context.partial_deadline(40)).await?;
    read_similar_query(context, version, item_id).await
}

/// Like [`similar_items_query`] for an item that is known to exist, and without retries.
async fn read_similar_query(
    context: &QueryContext<'_, impl PipelineBackend>,
    version: u64,
    item_id: &ItemId,
) -> Result<Option<EncodedQuery>> {
    let is_content_only = context.rules.options.content_only == Some(true);
    let evidence = if is_content_only { SimilarityEvidence::ContentOnly } else { context.similarity_evidence(version) };
    read_item_query(context, version, ReadKind::SimilarItemsQuery { version, evidence }, item_id).await
}

/// Has the shard of `item_id` build a model query. Returns `None` if no model is live.
async fn read_item_query(
    context: &QueryContext<'_, impl PipelineBackend>,
    version: u64,
    kind: ReadKind,
    item_id: &ItemId,
) -> Result<Option<EncodedQuery>> {
    if version == 0 {
        return Ok(None);
    }
    let backend = context.backend;
    let shard = backend.item_shard(item_id)?;
    let request = ShardRequest::ReadItems(ItemReadRequest { kind, shards: vec![(shard, vec![item_id.clone()])] });
    let extract_results = |response| match response {
        ShardResponse::SimilarItemsQueries(results) => Some(results),
        _ => None,
    };
    let deadline = context.partial_deadline(40);
    let mut queries = read_one_shard(backend, shard, version, &request, extract_results, deadline).await?;
    Ok(queries.pop().flatten())
}
