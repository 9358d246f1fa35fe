//! Schema and scenario files, and the values of declared attributes. The first line of an input names the parser.

use crate::choose_parser;
use docent::{scenarios, schema};
use docent_steering::field::NumericValue;
use docent_steering::value_kinds::ValueKind;
use docent_types::rules::ScenarioChanges;
use docent_types::schema::attribute::AttributeType;
use docent_types::schema::spec::SchemaSpec;
use std::path::Path;

pub(crate) fn run(input: &[u8]) {
    let Some((name, bytes)) = choose_parser(input) else { return };
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    let file = Path::new("input.toml");
    match name {
        "schema" => schema_file(file, text),
        "scenarios" => drop(scenarios::parse(file, text).map(ScenarioChanges::try_from)),
        "value" => attribute_value(text),
        _ => {}
    }
}

/// What `docent schema show` prints of an accepted schema must be accepted as the same schema.
fn schema_file(file: &Path, text: &str) {
    let Ok(form) = schema::parse(file, text) else { return };
    let accepted = SchemaSpec { revision: None, ..form }.into_schema().expect("parsing has checked the schema");
    let shown = schema::to_toml(&SchemaSpec::from(&accepted));
    let read_again = schema::parse(file, &shown).expect("a schema that is shown can be applied");
    assert_eq!(read_again.into_schema(), Ok(accepted));
}

fn attribute_value(text: &str) {
    let _kind = ValueKind::classify(text, NumericValue::parse(text));
    let inferred = AttributeType::infer_from_values([text].into_iter()).expect("there is a value");
    assert_eq!(inferred.check(text), Ok(()));
    let _labels = inferred.labels(text);
}
