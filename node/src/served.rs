//! The leader's side of the recommendation store: reads, and the removal of expired answers.

use crate::backup::check_whole;
use crate::shards::{Hosted, Shards};
use docent_runtime::{Clock, Deadline, Threads};
use docent_shard::served::{self, Answers};
use docent_shard::{Opinion, Reading, View};
use docent_types::catalog::Catalog;
use docent_types::command::{UserCommand, UserOutcome};
use docent_types::{Error, ItemId, Keyspace, Kind, Result, TenantId, codec};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Time between searches for expired answers. Readers ignore them in the meantime.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(600);
/// Timeout for one step of a removal.
const STEP: Duration = Duration::from_secs(10);
/// Users of one proposal: `apply` reads up to 10,000 impressions of each.
const USERS_MAX: usize = 20;

/// The items that step back for a user. Reads nothing unless the schema declares fatigue.
pub(crate) fn fatigued(
    hosted: &Hosted,
    answers: Answers<'_>,
    liked: &[Opinion],
    Reading { schema, now_ms }: Reading<'_>,
) -> Result<BTreeMap<ItemId, u32>> {
    let Some(recording) = schema.recommendations.as_ref().filter(|recording| recording.fatigue > 0) else {
        return Ok(BTreeMap::new());
    };
    Ok(served::fatigued(&answers.since(&*hosted.view()?, recording.horizon_ms(now_ms))?, liked, recording.fatigue))
}

/// Runs a long read at the leader, off the serving thread. The deadline bounds only the read barrier.
pub(crate) async fn read<T: Send + 'static>(
    hosted: &Hosted,
    threads: Threads,
    deadline: Deadline,
    work: impl FnOnce(&dyn View) -> Result<T> + Send + 'static,
) -> Result<T> {
    check_whole(hosted)?;
    let (view, _) = hosted.read_leader(deadline, |_| hosted.view()).await?;
    threads.blocking(move || work(&*view)).await.map_err(|error| Error::new(Kind::Internal, error.to_string()))?
}

/// The task that removes expired answers from the shards that this node leads, or all of them once the store is off.
pub(crate) struct Expiry {
    pub(crate) shards: Arc<Shards>,
    pub(crate) catalog: watch::Receiver<Arc<Catalog>>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) threads: Threads,
}

impl Expiry {
    /// Sweeps at intervals, and as soon as the retention changes.
    pub(crate) async fn run(mut self) -> Result<()> {
        let keep_days = |catalog: &Catalog| catalog.schema.recommendations.as_ref().map(|declared| declared.keep_days);
        let mut known = keep_days(&self.catalog.borrow());
        loop {
            let changed = self.catalog.wait_for(|catalog| keep_days(catalog) != known);
            if matches!(tokio::time::timeout(EXPIRY_INTERVAL, changed).await, Ok(Err(_))) {
                return Ok(());
            }
            known = keep_days(&self.catalog.borrow());
            for hosted in self.shards.all() {
                if hosted.id.keyspace == Keyspace::Users
                    && hosted.group.status().is_leader()
                    && let Err(error) = self.sweep(&hosted).await
                {
                    tracing::debug!(shard = %hosted.id, %error, "expired answers wait for the next sweep");
                }
            }
        }
    }

    async fn sweep(&self, hosted: &Hosted) -> Result<()> {
        let (now_ms, slots) = (self.clock.now_ms(), hosted.slots);
        let schema = self.catalog.borrow().schema.clone();
        let before_ms = schema.recommendations.as_ref().map_or(now_ms, |recording| recording.horizon_ms(now_ms));
        let find =
            move |view: &dyn View| served::overdue(view, &TenantId::default(), slots, before_ms, schema.revision);
        for user_ids in read(hosted, self.threads, Deadline::after(STEP), find).await?.chunks(USERS_MAX) {
            let command =
                UserCommand::ExpireAnswers { tenant: TenantId::default(), user_ids: user_ids.to_vec(), before_ms };
            let (_, outcome) = hosted.propose(codec::encode(&command), Deadline::after(STEP)).await?;
            if let UserOutcome::TookBack(answers) = codec::decode("a write's outcome", &outcome)? {
                metrics::counter!("docent_recommendations_expired_total").increment(answers);
            }
        }
        Ok(())
    }
}
