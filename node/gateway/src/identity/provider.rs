//! This node's copy of the OpenID Connect provider's keys, and the people whom they identify.
//! See `docs/design/security.md#single-sign-on`.
//!
//! One task fetches the keys. A request never calls the provider: it can only ask that task for its next fetch.

use crate::settings::oidc::OidcSettings;
use docent_runtime::Clock;
use docent_security::api_key::KeyRejection;
use docent_security::oidc::{Person, ProviderKeys, find_groups};
use docent_types::Result;
use docent_types::api_key::RoleSet;
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, Semaphore, watch};
use tokio::time::timeout;

/// The time between fetches, and thus about the longest for which a withdrawn key works.
const REFRESH_INTERVAL: Duration = Duration::from_secs(60);
/// The time between fetches after a failure.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// The shortest time between fetches, however many tokens name unknown keys.
const MIN_FETCH_INTERVAL: Duration = Duration::from_secs(2);
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);
/// The longest wait of a request for a fetch.
const FETCH_WAIT_TIMEOUT: Duration = Duration::from_secs(5);
/// The most requests that wait for a fetch, because strangers can send them.
const MAX_WAITING_REQUESTS: usize = 1_024;
/// How long keys are trusted without the provider. Whoever cuts a node off must not keep a stolen key valid for ever.
const MAX_KEY_AGE: Duration = Duration::from_secs(24 * 3_600);

/// The parts of the provider's discovery document that nodes and the console use (OpenID Connect Discovery 1.0).
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct ProviderMetadata {
    pub issuer: String,
    pub jwks_uri: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub authorization_endpoint: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token_endpoint: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revocation_endpoint: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id_token_signing_alg_values_supported: Option<Vec<String>>,
}

/// The result of one fetch.
pub struct ProviderDocuments {
    pub metadata: ProviderMetadata,
    pub keys: ProviderKeys,
}

/// Fetches a provider's documents. A node implements this over HTTP, and tests implement it in memory.
pub trait ProviderClient: Send {
    /// Returns the current documents, or the reason for the log.
    fn fetch(&mut self) -> BoxFuture<'_, Result<ProviderDocuments, String>>;
}

#[derive(Default)]
struct FetchState {
    documents: Option<Arc<ProviderDocuments>>,
    /// The monotonic time at which `documents` arrived.
    fetched_at: Duration,
    started_count: u64,
    finished_count: u64,
    /// Why the latest fetch failed, if it did.
    failure: Option<String>,
}

/// Authenticates the holders of the provider's tokens.
pub struct IdentityProvider {
    settings: OidcSettings,
    audiences: Vec<String>,
    clock: Arc<dyn Clock>,
    state: watch::Sender<FetchState>,
    fetch_requested: Notify,
    waiting_requests: Semaphore,
}

impl IdentityProvider {
    /// Returns `None` if single sign-on is off.
    pub(crate) fn new(settings: &OidcSettings, clock: Arc<dyn Clock>) -> Option<IdentityProvider> {
        settings.issuer.is_some().then(|| IdentityProvider {
            settings: settings.clone(),
            audiences: settings.audiences.iter().chain([&settings.client_id]).cloned().collect(),
            clock,
            state: watch::Sender::default(),
            fetch_requested: Notify::new(),
            waiting_requests: Semaphore::new(MAX_WAITING_REQUESTS),
        })
    }

    /// Returns the latest documents, unless this node has none that are recent enough.
    pub fn documents(&self) -> Option<Arc<ProviderDocuments>> {
        let state = self.state.borrow();
        state.documents.clone().filter(|_| self.clock.monotonic() < state.fetched_at + MAX_KEY_AGE)
    }

    /// Returns the person whom `token` proves, with at least one role.
    pub(crate) fn authenticate(&self, token: &str) -> Result<Arc<Person>, KeyRejection> {
        let documents = self.documents().ok_or(KeyRejection::ProviderUnavailable)?;
        let (mut person, claims) = documents.keys.verify(token, &self.audiences, self.clock.now_ms())?;
        let groups = find_groups(&claims, &self.settings.groups_claim);
        self.grant_roles(&mut person, groups.as_deref().unwrap_or_default());
        let person = Arc::new(person);
        self.check_still_valid(&person)?;
        if !person.cluster_roles.is_empty() || !person.collection_roles.is_empty() {
            return Ok(person);
        }
        let cause = if groups.is_some() {
            "none of their groups is in gateway.oidc.grants"
        } else if claims["_claim_names"].get(&self.settings.groups_claim).is_some() {
            "the provider left their groups out of the token, as it does when there are too many"
        } else {
            "their token lists no groups in the claim that gateway.oidc.groups_claim names"
        };
        Err(KeyRejection::NoRoles(person, cause))
    }

    fn grant_roles(&self, person: &mut Person, groups: &[&str]) {
        for grant in self.settings.grants.iter().filter(|grant| groups.contains(&grant.group.as_str())) {
            // The names were validated with the settings.
            let roles = RoleSet::parse(&grant.roles).unwrap_or_default();
            let Some(collections) = &grant.collections else {
                person.cluster_roles = person.cluster_roles.union(roles);
                continue;
            };
            for name in collections {
                let held = person.collection_roles.entry(name.clone()).or_default();
                *held = held.union(roles);
            }
        }
    }

    /// Checks that a person's token has not expired, and that the provider has not withdrawn its key.
    pub(crate) fn check_still_valid(&self, person: &Arc<Person>) -> Result<(), KeyRejection> {
        if self.clock.now_ms() >= person.expires_ms {
            return Err(KeyRejection::ExpiredProviderToken(person.clone()));
        }
        let documents = self.documents().ok_or(KeyRejection::ProviderUnavailable)?;
        if !documents.keys.contains(&person.key_fingerprint) {
            return Err(KeyRejection::UnknownProviderKey);
        }
        Ok(())
    }

    /// Asks for a fetch, and returns true if it succeeds in time. One that is already running does not count, because
    /// the provider may have answered it before it published a new key.
    pub async fn wait_for_fetch(&self) -> bool {
        let mut updates = self.state.subscribe();
        let earlier_count = updates.borrow().started_count;
        self.fetch_requested.notify_one();
        let Ok(_permit) = self.waiting_requests.try_acquire() else { return false };
        let finished =
            timeout(FETCH_WAIT_TIMEOUT, updates.wait_for(|state| state.finished_count > earlier_count)).await;
        matches!(finished, Ok(Ok(state)) if state.failure.is_none())
    }

    /// Keeps the documents up to date. It never returns.
    pub async fn refresh(self: Arc<Self>, mut client: impl ProviderClient) -> Result<()> {
        metrics::gauge!("docent_oidc_provider_up").set(0.0);
        loop {
            self.state.send_modify(|state| state.started_count += 1);
            let fetched = timeout(FETCH_TIMEOUT, client.fetch()).await;
            let fetched = fetched.unwrap_or_else(|_| Err(format!("no response within {FETCH_TIMEOUT:?}")));
            let interval = if fetched.is_ok() { REFRESH_INTERVAL } else { RETRY_INTERVAL };
            self.record_fetch(fetched);
            tokio::time::sleep(MIN_FETCH_INTERVAL).await; // This pause limits the rate of fetches.
            timeout(interval.saturating_sub(MIN_FETCH_INTERVAL), self.fetch_requested.notified()).await.ok();
        }
    }

    fn record_fetch(&self, fetched: Result<ProviderDocuments, String>) {
        let failure = match &fetched {
            Ok(documents) if documents.keys.is_empty() => Some("it publishes no supported signing key".to_owned()),
            Ok(_) => None,
            Err(reason) => Some(reason.clone()),
        };
        metrics::gauge!("docent_oidc_provider_up").set(f64::from(failure.is_none()));
        if failure != self.state.borrow().failure {
            let issuer = self.settings.issuer.as_deref();
            match &failure {
                Some(reason) => tracing::warn!(issuer, reason, "cannot get the keys of the OpenID Connect provider"),
                None => tracing::info!(issuer, "the OpenID Connect provider is available again"),
            }
        }
        self.state.send_modify(|state| {
            state.finished_count += 1;
            state.failure = failure;
            if let Ok(documents) = fetched {
                state.documents = Some(Arc::new(documents));
                state.fetched_at = self.clock.monotonic();
            }
        });
    }
}
