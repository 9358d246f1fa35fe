//! Tests that a file is read as it is meant, or that the import stops and prints a command that works.

use super::Shop;
use crate::support::must;
use crate::uploads::{upload, upload_request};

impl Shop {
    fn write_rows(&self, name: &str, header: &str, count: usize, row: impl Fn(usize) -> String) -> String {
        let text = format!("{header}\n{}\n", (0..count).map(row).collect::<Vec<_>>().join("\n"));
        self.write(name, &text);
        text
    }

    /// Runs an import that must stop without a trace, and then the printed command that ends in `flags`.
    #[track_caller]
    fn settle(&self, command: &str, flags: &str, expected: &str) {
        let state = "(docent schema show; docent export events; docent export users) | sort";
        self.run(&format!("{state} > before; ! {command} 2> said"), &[]);
        self.run(&format!("{state} | cmp - before"), &[]);
        let said = std::fs::read_to_string(self.dir.path().join("said")).unwrap();
        self.run(said.lines().find(|line| line.ends_with(flags)).expect(&said), &[expected]);
    }
}

#[test]
fn a_doubtful_import_stops_and_prints_the_command_that_settles_it() {
    let shop = Shop::start();
    shop.write_rows("shows.csv", "item_id,title", 19, |row| format!("i{row},Show {row}"));
    shop.write_rows("my plays.csv", "user_id,game name,hours", 600, |row| {
        format!("u{},i{},{row}.5", row % 300, row % 19)
    });
    shop.settle("docent import 'my plays.csv' shows.csv", "--map 'item_id=game name'", "50 of 50 sampled events find");

    shop.write_rows("ratings.csv", "user_id,anime_id,rating", 16, |row| {
        format!("r,i{row},{}", [-1, 2, 8, 10][row % 4])
    });
    shop.settle("docent import csv ratings.csv --map item_id=anime_id", "--unrated -1", "12 likes, 4 dislikes");

    shop.write_rows("shown.csv", "user_id,item_id,click", 16, |row| format!("s,i{row},{}", u8::from(row < 3)));
    let meaning = "3 likes, 0 dislikes, 13 showings";
    shop.settle("docent import csv shown.csv --map=value=click --type rating", "--type click", meaning);
    shop.run("docent import shown.csv", &[meaning]);

    shop.write_rows("loans.csv", "transaction_id,member_id,book_id,status", 20, |row| {
        format!("{row},m{row},i1,Returned")
    });
    shop.settle("docent import loans.csv", "--type rent", "20 likes, 0 dislikes");

    let reads = shop.write_rows("reads.csv", "user_id,isbn,code", 16, |row| format!("b,999{row},i{row}"));
    let preview = must(shop.cluster.client(0).post("/v1/imports:preview", &upload_request("reads.csv", &reads)));
    assert!(preview["problem"].as_str().unwrap().contains("--map item_id=code"), "{preview}");
    shop.settle("docent import reads.csv", "--map item_id=code", "16 of 16 sampled events find");
    shop.settle("docent import reads.csv", "--confirm-reading", "0 of 16 sampled events find");

    shop.write_rows("log.csv", "user_id,item_id,type", 40, |row| {
        format!("l{},i1,{}", row / 2, ["issue", "Return"][row % 2])
    });
    shop.settle("docent import log.csv", "--map type=known_type", "20 likes, 0 dislikes");

    shop.write_rows("votes.csv", "user_id,item_id,urteil", 40, |row| {
        format!("v{},i{},{}", row % 20, row / 20, if row < 22 { "gut" } else { "mies" })
    });
    shop.settle("docent import votes.csv", "--type like", "22 likes, 0 dislikes, 18 showings");

    let header = "item_id,store_code,price,title";
    shop.write_rows("oslo.csv", header, 5, |row| format!("i{row},oslo,120,Serie {row}"));
    shop.settle("docent import oslo.csv", "--map attributes.local_title=title", "local_title");
    shop.run("docent items get i1", &["Show 1"]);
    shop.write_rows("seller.csv", header, 5, |row| format!("v{row},anna,12,Vase {row}"));
    shop.run("docent import seller.csv && docent import seller.csv && docent items get v1", &["Vase 1"]);
}

#[test]
fn a_filter_finds_a_long_category_and_each_of_a_list() {
    let shop = Shop::start();
    let path = "キッチン用品 > コーヒー器具 > ドリッパーとフィルター";
    let items = format!("item_id,name,genre\n1,Door,Horror\n2,Ferry,\"Action,Horror\"\n3,Dripper,{path}\n");
    upload(&shop.cluster.client(0), "items.csv", &items);
    shop.assert_shown_with("&filter=category%3D%3D%22Horror%22", &["1", "2"]);
    let encoded: String = path.bytes().map(|byte| format!("%{byte:02X}")).collect();
    shop.assert_shown_with(&format!("&filter=category%3D%3D%22{encoded}%22"), &["3"]);
    shop.assert_shown_with(&format!("&category={encoded}"), &["3"]);
}
