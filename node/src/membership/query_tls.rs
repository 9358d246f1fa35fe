//! Watches the certificate files of the query port, and reports their expiry and those that cannot be used.

use crate::internal_error;
use docent_gateway::GatewaySettings;
use docent_runtime::{BlockingExecutor, Clock, RecentAlerts};
use docent_security::server_tls::CertificateFiles;
use docent_types::Result;
use std::sync::Arc;
use std::time::Duration;

/// The interval between two reads of the files.
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);
/// A failure is reported once it has lasted this many reads, because the two files may be replaced one after the other.
const FAILURES_BEFORE_REPORT: u64 = 3;
/// A lasting failure is logged again after this many reads.
const FAILURES_BETWEEN_WARNINGS: u64 = 600;

/// Loads the certificate files that the settings name, if any.
pub(crate) fn load_certificate_files(settings: &GatewaySettings) -> Result<Option<Arc<CertificateFiles>>> {
    match (&settings.tls_certificate_file, &settings.tls_key_file) {
        (Some(certificate), Some(key)) => Ok(Some(Arc::new(CertificateFiles::load(certificate, key)?))),
        _ => Ok(None),
    }
}

/// Reloads the files whenever they change. It runs until it is cancelled.
pub(crate) async fn reload_on_change(
    files: Arc<CertificateFiles>,
    clock: Arc<dyn Clock>,
    threads: BlockingExecutor,
    recent_alerts: RecentAlerts,
) -> Result<()> {
    report_expiry(&files, &*clock, &recent_alerts);
    let mut failure_count = 0;
    loop {
        let is_failing = failure_count >= FAILURES_BEFORE_REPORT;
        metrics::gauge!("docent_query_certificate_reload_failing").set(u8::from(is_failing));
        tokio::time::sleep(RELOAD_INTERVAL).await;

        let files_to_reload = files.clone();
        match threads.run_blocking(move || files_to_reload.reload()).await.map_err(internal_error)? {
            Ok(has_changed) => {
                if has_changed || is_failing {
                    tracing::info!("reloaded the query port's certificate");
                    report_expiry(&files, &*clock, &recent_alerts);
                }
                failure_count = 0;
            }
            Err(error) => {
                failure_count += 1;
                if failure_count % FAILURES_BETWEEN_WARNINGS == FAILURES_BEFORE_REPORT {
                    tracing::warn!(
                        %error,
                        "cannot reload the query port's certificate, so the previous one stays in use; correct the \
                         files before this node restarts"
                    );
                }
            }
        }
    }
}

/// Publishes the expiry of the certificates that were just loaded, and warns if it has passed or is unknown.
fn report_expiry(files: &CertificateFiles, clock: &dyn Clock, recent_alerts: &RecentAlerts) {
    let expiry_seconds = files.earliest_expiry().map(|expiry| expiry.as_secs_f64());
    recent_alerts.set_certificate_expiry(expiry_seconds.map(|seconds| (seconds * 1e3) as i64));
    // A gauge cannot be removed, and the previous certificate's value must not stay.
    metrics::gauge!("docent_query_certificate_expiry_timestamp_seconds").set(expiry_seconds.unwrap_or(f64::NAN));
    match expiry_seconds {
        None => tracing::warn!("cannot read when the certificate in gateway.tls_certificate_file expires"),
        Some(seconds) if seconds * 1e3 < clock.now_ms() as f64 => tracing::warn!(
            "a certificate in gateway.tls_certificate_file has expired, so clients may refuse to connect; replace it"
        ),
        Some(_) => {}
    }
}
