//! Runs the checks of a node's startup that need neither a port nor the cluster, for `docent config check`.

use crate::membership::{data_key, join, query_tls};
use crate::settings::NodeSettings;
use docent_runtime::Platform;
use docent_types::{Error, Result};

/// Returns the reasons why a node with these settings would not start: the first invalid value, and each file that
/// cannot be used. It writes nothing, and may run beside the node.
pub fn find_settings_problems(settings: &NodeSettings, platform: &Platform) -> Vec<Error> {
    let results = [
        settings.validate(),
        data_key::load(settings, &*platform.disk).map(drop),
        query_tls::load_certificate_files(&settings.gateway).map(drop),
        check_token(settings, platform),
    ];
    results.into_iter().filter_map(Result::err).collect()
}

/// Checks the join token, unless the node has joined already and so does not read it.
fn check_token(settings: &NodeSettings, platform: &Platform) -> Result<()> {
    // A directory that cannot be listed is reported with the data key.
    let is_new = matches!(data_key::recorded_fingerprint(&settings.data_dir, &*platform.disk), Ok(None));
    if !is_new {
        return Ok(());
    }
    let expires_ms = join::read_token(settings)?.claims().expires_ms;
    if expires_ms.is_some_and(|expires_ms| expires_ms <= platform.clock.now_ms()) {
        let message = "the join token in token_file has expired; create another with `docent token create`";
        return Err(Error::invalid("token_file", message));
    }
    Ok(())
}
