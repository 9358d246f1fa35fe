//! Ranking by rows, to measure a model.

use super::{VectorFamily, fold::Fold};
use crate::part::{Items, Row};
use docent_model::{parallel, rank};
use docent_train::Error;
use docent_train::family::{Ranking, Scorer};
use docent_train::worker::{Measure, Stored};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Inner products of rows of `dim` values.
pub(crate) struct ByRows {
    pub(crate) dim: usize,
    pub(crate) users: UserRows,
    /// All items' rows, in their order.
    pub(crate) items: Vec<f32>,
}

/// Rows of this host's users.
pub(crate) enum UserRows {
    /// One after the other.
    All(Arc<Vec<f32>>),
    /// By number, those that are asked for.
    Some(BTreeMap<usize, Vec<f32>>),
}

impl UserRows {
    /// A user's row of `dim` values.
    fn row(&self, dim: usize, user: usize) -> Result<&[f32], Error> {
        let row = match self {
            Self::All(rows) => rows.get(user * dim..(user + 1) * dim),
            Self::Some(rows) => rows.get(&user).map(Vec::as_slice),
        };
        row.ok_or_else(|| Error::Internal("a user without a row".into()))
    }
}

impl Ranking for ByRows {
    fn lists(&self, measure: &Measure, users: &[usize], seen: &[&[u32]], n: usize) -> Result<Vec<Vec<u32>>, Error> {
        let rows = users.iter().map(|user| self.users.row(self.dim, *user)).collect::<Result<Vec<_>, _>>()?.concat();
        Ok(rank::Items::new(self.dim, &self.items)?.rank(measure.kernel, measure.threads, &rows, seen, n)?)
    }

    fn scorer<'a>(&'a self, measure: &'a Measure) -> Scorer<'a> {
        Box::new(|user, _, items| {
            Ok(rank::scores(measure.kernel, self.dim, &self.items, self.users.row(self.dim, user)?, items)?)
        })
    }
}

/// Ranks by a published version of `family`.
pub(crate) fn published(
    family: &dyn VectorFamily,
    stored: Stored,
    measure: &Measure,
) -> Result<(Measure, Arc<dyn Ranking>), Error> {
    let parts: Vec<Items> = stored.parts.into_iter().map(|bytes| Items::decode(&bytes)).collect::<Result<_, _>>()?;
    let (keys, positives) = Row::unzip(parts.iter().flat_map(|part| &part.items));
    let measure = measure.with_items(&keys, positives);
    let ranking = ByRows::of_parts(&family.vectors(&stored.global)?.fold, parts, &measure)?;
    Ok((measure, Arc::new(ranking)))
}

impl ByRows {
    /// The rows of a version's parts, with the vectors of the users that are compared.
    pub(crate) fn of_parts(fold: &Fold, parts: Vec<Items>, measure: &Measure) -> Result<ByRows, Error> {
        let (dim, side) = (fold.dim(), &measure.users.side);
        let items: Vec<f32> = parts.into_iter().flat_map(|part| part.vectors).collect();
        let solve = |user: usize| {
            let (touched, confidences) = side.adjacency.row(user);
            let row = |(touched, confidence): (&u32, &f32)| {
                let at = measure.place(*touched)? as usize * dim;
                Some((items.get(at..at + dim)?, *confidence))
            };
            let history: Vec<(&[f32], f32)> = touched.iter().zip(confidences).filter_map(row).collect();
            Ok::<_, docent_model::Error>((user, fold.solve(&history, &[])?.vector().to_vec()))
        };
        let users = side.vworkers.iter().flat_map(|(_, range)| measure.compared(range.clone())).collect();
        let solved = parallel::map(measure.threads, users, solve).into_iter().collect::<Result<_, _>>()?;
        Ok(ByRows { dim, users: UserRows::Some(solved), items })
    }
}
