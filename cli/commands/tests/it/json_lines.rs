//! The unit tests of `src/json_lines.rs`.

use docent_commands::json_lines::{ItemLine, write_line};
use docent_proto::v1;
use proptest::prelude::*;
use serde_json::json;

#[test]
fn an_export_types_only_the_attributes_that_an_import_restores_exactly() {
    let declared = [("price", "number"), ("weight", "number"), ("colours", "tags"), ("new", "flag")];
    let declared = declared.map(|(name, type_name)| (name.to_owned(), type_name.parse().unwrap())).into();
    let texts = [("price", "9.90"), ("weight", "2.5"), ("colours", "red|blue"), ("new", "false"), ("sku", "12")];
    let attributes = texts.map(|(name, text)| (name.to_owned(), text.to_owned())).into();
    let item = v1::Item { item_id: "lamp".to_owned(), attributes, ..v1::Item::default() };

    let line = json!(ItemLine::from_stored(&item, &declared));
    let expected = json!({"price": "9.90", "weight": 2.5, "colours": ["red", "blue"], "new": false, "sku": "12"});
    assert_eq!(line["attributes"], expected);
    let object = line.as_object().unwrap().clone();
    assert_eq!(docent_ingest::json::item_from_object(object).unwrap(), item);
}

proptest! {
    #[test]
    fn a_finite_f32_survives_its_json(bits in any::<u32>()) {
        let value = f32::from_bits(bits);
        prop_assume!(value.is_finite());
        let mut line = Vec::new();
        write_line(&mut line, &value).unwrap();
        let as_double: f64 = serde_json::from_slice(&line).unwrap();
        #[allow(clippy::cast_possible_truncation, reason = "that is how a client gets its f32 back")]
        let parsed = as_double as f32;
        prop_assert_eq!(parsed.to_bits(), value.to_bits());
    }
}
