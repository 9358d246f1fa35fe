//! Tests the import of files through a node, the search for items by prefix, and the warnings about data quality.

use crate::importing::run;
use crate::support::{must, start_single_node};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use docent_chaos::client::NodeClient;
use serde_json::{Value, json};

const MOVIE_COUNT: usize = 300;
const USER_COUNT: usize = 100;
/// With these, the ratings need two batches.
const RATINGS_PER_USER: usize = 120;

pub(crate) fn upload_request(name: &str, content: &str) -> Value {
    let file = json!({ "name": name, "size_bytes": content.len(), "modified_ms": 1_700_000_000_000_i64 });
    json!({ "file": file, "data": STANDARD.encode(content) })
}

fn chunk_request(content: &str, progress: &Value) -> Value {
    let next = &progress["next"];
    let rest = &content.as_bytes()[next["offset"].as_u64().unwrap() as usize..];
    json!({ "cursor": next["cursor"], "data": STANDARD.encode(&rest[..next["length"].as_u64().unwrap() as usize]) })
}

/// Uploads a file, and returns the response to every request.
pub(crate) fn upload(client: &NodeClient, name: &str, content: &str) -> Vec<Value> {
    let mut responses = vec![must(client.post("/v1/imports:start", &upload_request(name, content)))];
    while let Some(progress) = responses.last().filter(|progress| progress.get("next").is_some()) {
        let request = chunk_request(content, progress);
        responses.push(must(client.post("/v1/imports:upload", &request)));
    }
    responses
}

fn texts(list: &Value, field: &str) -> Vec<String> {
    list.as_array().unwrap().iter().map(|entry| entry[field].as_str().unwrap().to_owned()).collect()
}

fn movies_csv() -> String {
    let lines: String =
        (0..MOVIE_COUNT).map(|movie| format!("{movie},\"Film, The ({})\",Drama\n", 1700 + movie)).collect();
    format!("movieId,title,genres\n{lines}")
}

/// Returns ratings from the year 2001, whose last line is invalid.
fn ratings_csv() -> String {
    let mut text = "userId,movieId,rating,timestamp\n".to_owned();
    for user in 0..USER_COUNT {
        for movie in user..user + RATINGS_PER_USER {
            text += &format!("person-{user},{movie},{},{}\n", 1 + movie % 10, 1_000_000_000 + movie);
        }
    }
    text + "person-0,1,good,1000000000\n"
}

#[test]
fn uploaded_files_are_imported_as_by_the_command_and_can_be_inspected() {
    let cluster = start_single_node();
    let client = cluster.client(0);
    let dir = tempfile::tempdir().unwrap();
    let docent = |commands: &str| run(&cluster, dir.path(), commands, commands);
    let movies = movies_csv();
    let ratings = ratings_csv();
    assert_eq!(texts(&must(client.get("/v1/data-quality"))["warnings"], "kind"), ["no_events"]);

    // A preview changes nothing.
    let preview = must(client.post("/v1/imports:preview", &upload_request("ratings.csv", &ratings)));
    assert_eq!((&preview["kind"], &preview["dataset"]), (&json!("events"), &json!("movielens")));
    assert_eq!(texts(&preview["columns"], "field"), ["user_id", "item_id", "value", "timestamp"]);
    assert_eq!(preview["events"][0]["timestamp"], 1_000_000_000_000_i64);
    assert!(preview["event_types"][0]["meaning"].as_str().unwrap().contains("scale 1 to 10"), "{preview}");
    assert!(must(client.get("/v1/schema"))["types"]["rating"].get("scale").is_none());
    let tags = upload_request("tags.csv", "userId,movieId,tag,timestamp\n1,2,funny,1000000000\n");
    assert!(must(client.post("/v1/imports:preview", &tags))["skip_reason"].is_string());

    // Each kind of rows needs its own role, even with a cursor that another key has obtained.
    let ingest_key = must(client.post("/v1/keys", &json!({ "roles": ["ingest"] })));
    let ingest_client = client.with_key(ingest_key["secret"].as_str());
    assert_eq!(ingest_client.post("/v1/imports:start", &upload_request("movies.csv", &movies)).unwrap().0, 403);
    let responses = upload(&client, "movies.csv", &movies);
    assert_eq!(ingest_client.post("/v1/imports:upload", &chunk_request(&movies, &responses[0])).unwrap().0, 403);
    assert_eq!(must(client.get("/v1/items/295"))["published"], "1995-01-01T00:00:00Z");

    // Consent applies, and a repeated chunk has the counts of its first attempt.
    upload(&ingest_client, "users.jsonl", "{\"uid\":\"person-1\",\"city\":\"Ulm\"}\n");
    assert_eq!(must(client.get("/v1/users/person-1"))["attributes"]["city"], "Ulm");
    must(client.put("/v1/users/person-1/consent", &json!({ "collect": false, "recommend": true, "train": true })));
    let responses = upload(&client, "ratings.csv", &ratings);
    let stored_count = (USER_COUNT - 1) * RATINGS_PER_USER;
    let [started, first_chunk, finished] = &responses[..] else { panic!("{responses:?} are not three responses") };
    assert_eq!(finished["counts"]["accepted"], stored_count);
    assert_eq!(finished["counts"]["not_collected"], RATINGS_PER_USER);
    assert_eq!(finished["rejected"][0]["line"], ratings.lines().count());
    assert_eq!(
        must(client.post("/v1/imports:upload", &chunk_request(&ratings, started)))["counts"],
        first_chunk["counts"]
    );
    assert_eq!(must(client.get("/v1/schema"))["types"]["rating"]["scale"], json!([1.0, 10.0]));

    // The command finds the same events.
    std::fs::write(dir.path().join("ratings.csv"), &ratings).unwrap();
    docent("docent import csv ratings.csv --max-errors 1");
    let imports = &must(client.get("/v1/imports"))["imports"];
    assert_eq!(texts(imports, "source"), ["upload movies.csv", "upload ratings.csv", "csv ratings.csv"]);
    assert_eq!((&imports[1]["accepted"], &imports[1]["rejected"]), (&json!(stored_count), &json!(1)));
    assert_eq!((&imports[2]["accepted"], &imports[2]["duplicate"]), (&json!(0), &json!(stored_count)));

    check_listing_by_prefix(&client);
    assert!(docent("docent items list --prefix 299").contains("(1999)"));

    let report = must(client.get("/v1/data-quality"));
    let sample = json!({ "users": 99, "events": 9_900, "items": 300, "has_all_events": false, "has_all_items": true });
    assert_eq!((&report["sample"], texts(&report["warnings"], "kind")), (&sample, vec!["no_recent_events".into()]));
    client.ingest(&[json!({ "user_id": "ann", "item_id": "1", "type": "wish" })]).unwrap();
    let printed = docent("docent data-quality");
    assert!(printed.contains("1 of 9,901 checked events have the type \"wish\""), "{printed}");

    // The events stay until both imports that had them are undone.
    docent("docent imports undo 2");
    assert_ne!(must(client.get("/v1/users/person-0/events"))["events"], json!([]));
    docent("docent imports undo 3");
    assert_eq!(must(client.get("/v1/users/person-0/events"))["events"], json!([]));
}

#[test]
fn orders_find_the_catalog_and_are_stored_alike_by_the_command_and_by_an_upload() {
    let products = "Handle,Title,Body (HTML),Option1 Name,Option1 Value,Variant SKU,Variant Price\n\
                    coat,Wool coat,,Size,S,WC-S,50\ncoat,,,,L,WC-L,50\ncap,Cap,,Title,Default Title,,10\n";
    let orders = "Name,Email,Financial Status,Created at,Lineitem quantity,Lineitem name,Lineitem price,Lineitem sku\n\
                  1,kim,paid,2026-05-11 09:55:00 -0400,1,Wool coat - L,50,WC-L\n\
                  1,kim,,2026-05-11 09:55:00 -0400,1,Cap,10,\n\
                  2,,paid,2026-05-12 09:55:00 -0400,1,Gift wrap,2,GW\n\
                  3,kim,refunded,2026-05-13 09:55:00 -0400,1,Cap,10,\n";
    let cluster = start_single_node();
    let client = cluster.client(0);
    let dir = tempfile::tempdir().unwrap();
    let docent = |commands: &str| run(&cluster, dir.path(), commands, commands);
    std::fs::write(dir.path().join("products.csv"), products).unwrap();
    std::fs::write(dir.path().join("orders.csv"), orders).unwrap();

    // The catalog is imported first, wherever it is named.
    let printed = docent("docent import orders.csv products.csv");
    assert!(printed.contains("\"GW\" matches nothing"), "{printed}");
    // The second cap was refunded, but the first was kept.
    assert_eq!(texts(&must(client.get("/v1/users/kim/buy-again"))["items"], "id"), ["cap", "coat"]);
    assert_eq!(must(client.get("/v1/items/GW"))["title"], "Gift wrap");
    let imported = must(client.get("/v1/users/kim/events"));

    docent("docent imports undo 1; docent import products.csv");
    assert_eq!(client.get("/v1/items/GW").unwrap().0, 404);
    let preview = must(client.post("/v1/imports:preview", &upload_request("orders.csv", orders)));
    assert_eq!(texts(&preview["events"], "item_id"), ["coat", "cap", "GW", "cap"]);
    assert_eq!(upload(&client, "orders.csv", orders)[1]["counts"]["accepted"], 4);
    let uploaded = must(client.get("/v1/users/kim/events"));
    for field in ["event_id", "item_id", "type", "session_id"] {
        assert_eq!(texts(&uploaded["events"], field), texts(&imported["events"], field));
    }
    assert_eq!(texts(&must(client.get("/v1/users/session:2/events"))["events"], "item_id"), ["GW"]);
    assert_eq!(must(client.get("/v1/items/GW"))["title"], "Gift wrap");

    // A key that may not read the catalog learns nothing about it, and is told so.
    let ingest_key = must(client.post("/v1/keys", &json!({ "roles": ["ingest"] })));
    let ingest_client = client.with_key(ingest_key["secret"].as_str());
    let preview = must(ingest_client.post("/v1/imports:preview", &upload_request("orders.csv", orders)));
    assert_eq!(preview["events"][0]["item_id"], "WC-L");
    let finished = &upload(&ingest_client, "orders.csv", orders)[1];
    assert_eq!(finished["counts"]["duplicate"], 4);
    assert!(finished["warnings"].to_string().contains("needs the role catalog"), "{finished}");
    docent("docent imports undo 4");

    // An operator, who may not see the ids of users, undoes the first upload and nothing else.
    client.ingest(&[json!({ "user_id": "kim", "item_id": "cap", "type": "view" })]).unwrap();
    let operator_key = must(client.post("/v1/keys", &json!({ "roles": ["operate"] })));
    let operator = client.with_key(operator_key["secret"].as_str());
    let mut progress = must(operator.post("/v1/imports:undo", &json!({ "number": 3 })));
    let other_import = json!({ "number": 2, "cursor": progress["next_cursor"] });
    assert_eq!(operator.post("/v1/imports:undo", &other_import).unwrap().0, 400);
    assert_eq!(operator.post("/v1/imports:undo", &json!({ "number": 0 })).unwrap().0, 404);
    while let Some(cursor) = progress.get("next_cursor") {
        progress = must(operator.post("/v1/imports:undo", &json!({ "number": 3, "cursor": cursor })));
    }
    assert_eq!(progress["counts"]["deleted_events"], 4);
    assert_eq!(texts(&must(client.get("/v1/users/kim/events"))["events"], "type"), ["view"]);
    assert_eq!(client.get("/v1/items/GW").unwrap().0, 404);
    assert!(must(client.get("/v1/imports"))["imports"][2]["undone_ms"].is_number());
}

#[test]
fn an_undo_respects_roles_and_dry_runs_names_overlaps_and_reaches_unlisted_imports() {
    let cluster = start_single_node();
    let client = cluster.client(0);
    let dir = tempfile::tempdir().unwrap();
    let docent = |commands: &str| run(&cluster, dir.path(), commands, commands);
    let events = "user_id,item_id,type\nkim,cap,purchase\n";
    std::fs::write(dir.path().join("items sold.csv"), events).unwrap();
    std::fs::write(dir.path().join("new.csv"), "item_id,title\ncoat,Coat\n").unwrap();
    docent("docent import 'items sold.csv'; docent import 'items sold.csv'; docent import items new.csv");

    // The role `catalog` undoes an import of items, but may not even count events.
    let key = must(client.post("/v1/keys", &json!({ "roles": ["catalog"] })));
    let catalog_client = client.with_key(key["secret"].as_str());
    let dry_run = json!({ "number": 1, "dry_run": true });
    assert_eq!(catalog_client.post("/v1/imports:undo", &dry_run).unwrap().0, 403);
    let mut progress = must(catalog_client.post("/v1/imports:undo", &json!({ "number": 3 })));
    while let Some(cursor) = progress.get("next_cursor") {
        progress = must(catalog_client.post("/v1/imports:undo", &json!({ "number": 3, "cursor": cursor })));
    }
    assert_eq!(client.get("/v1/items/coat").unwrap().0, 404);

    let counted = docent("docent imports undo 1 --dry-run");
    assert!(!counted.contains("events ┆ 1 ┆") && counted.contains("import 2 skipped 1 duplicate"), "{counted}");
    assert!(must(client.get("/v1/imports"))["imports"][0]["undone_ms"].is_null());
    let counting = must(client.post("/v1/imports:undo", &dry_run));
    let real_step = json!({ "number": 1, "cursor": counting["next_cursor"] });
    assert_eq!(client.post("/v1/imports:undo", &real_step).unwrap().0, 400);

    let scale = || must(client.get("/v1/schema"))["types"]["rating"]["scale"].clone();
    std::fs::write(dir.path().join("stars.csv"), "user_id,item_id,rating\nann,cap,0.5\nbob,cap,5\n").unwrap();
    docent("docent import stars.csv; docent imports undo 4 --dry-run");
    assert_eq!(scale(), json!([0.5, 5.0]));
    docent("docent imports undo 4");
    assert!(scale().is_null());

    for _ in 0..docent_types::import::MAX_IMPORTS {
        must(client.post("/v1/imports:start", &upload_request("later.csv", events)));
    }
    let counted = docent("docent imports undo 1 --dry-run");
    assert!(counted.contains("events ┆ 1 ┆"), "{counted}");
    let undone = docent("docent imports undo 1");
    assert!(undone.contains("events ┆ 1 ┆"), "{undone}");
    assert_eq!(must(client.get("/v1/users/kim/events"))["events"], json!([]));
}

#[test]
fn an_order_line_stays_one_event_through_edits_a_merge_and_an_erasure() {
    let cluster = start_single_node();
    let client = cluster.client(0);
    let import = |states: &[&str]| {
        let mut text = "id,order_id,date,price,customer_id,sku,quantity,status\n".to_owned();
        for state in states {
            text += &format!("7,1,2026-05-11,9.5,{state}\n");
        }
        upload(&client, "orders.csv", &text);
    };
    let stored = || must(client.get("/v1/users/kim/events"))["events"].clone();

    import(&[",mug,2,paid"]);
    must(client.post("/v1/users/kim/merge", &json!({ "from": "session:1" })));
    import(&["kim,cap,2,cancelled"]);
    assert_eq!(texts(&stored(), "type"), ["cancel"]);
    // The first state is a duplicate, and must not be sent again after the second.
    import(&["kim,cap,2,cancelled", "kim,cap,3,paid"]);
    assert_eq!(texts(&stored(), "item_id"), ["cap"]);
    assert_eq!(stored()[0]["value"], 28.5);
    import(&[",cap,0,paid"]);
    assert_eq!(stored(), json!([]));

    must(client.delete("/v1/users/kim"));
    import(&["kim,cap,4,paid"]);
    assert_eq!(client.get("/v1/users/kim").unwrap().0, 404);
}

#[test]
fn a_chunk_of_orders_is_stored_in_several_batches() {
    let lines: String = (0..10_001).map(|order| format!("{order},c{},cap,1,2026-05-11\n", order % 500)).collect();
    let cluster = start_single_node();
    let responses =
        upload(&cluster.client(0), "orders.csv", &format!("order_id,customer_id,sku,quantity,date\n{lines}"));
    assert_eq!(responses[1]["counts"]["accepted"], 10_001);
    assert_eq!(responses[1]["percent_done"], 100);
}

#[test]
fn a_question_late_in_a_large_file_of_orders_stops_it_before_anything_is_stored_and_is_asked_once() {
    let note = "x".repeat(8_000);
    let lines: String = (0..600).map(|order| format!("{order},kim,cap,2,paid,{note}\n")).collect();
    let text = format!("order_id,customer_id,sku,price,status,note\n{lines}600,kim,cap,9,Incomplete,\n");
    let cluster = start_single_node();
    let client = cluster.client(0);
    let run_upload = |options: Value| {
        let mut request = upload_request("orders.csv", &text);
        request["data"] = STANDARD.encode(&text[..4 << 20]).into();
        request["options"] = options;
        let mut progress = must(client.post("/v1/imports:start", &request));
        while progress.get("next").is_some() {
            progress = client.post("/v1/imports:upload", &chunk_request(&text, &progress)).unwrap().1;
        }
        progress
    };

    assert!(run_upload(json!({})).to_string().contains("Incomplete"));
    let checked = &run_upload(json!({ "check_only": true }))["orders"];
    assert_eq!(
        checked["sums"][1],
        json!({ "status": "paid", "meaning": "sale", "currency": null, "orders": 600, "revenue": 1200.0 })
    );
    assert_eq!(texts(&checked["questions"], "subject"), ["Incomplete"]);
    assert_eq!(client.get("/v1/users/kim").unwrap().0, 404);
    assert_eq!(run_upload(json!({ "statuses": { "Incomplete": "unpaid" } }))["percent_done"], 100);
    assert_eq!(must(client.get("/v1/users/kim"))["events"], 600);
    assert_eq!(run_upload(json!({}))["orders"]["changed_orders"], 0);
}

/// Checks that the pages of a listing by prefix are sorted, complete, and bound to their prefix.
fn check_listing_by_prefix(client: &NodeClient) {
    let first_page = must(client.get("/v1/items?prefix=1&limit=40"));
    let mut listed = texts(&first_page["items"], "item_id");
    let mut page = first_page.clone();
    while let Some(cursor) = page["next_cursor"].as_str() {
        page = must(client.get(&format!("/v1/items?prefix=1&limit=40&cursor={cursor}")));
        listed.extend(texts(&page["items"], "item_id"));
    }
    let mut expected: Vec<String> =
        (0..MOVIE_COUNT).map(|id| id.to_string()).filter(|id| id.starts_with('1')).collect();
    expected.sort();
    assert_eq!(listed, expected);

    let cursor = first_page["next_cursor"].as_str().unwrap();
    assert_eq!(client.get(&format!("/v1/items?prefix=2&cursor={cursor}")).unwrap().0, 400);
    assert_eq!(must(client.get("/v1/items?prefix=x")), json!({ "items": [] }));
}
