//! The unit tests of `src/commands/tune.rs`.

use docent_commands::commands::tune::parse_dimension;

#[test]
fn ranges_and_lists_of_choices_are_parsed() {
    let range = parse_dimension("regularization=0.001..0.1:log").unwrap();
    assert_eq!(range.setting, "regularization");
    assert_eq!(range.low, 0.001);
    assert_eq!(range.high, 0.1);
    assert!(range.log);
    assert_eq!(parse_dimension("popularity-bias=0..1").unwrap().setting, "popularity_bias");
    assert_eq!(parse_dimension("dim=32,64").unwrap().one_of, [32.0, 64.0]);
}

#[test]
fn a_malformed_dimension_is_rejected() {
    for text in ["dim", "dim=", "dim=a..b", "dim=1,x", "dim=1,2:log"] {
        assert!(parse_dimension(text).is_err(), "{text}");
    }
}
