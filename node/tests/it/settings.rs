//! Tests the validation and the defaults of a node's settings.

use docent_node::settings::{NodeSettings, NodeTrainSettings};

#[test]
fn a_node_that_listens_on_all_interfaces_advertises_a_host() {
    let wildcard = NodeSettings {
        internal_listen: "0.0.0.0:7601".to_owned(),
        query_listen: "[::]:7501".to_owned(),
        ..NodeSettings::default()
    };
    for advertised in [None, Some("0.0.0.0:7601"), Some("node-0"), Some("$(POD_NAME).docent:7601")] {
        let settings = NodeSettings { advertise_internal: advertised.map(str::to_owned), ..wildcard.clone() };
        assert_eq!(settings.validate().unwrap_err().field.as_deref(), Some("advertise_internal"));
    }
    let named = NodeSettings { advertise_internal: Some("node-0.docent:7601".to_owned()), ..wildcard };
    assert!(named.validate().is_ok());
    assert_eq!(named.query_addr(), "node-0.docent:7501");
}

#[test]
fn invalid_settings_are_rejected_with_their_key() {
    let no_host = NodeSettings { query_listen: "7501".to_owned(), ..NodeSettings::default() };
    assert_eq!(no_host.validate().unwrap_err().field.as_deref(), Some("query_listen"));
    let bad_niceness = NodeSettings {
        train: NodeTrainSettings { niceness: 21, ..NodeTrainSettings::default() },
        ..NodeSettings::default()
    };
    assert_eq!(bad_niceness.validate().unwrap_err().field.as_deref(), Some("train.niceness"));
    let bad_share = NodeSettings {
        train: NodeTrainSettings { cpu_share_percent: 101, ..NodeTrainSettings::default() },
        ..NodeSettings::default()
    };
    assert_eq!(bad_share.validate().unwrap_err().field.as_deref(), Some("train.cpu_share_percent"));
    for (name, is_valid) in [("clicks", true), ("channel.graph", true), ("channel.vectors", false), ("graph", false)] {
        let mut ablation = NodeSettings::default();
        ablation.serving.disabled_scoring.push(name.to_owned());
        assert_eq!(ablation.validate().is_ok(), is_valid, "{name}");
    }
    assert!(NodeSettings::default().validate().is_ok());
}

#[test]
fn the_default_niceness_allows_the_default_share_beside_a_busy_thread() {
    let train = NodeTrainSettings::default();
    // Each step of niceness divides a thread's weight by 1.25; see sched(7).
    let weight = 1.25_f64.powi(-i32::from(train.niceness));
    assert!(100.0 * weight / (weight + 1.0) > f64::from(train.cpu_share_percent));
    assert!(
        train.cpu_share_percent > 20,
        "the default CPU share must exceed 20 %, or a busy machine could slow a job fivefold"
    );
}

#[test]
fn a_node_without_a_zone_takes_its_machine_for_one() {
    let on = |machine: &str| NodeSettings { machine: Some(machine.to_owned()), ..NodeSettings::default() };
    assert_eq!(NodeSettings::default().failure_zone(), "default");
    assert_eq!(on("rack-1").failure_zone(), "rack-1");
    assert_eq!(NodeSettings { zone: "west".to_owned(), ..on("rack-1") }.failure_zone(), "west");
    let [first, second] = ["1", "2"].map(|end| on(&("m".repeat(100) + end)).failure_zone());
    assert!(first != second && first.len() == 64, "{first}, {second}");
    assert_eq!(on("").validate().unwrap_err().field.as_deref(), Some("machine"));
}
