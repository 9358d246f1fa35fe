//! The live version beside the job's model, on what was held out and neither was trained on.
//!
//! Both rank for the same users from the same histories, those without anything held out. Held-out positives that the live version knows are neither
//! found nor missed: they are passed by in both lists. An item that the live version lacks is one that it misses, as it does in serving.
use super::{evaluate::Measure, session::Session};
use crate::{
    Comparison, Error,
    family::{self, Ranking},
    plan::Incumbent,
};
use docent_model::{
    metrics::Metrics,
    tree::{self, Node},
};
use futures::future::try_join_all;
use std::{ops::Range, sync::Arc};

/// NDCG at this cut-off is compared.
const CUTOFF: usize = 20;
/// Users of a virtual worker that are compared, at most: 4,096 in all tell differences of a hundredth of the figure, and solving their vectors takes a
/// fraction of a second.
const USERS_MAX: usize = 64;

/// NDCG of the users of each virtual worker that are compared.
pub(super) type Judged = Vec<(u16, Vec<f64>)>;

/// The bytes of a published version.
pub struct Stored {
    pub global: Vec<u8>,
    /// By virtual worker of items.
    pub parts: Vec<Vec<u8>>,
}

impl Session {
    /// The sums of the comparison, for which the job's model has `ours`; nothing where the live version cannot be read. A measurement is no reason for a
    /// job to fail.
    pub(super) async fn beside(&self, measure: Arc<Measure>, ours: Judged) -> Result<Vec<Node<Vec<f64>>>, Error> {
        let Some(live) = &self.open.incumbent else { return Ok(Vec::new()) };
        let compared = async {
            let family = family::named(&self.context.parts.families, &live.family)?;
            let stored = self.stored(live).await?;
            let work = move || {
                let (measure, ranking) = family.ranking(stored, &measure)?;
                Ok::<_, Error>(tree::fold(leaves(ours, measure.newer(&*ranking)?)))
            };
            self.context.compute.run(work).await?
        };
        match compared.await {
            Err(Error::Cancelled) => Err(Error::Cancelled),
            Err(error) => {
                tracing::warn!(version = live.version, %error, "the live version was not measured beside the new one");
                Ok(Vec::new())
            }
            sums => sums,
        }
    }

    async fn stored(&self, live: &Incumbent) -> Result<Stored, Error> {
        let source = &self.context.parts.source;
        let global = source.get(&live.global).await?;
        Ok(Stored { global, parts: try_join_all(live.parts.iter().map(|part| source.get(part))).await? })
    }
}

/// By virtual worker: users, NDCG of both, squares of the differences.
fn leaves(ours: Judged, theirs: Judged) -> Vec<Node<Vec<f64>>> {
    let leaf = |((index, ours), (_, theirs)): ((u16, Vec<f64>), (u16, Vec<f64>))| {
        let mut value = vec![0.0; Comparison::SUMS];
        for (ours, theirs) in ours.into_iter().zip(theirs) {
            let of_user = [1.0, ours, theirs, (ours - theirs) * (ours - theirs)];
            value.iter_mut().zip(of_user).for_each(|(sum, number)| *sum += number);
        }
        Node { level: 0, index, value }
    };
    ours.into_iter().zip(theirs).map(leaf).collect()
}

impl Measure {
    /// NDCG of users with something newer than the live version held out, judged by that alone.
    pub(super) fn newer(&self, ranking: &dyn Ranking) -> Result<Judged, Error> {
        let side = &self.users.side;
        side.vworkers.iter().map(|(vworker, range)| Ok((*vworker, self.newer_of(ranking, range.clone())?))).collect()
    }

    fn newer_of(&self, ranking: &dyn Ranking, range: Range<usize>) -> Result<Vec<f64>, Error> {
        let side = &self.users.side;
        let users = self.compared(range);
        let seen: Vec<Vec<u32>> = users.iter().map(|user| self.in_table(side.adjacency.row(*user).0)).collect();
        let seen: Vec<&[u32]> = seen.iter().map(Vec::as_slice).collect();
        let held_out = |user: &usize| side.held_out.row(*user).0.len();
        let deepest = CUTOFF + users.iter().map(held_out).max().unwrap_or(0);
        let lists = ranking.lists(self, &users, &seen, deepest)?;
        let of_user = |(user, list): (&usize, Vec<u32>)| {
            let newer = side.newer.row(*user).0;
            let (truth, known) = (self.in_table(newer), self.in_table(side.held_out.row(*user).0));
            let is_hit = |item: &u32| truth.binary_search(item).is_ok();
            let judged = list.iter().filter(|item| is_hit(item) || known.binary_search(item).is_err());
            Metrics::of_hits(judged.take(CUTOFF).map(is_hit), newer.len(), CUTOFF).ndcg
        };
        Ok(users.iter().zip(lists).map(of_user).collect())
    }

    /// Users of a virtual worker that are compared.
    pub fn compared(&self, range: Range<usize>) -> Vec<usize> {
        let side = &self.users.side;
        let mut users: Vec<usize> = range.filter(|user| !side.newer.row(*user).0.is_empty()).collect();
        users.sort_unstable_by_key(|user| (side.lots[*user], *user));
        users.truncate(USERS_MAX);
        users.sort_unstable();
        users
    }
}
