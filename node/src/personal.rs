//! The user shard's part of a query: consent, blocks, hidden items, the retrieval query, and reasons.

use crate::histories::Histories;
use crate::rows::ItemRows;
use crate::shards::{Hosted, Users};
use docent_proto::internal::query::Query;
use docent_proto::internal::shard::{FoldIn, Folded, UserState};
use docent_runtime::Deadline;
use docent_serving::cache::By;
use docent_serving::family::{Rows, Said, Shares};
use docent_serving::models::{Models, Version};
use docent_shard::{History, Reading};
use docent_types::context::Context;
use docent_types::sabotage::{Bug, is};
use docent_types::schema::Schema;
use docent_types::{ItemId, Position, Result, TenantId, UserId};
use std::sync::Arc;

/// Answers about users from their leaders.
#[derive(Clone)]
pub struct Personal {
    models: Arc<Models>,
    rows: ItemRows,
    histories: Histories,
}

impl Personal {
    /// Answers with these models, rows and histories.
    pub fn new(models: Arc<Models>, rows: ItemRows, histories: Histories) -> Personal {
        Personal { models, rows, histories }
    }

    /// Reads the user state that a query needs. If `recommend` is off, no personal data leaves the shard except blocks,
    /// which protect the user.
    pub async fn state(
        &self,
        hosted: &Hosted,
        users: &Arc<Users>,
        tenant: &TenantId,
        user: &UserId,
        opinions: u32,
        by: By,
        deadline: Deadline,
    ) -> Result<UserState> {
        let schema = self.histories.schema_since(by.schema, deadline).await;
        let by = By { schema: schema.revision, ..by };
        let begun = users.queries.begin();
        // What is left after a long history was read must do for the rest.
        let (known, index) = self.histories.read(hosted, users, tenant, user, &schema, deadline).await?;
        let is_known = known.is_some();
        let (person, history) = known.map(|known| (known.person, Some(known.history))).unwrap_or_default();
        let state = UserState {
            is_known,
            consent: person.consent,
            query: None,
            hidden: Vec::new(),
            opinions: Vec::new(),
            blocks: person.blocks,
            position: Position { shard: hosted.id, index },
            merged_into: person.merged_into,
            is_unsolved: false,
            ignored: Vec::new(),
            fatigued: Default::default(),
        };
        if state.merged_into.is_some() || !state.consent.recommend {
            return Ok(state);
        }
        let history = match history {
            None => return Ok(state),
            Some(Ok(history)) => history,
            Some(Err(error)) => {
                tracing::debug!(%error, "a user's history is not known");
                return Ok(UserState { is_unsolved: true, ..state });
            }
        };
        let answers = users.machine.answers(tenant, user);
        let fatigued = crate::served::fatigued(hosted, answers, &history.said.liked, self.reading(&schema));
        // Blocks and hidden items hold all the same.
        let fatigued =
            fatigued.inspect_err(|error| tracing::debug!(%error, "fatigue is not known")).unwrap_or_default();
        let state =
            UserState { hidden: history.hidden.clone(), fatigued, opinions: sample(&history.said, opinions), ..state };
        if by.version == 0 {
            return Ok(state);
        }
        let id = user.as_arc();
        let cached = if is(Bug::MixedVersions) { users.queries.get_any(id) } else { users.queries.get(id, by) };
        if let Some(query) = cached {
            return Ok(UserState { query, ..state });
        }
        match self.query(&history.said, tenant, by.version, deadline.at_most(deadline.remaining() / 2)).await {
            Ok(query) => {
                users.queries.put(begun, id.clone(), by, query.clone());
                Ok(UserState { query, ..state })
            }
            // Consent, hidden items and blocks hold all the same.
            Err(error) => {
                tracing::debug!(%error, "what a user's query looks for is not known");
                Ok(UserState { is_unsolved: true, ..state })
            }
        }
    }

    /// Adds a request's context to the query of a user who allows personal answers.
    pub fn situated(&self, mut state: UserState, version: u64, context: &Context) -> UserState {
        if version != 0 && state.consent.recommend && !state.is_unsolved {
            // A version that is not here yet costs an unknown user the context, not the answer.
            let ignored = self.situate(&mut state.query, version, context);
            state.ignored = ignored.unwrap_or_else(|_| context.keys().cloned().collect());
        }
        state
    }

    fn situate(&self, query: &mut Option<Query>, version: u64, context: &Context) -> Result<Vec<String>> {
        self.models.get(version)?.model.situate(query, context, self.reading(&self.schema()).now_ms)
    }

    /// Builds a version's retrieval query from a history.
    async fn query(&self, said: &Said, tenant: &TenantId, version: u64, deadline: Deadline) -> Result<Option<Query>> {
        let version = self.models.get(version)?;
        version.model.query(said, &self.rows(said, tenant, &version, deadline).await?)
    }

    /// The rows that a version needs of a history's items.
    async fn rows(&self, said: &Said, tenant: &TenantId, version: &Version, deadline: Deadline) -> Result<Rows> {
        self.rows.get(tenant, version.version, &version.model.reads(said), &version.model.row(), deadline).await
    }

    /// For each candidate the history items that contributed most to its score, strongest first.
    pub async fn explain(
        &self,
        hosted: &Hosted,
        users: &Arc<Users>,
        tenant: &TenantId,
        user: &UserId,
        version: u64,
        candidates: &[ItemId],
        reasons: usize,
        deadline: Deadline,
    ) -> Result<Vec<Vec<(ItemId, f32)>>> {
        let schema = self.histories.schema();
        let (known, _) = self.histories.read(hosted, users, tenant, user, &schema, deadline).await?;
        let none = || Ok(vec![Vec::new(); candidates.len()]);
        let Some(known) = known.filter(|known| known.person.consent.recommend) else { return none() };
        self.reasons(&known.history?.said, tenant, version, candidates, reasons, deadline).await
    }

    /// Reads a basket as a user's history would be read.
    pub async fn fold_in(&self, basket: FoldIn, deadline: Deadline) -> Result<Folded> {
        let FoldIn { tenant, version, words, context, candidates, reasons } = basket;
        let history = History::of_words(&words)?;
        let said = self.histories.said(history.positives, history.negatives);
        let reasons = match candidates.is_empty() {
            true => Vec::new(),
            false => self.reasons(&said, &tenant, version, &candidates, reasons as usize, deadline).await?,
        };
        let mut query = self.query(&said, &tenant, version, deadline).await?;
        let ignored = self.situate(&mut query, version, &context)?;
        Ok(Folded { query, ignored, reasons })
    }

    async fn reasons(
        &self,
        said: &Said,
        tenant: &TenantId,
        version: u64,
        candidates: &[ItemId],
        reasons: usize,
        deadline: Deadline,
    ) -> Result<Vec<Vec<(ItemId, f32)>>> {
        let version = self.models.get(version)?;
        let model = &version.model;
        let rows = self.rows(said, tenant, &version, deadline).await?;
        let mut kept = Vec::new();
        for question in model.asks(said) {
            kept.push(self.rows.get(tenant, version.version, candidates, &question, deadline).await?);
        }
        let shares = model.shares(said, &rows, candidates, &kept)?;
        // An item that was only viewed is shown again: that it was viewed explains nothing.
        let others = candidates.iter().zip(shares).map(|(candidate, mut shares)| {
            shares.remove(candidate);
            strongest(shares, reasons)
        });
        Ok(others.collect())
    }

    /// The vectors of a page of users, for exports.
    pub async fn vectors(
        &self,
        histories: Vec<(UserId, History)>,
        tenant: &TenantId,
        version: u64,
        deadline: Deadline,
    ) -> Result<Vec<(String, Vec<f32>)>> {
        let version = self.models.get(version)?;
        // Refused at once where the family has none, whoever the users are.
        version.model.vector(&Said::default(), &Rows::new())?;
        let mut vectors = Vec::new();
        for (user, history) in histories {
            let said = self.histories.said(history.positives, history.negatives);
            let rows = self.rows(&said, tenant, &version, deadline).await?;
            vectors.extend(version.model.vector(&said, &rows)?.map(|vector| (user.to_string(), vector)));
        }
        Ok(vectors)
    }

    /// The newest schema that this node knows.
    pub fn schema(&self) -> Arc<Schema> {
        self.histories.schema()
    }

    /// The context for interpreting events at the current time.
    pub fn reading<'a>(&self, schema: &'a Schema) -> Reading<'a> {
        self.histories.reading(schema)
    }
}

/// At most `n` opinions: likes (true), evenly spaced, and dislikes as far as there is room.
fn sample(said: &Said, n: u32) -> Vec<(ItemId, bool)> {
    let likes = said.liked.len().min(n as usize);
    let likes = (0..likes).map(|k| (said.liked[k * said.liked.len() / likes].item_id.clone(), true));
    likes.chain(said.disliked.iter().map(|opinion| (opinion.item_id.clone(), false))).take(n as usize).collect()
}

/// Those that contribute, the strongest first.
fn strongest(shares: Shares, reasons: usize) -> Vec<(ItemId, f32)> {
    let mut named: Vec<(ItemId, f32)> = shares.into_iter().collect();
    named.sort_by(|a, b| b.1.total_cmp(&a.1).then_with(|| a.0.cmp(&b.0)));
    named.retain(|(_, contribution)| *contribution > 0.0);
    named.truncate(reasons);
    named
}
