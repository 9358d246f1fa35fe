//! The interface between a node and the server of its query port, which lets both crates compile side by side.

use crate::gateway::Gateway;
use crate::settings::GatewaySettings;
use docent_runtime::listener::ConnectionLimits;
use docent_runtime::{LimitedListener, Supervisor};
use docent_security::server_tls::ServerTls;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::DuplexStream;

/// Renders the process's metrics in the Prometheus text format.
pub type RenderMetrics = Arc<dyn Fn() -> String + Send + Sync>;

/// Serves the public API. `docent-transport` implements it, and the binary passes that to its node.
pub trait QueryServer: Send + Sync {
    /// Serves `port`, and runs the background tasks of the handlers, until the supervisor is cancelled.
    fn start(
        &self,
        gateway: &Gateway,
        render_metrics: RenderMetrics,
        port: LimitedListener,
        tls: Option<ServerTls>,
        supervisor: &Supervisor,
    );

    /// Opens a gRPC connection within the process, which has the roles of `gateway`, and returns the client's end.
    fn connect_in_process(&self, gateway: &Gateway, supervisor: &Supervisor) -> DuplexStream;
}

/// Returns the limits of a query port that can afford at most `connections_max` connections.
pub fn connection_limits(settings: &GatewaySettings, connections_max: usize) -> ConnectionLimits {
    ConnectionLimits {
        max_client_connections: settings.connections_max.min(connections_max),
        first_request_timeout: Duration::from_millis(settings.first_request_timeout_ms),
        idle_timeout: Duration::from_millis(settings.idle_timeout_ms),
    }
}
