//! The recommendation store: its declaration, its answers and their outcomes.

use crate::v1;
use docent_types::outcomes;
use docent_types::schema::recording::Recording;
use docent_types::served::{self, Followed};

impl From<Recording> for v1::Recording {
    fn from(Recording { keep_days, fatigue, purchases }: Recording) -> v1::Recording {
        v1::Recording { keep_days, fatigue: Some(fatigue), purchases }
    }
}

impl From<v1::Recording> for Recording {
    fn from(v1::Recording { keep_days, fatigue, purchases }: v1::Recording) -> Recording {
        Recording::new(keep_days, fatigue, Some(purchases).filter(|types| !types.is_empty()))
    }
}

impl From<Followed> for v1::StoredAnswer {
    fn from(Followed { answer, reactions }: Followed) -> v1::StoredAnswer {
        let served::Served { recommendation_id, timestamp_ms, version, scenario, items } = answer;
        let event = |served::Reaction { event_id, event_type, value, timestamp_ms }| v1::Reaction {
            event_id: event_id.into(),
            r#type: event_type,
            value,
            timestamp_ms,
        };
        let item = |(item, events): (served::Impression, Vec<served::Reaction>)| v1::Impression {
            item_id: item.item_id.into(),
            position: item.position,
            probability: item.probability,
            events: events.into_iter().map(event).collect(),
        };
        let items = items.into_iter().zip(reactions).map(item).collect();
        v1::StoredAnswer { recommendation_id, timestamp_ms, version, scenario, items }
    }
}

impl From<(i64, outcomes::Outcomes)> for v1::Outcomes {
    fn from((since_ms, groups): (i64, outcomes::Outcomes)) -> v1::Outcomes {
        let rate = |outcomes::Rate { count, rate, low, high }| Some(v1::Rate { count, rate, low, high });
        let group = |((version, scenario), sums): (outcomes::Group, outcomes::Sums)| {
            let (clicks, purchases) = (rate(sums.clicks()), rate(sums.purchases()));
            v1::OutcomeGroup { version, scenario, users: sums.users, shown: sums.shown, clicks, purchases }
        };
        v1::Outcomes { since_ms, groups: groups.into_iter().map(group).collect() }
    }
}
