//! Checks API keys against this node's copy of the cluster metadata, and tracks their rate limits and last uses.
//!
//! Nothing here calls a coordinator, and nothing is cached: a key stops working as soon as the copy says so.

use crate::rate_limiter::RateLimiter;
use docent_runtime::Clock;
use docent_security::api_key::{self, KeyRejection};
use docent_types::api_key::{ApiKey, ApiKeyId};
use docent_types::metadata::ClusterMetadata;
use docent_types::{Error, Result};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::watch;

/// Authenticates the clients of one node.
pub(crate) struct KeyAuthenticator {
    cluster_metadata: watch::Receiver<Arc<ClusterMetadata>>,
    clock: Arc<dyn Clock>,
    /// Only authenticated keys have an entry, so strangers cannot make it grow.
    usage: Mutex<BTreeMap<ApiKeyId, KeyUsage>>,
}

/// The use of one key on this node.
#[derive(Default)]
struct KeyUsage {
    last_used_ms: i64,
    rate_limiter: RateLimiter,
}

impl KeyAuthenticator {
    pub(crate) fn new(
        cluster_metadata: watch::Receiver<Arc<ClusterMetadata>>,
        clock: Arc<dyn Clock>,
    ) -> KeyAuthenticator {
        KeyAuthenticator { cluster_metadata, clock, usage: Mutex::default() }
    }

    /// Returns the active key that the value of an `Authorization` header proves.
    pub(crate) fn authenticate(&self, authorization: Option<&[u8]>) -> Result<Arc<ApiKey>, KeyRejection> {
        api_key::authenticate(&self.cluster_metadata.borrow(), authorization, self.clock.now_ms())
    }

    /// Checks a key that was authenticated earlier.
    pub(crate) fn check_still_active(&self, key: &ApiKey) -> Result<(), KeyRejection> {
        api_key::find_active_key(&self.cluster_metadata.borrow(), key.id, &key.hash, self.clock.now_ms())?;
        Ok(())
    }

    /// Records one request with `key`, and counts it towards the key's rate limit. The limit allows a burst of one
    /// second's requests.
    ///
    /// # Errors
    /// `Overloaded`, with the time after which the next request is admitted.
    pub(crate) fn record_request(&self, key: &ApiKey) -> Result<()> {
        let now_ms = self.clock.now_ms();
        let mut usage_by_key = self.usage.lock();
        let usage = usage_by_key.entry(key.id).or_default();
        usage.last_used_ms = now_ms;
        let Some(limit) = key.rate_limit else { return Ok(()) };
        usage.rate_limiter.try_acquire(self.clock.monotonic(), limit, limit).map_err(|wait| {
            let message = format!(
                "API key {} ({}) has reached its rate_limit of {limit} per second on this node; send fewer requests",
                key.id, key.name
            );
            let retry_after_ms = u32::try_from(wait.as_micros().div_ceil(1_000)).unwrap_or(u32::MAX).max(1);
            Error::overloaded(message, retry_after_ms).with_field_prefix("rate_limit")
        })
    }

    /// Returns the last uses on this node that the cluster metadata should record and does not have yet.
    pub(crate) fn unrecorded_uses(&self) -> Vec<(ApiKeyId, i64)> {
        let metadata = self.cluster_metadata.borrow().clone();
        let mut usage_by_key = self.usage.lock();
        usage_by_key.retain(|id, _| metadata.api_keys.contains_key(id));
        let uses = usage_by_key.iter().map(|(id, usage)| (*id, usage.last_used_ms));
        uses.filter(|(id, used_ms)| metadata.api_keys[id].should_record_use(*used_ms)).collect()
    }
}
