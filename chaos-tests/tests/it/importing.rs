//! Runs the commands of `docs/importing.md`, and imports small files in the formats of public datasets and files that
//! reproduce common import problems.
//!
//! The rows are invented. The columns and their quirks are as quoted by the datasets' publishers and users.

use crate::support::{eventually, must, start_cluster};
use docent_chaos::docs::{code_block, workspace_root};
use docent_chaos::test_cluster::{self, TestCluster};
use docent_client::{ClusterClient, GrpcClient};
use docent_proto::event_columns::{EventColumnsWriter, OUTCOME_NAMES};
use docent_proto::v1;
use flate2::Compression;
use flate2::write::GzEncoder;
use parquet::data_type::{ByteArray, ByteArrayType, DoubleType};
use parquet::file::writer::SerializedFileWriter;
use parquet::schema::parser::parse_message_type;
use serde_json::{Value, json};
use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

const DOCUMENT: &str = "docs/reference/import-formats.md";

/// Input files, the commands to run on them, the expected output, and an event that must be stored afterwards.
struct ImportCase {
    name: &'static str,
    files: &'static [(&'static str, &'static [u8])],
    /// The shell commands to run. If empty, the test imports the dataset called `name`.
    commands: &'static str,
    expected_output: &'static [&'static str],
    event: ExpectedEvent,
}

struct ExpectedEvent {
    user: &'static str,
    item: &'static str,
    kind: &'static str,
    value: Option<f64>,
    /// The timestamp in milliseconds, or 0 if the file has none.
    time_ms: u64,
}

/// The datasets of the guide, in the formats in which they are published. Cases without commands use `docent import
/// dataset`.
const DATASET_CASES: &[ImportCase] = &[
    ImportCase {
        name: "amazon-reviews",
        files: &[
            ("meta_Gift_Cards.jsonl.gz", br#"{"main_category":"Gift Cards","title":"A card","average_rating":4.8,"features":[],"price":null,"parent_asin":"B00IX1I3G6","categories":["Gift Cards"]}"#),
            ("Gift_Cards.jsonl.gz", br#"{"rating":5.0,"title":"Good","text":"Yes","images":[],"asin":"B00IX1I3G5","parent_asin":"B00IX1I3G6","user_id":"AHZ6","timestamp":1549866158332,"helpful_vote":0,"verified_purchase":true}"#),
        ],
        commands: "",
        expected_output: &["Gift_Cards.jsonl.gz: 1 line: the field verified_purchase is not used"],
        event: ExpectedEvent { user: "AHZ6", item: "B00IX1I3G6", kind: "rating", value: Some(5.0), time_ms: 1_549_866_158_332 },
    },
    ImportCase {
        name: "book-crossing",
        files: &[
            ("BX-Books.csv", b"\"ISBN\";\"Book-Title\";\"Book-Author\";\"Year-Of-Publication\"\n\"0195153448\";\"The \\\"Caf\xe9\\\"; a Tale\";\"A. Writer\";\"2002\"\n"),
            ("BX-Users.csv", b"\"User-ID\";\"Location\";\"Age\"\n\"276725\";\"tyler, texas, usa\";NULL\n"),
            ("BX-Book-Ratings.csv", b"\"User-ID\";\"ISBN\";\"Book-Rating\"\n\"276725\";\"0195153448\";\"0\"\n"),
        ],
        commands: "",
        expected_output: &["BX-Books.csv ┆ items ┆ 1", "1 line: the line has no rating: the event is of type interaction"],
        event: ExpectedEvent { user: "276725", item: "0195153448", kind: "interaction", value: None, time_ms: 0 },
    },
    ImportCase {
        name: "goodreads",
        files: &[
            ("goodreads_books_poetry.json.gz", br#"{"isbn":"","asin":"","popular_shelves":[{"count":"8","name":"to-read"}],"description":"Verse","publication_year":"1887","book_id":"5333265","title":"Leaves"}"#),
            ("goodreads_interactions_poetry.json.gz", br#"{"user_id":"8842281e","book_id":"5333265","review_id":"a5","is_read":false,"rating":0,"review_text_incomplete":"","date_added":"Wed Jan 09 10:33:32 -0800 2013","date_updated":"","read_at":"","started_at":""}"#),
        ],
        commands: "",
        expected_output: &["the line has no rating"],
        event: ExpectedEvent { user: "8842281e", item: "5333265", kind: "interaction", value: None, time_ms: 1_357_756_412_000 },
    },
    ImportCase {
        name: "gorse",
        files: &[
            ("items.jsonl", br#"{"ItemId":"gorse:repo","IsHidden":true,"Categories":["rust"],"Timestamp":"2022-06-23T21:44:27Z","Labels":{"topics":["db"]},"Comment":"a store"}"#),
            ("users.jsonl", br#"{"UserId":"gu","Labels":{"company":"x"},"Comment":"somebody"}"#),
            ("feedback.jsonl", br#"{"FeedbackType":"read","UserId":"gu","ItemId":"gorse:repo","Value":0,"Timestamp":"2024-02-03T10:00:00Z","Comment":""}"#),
        ],
        commands: "",
        expected_output: &["users.jsonl ┆ users ┆ 1"],
        event: ExpectedEvent { user: "gu", item: "gorse:repo", kind: "read", value: Some(0.0), time_ms: 1_706_954_400_000 },
    },
    ImportCase {
        name: "hm",
        files: &[
            ("articles.csv", b"article_id,product_code,prod_name,product_group_name,detail_desc\n0108775015,0108775,Strap top,Garment Upper body,\"Jersey top, narrow\"\n"),
            ("customers.csv", b"customer_id,FN,Active,club_member_status,fashion_news_frequency,age,postal_code\n00000db,,,ACTIVE,NONE,49.0,52043e\n"),
            ("transactions_train.csv", b"t_dat,customer_id,article_id,price,sales_channel_id\n2018-09-20,00000db,0108775015,0.050830508,2\n"),
        ],
        commands: "",
        expected_output: &["title is prod_name", "not used: sales_channel_id"],
        event: ExpectedEvent { user: "00000db", item: "0108775015", kind: "purchase", value: None, time_ms: 1_537_401_600_000 },
    },
    ImportCase {
        name: "lastfm",
        files: &[
            ("artists.dat", "id\tname\turl\tpictureURL\n51\t\"Odd\" Orchestra\thttp://example.com/51\thttp://example.com/51.jpg\n".as_bytes()),
            ("user_artists.dat", b"userID\tartistID\tweight\n2\t51\t13883\n"),
        ],
        commands: "",
        expected_output: &["no timestamp found"],
        event: ExpectedEvent { user: "2", item: "51", kind: "listen", value: None, time_ms: 0 },
    },
    ImportCase {
        name: "lenskit",
        files: &[
            ("item.parquet", b"item_id,title\nlk31,A film\n"),
            ("rating.parquet", b"user_id,item_id,rating,timestamp\nlk1,lk31,2.5,1260759144000\n"),
        ],
        commands: "",
        expected_output: &["has no user.parquet"],
        event: ExpectedEvent { user: "lk1", item: "lk31", kind: "rating", value: Some(2.5), time_ms: 1_260_759_144_000 },
    },
    ImportCase {
        name: "mind",
        files: &[
            ("news.tsv", b"N55528\tlifestyle\tlifestyleroyals\t\"Things\" that royals buy\tShop them\thttps://example.com\t[{\"Label\": \"Prince\", \"Type\": \"P\", \"WikidataId\": \"Q80976\", \"Confidence\": 1.0, \"SurfaceForms\": [\"Prince\", \"HRH\"]}]\t[]\nN19639\thealth\tweightloss\t50 habits\tOf all\thttps://example.com\t[]\t[]\n"),
            ("behaviors.tsv", b"1\tU13740\t11/11/2019 9:05:58 AM\tN55189 N42782\tN55528-1 N19639-0\n"),
        ],
        commands: "",
        expected_output: &["news.tsv ┆ items ┆ 2", "behaviors.tsv ┆ events ┆ 4"],
        event: ExpectedEvent { user: "U13740", item: "N19639", kind: "impression", value: None, time_ms: 1_573_463_158_000 },
    },
    ImportCase {
        name: "movielens-1m",
        files: &[("movies.dat", b"1::Toy Story (1995)::Animation|Children's|Comedy\n73::Mis\xe9rables, Les (1995)::Drama|Musical\n"), ("ratings.dat", b"6040::73::4::956704746\n")],
        commands: "",
        expected_output: &["movies.dat ┆ items ┆ 2", "ratings.dat ┆ events ┆ 1"],
        event: ExpectedEvent { user: "6040", item: "73", kind: "rating", value: Some(4.0), time_ms: 956_704_746_000 },
    },
    ImportCase {
        name: "recbole",
        files: &[
            ("anime.item", b"item_id:token\tname:token_seq\tgenre:token_seq\n32281\tA Name.\tDrama, School\n"),
            ("anime.inter", b"user_id:token\titem_id:token\trating:float\n73516\t32281\t-1\n"),
        ],
        commands: "",
        expected_output: &["value is rating:float", "no timestamp found"],
        event: ExpectedEvent { user: "73516", item: "32281", kind: "rating", value: Some(-1.0), time_ms: 0 },
    },
    ImportCase {
        name: "rees46",
        files: &[(
            "2019-Oct.csv.gz",
            b"event_time,event_type,product_id,category_id,category_code,brand,price,user_id,user_session\n2019-10-01 00:00:00 UTC,cart,44600062,2103807459595387724,,shiseido,35.79,541312140,72d76fde\n",
        )],
        commands: "",
        expected_output: &["not used: category_id, category_code"],
        event: ExpectedEvent { user: "541312140", item: "44600062", kind: "cart", value: None, time_ms: 1_569_888_000_000 },
    },
    ImportCase {
        name: "retailrocket",
        files: &[
            ("events.csv", b"timestamp,visitorid,event,itemid,transactionid\n1439694000000,2,transaction,1000,234\n"),
            ("item_properties_part1.csv", b"timestamp,itemid,property,value\n1435460400000,1000,categoryid,1338\n1441508400000,1000,available,0\n"),
            ("item_properties_part2.csv", b"timestamp,itemid,property,value\n1436065200000,1000,available,1\n1433041200000,1000,790,n32880.000\n"),
        ],
        commands: "",
        expected_output: &["user_id is visitorid", "an item that occurs in several lines gets the newest value of each"],
        event: ExpectedEvent { user: "2", item: "1000", kind: "transaction", value: None, time_ms: 1_439_694_000_000 },
    },
    ImportCase {
        name: "yoochoose",
        files: &[("yoochoose-clicks.dat", b"11,2014-04-07T10:51:09.277Z,214536502,0\n")],
        commands: "",
        expected_output: &["yoochoose-clicks.dat ┆ events ┆ 1"],
        event: ExpectedEvent { user: "11", item: "214536502", kind: "click", value: None, time_ms: 1_396_867_869_277 },
    },
    ImportCase {
        name: "Amazon Personalize",
        files: &[("interactions.csv", b"USER_ID,ITEM_ID,TIMESTAMP,EVENT_TYPE,EVENT_VALUE\nuser123,item-xyz,1543631760,click,\n")],
        commands: "docent import csv interactions.csv",
        expected_output: &["interactions.csv ┆ events ┆ 1"],
        event: ExpectedEvent { user: "user123", item: "item-xyz", kind: "click", value: None, time_ms: 1_543_631_760_000 },
    },
    ImportCase {
        name: "MovieLens",
        files: &[
            ("movies.csv", b"movieId,title,genres\n7,Sabrina (1995),Comedy|Romance\n"),
            ("ratings.csv", b"userId,movieId,rating,timestamp\n610,7,3.5,1493848402\n"),
        ],
        commands: "docent import movielens .",
        expected_output: &["ratings.csv ┆ events ┆ 1"],
        event: ExpectedEvent { user: "610", item: "7", kind: "rating", value: Some(3.5), time_ms: 1_493_848_402_000 },
    },
];

/// Import problems reported by users of recommenders.
const REPORTED_PROBLEM_CASES: &[ImportCase] = &[
    ImportCase {
        name: "a corrected file adds what was corrected and no more",
        files: &[("events.csv", b"user_id,item_id,timestamp\nfa1,fx,2026-01-01\nfa2,fx,2026-01-02\nfa3,fx,not yet\n")],
        commands: "docent import csv events.csv --max-errors 1; sed 's/not yet/2026-01-03/' events.csv > corrected.csv; docent import csv corrected.csv",
        expected_output: &["corrected.csv ┆ events ┆ 1 ┆ 2", "events.csv: no event type found: events are of type interaction"],
        event: ExpectedEvent { user: "fa3", item: "fx", kind: "interaction", value: None, time_ms: 1_767_398_400_000 },
    },
    ImportCase {
        name: "a rating is a rating whatever its column is called",
        files: &[("ratings.csv", b"User-ID;item_id;Book-Rating\nfr1;novel;1\n")],
        commands: "docent import csv ratings.csv --map value=Book-Rating",
        expected_output: &["user fr1, item novel, rating 1"],
        event: ExpectedEvent { user: "fr1", item: "novel", kind: "rating", value: Some(1.0), time_ms: 0 },
    },
    ImportCase {
        name: "ratings from 1 to 10 get their own scale",
        files: &[("ten.csv", b"user_id,item_id,rating\nft1,bad,4\nft2,bad,9\n"), ("more.csv", b"user_id,item_id,rating\nft3,bad,70\n")],
        commands: "docent import csv ten.csv --dry-run; docent import csv ten.csv; docent import csv more.csv; docent schema show",
        expected_output: &[
            "the import would declare that",
            "rating is positive from 7.3, negative below 4.6, scale 1 to 10",
            "rating has values outside its scale, which is 1 to 10: 1 of the first 1",
            "1 line: values of type \"rating\" lie outside its scale, which is 1 to 10",
            "scale = [1.0, 10.0], likes_from = 7.3",
        ],
        event: ExpectedEvent { user: "ft1", item: "bad", kind: "rating", value: Some(4.0), time_ms: 0 },
    },
    ImportCase {
        name: "a column with another name is the time",
        files: &[("events.csv", b"event_time,event_type,product_id,price,user_id\n2021-03-04 08:30:00 UTC,view,lamp,35.50,ft1\n")],
        commands: "docent import csv events.csv",
        expected_output: &["timestamp is event_time", "not used: price"],
        event: ExpectedEvent { user: "ft1", item: "lamp", kind: "view", value: None, time_ms: 1_614_846_600_000 },
    },
    ImportCase {
        name: "dates have many forms",
        files: &[("events.tsv", b"32\tfv1\tSat Mar 09 07:15:42 +0900 2013\n32\tfv2\t2/28/2021 6:40:03 PM\n32\tfv3\t2023-05-01 12:00:00 UTC\n32\tfv4\t1682942400000000\n")],
        commands: "docent import csv events.tsv --no-header --map user_id=1,item_id=2,timestamp=3 --time-format '%m/%d/%Y %I:%M:%S %p'",
        expected_output: &["events.tsv ┆ events ┆ 4 ┆ 0"],
        event: ExpectedEvent { user: "32", item: "fv2", kind: "interaction", value: None, time_ms: 1_614_537_603_000 },
    },
    ImportCase {
        name: "JSON fields with other names can be mapped",
        files: &[("feedback.jsonl", br#"{"FeedbackType":"like","UserId":"fj2","ItemId":"repo:one","Value":1,"Timestamp":"2024-02-03T10:00:00Z","Comment":""}"#)],
        commands: "docent import jsonl feedback.jsonl --map user_id=UserId,item_id=ItemId,type=FeedbackType",
        expected_output: &["the field Comment is not used"],
        event: ExpectedEvent { user: "fj2", item: "repo:one", kind: "like", value: Some(1.0), time_ms: 1_706_954_400_000 },
    },
    ImportCase {
        name: "a table with one line per property is merged into items",
        files: &[("item_properties.csv", b"timestamp,itemid,property,value\n1500000000000,fg1,available,0\n1500600000000,fg1,available,1\n1500000000000,fg1,colour,red\n")],
        commands: "docent import items item_properties.csv; docent items get fg1; echo '{\"user_id\":\"fg\",\"item_id\":\"fg1\",\"timestamp\":1500000000000}' > e.jsonl; docent import jsonl e.jsonl",
        expected_output: &["an item that occurs in several lines", "item_properties.csv ┆ items ┆ 1", "red"],
        event: ExpectedEvent { user: "fg", item: "fg1", kind: "interaction", value: None, time_ms: 1_500_000_000_000 },
    },
    ImportCase {
        name: "what an import added can be taken back",
        files: &[("stars.csv", b"user_id,item_id,stars\nfq1,fm1,1\nfq2,fm1,5\n")],
        commands: "docent import csv stars.csv --type view; docent import csv stars.csv --type view --undo; docent import csv stars.csv --type view --undo; docent import csv stars.csv",
        expected_output: &["undone ┆ not there", "stars.csv ┆ events ┆ 2 ┆ 0", "stars.csv ┆ events ┆ 0 ┆ 2"],
        event: ExpectedEvent { user: "fq2", item: "fm1", kind: "rating", value: Some(5.0), time_ms: 0 },
    },
    ImportCase {
        name: "unmapped columns are skipped (github.com/NicolasHug/Surprise/issues/223)",
        files: &[("shuffled.csv", b"9,film-1,sur1,x,4.5\n9,film-2,sur1,x,1\n")],
        commands: "docent import csv shuffled.csv --no-header --map item_id=2,user_id=3,value=5",
        expected_output: &["shuffled.csv ┆ events ┆ 2"],
        event: ExpectedEvent { user: "sur1", item: "film-1", kind: "rating", value: Some(4.5), time_ms: 0 },
    },
    ImportCase {
        name: "users with several lines are reported (github.com/recsyschallenge/2016/issues/10)",
        files: &[("users.csv", b"id\tjobroles\tcountry\nrc1\t1,2\tde\nrc1\t3\tat\n"), ("interactions.csv", b"user_id\titem_id\tinteraction_type\tcreated_at\nrc1\tjob7\tbookmark\t1447072091\n")],
        commands: "docent import users users.csv; docent import csv interactions.csv",
        expected_output: &["1 line: the line repeats the id of an earlier line"],
        event: ExpectedEvent { user: "rc1", item: "job7", kind: "bookmark", value: None, time_ms: 1_447_072_091_000 },
    },
    ImportCase {
        name: "the delimiter is detected (github.com/caserec/CaseRecommender/pull/41)",
        files: &[("pipes.txt", b"user|item|rating\ncr1|cr-a|5\n"), ("tabs.txt", b"user\titem\trating\ncr1\tcr-b\t5\n")],
        commands: "docent import csv pipes.txt tabs.txt",
        expected_output: &["pipes.txt ┆ events ┆ 1", "tabs.txt ┆ events ┆ 1"],
        event: ExpectedEvent { user: "cr1", item: "cr-b", kind: "rating", value: Some(5.0), time_ms: 0 },
    },
    ImportCase {
        name: "a corrected rating takes the place of the wrong one",
        files: &[("first.csv", b"user_id,item_id,rating,timestamp\nfc1,fy,1,2026-01-01\nfc2,fy,4,2026-01-01\n")],
        commands: "docent import csv first.csv; sed 's/fy,1/fy,5/' first.csv > right.csv; docent import csv right.csv; docent import csv right.csv; docent users events fc1",
        expected_output: &["right.csv ┆ events ┆ 1 ┆ 1", "right.csv ┆ events ┆ 0 ┆ 2"],
        event: ExpectedEvent { user: "fc1", item: "fy", kind: "rating", value: Some(5.0), time_ms: 1_767_225_600_000 },
    },
    ImportCase {
        name: "a dry run sends nothing",
        files: &[("events.csv", b"user_id,item_id,type,timestamp\nnever,fx,view,2026-01-01\nfd1,fx,like,2026-01-01\n")],
        commands: "docent import csv events.csv --dry-run; grep -v never events.csv > rest.csv; docent import csv rest.csv; docent recommend -4410032 > answer",
        expected_output: &["nothing was sent", "events.csv ┆ events ┆ 2", "rest.csv ┆ events ┆ 1 ┆ 0"],
        event: ExpectedEvent { user: "fd1", item: "fx", kind: "like", value: None, time_ms: 1_767_225_600_000 },
    },
];

/// Writes a CSV table as a Parquet file. Columns that contain only numbers are stored as doubles.
fn write_parquet(path: &Path, table: &[u8]) {
    let text = std::str::from_utf8(table).unwrap();
    let mut lines = text.lines().map(|line| line.split(',').collect::<Vec<_>>());
    let names: Vec<&str> = lines.next().unwrap();
    let rows: Vec<Vec<&str>> = lines.collect();
    let is_number = |column: usize| rows.iter().all(|row| row[column].parse::<f64>().is_ok());
    let column = |(at, name)| {
        if is_number(at) { format!("required double {name};") } else { format!("required binary {name} (UTF8);") }
    };
    let columns: String = names.iter().enumerate().map(column).collect();
    let schema = Arc::new(parse_message_type(&format!("message table {{ {columns} }}")).unwrap());
    let mut writer = SerializedFileWriter::new(File::create(path).unwrap(), schema, Arc::default()).unwrap();
    let mut group = writer.next_row_group().unwrap();
    for at in 0..names.len() {
        let mut column = group.next_column().unwrap().unwrap();
        if is_number(at) {
            let values: Vec<f64> = rows.iter().map(|row| row[at].parse().unwrap()).collect();
            column.typed::<DoubleType>().write_batch(&values, None, None).unwrap();
        } else {
            let values: Vec<ByteArray> = rows.iter().map(|row| ByteArray::from(row[at])).collect();
            column.typed::<ByteArrayType>().write_batch(&values, None, None).unwrap();
        }
        column.close().unwrap();
    }
    group.close().unwrap();
    writer.close().unwrap();
}

fn write_file(dir: &Path, name: &str, bytes: &[u8]) {
    if name.ends_with(".parquet") {
        return write_parquet(&dir.join(name), bytes);
    }
    let bytes = if name.ends_with(".gz") {
        let mut gzip = GzEncoder::new(Vec::new(), Compression::fast());
        gzip.write_all(bytes).unwrap();
        gzip.finish().unwrap()
    } else {
        bytes.to_vec()
    };
    std::fs::write(dir.join(name), bytes).unwrap();
}

/// Runs commands as in a user's shell, and returns their output with whitespace normalized.
pub(crate) fn run(cluster: &TestCluster, dir: &Path, name: &str, commands: &str) -> String {
    let bin = test_cluster::docent_binary().unwrap();
    let path = format!("{}:{}", bin.parent().unwrap().display(), std::env::var("PATH").unwrap());
    let mut command = Command::new("timeout");
    command.args(["180", "bash", "-euo", "pipefail", "-c", commands]).current_dir(dir);
    docent_chaos::credentials::direct_cli_to(&mut command, &cluster.addresses());
    let output = command.env("PATH", path).output().unwrap();
    let printed = String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{name} ended with {}:\n{printed}", output.status);
    printed.split_whitespace().collect::<Vec<_>>().join(" ")
}

#[test]
fn undoing_a_file_keeps_the_events_that_also_arrived_another_way() {
    let cluster = crate::support::start_single_node();
    let dir = tempfile::tempdir().unwrap();
    let client = cluster.client(0);
    let sent = client.ingest(&[json!({ "event_id": "api", "user_id": "ann", "item_id": "a", "type": "view" })]);
    assert_eq!(sent.unwrap(), ["accepted"]);
    let header = "event_id,user_id,item_id,type\n";
    let wrong_rows = "api,ann,a,view\nshared,ann,b,view\nown,ann,c,view\nmerged,visitor,d,view\n";
    write_file(dir.path(), "right.csv", format!("{header}shared,ann,b,view\n").as_bytes());
    write_file(dir.path(), "wrong.csv", format!("{header}{wrong_rows}").as_bytes());
    let docent = |commands: &str| run(&cluster, dir.path(), commands, commands);
    docent("for file in wrong wrong right; do docent import csv $file.csv --confirm-reading; done");
    crate::support::must(client.post("/v1/users/ann/merge", &json!({ "from": "visitor" })));

    let printed = docent("docent import csv wrong.csv --undo");
    assert!(printed.contains("wrong.csv ┆ events ┆ 2 ┆ 2"), "{printed}");
    let stored = crate::support::must(client.get("/v1/users/ann/events"));
    let mut item_ids: Vec<_> = stored["events"].as_array().unwrap().iter().map(|one| one["item_id"].as_str()).collect();
    item_ids.sort_unstable();
    assert_eq!(item_ids, [Some("a"), Some("b")]);
}

/// The undo works without the imported file, and retains events that came from other sources.
#[test]
fn an_import_can_be_undone_by_its_number() {
    let cluster = start_cluster();
    let dir = tempfile::tempdir().unwrap();
    for (name, user, items) in [("good.csv", "a", 3), ("bad.csv", "b", 5)] {
        let lines: String = (0..items).map(|item| format!("{user},item-{item},purchase\n")).collect();
        write_file(dir.path(), name, format!("user_id,item_id,type\n{lines}").as_bytes());
        run(&cluster, dir.path(), name, &format!("docent import csv {name} --timestamp 2026-01-01; rm {name}"));
    }
    let client = cluster.client(1);
    let sent = client.ingest(&[json!({ "event_id": "e", "user_id": "b", "item_id": "item-9", "type": "purchase" })]);
    assert_eq!(sent.unwrap(), ["accepted"]);
    let docent = |commands: &str| run(&cluster, dir.path(), commands, commands);
    let events = || docent("docent export events | wc -l").split(' ').next().unwrap().to_owned();
    let counted = docent("docent imports undo 2 --dry-run");
    assert!(counted.contains("import 2 ┆ events ┆ 5 ┆ 0") && events() == "9", "{counted}");
    let undone = docent("docent imports undo 2");
    assert!(undone.contains("import 2 ┆ events ┆ 5 ┆ 0") && events() == "4", "{undone}");
    let again = docent("docent imports undo 2");
    assert!(again.contains("import 2 ┆ events ┆ 0 ┆ 0") && events() == "4", "{again}");

    let (status, listed) = cluster.client(2).get("/v1/imports").unwrap();
    assert_eq!(status, 200, "{listed}");
    let imports = listed["imports"].as_array().unwrap();
    let printed: Vec<_> =
        imports.iter().map(|import| (&import["number"], &import["source"], &import["accepted"])).collect();
    assert_eq!(
        printed,
        [(&json!(1), &json!("csv good.csv"), &json!(3)), (&json!(2), &json!("csv bad.csv"), &json!(5))]
    );
    assert!(imports[0]["undone_ms"].is_null() && imports[1]["undone_ms"].is_i64(), "{listed}");
    let error = run(&cluster, dir.path(), "unknown", "! docent imports undo 3");
    assert!(error.contains("there is no import 3"), "{error}");
}

#[test]
fn the_guide_imports_updates_and_undoes() {
    let cluster = start_cluster();
    let dir = tempfile::tempdir().unwrap();
    let run_block = |name: &str| run(&cluster, dir.path(), name, &code_block("docs/importing.md", name).unwrap());
    run_block("files");
    std::fs::write(dir.path().join("views.csv"), "user_id,item_id\nada,tent\n").unwrap();
    for (file, warning) in [("orders.csv", "the catalog has 0 of 3"), ("views.csv", "0 of 1 sampled event")] {
        let alone = run(&cluster, dir.path(), "alone", &format!("docent import {file} --dry-run"));
        assert!(alone.contains(warning), "{alone}");
        let both = run(&cluster, dir.path(), "both", &format!("docent import products.csv {file} --dry-run"));
        assert!(both.contains("the real import will look up the items"), "{both}");
        assert!(!both.contains(warning) && !both.contains("import it first"), "{both}");
    }
    for (name, expected) in [
        ("dry-run", "user ada, item tent, purchase 120"),
        ("import", r#""item_id":"pegs","type":"purchase","value":12.0"#),
        ("update", r#""in_stock": "false""#),
        ("undo", r#""in_stock": "true""#),
    ] {
        let printed = run_block(name);
        assert!(printed.contains(expected), "block {name} must print {expected}:\n{printed}");
        if name == "undo" {
            assert!(printed.contains("┆ undone") && !printed.contains("┆ deleted"), "{printed}");
        }
    }
}

#[test]
fn public_dataset_formats_and_problem_files_are_imported_correctly() {
    let document = std::fs::read_to_string(workspace_root().join(DOCUMENT)).unwrap();
    let (_, section) = document.split_once("## Public datasets").unwrap();
    let rows = section.lines().take_while(|line| !line.starts_with('#'));
    let mut documented: Vec<&str> = rows.filter_map(|row| row.strip_suffix("` |")?.rsplit('`').next()).collect();
    documented.sort_unstable();
    let tested: Vec<&str> =
        DATASET_CASES.iter().filter(|case| case.commands.is_empty()).map(|case| case.name).collect();
    assert_eq!(documented, tested);
    let cluster = start_cluster();
    for case in DATASET_CASES.iter().chain(REPORTED_PROBLEM_CASES) {
        let dir = tempfile::tempdir().unwrap();
        case.files.iter().for_each(|(name, bytes)| write_file(dir.path(), name, bytes));
        let dataset = format!("docent import dataset {} .", case.name);
        let commands = if case.commands.is_empty() { &dataset } else { case.commands };
        let printed = run(&cluster, dir.path(), case.name, commands);
        for text in case.expected_output {
            assert!(printed.contains(text), "{} does not print {text:?}:\n{printed}", case.name);
        }
    }
    // Every dataset that the CLI supports must be documented.
    let known = cluster.run_cli(&["import", "dataset"]).unwrap();
    assert_eq!(known.lines().filter_map(|line| line.split_whitespace().next()).collect::<Vec<_>>(), documented);
    let custom_dir = tempfile::tempdir().unwrap();
    for (name, text) in [
        ("forms.toml", code_block(DOCUMENT, "forms").unwrap()),
        ("products-1.csv", "sku,title\nlamp-1,Lamp\n".to_owned()),
        ("orders-1.csv", "buyer,sku,time\nown1,lamp-1,2026-01-01\n".to_owned()),
    ] {
        write_file(custom_dir.path(), name, text.as_bytes());
    }
    run(&cluster, custom_dir.path(), "a data set of one's own", &code_block(DOCUMENT, "own").unwrap());

    let exported = cluster.run_cli(&["export", "events"]).unwrap();
    let events: Vec<Value> = exported.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    for case in DATASET_CASES.iter().chain(REPORTED_PROBLEM_CASES) {
        let ExpectedEvent { user, item, kind, value, time_ms } = case.event;
        let event = events.iter().find(|event| event["user_id"] == user && event["item_id"] == item);
        let event = event.unwrap_or_else(|| panic!("{}: found no event of user {user}", case.name));
        assert_eq!((event["type"].as_str(), event["value"].as_f64()), (Some(kind), value), "{}", case.name);
        assert!(time_ms == 0 || event["timestamp"] == time_ms, "{}: {event}", case.name);
    }
    assert!(events.iter().all(|event| event["user_id"] != "never"));
    assert!(events.iter().any(|event| event["user_id"] == "own1" && event["type"] == "purchase"));
    let item = |id: &str| cluster.client(0).get(&format!("/v1/items/{id}")).unwrap().1;
    assert_eq!(item("73")["title"], "Mis\u{e9}rables, Les (1995)");
    assert_eq!(item("0195153448")["title"], "The \"Caf\u{e9}\"; a Tale");
    assert_eq!(item("N55528")["title"], "\"Things\" that royals buy");
    assert_eq!(item("gorse:repo")["is_taken_down"], true, "a hidden item must be taken down");
    let rocket = item("1000");
    assert_eq!((&rocket["categories"][0], &rocket["attributes"]["available"]), (&json!("1338"), &json!("0")));
}

#[test]
fn a_retried_batch_gets_its_first_outcomes_from_another_node_after_a_crash() {
    let mut cluster = start_cluster();
    let addresses = cluster.addresses();
    let event = |number: usize| v1::Event {
        event_id: format!("e{number}"),
        user_id: format!("u{}", number / 10),
        item_id: "tea".to_owned(),
        timestamp_ms: Some(1_700_000_000_000),
        ..Default::default()
    };
    let events: Vec<v1::Event> = (0..200).map(event).collect();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    // Returns the outcomes once all are final.
    let send = |node: usize, events: &[v1::Event], batch_key: u64| {
        let client = ClusterClient::new(&addresses[node..=node], Duration::from_secs(30)).unwrap();
        let mut columns = EventColumnsWriter::default();
        events.iter().for_each(|event| columns.push_event(event));
        let request = v1::IngestEventColumnsRequest { batch_key, ..columns.finish() };
        let outcomes = std::cell::OnceCell::new();
        eventually("every event has an outcome", || {
            match runtime.block_on(client.call_idempotent(GrpcClient::ingest_event_columns, request.clone())) {
                Ok(response) if response.errors.is_empty() => outcomes.set(response.outcomes).is_ok(),
                _ => false,
            }
        });
        outcomes.into_inner().unwrap().iter().map(|code| OUTCOME_NAMES[usize::from(*code)]).collect::<Vec<_>>()
    };
    must(cluster.client(0).post("/v1/users/account/merge", &json!({ "from": "u19" })));
    assert_eq!(send(0, &events[..50], 1), ["accepted"; 50]);
    let expected = [vec!["duplicate"; 50], vec!["accepted"; 150]].concat();
    assert_eq!(send(0, &events, 2), expected);
    // As after a split, each shard gets other events than in the first attempt.
    let every_other: Vec<v1::Event> = events.iter().step_by(2).cloned().collect();
    assert_eq!(send(1, &every_other, 2), Vec::from_iter(expected.iter().step_by(2).copied()));

    cluster.nodes[0].kill().unwrap();
    assert_eq!(send(1, &events, 2), expected);
    assert_eq!(send(2, &events, 3), ["duplicate"; 200]);
}
