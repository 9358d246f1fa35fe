//! The unit tests of `src/commands/export.rs`.

use docent_commands::commands::export::{decode_vector, format_recommendation_line};
use docent_proto::v1;

#[test]
fn a_vector_keeps_its_exact_values_and_must_match_its_dimension() {
    let bytes: Vec<u8> = [0.1f32, -3.5e-12].iter().flat_map(|value| value.to_le_bytes()).collect();
    assert_eq!(serde_json::to_string(&decode_vector(&bytes, 2).unwrap()).unwrap(), "[0.1,-3.5e-12]");
    assert!(decode_vector(&bytes, 3).is_err());
    assert!(decode_vector(&bytes[1..], 2).is_err());
}

fn format_line(user_id: &str, item_ids: [&str; 2]) -> String {
    let item_ids = item_ids.map(str::to_owned).to_vec();
    format_recommendation_line(&v1::UserRecommendations { user_id: user_id.to_owned(), item_ids, ..Default::default() })
}

#[test]
fn a_line_of_recommendations_escapes_ids_with_white_space() {
    assert_eq!(format_line("u", ["a", "b"]), "u\ta b");
    assert_eq!(format_line("u v", ["a\tb", "b"]), "escaped:u%20v\tescaped:a%09b b");
}
