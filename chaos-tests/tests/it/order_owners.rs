//! Tests that an order counts once while its source or its owner changes, and stays erased under any owner.

use crate::experiments::poll_until;
use crate::support::{must, start_single_node};
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use serde_json::{Value, json};
use std::sync::Barrier;
use std::time::{Duration, UNIX_EPOCH};

#[test]
fn an_order_has_one_owner_through_a_merge_erasures_a_split_a_kill_and_a_restore() {
    let options = TestClusterOptions {
        nodes: 1,
        replication: 1,
        coordinators: 1,
        user_shards: 2,
        item_shards: 1,
        ..Default::default()
    };
    let mut cluster = TestCluster::start(&options).unwrap();
    let client = cluster.client(0);
    // An odd second is never midnight, which would count as a date without a time.
    let ordered_s = (UNIX_EPOCH.elapsed().unwrap().as_secs() - 7_200) | 1;
    let import = |cluster: &TestCluster, owners: [&str; 3]| {
        let mut text = "line_id,order_id,user_id,item_id,quantity,price,status,timestamp\n".to_owned();
        for (number, owner) in owners.iter().enumerate() {
            text.push_str(&format!("{number},A{number},{owner},mug,1,10,paid,{ordered_s}\n"));
        }
        // Another store has the first order's number too.
        text.push_str(&format!("9,A0,zoe,mug,1,10,paid,{ordered_s}\n"));
        let path = cluster.dir().join("orders.csv");
        std::fs::write(&path, text).unwrap();
        cluster.run_cli(&["import", "csv", path.to_str().unwrap()]).unwrap();
    };
    let event_count = |user: &str| {
        let (_, page) = poll_until(|| client.get(&format!("/v1/users/{user}/events")).ok(), Option::is_some).unwrap();
        page["events"].as_array().map_or(0, Vec::len)
    };

    import(&cluster, ["ada", "", "ben"]);
    import(&cluster, ["", "cleo", "dan"]);
    assert_eq!(["ada", "cleo", "dan", "zoe"].map(event_count), [1; 4]);
    assert_eq!(["session:A0", "session:A1", "ben"].map(event_count), [0; 3]);

    must(client.post("/v1/users/eve/merge", &json!({ "from": "cleo" })));
    import(&cluster, ["", "", ""]);
    assert_eq!(["session:A1", "eve"].map(event_count), [0, 1]);
    let backups = cluster.dir().join("backups").to_str().unwrap().to_owned();
    cluster.run_cli(&["backup", "create", &backups, "--name", "b"]).unwrap();
    must(client.delete("/v1/users/ben"));
    must(client.delete("/v1/users/ada"));
    must(client.delete("/v1/users/eve"));
    import(&cluster, ["", "", ""]);
    cluster.run_cli(&["purge", "--wait", "--backup-dir", &backups]).unwrap();
    cluster.run_cli(&["shards", "split", "users", "--wait"]).unwrap();
    cluster.nodes[0].kill().unwrap();
    cluster.nodes[0].start().unwrap();
    cluster.wait_ready(Duration::from_secs(90)).unwrap();
    import(&cluster, ["", "fay", ""]);
    assert_eq!(["session:A0", "session:A1", "session:A2", "fay"].map(event_count), [0; 4]);
    assert_eq!(["dan", "zoe"].map(event_count), [1; 2]);
    poll_until(|| must(client.get("/v1/results"))["total"]["shop_revenue"].as_f64(), |revenue| *revenue == Some(40.0));

    // The shop corrects its time zone by an hour.
    let path = cluster.dir().join("orders.csv");
    let shifted = std::fs::read_to_string(&path)
        .unwrap()
        .replace("fay", "")
        .replace(&ordered_s.to_string(), &(ordered_s + 3_600).to_string());
    std::fs::write(&path, shifted).unwrap();
    cluster.run_cli(&["import", "csv", path.to_str().unwrap()]).unwrap();
    assert_eq!(["session:A0", "session:A1", "session:A2"].map(event_count), [0; 3]);

    // The backup is older than the erasures, which the purge has listed beside it.
    let restored = cluster.start_another(&options).unwrap();
    restored.run_cli(&["backup", "restore", &format!("{backups}/b")]).unwrap();
    import(&restored, ["", "", ""]);
    let events = restored.run_cli(&["export", "events"]).unwrap();
    assert_eq!(events.lines().count(), 2, "only dan and zoe should have an order: {events}");

    // A merge changes an `event_id`, so the account's line does not replace the one that the merge has brought.
    let import_with_event_id = |owner: &str, price: u32| {
        let header = "event_id,order_id,user_id,item_id,quantity,price,status,timestamp";
        let path = cluster.dir().join("keyed.csv");
        std::fs::write(&path, format!("{header}\n17,B,{owner},mug,1,{price},paid,{ordered_s}\n")).unwrap();
        cluster.run_cli(&["import", "csv", path.to_str().unwrap()]).unwrap();
    };
    import_with_event_id("gil", 5);
    must(client.post("/v1/users/hal/merge", &json!({ "from": "gil" })));
    import_with_event_id("hal", 7);
    poll_until(|| must(client.get("/v1/results"))["total"]["shop_revenue"].as_f64(), |revenue| *revenue == Some(47.0));
}

/// A cluster whose orders are all of one day.
struct Shop {
    cluster: TestCluster,
    ordered_ms: u64,
}

impl Shop {
    fn start() -> Shop {
        let ordered_ms = 1_000 * ((UNIX_EPOCH.elapsed().unwrap().as_secs() - 10 * 86_400) | 1);
        Shop { cluster: start_single_node(), ordered_ms }
    }

    /// Returns the sorted items of a user's events.
    fn items_of(&self, user: &str) -> Vec<String> {
        let (_, page) = self.cluster.client(0).get(&format!("/v1/users/{user}/events")).unwrap();
        let events = page["events"].as_array().into_iter().flatten();
        let mut items = Vec::from_iter(events.map(|event| event["item_id"].as_str().unwrap().to_owned()));
        items.sort();
        items
    }

    #[track_caller]
    fn send(&self, mut order: Value) -> String {
        order["timestamp"] = self.ordered_ms.into();
        let response = must(self.cluster.client(0).post("/v1/orders", &json!({ "orders": [order] })));
        response["results"][0]["outcome"].as_str().unwrap().to_owned()
    }

    fn import(&self, name: &str, header: &str, rows: &[&str]) {
        let rows = Vec::from_iter(rows.iter().map(|row| format!("{row},{}\n", self.ordered_ms)));
        let path = self.cluster.dir().join(name);
        std::fs::write(&path, format!("{header},timestamp\n{}", rows.concat())).unwrap();
        self.cluster.run_cli(&["import", "csv", path.to_str().unwrap()]).unwrap();
    }

    fn track(&self, user_id: &str, event: &str, delay_ms: u64, properties: Value) {
        let timestamp = self.ordered_ms + delay_ms;
        let call = json!({ "userId": user_id, "event": event, "timestamp": timestamp, "properties": properties });
        must(self.cluster.client(0).post("/v1/track", &call));
    }

    #[track_caller]
    fn assert_revenue(&self, expected: f64) {
        println!("expecting a revenue of {expected}");
        let read = || must(self.cluster.client(0).get("/v1/results"))["total"]["shop_revenue"].as_f64();
        poll_until(read, |revenue| *revenue == Some(expected));
    }
}

#[test]
fn an_order_counts_as_paid_whichever_way_its_lines_and_refunds_arrive() {
    let shop = Shop::start();
    let ordered_ms = shop.ordered_ms;
    let client = shop.cluster.client(0);

    let order = |item: &str| json!({ "order_id": "A", "user_id": "ada", "lines": [{ "item_id": item, "paid": 40 }] });
    assert_eq!(["s", "s", "m"].map(|item| shop.send(order(item))), ["added", "unchanged", "changed"]);
    let invalid = json!({ "order_id": "A", "user_id": "ada", "lines": [{ "item_id": "l" }, { "item_id": "" }] });
    assert_eq!(shop.send(invalid), "rejected");
    let purchase = json!({
        "user_id": "ada", "item_id": "m", "type": "purchase", "value": 40, "timestamp": ordered_ms + 900,
        "context": { "order_id": "A" },
    });
    client.ingest(&[purchase]).unwrap();
    for refund_id in ["r1", "r2", "r2"] {
        let refunds = json!([{ "refund_id": refund_id, "item_id": "m", "amount": 5 }]);
        shop.send(json!({ "order_id": "A", "user_id": "ada", "partial": true, "refunds": refunds }));
    }
    let refunds = json!([{ "refund_id": "r1", "item_id": "m" }]);
    shop.send(json!({ "order_id": "never sent", "user_id": "ada", "refunds": refunds }));
    let stored = must(client.get("/v1/users/ada/orders/A"));
    assert_eq!(stored["lines"].as_array().map(Vec::len), Some(1), "{stored}");
    assert_eq!((&stored["lines"][0]["item_id"], stored["refunds"].as_array().map(Vec::len)), (&json!("m"), Some(2)));
    assert_eq!(client.get("/v1/users/ben/orders/A").unwrap().0, 404);
    shop.assert_revenue(30.0);

    // Two tables number the lines of one order differently, and its refund comes days later under a visitor.
    shop.import("shop.csv", "order_id,line_id,user_id,item_id,price", &["B,1,ben,s,100"]);
    shop.import("books.csv", "order_id,line_id,user_id,item_id,quantity,price", &["B,77,ben,s,1,100"]);
    shop.assert_revenue(130.0);
    let refund = json!({
        "user_id": "publishable:v", "item_id": "s", "type": "refund", "value": 20, "context": { "order_id": "B" },
    });
    client.ingest(&[refund]).unwrap();
    shop.assert_revenue(110.0);

    // A line that the shop has deleted does not count by another source's copy.
    shop.import("shop.csv", "order_id,line_id,user_id,item_id,price", &["C,2,cleo,s,7", "C,3,cleo,m,1"]);
    let lines = json!([{ "line_id": "2", "item_id": "s", "paid": 7, "status": "removed" }]);
    shop.send(json!({ "order_id": "C", "user_id": "cleo", "partial": true, "lines": lines }));
    shop.assert_revenue(111.0);

    let products = |sku: &str| json!([{ "sku": sku, "price": 50, "quantity": 2 }]);
    let tracked =
        |sku: &str, discount: u32| json!({ "order_id": "D", "discount": discount, "products": products(sku) });
    shop.track("dan", "Order Updated", 0, json!({ "order_id": "abandoned", "products": products("s") }));
    shop.track("dan", "Order Completed", 0, tracked("s", 20));
    shop.assert_revenue(191.0);
    shop.track("dan", "Order Updated", 1_000, tracked("m", 40));
    shop.assert_revenue(171.0);
    shop.track("dan", "Order Cancelled", 2_000, json!({ "order_id": "D" }));
    shop.assert_revenue(111.0);
    shop.track("dan", "Order Completed", 3_000, tracked("m", 40));
    shop.assert_revenue(171.0);
    shop.track("dan", "Order Refunded", 4_000, json!({ "order_id": "D", "total": 60 }));
    shop.assert_revenue(111.0);

    // A wrong file gives an order to another customer, in pence.
    shop.import("shop.csv", "order_id,line_id,user_id,item_id,price", &["C,3,eve,m,100"]);
    shop.assert_revenue(210.0);
    let number = must(client.get("/v1/imports"))["imports"].as_array().unwrap().len();
    shop.cluster.run_cli(&["imports", "undo", &number.to_string()]).unwrap();
    shop.assert_revenue(111.0);
    assert_eq!(["cleo", "eve"].map(|user| client.get(&format!("/v1/users/{user}/orders/C")).unwrap().0), [200, 404]);
}

#[test]
fn a_guests_order_reaches_no_session_with_its_number_and_no_customer_of_its_browser() {
    let shop = Shop::start();
    let client = shop.cluster.client(0);
    let bought = |user: &str| {
        let list = must(client.get(&format!("/v1/users/{user}/buy-again?deadline_ms=10000")));
        Vec::from_iter(list["items"].as_array().unwrap().iter().map(|item| item["id"].as_str().unwrap().to_owned()))
    };
    let exported = |user: &str| {
        let export = must(client.get(&format!("/v1/users/{user}/export")));
        Vec::from_iter(export["events"].as_array().unwrap().iter().map(|event| event["item_id"].clone()))
    };
    let view = |session: &str| client.ingest(&[json!({ "session_id": session, "item_id": "cap", "type": "view" })]);
    let log_in =
        |user: &str, from: &str| must(client.post(&format!("/v1/users/{user}/merge"), &json!({ "from": from })));
    let header = "order_id,customer_id,visitor_id,item_id,quantity,price";

    // One session has the number of a stored order, and another one that of a later order.
    shop.import("shop.csv", header, &["1001,,,tent,1,10", "1003,zoe,,mug,1,1"]);
    assert_eq!(bought("zoe"), ["mug"]);
    assert_eq!(bought("session:1001"), [""; 0]);
    assert_eq!(exported("session:1001"), ["tent"]);
    client.ingest(&[json!({ "session_id": "1001", "item_id": "mug", "type": "purchase" })]).unwrap();
    assert_eq!(bought("session:1001"), ["mug"]);
    assert_eq!(exported("session:1001"), ["mug"]);
    view("1002").unwrap();
    log_in("ada", "session:1001");
    log_in("ben", "session:1002");
    let walk_in = json!({
        "user_id": "undefined", "item_id": "tent", "type": "purchase", "value": 20, "timestamp": shop.ordered_ms,
        "context": { "order_id": "1002" },
    });
    client.ingest(&[walk_in.clone(), walk_in]).unwrap();
    for price in [20, 30] {
        shop.import("shop.csv", header, &[&format!("1001,,,tent,1,{price}"), &format!("1002,,,tent,1,{price}")]);
    }
    assert_eq!(["ada", "ben"].map(|user| shop.items_of(user)), [["mug"], ["cap"]]);
    shop.assert_revenue(61.0);

    // A guest orders before the customer of one browser, and after that of another.
    let clicks = ["v", "w"].map(|id| json!({ "user_id": format!("publishable:{id}"), "item_id": "cap" }));
    client.ingest(&clicks).unwrap();
    shop.import("shop.csv", header, &["G1,,v,tent,1,100", "C1,cleo,v,mug,1,1", "C2,dan,w,mug,1,1"]);
    for price in [200, 300] {
        shop.import("shop.csv", header, &[&format!("G2,,w,tent,1,{price}"), "G3,,w,tent,1,1000"]);
    }
    // An order that loses its customer stays with them.
    shop.import("shop.csv", header, &["C2,,w,mug,1,2"]);
    assert_eq!(shop.items_of("cleo"), ["mug"]);
    assert_eq!(shop.items_of("dan"), ["cap", "mug"]);
    shop.assert_revenue(1_464.0);

    must(client.delete("/v1/users/dan"));
    shop.import("shop.csv", header, &["G2,,w,tent,1,400", "G1,cleo,v,tent,1,100"]);
    assert_eq!(shop.items_of("cleo"), ["cap", "mug", "tent"]);
    shop.assert_revenue(1_564.0);
}

#[test]
fn a_guests_order_reaches_no_customer_who_orders_in_its_browser_at_the_same_moment() {
    const BROWSER_COUNT: usize = 60;
    let shop = Shop::start();
    for number in 0..BROWSER_COUNT {
        let visitor = format!("v{number}");
        shop.cluster
            .client(0)
            .ingest(&[json!({ "user_id": format!("publishable:{visitor}"), "item_id": "cap" })])
            .unwrap();
        let barrier = Barrier::new(2);
        std::thread::scope(|scope| {
            for (user, item) in [("", "tent"), ("ada", "mug")] {
                let order = json!({
                    "order_id": format!("{item}{number}"), "user_id": user, "visitor_id": visitor,
                    "timestamp": shop.ordered_ms, "lines": [{ "item_id": item, "paid": 1 }],
                });
                let (client, barrier) = (shop.cluster.client(0), &barrier);
                scope.spawn(move || {
                    barrier.wait();
                    // The guest comes ever later, and so meets each step of the merge.
                    std::thread::sleep(Duration::from_micros(if user.is_empty() { 250 * number as u64 } else { 0 }));
                    let send = || client.post("/v1/orders", &json!({ "orders": [order] })).unwrap().0;
                    poll_until(send, |status| *status == 200);
                });
            }
        });
    }
    assert!(!shop.items_of("ada").contains(&"tent".to_owned()));
    shop.assert_revenue(2.0 * BROWSER_COUNT as f64);
}

#[test]
fn the_parts_and_refunds_of_an_order_add_up_and_a_repeated_one_counts_once() {
    let shop = Shop::start();
    let order = |items: &[&str]| {
        let products = Vec::from_iter(items.iter().map(|sku| json!({ "sku": sku, "price": 10 })));
        json!({ "order_id": "A", "products": products })
    };
    shop.track("ada", "Order Completed", 0, order(&["mug", "tea"]));
    shop.track("ada", "Order Completed", 1_000, order(&["mug", "cap"]));
    shop.track("ada", "Order Completed", 0, order(&["mug", "tea"]));
    shop.track("ada", "Order Completed", 2_000, order(&["cap", "mug"]));
    assert_eq!(shop.items_of("ada"), ["cap", "mug", "mug", "tea"]);
    shop.assert_revenue(40.0);

    shop.track("ada", "Order Cancelled", 3_000, order(&["cap"]));
    shop.assert_revenue(30.0);
    shop.track("ada", "Order Updated", 4_000, order(&["mug", "tea", "pot"]));
    shop.track("ada", "Order Completed", 1_000, order(&["mug", "cap"]));
    shop.track("ada", "Order Completed", 4_500, order(&["mug", "tea", "pot"]));
    assert_eq!(shop.items_of("ada"), ["mug", "pot", "tea"]);
    shop.import("shop.csv", "order_id,user_id,item_id,quantity,price", &["A,ada,mug,1,10", "A,ada,tea,1,9"]);
    shop.assert_revenue(19.0);

    // The API and the collector share one refund, and each has one more.
    let refund = |id: &str| json!({ "refund_id": id, "item_id": "mug", "amount": 2 });
    shop.send(json!({ "order_id": "A", "user_id": "ada", "partial": true, "refunds": [refund("r1"), refund("r2")] }));
    for (delay_ms, id) in [(5_000, "r2"), (6_000, "r3"), (7_000, "r3")] {
        let products = json!([{ "sku": "mug", "price": 2 }]);
        shop.track(
            "ada",
            "Order Refunded",
            delay_ms,
            json!({ "order_id": "A", "refund_id": id, "products": products }),
        );
    }
    shop.assert_revenue(13.0);
}

#[test]
fn an_order_that_is_written_under_several_owners_at_once_ends_whole_with_one_of_them() {
    const ORDER_COUNT: usize = 20;
    let shop = Shop::start();
    let lines = json!([{ "item_id": "mug", "paid": 10 }]);
    let order = |number: &str, user: &str| {
        json!({
            "order_id": number, "user_id": user, "timestamp": shop.ordered_ms, "lines": lines,
        })
    };
    let report = |number: &str, user: &str, event_type: &str, value: u32| {
        json!({
            "user_id": user, "item_id": "mug", "type": event_type, "value": value, "timestamp": shop.ordered_ms,
            "event_id": format!("{event_type}-{number}"), "context": { "order_id": number },
        })
    };
    let send_at_once = |requests: &[(&str, Value)]| {
        let barrier = Barrier::new(requests.len());
        std::thread::scope(|scope| {
            for (kind, entry) in requests {
                let (client, barrier) = (shop.cluster.client(0), &barrier);
                scope.spawn(move || {
                    barrier.wait();
                    must(client.post(&format!("/v1/{kind}"), &json!({ *kind: [entry] })));
                });
            }
        });
    };
    for number in 0..ORDER_COUNT {
        let [first, second] = ["A", "B"].map(|series| format!("{series}{number}"));
        let visitor_report = report(&first, "publishable:v", "purchase", 10);
        send_at_once(&[("orders", order(&first, "")), ("events", visitor_report), ("orders", order(&first, "ada"))]);

        // Only the backend knows of the refund, so no reading brings it back.
        send_at_once(&[("orders", order(&second, "ben")), ("orders", order(&second, "cleo"))]);
        let has_order =
            |user| shop.cluster.client(0).get(&format!("/v1/users/{user}/orders/{second}")).unwrap().0 == 200;
        let owners = Vec::from_iter(["ben", "cleo"].into_iter().filter(|user| has_order(*user)));
        assert_eq!(owners.len(), 1, "{second}");
        send_at_once(&[("events", report(&second, owners[0], "refund", 1))]);
        send_at_once(&["ben", "cleo", "dan"].map(|user| ("orders", order(&second, user))));
    }
    assert_eq!(shop.items_of("publishable:v"), [""; 0]);
    assert_eq!(shop.items_of("ada").len(), 2 * ORDER_COUNT);
    shop.assert_revenue(19.0 * ORDER_COUNT as f64);
}
