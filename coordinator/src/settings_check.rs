//! Runs the checks of a coordinator's startup that need neither a port nor the cluster, for `docent config check`.

use crate::data_dir::CoordinatorDataDir;
use crate::settings::CoordinatorSettings;
use docent_runtime::Platform;
use docent_security::ClusterSecret;
use docent_types::Error;

/// Returns the reasons why a coordinator with these settings would not start: the first invalid value, and each file
/// that cannot be used. It writes nothing, and may run beside the coordinator.
pub fn find_settings_problems(settings: &CoordinatorSettings, platform: &Platform) -> Vec<Error> {
    let mut problems = Vec::new();
    problems.extend(settings.validate().err());
    if settings.secret_file.as_os_str().is_empty() {
        return problems;
    }
    match ClusterSecret::read(&settings.secret_file) {
        Err(error) => problems.push(error),
        Ok(secret) if problems.is_empty() => {
            let disk = platform.disk.as_ref();
            let checked = CoordinatorDataDir::check_owner(disk, &settings.data_dir, secret.cluster_id(), settings.id);
            problems.extend(checked.err());
        }
        Ok(_) => {}
    }
    problems
}
