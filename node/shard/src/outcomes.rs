//! Counts clicks and purchases from stored answers and events. Nothing is accumulated, so erasures, retries and changes
//! of the schema need no correction.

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
    /// The outcomes of the unexpired answers from `since_ms` on. Users who opted out of anything are left out.
    pub fn outcomes(
        &self,
        view: &dyn StateView,
        tenant: &TenantId,
        slots: SlotRange,
        EventInterpretation { schema, now_ms }: EventInterpretation<'_>,
        since_ms: i64,
    ) -> Result<OutcomesByGroup> {
        let mut outcomes = OutcomesByGroup::new();
        let Some(recording) = &schema.recommendations else { return Ok(outcomes) };
        let since_ms = since_ms.max(recording.retention_start_ms(now_ms));
        scan_windows(view, tenant, slots, |user_id, _| {
            let consent = self.user_record(view, tenant, &user_id)?.map(|user| user.consent);
            if consent == Some(Consent { collect: true, recommend: true, train: true }) {
                let counts = count_user_outcomes(
                    view,
                    self.stored_recommendations(tenant, &user_id),
                    schema,
                    &recording.purchases,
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

/// One user's shown, clicked and purchased items. An impression counts once, however many events name it.
fn count_user_outcomes(
    view: &dyn StateView,
    stored: UserRecommendationStore<'_>,
    schema: &Schema,
    purchase_types: &[String],
    since_ms: i64,
) -> Result<BTreeMap<OutcomeGroupKey, [u64; 3]>> {
    let answers = stored.read_since(view, since_ms)?;
    let mut hits = vec![(BTreeSet::new(), BTreeSet::new()); answers.len()];
    stored.join_events(view, &answers, |(answer, item), _, event| {
        let (clicked, purchased) = &mut hits[answer];
        clicked.extend((schema.signal(event.event_type, event.value) > 0.0).then_some(item));
        purchased.extend(purchase_types.iter().any(|name| name == event.event_type).then_some(item));
        Ok(())
    })?;
    let mut counts: BTreeMap<OutcomeGroupKey, [u64; 3]> = BTreeMap::new();
    for (answer, (clicked, purchased)) in answers.into_iter().zip(hits) {
        let [shown, clicks, purchases] = counts.entry((answer.version, answer.scenario)).or_default();
        *shown += answer.items.len() as u64;
        *clicks += clicked.len() as u64;
        *purchases += purchased.len() as u64;
    }
    Ok(counts)
}
