//! The gateway's settings: the `[gateway]` table of a node.

pub mod oidc;

use docent_api::NodeLimits;
use docent_types::limits::MAX_REQUEST_BYTES;
use docent_types::{Error, Result};
use http::Uri;
use oidc::OidcSettings;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// Enough memory for one request of the maximum size and its decoded form, and as much again for other requests.
const MIN_MEMORY_BYTES: usize = 4 * MAX_REQUEST_BYTES;

/// The gateway's limits and timeouts. Each key ends with its unit.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct GatewaySettings {
    /// A query's deadline when the client sets none.
    pub deadline_ms_default: u64,
    /// The longest deadline that a client may set; a longer one is rejected. While a shard has no leader, a query can
    /// wait this long and counts towards `in_flight_max`.
    pub deadline_ms_max: u64,
    /// Maximum time a write waits for its commit; long enough to span an election.
    pub write_deadline_ms: u64,
    /// Maximum total duration of an export.
    pub export_deadline_ms: u64,
    /// Maximum number of concurrent queries. Further queries wait for up to a second, and are then rejected with a
    /// retry hint. Browsers have as many again, here and in the next three settings.
    pub in_flight_max: usize,
    /// Maximum number of concurrent queries that started within the last 200 ms. It keeps running queries fast under
    /// overload. Raise it if queries wait while processors are idle. 0 means 16 for each processor, and at least 32.
    pub active_queries_max: usize,
    /// Maximum number of lists of more than 64 items that are computed concurrently. Further long lists wait, so that
    /// they do not delay short ones. 0 means one for every two processors, and at least two.
    pub large_queries_in_flight_max: usize,
    /// Maximum number of concurrent writes, counted separately from queries. Further writes wait for up to a second,
    /// and are then rejected with a retry hint.
    pub writes_in_flight_max: usize,
    /// Maximum number of concurrent exports and scans for audiences.
    pub exports_max: usize,
    /// The delay that a rejected client is asked to wait before retrying.
    pub retry_after_ms: u32,
    /// Delay after which a slow read is also sent to another replica. Such hedges are limited to 5 % of all calls.
    pub hedge_after_ms: u64,
    /// Delay after which a read is hedged regardless of that limit, and the slow node is marked as suspect.
    pub force_hedge_after_ms: u64,
    /// Period during which a slow or unreachable node is tried last.
    pub suspect_ms: u64,
    /// How long a take-down waits for an unreachable replica. By then the replica has stopped serving its items. This
    /// must be at least the nodes' `serving.refuse_after_ms`, or an item could be recommended after its take-down was
    /// acknowledged.
    pub staleness_ms_max: u64,
    /// Number of item ids that are cached as existing or deleted, so that their events need not create a stub. Each
    /// takes 9 to 18 bytes.
    pub known_items_max: usize,
    /// Largest number of `reasons` that are given for each item when a request sets `explain`.
    pub reasons_per_item: u32,
    /// Number of users whose recommendations an export computes concurrently.
    pub export_concurrency: usize,
    /// Number of users that the scan for an item's audience scores concurrently, from 1 to 128. More make the scan
    /// faster, and leave less capacity for queries.
    pub audience_concurrency: usize,
    /// Maximum number of client connections, reduced if the limit on open files is low. When it is exceeded, an
    /// idle connection is closed, or one that has presented no secret key.
    pub connections_max: usize,
    /// Memory budget for all requests and responses in flight. When it is exhausted, stalled clients are disconnected
    /// first, and then requests are rejected with a retry hint. Callers without a secret key have a separate budget of
    /// a quarter of this, and at least 16 MiB.
    pub memory_bytes_max: usize,
    /// Timeout for the TLS handshake and the first request on a new connection.
    pub first_request_timeout_ms: u64,
    /// Timeout for a connection without requests.
    pub idle_timeout_ms: u64,
    /// Maximum time a client may stall while sending a body or reading a response.
    pub stall_timeout_ms: u64,
    /// Whether the port speaks TLS. By default it does, unless it is on a loopback address and has no certificate file.
    /// Set it to `false` only behind a proxy that terminates TLS.
    pub tls: Option<bool>,
    /// A PEM file with the port's certificate, followed by any intermediate ones. It is reloaded when it changes.
    /// Without it, the port uses a certificate from the cluster's own CA.
    pub tls_certificate_file: Option<PathBuf>,
    /// A PEM file with the private key of `tls_certificate_file`, without a passphrase.
    pub tls_key_file: Option<PathBuf>,
    /// Whether clients need an API key. `false` gives every process on this machine all roles, and is only for
    /// development. It has no effect unless the port is on a loopback address, nor on requests that a proxy marks as
    /// forwarded.
    pub require_keys: bool,
    /// Further host names for which a certificate from the cluster's own CA is valid. A port without keys accepts only
    /// these, IP addresses and `localhost`, while a port that requires keys accepts any name.
    pub allowed_hosts: Vec<String>,
    /// Origins whose pages may request lists without a key from a port that needs none, such as
    /// `http://localhost:3000`. Publishable keys and user tokens have origins of their own.
    pub cors_origins: Vec<String>,
    /// Origins from which the web console may load item pictures, such as `https://cdn.example`. Their servers learn
    /// which items a viewer looks at. By default the console loads nothing from other origins.
    pub console_image_origins: Vec<String>,
    /// [Single sign-on](../security.md#single-sign-on) with OpenID Connect. Give all nodes the same settings.
    pub oidc: OidcSettings,
}

impl Default for GatewaySettings {
    fn default() -> Self {
        GatewaySettings {
            deadline_ms_default: 2_000,
            deadline_ms_max: 30_000,
            write_deadline_ms: 10_000,
            export_deadline_ms: 3_600_000,
            in_flight_max: 256,
            active_queries_max: 0,
            large_queries_in_flight_max: 0,
            writes_in_flight_max: 256,
            exports_max: 4,
            retry_after_ms: 100,
            hedge_after_ms: 50,
            force_hedge_after_ms: 300,
            suspect_ms: 2_000,
            staleness_ms_max: 6_000,
            known_items_max: 4_000_000,
            reasons_per_item: 3,
            export_concurrency: 32,
            audience_concurrency: 16,
            connections_max: 4_096,
            memory_bytes_max: 256 << 20,
            first_request_timeout_ms: 10_000,
            idle_timeout_ms: 90_000,
            stall_timeout_ms: 60_000,
            tls: None,
            tls_certificate_file: None,
            tls_key_file: None,
            require_keys: true,
            allowed_hosts: Vec::new(),
            cors_origins: Vec::new(),
            console_image_origins: Vec::new(),
            oidc: OidcSettings::default(),
        }
    }
}

impl GatewaySettings {
    /// Returns the settings that the OpenAPI document states as limits. They are those of a loopback port; any
    /// other always requires keys.
    pub fn node_limits(&self) -> NodeLimits {
        NodeLimits {
            default_deadline_ms: self.deadline_ms_default,
            max_deadline_ms: self.deadline_ms_max,
            are_keys_required: self.requires_keys_on_loopback(),
        }
    }

    /// Returns true if even a loopback port needs a credential. Signing in would otherwise only take rights away.
    pub fn requires_keys_on_loopback(&self) -> bool {
        self.require_keys || self.oidc.issuer.is_some()
    }

    /// Returns true if a port with these settings speaks TLS. `is_loopback` says whether its address is a loopback one.
    pub fn uses_tls(&self, is_loopback: bool) -> bool {
        self.tls.unwrap_or(!is_loopback || self.tls_certificate_file.is_some())
    }

    /// Checks the constraints that serde cannot. `refuse_after_ms` is `serving.refuse_after_ms`, which is the same on
    /// every node.
    ///
    /// # Errors
    /// `Invalid`, naming the offending key.
    pub fn validate(&self, refuse_after_ms: u64) -> Result<()> {
        if self.staleness_ms_max < refuse_after_ms {
            let message = format!(
                "gateway.staleness_ms_max is {}, less than serving.refuse_after_ms ({refuse_after_ms}): a replica could show an item \
                 after its take-down was acknowledged; raise it",
                self.staleness_ms_max
            );
            return Err(Error::invalid("gateway.staleness_ms_max", message));
        }
        if self.memory_bytes_max < MIN_MEMORY_BYTES {
            let message =
                format!("gateway.memory_bytes_max must be at least {MIN_MEMORY_BYTES}, or large batches never fit");
            return Err(Error::invalid("gateway.memory_bytes_max", message));
        }
        if self.tls_certificate_file.is_some() != self.tls_key_file.is_some() {
            let message = "gateway.tls_certificate_file and gateway.tls_key_file belong together; set both or neither";
            return Err(Error::invalid("gateway.tls_key_file", message));
        }
        if self.tls == Some(false) && self.tls_certificate_file.is_some() {
            let message = "gateway.tls is false, so gateway.tls_certificate_file would be ignored; remove one of them";
            return Err(Error::invalid("gateway.tls", message));
        }
        self.oidc.validate()?;
        for origin in &self.console_image_origins {
            validate_origin("gateway.console_image_origins", origin)?;
        }
        self.cors_origins.iter().try_for_each(|origin| validate_origin("gateway.cors_origins", origin))
    }
}

/// Formats an origin as browsers send it: in lower case, without a path and without a default port.
fn canonical_origin(origin: &str) -> Option<String> {
    let uri: Uri = origin.parse().ok()?;
    let scheme = uri.scheme_str()?;
    let host = uri.host()?.to_ascii_lowercase();
    Some(match (scheme, uri.port_u16()) {
        (_, None) | ("http", Some(80)) | ("https", Some(443)) => format!("{scheme}://{host}"),
        (_, Some(port)) => format!("{scheme}://{host}:{port}"),
    })
}

/// Rejects a configured origin that no browser would send, and also `*` and `null`, which could be any page.
/// Separators are rejected too, because an origin may become part of a content security policy.
pub fn validate_origin(field: &str, origin: &str) -> Result<()> {
    if canonical_origin(origin).as_deref() == Some(origin) && !origin.contains(['*', ';', ',']) {
        return Ok(());
    }
    let message = format!(
        "{field} has {origin:?}; write an origin as browsers send it, such as \"https://shop.example\": \
         in lower case, without a path, a default port or a wildcard"
    );
    Err(Error::invalid(field, message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tls_is_the_default_everywhere_but_on_loopback_and_certificate_files_are_never_ignored() {
        let default = GatewaySettings::default();
        assert!(default.uses_tls(false) && !default.uses_tls(true));
        assert!(!GatewaySettings { tls: Some(false), ..default.clone() }.uses_tls(false));

        let without_key = GatewaySettings { tls_certificate_file: Some("tls.crt".into()), ..default };
        assert!(without_key.validate(0).is_err());
        let with_files = GatewaySettings { tls_key_file: Some("tls.key".into()), ..without_key };
        assert!(with_files.validate(0).is_ok() && with_files.uses_tls(true));
        assert!(GatewaySettings { tls: Some(false), ..with_files }.validate(0).is_err());
    }

    #[test]
    fn a_take_down_waits_at_least_as_long_as_a_stale_replica_serves() {
        let settings = GatewaySettings { staleness_ms_max: 6_000, ..GatewaySettings::default() };
        assert!(settings.validate(6_000).is_ok());
        let error = settings.validate(6_001).unwrap_err();
        assert_eq!(error.field.as_deref(), Some("gateway.staleness_ms_max"));
    }
}
