//! Users' histories as queries need them: the newest positives, and what is hidden now as fingerprints. Events mean what the newest schema says.
//!
//! A history is kept until its user or the schema changes, or something that it hides is to be shown again. Most have some dozen events and are read on
//! the thread that serves. A long one, of a crawler or of an account that many share, would hold up everybody else there: it is read on a thread of its
//! own, one at a time.

use crate::item_rows::ItemRowFetcher;
use crate::local_replica::{LocalReplica, UserReplicaState};
use crate::sabotage;
use docent_proto::internal::fingerprints::Fingerprints;
use docent_runtime::{BlockingExecutor, Clock, Deadline};
use docent_serving::algorithm::UserFeedback;
use docent_serving::cache::{CacheVersion, HeapSize};
use docent_shard::{EventInterpretation, Interaction, UserHistoryView};
use docent_types::metadata::ClusterMetadata;
use docent_types::schema::Schema;
use docent_types::user::Consent;
use docent_types::{Error, ErrorKind, ItemId, Result, ShardId, TenantId, UserId};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, watch};

/// Events that are read on the thread that serves: less than half a millisecond.
const MAX_INLINE_EVENTS: usize = 1_000;
/// Dislikes that count, the newest ones: each costs as much as a like.
const MAX_DISLIKES: usize = 100;
/// Maximum time a query waits for this node to catch up with its gateway's schema.
const MAX_SCHEMA_WAIT: Duration = Duration::from_millis(500);

/// A user as queries need one.
#[derive(Debug, Default)]
pub struct HistorySummary {
    /// All but the history.
    restrictions: UserRestrictions,
    /// Items that are hidden now, by item shard.
    pub hidden: Vec<(ShardId, Fingerprints)>,
    /// The expiry of `hidden`, in milliseconds since the Unix epoch.
    hidden_until_ms: i64,
    /// The user's likes and dislikes.
    pub feedback: UserFeedback,
}

/// User state that applies regardless of the history.
#[derive(Clone, Debug, Default)]
pub struct UserRestrictions {
    pub consent: Consent,
    /// The user to query instead of this one.
    pub merged_into: Option<UserId>,
    /// Blocked items, sorted.
    pub blocks: Vec<ItemId>,
}

impl UserRestrictions {
    fn from_history(history: &UserHistoryView) -> UserRestrictions {
        let UserHistoryView { consent, merged_into, blocks, .. } = history;
        UserRestrictions { consent: *consent, merged_into: merged_into.clone(), blocks: blocks.clone() }
    }
}

impl HeapSize for HistorySummary {
    fn heap_bytes(&self) -> usize {
        // An id has its counts beside it.
        let id = |id: &ItemId| 16 + id.as_str().len();
        let prints = self.hidden.iter().map(|(_, prints)| size_of_val(prints.as_slice()));
        let said = self.feedback.liked.iter().chain(&self.feedback.disliked);
        let said = said.map(|said| size_of::<Interaction>() + id(&said.item_id));
        let blocks = self.restrictions.blocks.iter().map(|blocked| size_of::<ItemId>() + id(blocked));
        size_of::<HistorySummary>()
            + size_of_val(&*self.feedback.attribute_features)
            + prints.chain(said).chain(blocks).sum::<usize>()
    }
}

/// A user's state and history summary.
pub struct CachedUserState {
    /// All but the history.
    pub restrictions: UserRestrictions,
    /// The history; empty where `consent.recommend` is off. An error where a long one could not be read in time: the rest holds all the same.
    pub history: Result<Arc<HistorySummary>>,
}

#[derive(Clone)]
pub struct HistoryReader {
    rows: ItemRowFetcher,
    cluster_metadata: watch::Receiver<Arc<ClusterMetadata>>,
    clock: Arc<dyn Clock>,
    history_max: usize,
    threads: BlockingExecutor,
    /// Long histories are read one after the other.
    long_read_permit: Arc<Semaphore>,
}

impl HistoryReader {
    /// Reads at most the `history_max` newest positives, by the schema of the `catalog`.
    pub fn new(
        rows: ItemRowFetcher,
        catalog: watch::Receiver<Arc<ClusterMetadata>>,
        clock: Arc<dyn Clock>,
        history_max: usize,
        threads: BlockingExecutor,
    ) -> HistoryReader {
        HistoryReader {
            rows,
            cluster_metadata: catalog,
            clock,
            history_max,
            threads,
            long_read_permit: Arc::new(Semaphore::new(1)),
        }
    }

    /// The newest schema that this node knows.
    pub fn schema(&self) -> Arc<Schema> {
        self.cluster_metadata.borrow().schema.clone()
    }

    /// The same, of revision `at_least` or later where it comes soon: whoever asks has seen that one already.
    pub async fn wait_for_schema(&self, at_least: u64, deadline: Deadline) -> Arc<Schema> {
        let mut catalog = self.cluster_metadata.clone();
        let is_there = catalog.wait_for(|catalog| catalog.schema.revision >= at_least);
        // Without it the answer is as good as the gateway's a moment ago.
        let _ = tokio::time::timeout(deadline.remaining().min(MAX_SCHEMA_WAIT), is_there).await;
        self.schema()
    }

    /// The summary that is kept of a user's history, as long as it holds.
    fn cached_summary(&self, users: &UserReplicaState, user: &UserId, schema: &Schema) -> Option<Arc<HistorySummary>> {
        let kept =
            users.history_cache.get(user.as_arc(), CacheVersion { schema_revision: schema.revision, model_version: 0 });
        kept.filter(|kept| self.clock.now_ms() < kept.hidden_until_ms)
    }

    /// Reads a user behind the leader's read barrier. Also returns the log index that the result reflects.
    pub async fn read(
        &self,
        hosted: &LocalReplica,
        users: &Arc<UserReplicaState>,
        tenant: &TenantId,
        user: &UserId,
        schema: &Arc<Schema>,
        deadline: Deadline,
    ) -> Result<(Option<CachedUserState>, u64)> {
        let begun = users.history_cache.start_read();
        let ((kept, found), index) = hosted
            .read_at_leader(deadline, |view| {
                // Behind the barrier: whatever was acknowledged has been noted, and the summary of before is forgotten.
                if let Some(kept) = self.cached_summary(users, user, schema) {
                    return Ok((Some(kept), None));
                }
                Ok((
                    None,
                    users.machine.bounded_history(
                        view,
                        tenant,
                        user,
                        self.event_interpretation(schema),
                        MAX_INLINE_EVENTS,
                    )?,
                ))
            })
            .await?;
        let person =
            kept.as_ref().map(|kept| kept.restrictions.clone()).or(found.as_ref().map(UserRestrictions::from_history));
        let Some(person) = sabotage::with_cached_consent(users, user, person) else { return Ok((None, index)) };
        let history = match (kept, found) {
            _ if !person.consent.recommend => Ok(Arc::default()),
            (Some(kept), _) => Ok(kept),
            (None, Some(found)) if found.is_complete => {
                let summary = self.summarize(tenant, found).map(Arc::new);
                if let Ok(summary) = &summary {
                    let by = CacheVersion { schema_revision: schema.revision, model_version: 0 };
                    users.history_cache.put(begun, user.as_arc().clone(), by, summary.clone());
                }
                summary
            }
            (None, _) => self.read_long_history(hosted, users, (tenant, user), schema, deadline).await,
        };
        Ok((Some(CachedUserState { restrictions: person, history }), index))
    }

    /// The summary of a long history as it is at the user's turn, which is no older than at the barrier.
    async fn read_long_history(
        &self,
        hosted: &LocalReplica,
        users: &Arc<UserReplicaState>,
        (tenant, user): (&TenantId, &UserId),
        schema: &Arc<Schema>,
        deadline: Deadline,
    ) -> Result<Arc<HistorySummary>> {
        let turn = async {
            let turn = self.long_read_permit.clone().acquire_owned().await;
            turn.map_err(|_| Error::new(ErrorKind::Unavailable, "this node is stopping"))
        };
        let turn = deadline.run_with_timeout("waiting to read a long history", turn).await?;
        // Somebody else may have asked for the same one.
        if let Some(kept) = self.cached_summary(users, user, schema) {
            return Ok(kept);
        }
        let begun = users.history_cache.start_read();
        let (reader, users, view) = (self.clone(), users.clone(), hosted.view()?);
        let (tenant, user, schema) = (tenant.clone(), user.clone(), schema.clone());
        let work = move || {
            // Kept also where whoever asked has given up by then: the next one finds it.
            let _turn = turn;
            let history = users.machine.history(&*view, &tenant, &user, reader.event_interpretation(&schema))?;
            let summary = Arc::new(reader.summarize(&tenant, history.unwrap_or_default())?);
            users.history_cache.put(
                begun,
                user.as_arc().clone(),
                CacheVersion { schema_revision: schema.revision, model_version: 0 },
                summary.clone(),
            );
            Ok(summary)
        };
        let read = async {
            self.threads.run_blocking(work).await.map_err(|error| Error::new(ErrorKind::Internal, error.to_string()))?
        };
        deadline.run_with_timeout("reading a long history", read).await
    }

    fn summarize(&self, tenant: &TenantId, history: UserHistoryView) -> Result<HistorySummary> {
        let hidden = self.rows.fingerprints(tenant, &history.hidden)?;
        let hidden_until_ms = history.hidden_until_ms;
        let person = UserRestrictions::from_history(&history);
        let said = UserFeedback {
            attribute_features: history.attribute_features,
            ..self.build_feedback(history.positives, history.negatives)
        };
        Ok(HistorySummary { restrictions: person, hidden, hidden_until_ms, feedback: said })
    }

    /// Keeps the newest likes and dislikes, up to their limits.
    pub fn build_feedback(&self, positives: Vec<Interaction>, negatives: Vec<Interaction>) -> UserFeedback {
        UserFeedback {
            liked: keep_newest(positives, self.history_max),
            disliked: keep_newest(negatives, MAX_DISLIKES),
            attribute_features: Vec::new(),
        }
    }

    /// The context for interpreting events at the current time.
    pub fn event_interpretation<'a>(&self, schema: &'a Schema) -> EventInterpretation<'a> {
        EventInterpretation { schema, now_ms: self.clock.now_ms() }
    }
}

/// The newest `n`, by id.
fn keep_newest(mut opinions: Vec<Interaction>, n: usize) -> Vec<Interaction> {
    if opinions.len() > n {
        opinions.sort_by(|a, b| b.last_ms.cmp(&a.last_ms).then_with(|| a.item_id.cmp(&b.item_id)));
        opinions.truncate(n);
        opinions.sort_by(|a, b| a.item_id.cmp(&b.item_id));
    }
    opinions
}
