//! The figure of each kind of list beside its baseline, or the reason why a job has none. The command
//! line, the API and the console all show what is decided here.

use super::baselines::BaselineScore;
use super::headline::{QualityHeadline, margin};
use super::{HOLDOUT_START_METRIC, replay};
use crate::list_kind::ListKind;
use std::collections::BTreeMap;

pub(super) const BEST_SELLERS: &str = "recent best sellers";
const NO_HOLDOUT: &str = "no user has both a history and held-out likes";

/// The names of the metrics that compare one kind of list with recent best sellers.
#[derive(Clone, Copy, Debug)]
pub struct ListMetrics {
    /// The number of users. If it is 0, the other metrics are absent.
    pub users: &'static str,
    pub value: &'static str,
    pub best_sellers: &'static str,
    /// The standard error of the difference, paired by user.
    pub standard_error: &'static str,
}

pub const PERSONAL: ListMetrics = ListMetrics {
    users: replay::USERS,
    value: replay::NDCG,
    best_sellers: "replay.best_sellers.ndcg@20",
    standard_error: "replay.best_sellers.standard_error",
};
pub const SIMILAR: ListMetrics = ListMetrics {
    users: "similar.users",
    value: "similar.ndcg@20",
    best_sellers: "similar.best_sellers.ndcg@20",
    standard_error: "similar.best_sellers.standard_error",
};
pub const BOUGHT_TOGETHER: ListMetrics = ListMetrics {
    users: "bought_together.users",
    value: "bought_together.ndcg@20",
    best_sellers: "bought_together.best_sellers.ndcg@20",
    standard_error: "bought_together.best_sellers.standard_error",
};
pub const NEW_VISITORS: ListMetrics = ListMetrics {
    users: "new_visitors.users",
    value: "new_visitors.ndcg@20",
    best_sellers: "new_visitors.best_sellers.ndcg@20",
    standard_error: "new_visitors.best_sellers.standard_error",
};

impl ListMetrics {
    pub(super) fn read(self, metrics: &BTreeMap<String, f64>) -> Option<QualityHeadline> {
        let users = *metrics.get(self.users)? as u64;
        Some(QualityHeadline {
            value: *metrics.get(self.value)?,
            baseline: BaselineScore {
                metric: self.best_sellers.to_owned(),
                description: BEST_SELLERS.to_owned(),
                value: *metrics.get(self.best_sellers)?,
            },
            users,
            margin: margin(users, *metrics.get(self.standard_error)?),
            is_replayed: true,
            warnings: Vec::new(),
        })
    }
}

/// What a job has found about one kind of list.
#[derive(Clone, Debug, PartialEq)]
pub struct ListReport {
    pub kind: ListKind,
    /// The comparison in one sentence, or the reason why there is none.
    pub text: String,
    pub figure: Option<QualityHeadline>,
}

impl ListReport {
    /// Reads the reports on personal lists, similar items, bought together and a new visitor's list.
    pub fn from_metrics(metrics: &BTreeMap<String, f64>, is_incremental: bool) -> [ListReport; 4] {
        let personal = QualityHeadline::from_metrics(metrics, is_incremental).ok_or(NO_HOLDOUT);
        let mut others = [
            replayed_figure(metrics, SIMILAR, "no known user viewed several items in a held-out visit"),
            replayed_figure(metrics, BOUGHT_TOGETHER, "no held-out order has several items"),
            replayed_figure(metrics, NEW_VISITORS, "no new visitor reached the goal in the held-out period"),
        ];
        if is_incremental {
            others.fill(Err("an incremental job measures only personal lists, so see the last full job"));
        }
        let [similar, bought_together, popular] = others;
        [
            ListReport::new(ListKind::Recommendations, "personal lists", personal),
            ListReport::new(ListKind::Similar, "similar items", similar),
            ListReport::new(ListKind::BoughtTogether, "bought together", bought_together),
            ListReport::new(ListKind::Popular, "popular items for new visitors", popular),
        ]
    }

    fn new(kind: ListKind, title: &str, figure: Result<QualityHeadline, &str>) -> ListReport {
        let text = match &figure {
            Ok(figure) => format!("{title}: {}", figure.describe_values()),
            Err(reason) => format!("{title}: no figure, because {reason}"),
        };
        ListReport { kind, text, figure: figure.ok() }
    }
}

fn replayed_figure(
    metrics: &BTreeMap<String, f64>,
    names: ListMetrics,
    no_users_reason: &'static str,
) -> Result<QualityHeadline, &'static str> {
    if metrics.contains_key(names.users) {
        return names.read(metrics).ok_or(no_users_reason);
    }
    if !metrics.contains_key(HOLDOUT_START_METRIC) {
        return Err("the events have no times, or none were held out by time");
    }
    Err("it is not measured with this version's algorithm, release or anonymity threshold")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_has_a_figure_or_a_reason() {
        let metrics = [
            (BOUGHT_TOGETHER.users, 90.0),
            (BOUGHT_TOGETHER.value, 0.1),
            (BOUGHT_TOGETHER.best_sellers, 0.3),
            (BOUGHT_TOGETHER.standard_error, 0.01),
            (NEW_VISITORS.users, 0.0),
        ];
        let metrics = BTreeMap::from(metrics.map(|(name, value)| (name.to_owned(), value)));
        let [_, _, orders, visitors] = ListReport::from_metrics(&metrics, false);
        assert_eq!(
            orders.text,
            "bought together: 0.1000, worse than recent best sellers (0.3000): -0.2000 ±0.0200 on 90 users"
        );
        assert!(visitors.figure.is_none() && visitors.text.contains("because no new visitor"), "{visitors:?}");
        assert!(ListReport::from_metrics(&BTreeMap::new(), false)[2].text.contains("no times"));
        assert!(ListReport::from_metrics(&BTreeMap::new(), true)[2].text.contains("last full job"));
    }
}
