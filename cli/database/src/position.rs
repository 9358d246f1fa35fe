//! How current the rows of a server are, by its own clock. All times are milliseconds since 1970.

/// What a server says about itself before a poll.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SourcePosition {
    pub(crate) now_ms: i64,
    /// The server has every commit up to this time. It is 0 for a standby that cannot tell.
    pub(crate) applied_ms: i64,
    pub(crate) replication: ReplicationState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReplicationState {
    /// A primary, or a connected standby with nothing left to apply, whose last commit is old if the shop is idle.
    CaughtUp,
    /// A standby that has more to apply, or has no connection to its primary.
    Behind,
    /// A read-only server that does not show this account its state.
    Unknown,
}

impl SourcePosition {
    pub(crate) fn for_primary(now_ms: i64) -> SourcePosition {
        SourcePosition { now_ms, applied_ms: now_ms, replication: ReplicationState::CaughtUp }
    }

    /// Returns true if the server may lack commits from before `time_ms`.
    pub(crate) fn is_behind(self, time_ms: i64) -> bool {
        self.replication == ReplicationState::Behind && self.applied_ms < time_ms
    }

    /// Returns how far the server is behind its primary.
    pub(crate) fn lag_ms(self) -> i64 {
        if self.is_behind(self.now_ms) { self.now_ms.saturating_sub(self.applied_ms) } else { 0 }
    }
}
