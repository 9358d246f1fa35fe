//! Users' histories as queries need them: the newest positives, and what is hidden now as fingerprints. Events mean what the newest schema says.
//!
//! A history is kept until its user or the schema changes, or something that it hides is to be shown again. Most have some dozen events and are read on
//! the thread that serves. A long one, of a crawler or of an account that many share, would hold up everybody else there: it is read on a thread of its
//! own, one at a time.

use crate::rows::ItemRows;
use crate::sabotage;
use crate::shards::{Hosted, Users};
use docent_proto::internal::fingerprints::Fingerprints;
use docent_runtime::{Clock, Deadline, Threads};
use docent_serving::cache::{By, Weigh};
use docent_serving::family::Said;
use docent_shard::{History, Opinion, Reading};
use docent_types::catalog::Catalog;
use docent_types::schema::Schema;
use docent_types::user::Consent;
use docent_types::{Error, ItemId, Kind, Result, ShardId, TenantId, UserId};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, watch};

/// Events that are read on the thread that serves: less than half a millisecond.
const EVENTS_MAX: usize = 1_000;
/// Dislikes that count, the newest ones: each costs as much as a like.
const DISLIKES_MAX: usize = 100;
/// Maximum time a query waits for this node to catch up with its gateway's schema.
const SCHEMA_WAIT_MAX: Duration = Duration::from_millis(500);

/// A user as queries need one.
#[derive(Debug, Default)]
pub struct Summary {
    /// All but the history.
    person: Person,
    /// Items that are hidden now, by item shard.
    pub hidden: Vec<(ShardId, Fingerprints)>,
    /// The expiry of `hidden`, in milliseconds since the Unix epoch.
    hidden_until_ms: i64,
    /// The user's likes and dislikes.
    pub said: Said,
}

/// User state that applies regardless of the history.
#[derive(Clone, Debug, Default)]
pub struct Person {
    pub consent: Consent,
    /// The user to query instead of this one.
    pub merged_into: Option<UserId>,
    /// Blocked items, sorted.
    pub blocks: Vec<ItemId>,
}

impl Person {
    fn of(history: &History) -> Person {
        let History { consent, merged_into, blocks, .. } = history;
        Person { consent: *consent, merged_into: merged_into.clone(), blocks: blocks.clone() }
    }
}

impl Weigh for Summary {
    fn heap_bytes(&self) -> usize {
        // An id has its counts beside it.
        let id = |id: &ItemId| 16 + id.as_str().len();
        let prints = self.hidden.iter().map(|(_, prints)| size_of_val(prints.as_slice()));
        let said = self.said.liked.iter().chain(&self.said.disliked);
        let said = said.map(|said| size_of::<Opinion>() + id(&said.item_id));
        let blocks = self.person.blocks.iter().map(|blocked| size_of::<ItemId>() + id(blocked));
        size_of::<Summary>() + size_of_val(&*self.said.cues) + prints.chain(said).chain(blocks).sum::<usize>()
    }
}

/// A user's state and history summary.
pub struct Known {
    /// All but the history.
    pub person: Person,
    /// The history; empty where `consent.recommend` is off. An error where a long one could not be read in time: the rest holds all the same.
    pub history: Result<Arc<Summary>>,
}

#[derive(Clone)]
pub struct Histories {
    rows: ItemRows,
    catalog: watch::Receiver<Arc<Catalog>>,
    clock: Arc<dyn Clock>,
    history_max: usize,
    threads: Threads,
    /// Long histories are read one after the other.
    turn: Arc<Semaphore>,
}

impl Histories {
    /// Reads at most the `history_max` newest positives, by the schema of the `catalog`.
    pub fn new(
        rows: ItemRows,
        catalog: watch::Receiver<Arc<Catalog>>,
        clock: Arc<dyn Clock>,
        history_max: usize,
        threads: Threads,
    ) -> Histories {
        Histories { rows, catalog, clock, history_max, threads, turn: Arc::new(Semaphore::new(1)) }
    }

    /// The newest schema that this node knows.
    pub fn schema(&self) -> Arc<Schema> {
        self.catalog.borrow().schema.clone()
    }

    /// The same, of revision `at_least` or later where it comes soon: whoever asks has seen that one already.
    pub async fn schema_since(&self, at_least: u64, deadline: Deadline) -> Arc<Schema> {
        let mut catalog = self.catalog.clone();
        let is_there = catalog.wait_for(|catalog| catalog.schema.revision >= at_least);
        // Without it the answer is as good as the gateway's a moment ago.
        let _ = tokio::time::timeout(deadline.remaining().min(SCHEMA_WAIT_MAX), is_there).await;
        self.schema()
    }

    /// The summary that is kept of a user's history, as long as it holds.
    fn kept(&self, users: &Users, user: &UserId, schema: &Schema) -> Option<Arc<Summary>> {
        let kept = users.histories.get(user.as_arc(), By { schema: schema.revision, version: 0 });
        kept.filter(|kept| self.clock.now_ms() < kept.hidden_until_ms)
    }

    /// Reads a user behind the leader's read barrier. Also returns the log index that the result reflects.
    pub async fn read(
        &self,
        hosted: &Hosted,
        users: &Arc<Users>,
        tenant: &TenantId,
        user: &UserId,
        schema: &Arc<Schema>,
        deadline: Deadline,
    ) -> Result<(Option<Known>, u64)> {
        let begun = users.histories.begin();
        let ((kept, found), index) = hosted
            .read_leader(deadline, |view| {
                // Behind the barrier: whatever was acknowledged has been noted, and the summary of before is forgotten.
                if let Some(kept) = self.kept(users, user, schema) {
                    return Ok((Some(kept), None));
                }
                Ok((None, users.machine.history_within(view, tenant, user, self.reading(schema), EVENTS_MAX)?))
            })
            .await?;
        let person = kept.as_ref().map(|kept| kept.person.clone()).or(found.as_ref().map(Person::of));
        let Some(person) = sabotage::with_cached_consent(users, user, person) else { return Ok((None, index)) };
        let history = match (kept, found) {
            _ if !person.consent.recommend => Ok(Arc::default()),
            (Some(kept), _) => Ok(kept),
            (None, Some(found)) if found.is_whole => {
                let summary = self.summary(tenant, found).map(Arc::new);
                if let Ok(summary) = &summary {
                    let by = By { schema: schema.revision, version: 0 };
                    users.histories.put(begun, user.as_arc().clone(), by, summary.clone());
                }
                summary
            }
            (None, _) => self.long(hosted, users, (tenant, user), schema, deadline).await,
        };
        Ok((Some(Known { person, history }), index))
    }

    /// The summary of a long history as it is at the user's turn, which is no older than at the barrier.
    async fn long(
        &self,
        hosted: &Hosted,
        users: &Arc<Users>,
        (tenant, user): (&TenantId, &UserId),
        schema: &Arc<Schema>,
        deadline: Deadline,
    ) -> Result<Arc<Summary>> {
        let turn = async {
            let turn = self.turn.clone().acquire_owned().await;
            turn.map_err(|_| Error::new(Kind::Unavailable, "this node is stopping"))
        };
        let turn = deadline.bound("waiting to read a long history", turn).await?;
        // Somebody else may have asked for the same one.
        if let Some(kept) = self.kept(users, user, schema) {
            return Ok(kept);
        }
        let begun = users.histories.begin();
        let (reader, users, view) = (self.clone(), users.clone(), hosted.view()?);
        let (tenant, user, schema) = (tenant.clone(), user.clone(), schema.clone());
        let work = move || {
            // Kept also where whoever asked has given up by then: the next one finds it.
            let _turn = turn;
            let history = users.machine.history(&*view, &tenant, &user, reader.reading(&schema))?;
            let summary = Arc::new(reader.summary(&tenant, history.unwrap_or_default())?);
            users.histories.put(
                begun,
                user.as_arc().clone(),
                By { schema: schema.revision, version: 0 },
                summary.clone(),
            );
            Ok(summary)
        };
        let read =
            async { self.threads.blocking(work).await.map_err(|error| Error::new(Kind::Internal, error.to_string()))? };
        deadline.bound("reading a long history", read).await
    }

    fn summary(&self, tenant: &TenantId, history: History) -> Result<Summary> {
        let hidden = self.rows.fingerprints(tenant, &history.hidden)?;
        let hidden_until_ms = history.hidden_until_ms;
        let person = Person::of(&history);
        let said = Said { cues: history.cues, ..self.said(history.positives, history.negatives) };
        Ok(Summary { person, hidden, hidden_until_ms, said })
    }

    /// Keeps the newest likes and dislikes, up to their limits.
    pub fn said(&self, positives: Vec<Opinion>, negatives: Vec<Opinion>) -> Said {
        Said { liked: newest(positives, self.history_max), disliked: newest(negatives, DISLIKES_MAX), cues: Vec::new() }
    }

    /// The context for interpreting events at the current time.
    pub fn reading<'a>(&self, schema: &'a Schema) -> Reading<'a> {
        Reading { schema, now_ms: self.clock.now_ms() }
    }
}

/// The newest `n`, by id.
fn newest(mut opinions: Vec<Opinion>, n: usize) -> Vec<Opinion> {
    if opinions.len() > n {
        opinions.sort_by(|a, b| b.last_ms.cmp(&a.last_ms).then_with(|| a.item_id.cmp(&b.item_id)));
        opinions.truncate(n);
        opinions.sort_by(|a, b| a.item_id.cmp(&b.item_id));
    }
    opinions
}
