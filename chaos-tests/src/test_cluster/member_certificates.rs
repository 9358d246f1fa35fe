//! Lets a test act as a member, with a certificate from a cluster's secret.

use anyhow::Result;
use docent_runtime::{Clock, SystemClock};
use docent_security::{ClusterSecret, MemberCredentials, MemberTls};
use docent_types::NodeId;
use std::sync::Arc;
use std::time::Duration;

/// A lifetime that no test outlasts.
const LIFETIME: Duration = Duration::from_secs(7 * 86_400);

/// Issues the credentials of the member with this id.
pub fn credentials(secret: &ClusterSecret, id: u64) -> Result<MemberCredentials> {
    Ok(secret.issue_credentials(NodeId(id), &["localhost".to_owned()], SystemClock::default().now_ms(), LIFETIME)?)
}

/// Returns the TLS state of a member with these credentials.
pub fn member_tls(credentials: &MemberCredentials) -> Result<Arc<MemberTls>> {
    let tls = MemberTls::new(Arc::new(SystemClock::default()));
    tls.install(credentials)?;
    Ok(tls)
}
