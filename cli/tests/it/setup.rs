//! Tests `docent setup create`. `make test-packages` runs its files on machines.

use crate::{docent, stderr};
use tempfile::TempDir;

const MACHINES: &str = "10.0.0.1,10.0.0.2,fd00::3";

fn create_with_proxy(key_text: &str) -> (TempDir, std::process::Output) {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("crt"), "-----BEGIN CERTIFICATE-----").unwrap();
    std::fs::write(dir.path().join("key"), key_text).unwrap();
    let proxy = ["--public-name", "docent.example", "--certificate", "crt", "--certificate-key", "key"];
    let output = docent(dir.path(), &[&["setup", "create", "shop", "--machines", MACHINES], &proxy[..]].concat());
    (dir, output)
}

#[test]
fn every_machine_gets_valid_settings_and_a_proxy_for_pages_only() {
    let (dir, output) = create_with_proxy("-----BEGIN EC PRIVATE KEY-----");
    assert!(output.status.success(), "{}", stderr(&output));
    for machine in MACHINES.split(',') {
        let folder = dir.path().join("shop").join(machine);
        for role in ["node", "coordinator"] {
            let settings = std::fs::read_to_string(folder.join(format!("{role}.toml"))).unwrap();
            let relative = settings.replace("/etc/docent/", "").replace("/var/lib/docent/", "");
            std::fs::write(folder.join("relative.toml"), relative).unwrap();
            let output = docent(&folder, &["config", "check", role, "--config", "relative.toml"]);
            assert!(output.status.success(), "{machine}: {}", stderr(&output));
        }
        let proxy = std::fs::read_to_string(folder.join("nginx.conf")).unwrap();
        assert!(proxy.contains("(POST|OPTIONS) /v1/recommend:rows") && proxy.contains("server [fd00::3]:7501"));
        assert!(!proxy.contains("/v1/keys") && !proxy.contains('@'), "{proxy}");
    }
}

#[test]
fn the_ingress_of_the_chart_passes_the_same_requests_as_nginx() {
    let (dir, _) = create_with_proxy("-----BEGIN EC PRIVATE KEY-----");
    let proxy = std::fs::read_to_string(dir.path().join("shop/10.0.0.1/nginx.conf")).unwrap();
    let mut expected = String::new();
    for rule in proxy.lines().filter_map(|line| line.trim().strip_prefix(r#""~^("#)) {
        let (methods, path) = rule.strip_suffix(r#"(\?|$)" 1;"#).unwrap().split_once(") ").unwrap();
        expected += &format!("{methods} {path}\n");
    }
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/../cluster/deploy/helm/docent/files/page-requests.txt");
    assert!(std::fs::read_to_string(file).unwrap() == expected, "{file} must have these lines:\n{expected}");
}

#[test]
fn a_mistake_leaves_no_directory_and_a_second_run_replaces_no_secret() {
    let (dir, output) = create_with_proxy("not a key");
    assert!(stderr(&output).contains("holds no private key"), "{}", stderr(&output));
    let create = |machines| docent(dir.path(), &["setup", "create", "shop", "--machines", machines]).status.code();
    for machines in ["10.0.0.1", "10.0.0.1,10.0.0.2,10.0.0.1", "10.0.0.1,10.0.0.2,127.0.0.1"] {
        assert_eq!(create(machines), Some(2), "{machines}");
    }
    assert!(!dir.path().join("shop").exists());

    assert_eq!(create(MACHINES), Some(0));
    let data_key = std::fs::read(dir.path().join("shop/data.key")).unwrap();
    assert_ne!(create(MACHINES), Some(0));
    assert_eq!(std::fs::read(dir.path().join("shop/data.key")).unwrap(), data_key);
}
