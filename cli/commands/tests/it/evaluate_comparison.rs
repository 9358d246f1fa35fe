//! The unit tests of `src/commands/evaluate/comparison.rs`.

use docent_commands::commands::evaluate::comparison::{parse_candidate, parse_cut};
use docent_types::comparison::CandidateInput;
use docent_types::training::{RawSettings, SettingValue};

#[test]
fn a_candidates_settings_replace_the_shared_ones_which_no_stored_version_gets() {
    let shared = RawSettings::default().with("dim", SettingValue::Integer(8)).with("seed", SettingValue::Integer(1));
    let flag = parse_candidate("dim=16, weights.add.to.cart=2.5,item_attributes.look=vector 3").unwrap();
    let input = flag.to_input(&shared, None).unwrap();
    assert_eq!(input.settings, shared.clone().with("dim", SettingValue::Integer(16)));
    assert_eq!((input.weights["add.to.cart"], input.item_attributes["look"].as_str()), (2.5, "vector 3"));

    let live = parse_candidate("version=live").unwrap().to_input(&shared, Some(7)).unwrap();
    assert_eq!(live, CandidateInput { version: Some(7), ..CandidateInput::default() });
}

#[test]
fn ambiguous_flags_are_refused() {
    for text in ["", "dim", "dim=1,dim=2", "weight.like=2", "weights.like=much", "version=old"] {
        assert!(parse_candidate(text).is_err(), "{text}");
    }
    assert!(parse_cut("20260131").is_err() && parse_cut("1769817600").is_err());
    assert_eq!(parse_cut("2026-01-31"), Ok(1_769_817_600_000));
}
