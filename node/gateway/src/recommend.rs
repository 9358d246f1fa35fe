//! Root side of a query: pin the catalog, learn what to look for, scan the item shards, fill the page.
//!
//! | module | owns |
//! |---|---|
//! | [`draft`] | pure: a query's state, from its request to its answer |
//! | [`subject`] | the search for a user, a basket or an item, and its reasons |
//! | `basket` | pure: what the events of a basket mean |
//! | `quorum_blocks` | a user's blocks while the shard has no leader |
//! | [`fill`] | pins and rounds of candidates, until the page is full |
//! | [`vary`] | a round under the dials, or of onboarding |
//! | [`profile`] | the time of each stage |
//! | [`why`] | the fate of one item |
//! | [`plan`] | pure: which node is asked about which shards |
//! | [`merge`] | pure: the exact top-n of ranked lists |
//! | [`coverage`] | pure: what an answer saw and missed |
//! | [`session`] | the session token |
//! | [`scan`] | the scatter of scans |
//! | `shown` | the record of an answer, and fatigue |
//! | [`hydrate`] | metadata |

mod basket;
pub(crate) mod coverage;
mod draft;
mod fill;
pub(crate) mod hydrate;
pub(crate) mod merge;
pub(crate) mod plan;
mod profile;
mod quorum_blocks;
pub(crate) mod scan;
pub(crate) mod session;
mod shown;
mod subject;
mod vary;
mod why;

use crate::catalog::CatalogView;
use crate::gateway::Gateway;
use docent_runtime::Deadline;
use docent_runtime::threads::aside;
use docent_types::catalog::Catalog;
use docent_types::query::{Answer, Coverage, Recommend, Subject};
use docent_types::{Error, Kind, Result, limits};
use draft::Draft;
use futures::StreamExt;
use session::Session;
use std::collections::BTreeMap;
use std::time::Duration;

/// An answer's level of detail: exports need neither titles nor reasons.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Detail {
    Ids,
    Full,
}

/// A node that hears from the coordinators hears of an activation much sooner; one that does not should answer, not wait.
const SESSION_WAIT_MAX: Duration = Duration::from_millis(500);
/// Time for a scenario that was just created through another node to reach this one.
const SCENARIO_WAIT_MAX: Duration = Duration::from_millis(200);
/// Queries of a batch that are at work at a time.
const BATCH_CONCURRENCY: usize = 8;

/// Maximum time a query waits for the activation that its session has seen.
fn session_wait(deadline: Deadline) -> Duration {
    (deadline.remaining() / 4).min(SESSION_WAIT_MAX)
}

/// The share of what is left of a deadline that one step may use.
fn share(deadline: Deadline, percent: u32) -> Deadline {
    deadline.at_most(deadline.remaining() * percent / 100)
}

impl Gateway {
    /// The best items for a user or a basket, those most similar to an item, or the most popular.
    ///
    /// # Errors
    /// `Invalid` naming the field; `NotFound` for an unknown scenario or item; `Unavailable` when no item shard answered at
    /// all. Anything less is told in the coverage.
    pub async fn recommend(&self, request: Recommend) -> Result<Answer> {
        let method = match request.subject {
            Subject::User(_) | Subject::Basket(..) => "recommend",
            Subject::Similar(_) => "similar",
            Subject::Popular(_) => "popular",
            Subject::Onboarding(_) => "onboarding",
        };
        let work = async {
            let draft = self.draft(&request, Detail::Full).await?;
            let _turn = self.turn(draft.n, draft.deadline).await?;
            self.answer(draft).await
        };
        self.admit(method, work).await.inspect(|answer| observe(&answer.coverage))
    }

    /// Answers several queries from one catalog. One that could not be read keeps its place and its error.
    ///
    /// # Errors
    /// `Invalid` for more than 100 queries or 10,000 items.
    pub async fn recommend_batch(&self, requests: Vec<Result<Recommend>>) -> Result<Vec<Result<Answer>>> {
        let at_most = |count: usize, what: &str, max: usize| {
            let refusal = || Error::invalid("queries", format!("the batch has {count} {what}; at most {max}"));
            (count <= max).then_some(()).ok_or_else(refusal)
        };
        let work = async {
            at_most(requests.len(), "queries", limits::QUERIES_MAX)?;
            let readable: Vec<&Recommend> = requests.iter().flatten().collect();
            let deadline = self.deadline(readable.iter().map(|request| request.deadline_ms).max().unwrap_or(0));
            let view = self.view_for(&readable, deadline).await?;
            let drafts = requests.iter().map(|request| {
                let request = request.as_ref().map_err(Error::clone)?;
                if deadline.is_over() {
                    let message = "the deadline passed before this query was started; send smaller batches";
                    return Err(Error::new(Kind::DeadlineExceeded, message));
                }
                Draft::new(request, Detail::Full, view.clone(), self.deadline(request.deadline_ms), &*self.shared.clock)
            });
            // A query of a few bytes may name a scenario whose filters take a millisecond to compile.
            let drafts: Vec<Result<Draft<'_>>> = aside(requests.len() > BATCH_CONCURRENCY, || drafts.collect());
            let items: u32 = drafts.iter().flatten().map(|draft| draft.n).sum();
            at_most(items as usize, "items", limits::BATCH_MAX)?;
            let _turn = self.turn(items, deadline).await?;
            // Out of order, so that a query that waits for a leader does not hold up those behind it.
            let numbered =
                |(at, draft): (usize, Result<_>)| async move { (at, async { self.answer(draft?).await }.await) };
            let work: Vec<_> = drafts.into_iter().enumerate().map(numbered).collect();
            let answers: BTreeMap<_, _> =
                futures::stream::iter(work).buffer_unordered(BATCH_CONCURRENCY).collect().await;
            Ok(answers.into_values().collect())
        };
        let answers: Vec<Result<Answer>> = self.admit("recommend_batch", work).await?;
        answers.iter().flatten().for_each(|answer| observe(&answer.coverage));
        Ok(answers)
    }

    /// An answer without metadata, for a caller that was admitted already.
    pub(crate) async fn recommend_ids(&self, request: &Recommend) -> Result<Answer> {
        self.answer(self.draft(request, Detail::Ids).await?).await
    }

    async fn answer(&self, mut draft: Draft<'_>) -> Result<Answer> {
        self.lap(&mut draft, "admission");
        self.aim(&mut draft).await?;
        self.lap(&mut draft, "history");
        let (mut items, cursor) = self.fill(&mut draft).await?.finish();
        if items.is_empty() && !draft.is_exhausted && draft.request.cursor.is_some() {
            // The same cursor again would send a client round in circles.
            return Err(Error::new(Kind::Unavailable, "the rest of the list could not be read in time; try again"));
        }
        if draft.request.explain {
            self.add_reasons(&draft, &mut items).await;
            self.lap(&mut draft, "reasons");
        }
        let id = self.shared.ids.next();
        self.record(&mut draft, &id, &items);
        Ok(draft.finish(items, cursor, id, &*self.shared.clock))
    }

    async fn draft<'r>(&self, request: &'r Recommend, detail: Detail) -> Result<Draft<'r>> {
        let deadline = self.deadline(request.deadline_ms);
        Draft::new(request, detail, self.view_for(&[request], deadline).await?, deadline, &*self.shared.clock)
    }

    /// Pins the catalog, and with it the version, the scenarios and the map. A node that has not heard of a session's
    /// activation waits for a while. It does not refuse to answer, because without a coordinator quorum it may never hear.
    async fn view_for(&self, requests: &[&Recommend], deadline: Deadline) -> Result<CatalogView> {
        let view = self.view()?;
        let sessions = requests.iter().filter_map(|request| Session::parse(request.session.as_deref()).ok());
        let epoch = sessions.map(|session| session.in_cluster(&view).epoch).max().unwrap_or(0);
        let has_scenarios = |catalog: &Catalog| {
            requests.iter().flat_map(|request| &request.scenario).all(|name| catalog.scenarios.contains_key(name))
        };
        if epoch > view.epoch() {
            self.wait_catalog(session_wait(deadline), |catalog| catalog.live.is_some_and(|live| live.epoch >= epoch))
                .await;
        }
        if !has_scenarios(&view.catalog) {
            self.wait_catalog(session_wait(deadline).min(SCENARIO_WAIT_MAX), has_scenarios).await;
        }
        self.view()
    }
}

fn observe(coverage: &Coverage) {
    metrics::counter!("docent_coverage_shards_asked_total").increment(u64::from(coverage.asked));
    metrics::counter!("docent_coverage_shards_missing_total").increment(u64::from(coverage.asked - coverage.answered));
    if !coverage.degraded.is_empty() {
        metrics::counter!("docent_answers_degraded_total").increment(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_session_from_a_newer_activation_holds_an_answer_up_for_a_moment_only() {
        assert_eq!(session_wait(Deadline::after(Duration::from_secs(60))), SESSION_WAIT_MAX);
        assert!(session_wait(Deadline::after(Duration::from_millis(400))) <= Duration::from_millis(100));
    }
}
