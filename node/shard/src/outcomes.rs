//! Counts clicks and purchases from stored recommendations and events. Nothing is accumulated, so erasures, retries and
//! changes of the schema need no correction.

use crate::history::EventInterpretation;
use crate::recommendation_store::{UserRecommendationStore, scan_windows};
use crate::user::UserShard;
use crate::view::StateView;
use docent_types::outcomes::{OutcomeGroupKey, OutcomeSums, OutcomesByGroup};
use docent_types::schema::Schema;
use docent_types::user::Consent;
use docent_types::{Result, SlotRange, TenantId};
use std::collections::{BTreeMap, BTreeSet};

impl UserShard {
    /// Counts the outcomes of the unexpired recommendations served at or after `since_ms`. Users with any opt-out are
    /// skipped.
    pub fn outcomes(
        &self,
        view: &dyn StateView,
        tenant: &TenantId,
        slots: SlotRange,
        EventInterpretation { schema, now_ms }: EventInterpretation<'_>,
        since_ms: i64,
    ) -> Result<OutcomesByGroup> {
        let mut outcomes = OutcomesByGroup::new();
        let Some(store_settings) = &schema.recommendations else { return Ok(outcomes) };
        let since_ms = since_ms.max(store_settings.retention_start_ms(now_ms));
        scan_windows(view, tenant, slots, |user_id, _| {
            let consent = self.user_record(view, tenant, &user_id)?.map(|user| user.consent);
            if consent == Some(Consent { collect: true, recommend: true, train: true }) {
                let counts = count_user_outcomes(
                    view,
                    self.stored_recommendations(tenant, &user_id),
                    schema,
                    &store_settings.purchases,
                    since_ms,
                )?;
                for (group, [shown, clicks, purchases]) in counts {
                    *outcomes.entry(group).or_default() += OutcomeSums::for_user(shown, clicks, purchases);
                }
            }
            Ok(())
        })?;
        Ok(outcomes)
    }
}

/// Returns one user's counts of `[impressions, clicks, purchases]` for each pair of model version and scenario. An
/// impression counts once, however many events refer to it.
fn count_user_outcomes(
    view: &dyn StateView,
    stored: UserRecommendationStore<'_>,
    schema: &Schema,
    purchase_types: &[String],
    since_ms: i64,
) -> Result<BTreeMap<OutcomeGroupKey, [u64; 3]>> {
    let recommendations = stored.read_since(view, since_ms)?;
    let mut hits = vec![(BTreeSet::new(), BTreeSet::new()); recommendations.len()];
    stored.join_events(view, &recommendations, |(recommendation, item), _, event| {
        let (clicked, purchased) = &mut hits[recommendation];
        clicked.extend((schema.signal(event.event_type, event.value) > 0.0).then_some(item));
        purchased.extend(purchase_types.iter().any(|name| name == event.event_type).then_some(item));
        Ok(())
    })?;
    let mut counts: BTreeMap<OutcomeGroupKey, [u64; 3]> = BTreeMap::new();
    for (recommendation, (clicked, purchased)) in recommendations.into_iter().zip(hits) {
        let [shown, clicks, purchases] = counts.entry((recommendation.version, recommendation.scenario)).or_default();
        *shown += recommendation.items.len() as u64;
        *clicks += clicked.len() as u64;
        *purchases += purchased.len() as u64;
    }
    Ok(counts)
}
