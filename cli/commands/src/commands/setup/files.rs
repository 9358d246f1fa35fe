//! The text of the settings files that `docent setup create` writes.

use docent_api::operations::Route;
use std::net::{IpAddr, SocketAddr};

/// The only directory outside its own to which the systemd unit lets a node write.
pub(super) const BACKUP_MOUNT: &str = "/var/backups/docent";
pub(super) const ALERT_RULES: &str = include_str!("../../../../../cluster/deploy/monitoring/alerts.yml");
const PROMETHEUS_EXAMPLE: &str = include_str!("../../../../../cluster/deploy/monitoring/prometheus.yml");
const NGINX_TEMPLATE: &str = include_str!("../../../../../cluster/deploy/proxy/nginx.conf");

const COORDINATOR_PORT: u16 = 7401;
const QUERY_PORT: u16 = 7501;
const INTERNAL_PORT: u16 = 7601;

fn addresses(machines: &[IpAddr], port: u16) -> Vec<String> {
    machines.iter().map(|&machine| SocketAddr::new(machine, port).to_string()).collect()
}

pub(super) fn query_addresses(machines: &[IpAddr]) -> Vec<String> {
    addresses(machines, QUERY_PORT)
}

/// Returns the settings of the coordinator on the machine with this index.
pub(super) fn coordinator_settings(machines: &[IpAddr], index: usize, has_backups: bool) -> String {
    let coordinators = addresses(machines, COORDINATOR_PORT);
    let mut lines = vec![
        "# docs/reference/coordinator-settings.md lists all settings.".to_owned(),
        format!("id = {}", index + 1),
        format!("listen = {:?}", coordinators[index]),
        format!("coordinators = {coordinators:?}"),
        r#"secret_file = "/etc/docent/secret""#.to_owned(),
        r#"data_dir = "/var/lib/docent/coordinator""#.to_owned(),
        format!("expect_nodes = {}", machines.len()),
        "replication = 3".to_owned(),
    ];
    if has_backups {
        lines.push("backup_interval_s = 86400".to_owned());
    }
    lines.join("\n") + "\n"
}

/// Returns the settings of the node on the machine with this index.
pub(super) fn node_settings(machines: &[IpAddr], index: usize, backup_location: Option<&str>) -> String {
    let mut lines = vec![
        "# docs/reference/node-settings.md lists all settings.".to_owned(),
        format!("internal_listen = {:?}", addresses(machines, INTERNAL_PORT)[index]),
        format!("query_listen = {:?}", query_addresses(machines)[index]),
        "# The replicas of a shard are spread over zones.".to_owned(),
        format!(r#"zone = "machine-{}""#, index + 1),
        format!("coordinators = {:?}", addresses(machines, COORDINATOR_PORT)),
        r#"token_file = "/etc/docent/token""#.to_owned(),
        r#"data_key_file = "/etc/docent/data.key""#.to_owned(),
        r#"data_dir = "/var/lib/docent/node""#.to_owned(),
    ];
    if let Some(location) = backup_location {
        lines.push(format!("backup_dir = {}", toml::Value::from(location)));
    }
    lines.join("\n") + "\n"
}

/// Returns the example configuration, whose last entry is its list of targets, with the members as the targets.
pub(super) fn prometheus_configuration(machines: &[IpAddr]) -> String {
    let (head, _) = PROMETHEUS_EXAMPLE.split_once("targets:").expect("the example has a list of targets");
    let targets = [addresses(machines, COORDINATOR_PORT), query_addresses(machines)].concat();
    format!("{head}targets: {targets:?}\n")
}

pub(super) fn nginx_configuration(machines: &[IpAddr], public_name: &str) -> String {
    let mut page_requests = vec![request_rule("GET|HEAD", r"/row\.js")];
    for route in Route::ALL.iter().filter(|route| route.operation().permission().is_open_to_browsers) {
        let spec = route.spec();
        let segments = spec.path.split('/').map(|segment| if segment.starts_with('{') { "[^/?#]+" } else { segment });
        let path = Vec::from_iter(segments).join("/");
        page_requests.push(request_rule(&format!("{}|OPTIONS", spec.method.as_str().to_uppercase()), &path));
    }
    let servers = query_addresses(machines).into_iter();
    let servers = servers.map(|address| format!("    server {address} max_fails=3 fail_timeout=5s;"));
    NGINX_TEMPLATE
        .replace("@PAGE_REQUESTS@", &page_requests.join("\n"))
        .replace("@SERVERS@", &Vec::from_iter(servers).join("\n"))
        .replace("@PUBLIC_NAME@", public_name)
}

/// Returns the line of nginx's map that admits requests which match these regular expressions, with any query string.
fn request_rule(methods: &str, path: &str) -> String {
    format!(r#"    "~^({methods}) {path}(\?|$)" 1;"#)
}
