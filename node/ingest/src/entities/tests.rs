//! Tests of reading items and users from tables and from JSON.

use super::*;
use crate::row::check_item;
use crate::test_support::{read_entities, read_rows, read_update, temp_input};
use crate::time;
use UploadFormat::{Csv, Jsonl};
use docent_types::limits::{MAX_ATTRIBUTE_BYTES, MAX_ATTRIBUTES};
use serde_json::json;

#[test]
fn an_empty_cell_removes_a_field_and_a_missing_column_keeps_it() {
    let (_dir, input) = temp_input("id,title,expires_at,sale,stock\nlamp,,\\N,NULL,3\n");
    let rows = read_rows(&mut open_items(input, Csv, &EntityReadOptions::default()).unwrap());
    let update = rows[0].record.as_ref().unwrap();
    assert_eq!(update.removed_fields, ["title", "expires_at"]);
    assert_eq!(update.removed_attributes, ["sale"]);
}

#[test]
fn categories_may_be_a_printed_list() {
    let (_dir, input) =
        temp_input("id,genres\n1,\"[{'id': 16, 'name': 'Animation'}, {'name': 'Drama'}]\"\n2,[]\n3,[{'id': 1}]\n");
    let source = open_items(input, Csv, &EntityReadOptions::default()).unwrap();
    let warnings = source.warnings();
    let categories: Vec<String> =
        read_entities(source).into_iter().map(|row| row.record.unwrap().categories.join("|")).collect();
    assert_eq!(categories, ["Animation|Drama", "", ""]);
    assert_eq!(
        warnings.counts(),
        [("the categories are not used: they are objects without a name".to_owned(), 1)].into()
    );
}

#[test]
fn a_long_category_path_is_stored_as_its_start_and_its_end() {
    let middle = "x".repeat(235);
    let start = format!("Home and garden>{middle}");
    let (_dir, table) = temp_input(format!("id,category\n1,{start}>Whisks\n"));
    let (_dir, objects) = temp_input(format!(r#"{{"id":1,"category":"{start}>Whisks"}}"#));
    let options = EntityReadOptions::default();
    for source in [open_items(table, Csv, &options).unwrap(), open_items(objects, Jsonl, &options).unwrap()] {
        let item = read_entities(source).remove(0).record.unwrap();
        assert_eq!(item.categories, [start.clone(), format!("{middle}>Whisks")]);
    }
}

#[test]
fn a_movie_has_its_title_year_and_genres() {
    let (_dir, input) = temp_input(
        "movieId,title,genres\n1,Toy Story (1995),Adventure|Comedy\n11,\"American President, The (1995)\",Drama\n\
         7,\"Say \"\"Hi\"\" \",(no genres listed)\n8,Metropolis (1927),Sci-Fi\n9,Series (1995-1999),Drama\n9,broken\n",
    );
    let rows = read_entities(open_movielens_movies(input).unwrap());
    let items: Vec<&Item> = rows[..5].iter().map(|row| row.record.as_ref().unwrap()).collect();
    assert_eq!(items[0].categories, ["Adventure", "Comedy"]);
    assert_eq!(items[0].published_ms, time::year_start_ms(1995));
    assert_eq!(items[1].title, "American President, The (1995)");
    assert_eq!(items[2].title, "Say \"Hi\"");
    assert!(items[2].categories.is_empty());
    assert_eq!(items[2].published_ms, None);
    assert!(items[3].published_ms.unwrap() < 0, "a year before 1970 must be a negative time");
    assert_eq!(items[4].published_ms, time::year_start_ms(1995));
    assert!(rows[5].record.as_ref().unwrap_err().message.contains("2 fields"));
}

#[test]
fn unmapped_columns_become_attributes() {
    let (_dir, input) = temp_input("id,country,age\nu1,de,\nu2,fr,30-39\n");
    let rows = read_entities(open_users(input, Csv, &EntityReadOptions::default()).unwrap());
    let user = rows[1].record.as_ref().unwrap();
    assert_eq!(user.user_id, "u2");
    assert_eq!(user.attributes["country"], "fr");
    assert_eq!(rows[0].record.as_ref().unwrap().attributes.len(), 1);
}

#[test]
fn an_item_outside_the_limits_is_refused_by_line() {
    let (_dir, input) = temp_input(
        "{\"item_id\":\"i\",\"categories\":[\"\"]}\n{\"item_id\":\"i\",\"title\":{}}\n{\"item_id\":\"ok\"}\n",
    );
    let rows = read_entities(open_items(input, Jsonl, &EntityReadOptions::default()).unwrap());
    assert_eq!(rows[0].record.as_ref().unwrap_err().field.as_deref(), Some("categories"));
    assert_eq!(rows[1].record.as_ref().unwrap_err().field.as_deref(), Some("title"));
    assert!(rows[2].record.is_ok());
}

#[test]
fn a_repeated_id_causes_a_warning() {
    let (_dir, input) = temp_input("itemid,property,value\ng1,available,0\ng1,available,1\ng2,available,1\n");
    let source = open_items(input, Csv, &EntityReadOptions::default()).unwrap();
    let warnings = source.warnings();
    assert_eq!(read_entities(source).len(), 3);
    assert_eq!(warnings.counts().into_values().collect::<Vec<_>>(), [1]);
}

#[test]
fn a_status_in_the_column_published_is_not_taken_for_a_time() {
    let (_dir, table) = temp_input("id,Published\na,1\nb,-1\nc,TRUE\n");
    let (_dir, objects) = temp_input("{\"id\":\"a\",\"published\":true}\n");
    let options = EntityReadOptions::default();
    for mut source in [open_items(table, Csv, &options).unwrap(), open_items(objects, Jsonl, &options).unwrap()] {
        for (row, is_hidden) in read_rows(&mut source).into_iter().zip([false, true, false]) {
            let update = row.record.unwrap();
            assert_eq!((update.record.published_ms, update.record.expires_ms.is_some()), (None, is_hidden));
            assert!(!update.removed_fields.contains(&"published"));
        }
    }
}
#[test]
fn sequences_become_categories_tags_and_vectors_but_a_title_stays_whole() {
    let (_dir, input) = temp_input(
        "item_id:token\tmovie_title:token_seq\tclass:token_seq\tcast:token_seq\tmood:float_seq\n\
         1\tA Long Walk\tDrama Children's\tp1 p2\t0.5 1\n\
         2\tTwo\tSlice of Life, Drama\t'Lee, A', 'Bo Ek'\t\n",
    );
    let rows = read_entities(open_items(input, Csv, &EntityReadOptions::default()).unwrap());
    let [first, second] = [0, 1].map(|index| rows[index].record.as_ref().unwrap());
    assert_eq!(first.title, "A Long Walk");
    assert_eq!(first.categories, ["Drama", "Children's"]);
    assert_eq!([&first.attributes["cast"], &first.attributes["mood"]], ["p1|p2", "0.5,1"]);
    assert_eq!(second.categories, ["Slice of Life", "Drama"]);
    assert_eq!(second.attributes["cast"], "Lee, A|Bo Ek");
}
#[test]
fn nested_keys_and_lists_of_names_and_values_become_attributes() {
    let record = json!({"id": 1, "price": 5, "size": {"box": {"width": 30}, "depth": null},
        "attributes": [{"name": "Shoe size", "options": ["38", "39"]}, {"name": "Price", "value": "low"}],
        "specs": [{"key": "colour", "value": "red"}, {"key": "colour", "value": "blue"}]});
    let mapper = ObjectMapper::default();
    let update = read_update::<Item>(&mapper, record.as_object().unwrap().clone()).unwrap();
    let expected = json!({"price": "5", "size.box.width": "30", "shoe_size": "38|39", "colour": "red|blue"});
    assert_eq!(json!(update.record.attributes), expected);
    assert_eq!(update.removed_attributes, ["size.depth"]);
    assert_eq!(mapper.warnings.counts().len(), 1);
}

#[test]
fn nested_values_beyond_the_limits_neither_reject_the_item_nor_displace_its_own_keys() {
    let details: JsonObject = (0..MAX_ATTRIBUTES + 6).map(|number| (format!("k{number}"), json!(number))).collect();
    let record = json!({"id": 1, "a": {"long": "x".repeat(MAX_ATTRIBUTE_BYTES + 1), "n".repeat(70): 1}, "details": details, "z": 1});
    let mapper = ObjectMapper::default();
    let item = read_update::<Item>(&mapper, record.as_object().unwrap().clone()).unwrap().record;
    check_item(&item).unwrap();
    assert_eq!(item.attributes["z"], "1");
    assert_eq!(mapper.warnings.counts().len(), 9);
}
