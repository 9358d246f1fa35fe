//! Checks keys and tokens against this node's copy of the cluster metadata, and tracks their rate limits and last uses.
//!
//! Nothing here calls a coordinator, and nothing is cached: a key stops working as soon as the copy says so.
//! Tokens of an OpenID Connect provider are passed on to [`IdentityProvider`].

use super::principal::Principal;
use super::provider::IdentityProvider;
use crate::rate_limiter::RequestRateLimiter;
use crate::settings::oidc::OidcSettings;
use docent_api::operations::Operation;
use docent_runtime::{Clock, Deadline};
use docent_security::api_key::{self, KeyRejection};
use docent_security::data_key::DataKey;
use docent_security::oidc::is_provider_token;
use docent_security::user_token::{self, SigningRootKey, UserToken};
use docent_types::api_key::{ApiKey, ApiKeyId, ApiKeyKind};
use docent_types::metadata::ClusterMetadata;
use docent_types::{Error, Result};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// The longest wait for a key or a collection that may just have been created through another node.
pub const CREATION_PROPAGATION_TIMEOUT: Duration = Duration::from_millis(500);
/// After a wait in vain, unknown keys are refused at once for this long, so that strangers cannot park requests.
const NEW_KEY_WAIT_PAUSE: Duration = Duration::from_secs(5);

/// Authenticates the clients of one node.
pub struct KeyAuthenticator {
    cluster_metadata: watch::Receiver<Arc<ClusterMetadata>>,
    clock: Arc<dyn Clock>,
    signing_root_key: SigningRootKey,
    provider: Option<Arc<IdentityProvider>>,
    /// Only authenticated keys have an entry, so strangers cannot make it grow.
    usage: Mutex<BTreeMap<ApiKeyId, KeyUsage>>,
    /// The monotonic time from which a request may wait for a new key again.
    waits_resume_at: Mutex<Duration>,
}

/// The use of one key on this node.
#[derive(Default)]
struct KeyUsage {
    last_used_ms: i64,
    rate_limiter: RequestRateLimiter,
}

impl KeyAuthenticator {
    pub(crate) fn new(
        cluster_metadata: watch::Receiver<Arc<ClusterMetadata>>,
        clock: Arc<dyn Clock>,
        data_key: &DataKey,
        oidc: &OidcSettings,
    ) -> KeyAuthenticator {
        KeyAuthenticator {
            cluster_metadata,
            provider: IdentityProvider::new(oidc, clock.clone()).map(Arc::new),
            clock,
            signing_root_key: SigningRootKey::new(data_key),
            usage: Mutex::default(),
            waits_resume_at: Mutex::default(),
        }
    }

    /// Returns the OpenID Connect provider, if single sign-on is on.
    pub fn provider(&self) -> Option<&Arc<IdentityProvider>> {
        self.provider.as_ref()
    }

    /// Returns the caller whom the value of an `Authorization` header proves.
    pub fn authenticate(self: &Arc<Self>, authorization: Option<&[u8]>) -> Result<Principal, KeyRejection> {
        if let Some(token) = authorization.and_then(api_key::bearer_token).filter(|text| is_provider_token(text)) {
            let defect = "this node has no gateway.oidc.issuer, and the alg of a user token must be HS256";
            let provider = self.provider().ok_or(KeyRejection::InvalidProviderToken(defect))?;
            return Ok(Principal::for_person(provider.authenticate(token)?, provider.clone()));
        }
        let metadata = self.cluster_metadata.borrow();
        let now_ms = self.clock.now_ms();
        if authorization.and_then(api_key::presented_kind) == Some(ApiKeyKind::Signing) {
            let text = authorization.and_then(api_key::bearer_token).ok_or(KeyRejection::Malformed)?;
            let (signing_key, token) = user_token::verify(&metadata, &self.signing_root_key, text, now_ms)?;
            return Ok(Principal::for_token(signing_key, token, self.clone()));
        }
        let key = api_key::authenticate(&metadata, authorization, now_ms)?;
        Ok(Principal::for_key(key, self.clone()))
    }

    /// Like [`KeyAuthenticator::authenticate`], but waits briefly for an unknown key to reach this node.
    pub async fn wait_for_new_key(self: &Arc<Self>, authorization: Option<&[u8]>) -> Result<Principal, KeyRejection> {
        let may_wait = self.clock.monotonic() >= *self.waits_resume_at.lock();
        let deadline = Deadline::after(CREATION_PROPAGATION_TIMEOUT);
        let mut updates = self.cluster_metadata.clone();
        loop {
            updates.mark_unchanged();
            let result = self.authenticate(authorization);
            if !may_wait || !result.as_ref().is_err_and(KeyRejection::may_be_new_key) {
                return result;
            }
            if !matches!(tokio::time::timeout(deadline.remaining(), updates.changed()).await, Ok(Ok(()))) {
                *self.waits_resume_at.lock() = self.clock.monotonic() + NEW_KEY_WAIT_PAUSE;
                return result;
            }
        }
    }

    /// Like [`KeyAuthenticator::authenticate`], but first waits for the provider's keys to be fetched again.
    pub async fn wait_for_provider_key(
        self: &Arc<Self>,
        authorization: Option<&[u8]>,
    ) -> Result<Principal, KeyRejection> {
        let Some(provider) = self.provider() else { return self.authenticate(authorization) };
        let has_current_keys = provider.wait_for_fetch().await;
        match self.authenticate(authorization) {
            // The token may be valid, so its holder should try again instead of discarding it.
            Err(KeyRejection::UnknownProviderKey) if !has_current_keys => Err(KeyRejection::ProviderUnavailable),
            result => result,
        }
    }

    /// Checks a token that was verified earlier.
    pub(crate) fn check_token_still_valid(
        &self,
        signing_key: &Arc<ApiKey>,
        token: &UserToken,
    ) -> Result<(), KeyRejection> {
        self.check_still_active(signing_key)?;
        token.check_expiry(signing_key, self.clock.now_ms())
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
    pub fn record_request(&self, key: &ApiKey, operation: Option<Operation>) -> Result<()> {
        let now_ms = self.clock.now_ms();
        let mut usage_by_key = self.usage.lock();
        let usage = usage_by_key.entry(key.id).or_default();
        usage.last_used_ms = now_ms;
        let Some(limit) = key.rate_limit else { return Ok(()) };
        usage.rate_limiter.try_acquire(self.clock.monotonic(), limit, Some(key.id), operation).map_err(|wait| {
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
