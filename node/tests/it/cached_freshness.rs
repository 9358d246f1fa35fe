//! Tests when a replica asks its Raft group how far it lags.

use docent_node::replicas::local_replica::CachedFreshness;
use std::time::Duration;
use tokio::time::Instant;

#[test]
fn the_group_is_examined_again_only_once_the_cached_freshness_is_too_old() {
    let start = Instant::now();
    let at = |ms| start + Duration::from_millis(ms);
    let freshness = CachedFreshness::default();
    assert!(!freshness.is_within(100, at(50), || None));
    assert!(!freshness.is_known());
    assert!(freshness.is_within(100, at(50), || Some(40)));
    assert!(freshness.is_within(100, at(109), || None));
    assert!(!freshness.is_within(100, at(110), || Some(101)));
    assert!(freshness.is_within(100, at(110), || Some(0)));
}
