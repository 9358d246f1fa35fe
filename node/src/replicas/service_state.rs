//! Lets services keep their own state for each replica of a user shard, and observe its log.
//!
//! The replica holds these states without knowing their types. They are created before it applies its first entry and
//! dropped with it, so no state misses a change or is used for a later replica of the same shard.

use docent_shard::ApplyEffects;
use docent_types::UserId;
use std::any::{Any, TypeId, type_name};
use std::fmt;

/// What one service keeps in memory for one replica of a user shard. `startup.rs` lists the implementations.
///
/// The replica calls these methods in log order: after it has committed a change to its store and recorded it in its
/// `ChangeTracker`, and before the applied index advances or the write is acknowledged. A read behind the leader's
/// barrier therefore finds a state that has seen every acknowledged write. The methods must not block for long.
pub(crate) trait ServiceState: Any + Send + Sync {
    /// Reports users that a batch of entries changed. `log_index` is that of its last entry.
    fn on_users_changed(&self, _log_index: u64, _user_ids: &[UserId]) {}

    /// Reports an entry of that batch with [`ApplyEffects::has_only_added_events`]. By default it is like any other.
    fn on_events_added(&self, log_index: u64, effects: &ApplyEffects) {
        self.on_users_changed(log_index, &effects.users_changed);
    }

    /// Reports users whose stored recommendations that batch changed. The `ChangeTracker` does not record them.
    fn on_lists_changed(&self, _log_index: u64, _user_ids: &[UserId]) {}

    /// Reports that any user may have changed up to `log_index`, because a snapshot was installed or a backup restored.
    fn on_state_replaced(&self, _log_index: u64) {}
}

/// The services' states for one replica, by type. They are so few that a linear search is the fastest lookup.
#[derive(Default)]
pub(crate) struct ServiceStates(Vec<(TypeId, Box<dyn ServiceState>)>);

impl ServiceStates {
    /// Adds a state. States learn of a change in the order in which they were added.
    pub(crate) fn with<S: ServiceState>(mut self, state: S) -> ServiceStates {
        self.0.push((TypeId::of::<S>(), Box::new(state)));
        self
    }

    /// Returns the state of type `S`.
    ///
    /// # Panics
    /// Panics if no such state was added.
    pub(crate) fn get<S: ServiceState>(&self) -> &S {
        match self.find(TypeId::of::<S>()).and_then(<dyn Any>::downcast_ref) {
            Some(state) => state,
            None => panic!("{} is missing from the service states that are listed at startup", type_name::<S>()),
        }
    }

    fn find(&self, wanted: TypeId) -> Option<&dyn Any> {
        let (_, state) = self.0.iter().find(|(type_id, _)| *type_id == wanted)?;
        Some(&**state)
    }

    pub(super) fn notify_users_changed(&self, log_index: u64, user_ids: &[UserId]) {
        for (_, state) in &self.0 {
            state.on_users_changed(log_index, user_ids);
        }
    }

    pub(super) fn notify_events_added(&self, log_index: u64, effects: &ApplyEffects) {
        for (_, state) in &self.0 {
            state.on_events_added(log_index, effects);
        }
    }

    pub(super) fn notify_lists_changed(&self, log_index: u64, user_ids: &[UserId]) {
        for (_, state) in &self.0 {
            state.on_lists_changed(log_index, user_ids);
        }
    }

    pub(super) fn notify_state_replaced(&self, log_index: u64) {
        for (_, state) in &self.0 {
            state.on_state_replaced(log_index);
        }
    }
}

impl fmt::Debug for ServiceStates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ServiceStates").finish_non_exhaustive()
    }
}
