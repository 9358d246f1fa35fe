//! Decides what a user's events add to the schema's goal, for the results and for experiments.

use crate::meaning::ClassifiedEvent;
use crate::sales::SalesEvent;
use docent_types::goal::DeclaredGoal;
use docent_types::results::day_of;
use std::collections::BTreeSet;

/// The most that one event adds. It keeps sums far from the end of their range.
const MAX_GOAL_VALUE: f32 = 1e9;

/// What one event of the goal's type is worth.
#[derive(Clone, Copy, Debug)]
pub(crate) enum GoalAmount {
    /// It counts as one, unless its product has counted on that day. Players and pages repeat their events.
    Once,
    Value(f32),
}

impl GoalAmount {
    /// Returns `None` unless the event reaches `goal`.
    pub(crate) fn of(event: &ClassifiedEvent<'_>, goal: Option<DeclaredGoal<'_>>) -> Option<GoalAmount> {
        let goal = goal.filter(|goal| goal.event_type == event.event_type && event.order_role.is_none())?;
        if goal.is_value {
            let value = event.record.value.filter(|value| *value > 0.0)?;
            Some(GoalAmount::Value(value.min(MAX_GOAL_VALUE)))
        } else {
            event.is_like().then_some(GoalAmount::Once)
        }
    }
}

/// An event that counts for the goal.
pub(crate) struct ReachedGoal {
    /// Its index among the user's events.
    pub(crate) index: usize,
    pub(crate) amount: f64,
}

/// Returns those of one user's events that count. `events` may be in any order.
pub(crate) fn reached_goals(events: &[SalesEvent]) -> Vec<ReachedGoal> {
    let mut goals = Vec::from_iter(events.iter().enumerate().filter(|(_, event)| event.goal.is_some()));
    goals.sort_by_key(|(_, event)| (event.timestamp_ms, event.list.is_none(), event.list));
    let mut counted = BTreeSet::new();
    let mut reached = Vec::new();
    for (index, event) in goals {
        match event.goal {
            Some(GoalAmount::Value(value)) => reached.push(ReachedGoal { index, amount: f64::from(value) }),
            _ if counted.insert((event.product, day_of(event.timestamp_ms))) => {
                reached.push(ReachedGoal { index, amount: 1.0 });
            }
            _ => {}
        }
    }
    reached
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::DAY_MS;

    fn total(goal: GoalAmount) -> f64 {
        let events = [(1, 0), (1, 5), (2, 5), (1, DAY_MS)].map(|(product, timestamp_ms)| SalesEvent {
            timestamp_ms,
            log_index: 1,
            product,
            list: None,
            order_event: None,
            goal: Some(goal),
        });
        reached_goals(&events).iter().map(|reached| reached.amount).sum()
    }

    #[test]
    fn a_repeated_event_counts_once_a_day_and_values_always_add_up() {
        assert_eq!(total(GoalAmount::Once), 3.0);
        assert_eq!(total(GoalAmount::Value(30.0)), 120.0);
    }
}
