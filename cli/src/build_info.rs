//! Identifies this binary: its version, commit and format.

use docent_runtime::Platform;
use docent_types::upgrade::BuildInfo;

fn this_build() -> BuildInfo {
    BuildInfo::with_commit(env!("DOCENT_BUILD_COMMIT"))
}

/// Returns the text of `--version`. It marks demo builds and builds with planted bugs, so that neither is used in
/// production.
pub(crate) fn version_text() -> String {
    let build = this_build();
    if docent_types::sabotage::IS_BUILT_IN {
        format!("{build} SABOTAGE (breaks its promises on purpose; used to test the checkers)")
    } else if cfg!(unoptimised) {
        format!("{build} (unoptimised build: not for production or measuring; use `make build`)")
    } else {
        build.to_string()
    }
}

/// Returns the platform of a member that runs this binary, and announces the binary in the log and the metrics.
/// Telemetry must have been started.
pub(crate) fn member_platform() -> Platform {
    let build = this_build();
    tracing::info!(version = build.version, commit = build.commit, format = build.format, "starting docent");
    let labels =
        [("version", build.version.clone()), ("commit", build.commit.clone()), ("format", build.format.to_string())];
    metrics::gauge!("docent_build_info", &labels).set(1.0);
    Platform { build, ..Platform::real() }
}
