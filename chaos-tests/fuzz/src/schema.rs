//! Fuzzes the parsers of schema and scenario files, and of the values of declared attributes. The first line of an
//! input names the parser.

use crate::choose_parser;
use docent_backup::{scenarios, schema};
use docent_rules::field::NumericValue;
use docent_rules::value_kinds::ValueKind;
use docent_types::rules::ScenarioChanges;
use docent_types::schema::attribute::AttributeType;
use docent_types::schema::spec::SchemaSpec;
use std::path::Path;

pub(crate) fn run(input: &[u8]) {
    let Some((name, bytes)) = choose_parser(input) else { return };
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    let file = Path::new("input.toml");
    match name {
        "schema" => check_schema_file(file, text),
        "scenarios" => drop(scenarios::parse(file, text).map(ScenarioChanges::try_from)),
        "value" => check_attribute_value(text),
        _ => {}
    }
}

/// Checks that the output of `docent schema show` for an accepted schema parses as the same schema.
fn check_schema_file(file: &Path, text: &str) {
    let Ok(spec) = schema::parse(file, text) else { return };
    let accepted = SchemaSpec { revision: None, ..spec }.into_schema().expect("parsing has checked the schema");
    let shown = schema::to_toml(&SchemaSpec::from(&accepted));
    let reparsed = schema::parse(file, &shown).expect("a schema that is shown can be applied");
    assert_eq!(reparsed.into_schema(), Ok(accepted));
}

fn check_attribute_value(text: &str) {
    let _kind = ValueKind::classify(text, NumericValue::parse(text));
    let inferred = AttributeType::infer_from_values([text].into_iter()).expect("there is a value");
    assert_eq!(inferred.check(text), Ok(()));
    let _labels = inferred.labels(text);
}
