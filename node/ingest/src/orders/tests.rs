//! Tests the order exports of several shop systems. Their column names are real, and their rows are invented.

use super::*;
use crate::csv::CsvDialect;
use crate::detection::TableSample;
use crate::events::EventDefaults;
use crate::object_mapper::EventFormat;
use crate::row::{ImportSource, RejectReason};
use crate::stream::{EventStreamReader, StreamFormat, StreamMessage, StreamReader};
use crate::test_support::{event_defaults, owned_pairs, read_rows, temp_input};
use crate::time::parse_date;
use crate::upload::{UploadRows, inspect_upload};
use crate::warnings::ImportWarnings;
use docent_api::uploads::{UploadFormat, UploadOptions, UploadedFile};
use docent_proto::v1;
use docent_types::item::{Item, ItemState};
use docent_types::schema::Schema;
use serde_json::json;

const INVOICES: &str = "InvoiceNo,StockCode,Description,Quantity,InvoiceDate,UnitPrice,CustomerID
1,A,damaged,-3,2011-01-01 08:00:00,0,
2,A,RED MUG,6,2011-01-02 08:00:00,2.55,17
2,A,RED MUG,6,2011-01-02 08:00:00,2.55,17
3,B,RED MUG,1,2011-01-03 08:00:00,4,
C4,A,MUG (RED),-1,2011-01-04 08:00:00,2.55,17
5,C,check,9,2011-01-05 08:00:00,0,
";

const SHOPIFY: &str = "Name,Email,Financial Status,Total,Created at,Lineitem quantity,Lineitem name,Lineitem price,\
Lineitem sku,Cancelled at,Billing Name,Notes
#1,kim@example.com,paid,70,2026-05-11 09:55:00 -0400,1,Wool coat - L / Grey,50,WC-L,,Kim,
#1,,,,,2,Old name,10,CAP-1,,
#2,,paid,12,2026-05-12 09:55:00 -0400,1,Gift wrap,2,,,,
#2,,,,,1,Sock,10,,,,
#3,kim@example.com,paid,60,2026-05-13 09:55:00 -0400,1,wool  coat,50,,2026-05-20 10:00:00 -0400,Kim,
#3,,,,,1,Cap,10,,,,
#4,,expired,10,2026-05-14 09:55:00 -0400,1,Cap,10,,,,
";

/// What imports have stored.
#[derive(Default)]
struct FakeCluster {
    items: Vec<Item>,
    events: Vec<Event>,
    warnings: ImportWarnings,
}

impl FakeCluster {
    fn with_catalog() -> FakeCluster {
        let mut cluster = FakeCluster::default();
        for (id, title, sku) in
            [("coat", "Wool coat", "WC"), ("cap", "Cap", "CAP-1"), ("s1", "Sock", "S1"), ("s2", "Sock", "S2")]
        {
            let attributes = [("sku".to_owned(), sku.to_owned())].into();
            cluster.add_item(v1::Item { item_id: id.into(), title: title.into(), attributes, ..v1::Item::default() });
        }
        cluster
    }

    fn add_item(&mut self, item: v1::Item) {
        self.items.push(ItemState::try_from(item).unwrap().item);
    }

    fn store(&mut self, rows: Vec<OrderRow>) {
        let mut matcher = CatalogMatcher::default();
        rows.iter().for_each(|row| matcher.add_row(row).unwrap());
        self.items.iter().for_each(|item| matcher.add_item(item));
        for update in matcher.title_updates(&self.warnings) {
            self.add_item(update.record.unwrap().record);
        }
        let resolved: Vec<_> = rows.into_iter().filter_map(|row| matcher.resolve(row, &self.warnings)).collect();
        for row in resolved {
            self.store_event(row.record.unwrap());
        }
    }

    fn store_event(&mut self, event: Event) {
        self.events.retain(|stored| stored.user_id != event.user_id || stored.event_id != event.event_id);
        if !is_removal(&event) {
            self.events.push(event);
        }
    }

    fn import(mut self, text: &str) -> FakeCluster {
        let (_dir, input) = temp_input(text);
        let format = if text.starts_with('{') { UploadFormat::Jsonl } else { UploadFormat::Csv };
        let dialect = CsvDialect::default();
        let defaults = EventDefaults { timestamp_ms: None, ..event_defaults() };
        let plan = TableSample::read(&input, &dialect, format).unwrap().plan_events(&defaults);
        assert!(plan.has_orders(), "{text}");
        let mut source = OrderLineSource::open(input, &dialect, format, &plan, plan.event_defaults(defaults)).unwrap();
        self.store(read_rows(&mut source));
        self.warnings.record_all(source.warnings().counts());
        self
    }

    fn upload_line_by_line(mut self, text: &str) -> FakeCluster {
        let file = UploadedFile { name: "file".to_owned(), size_bytes: text.len() as u64, modified_ms: 1 };
        let schema = Schema::default();
        let now_ms = event_defaults().now_ms;
        let inspected = inspect_upload(file, UploadOptions::default(), text.to_owned().into(), &schema, now_ms);
        let mut reader = inspected.unwrap().reader.unwrap();
        for line in text.split_inclusive('\n').skip(1) {
            let rows = reader.read_chunk(line.as_bytes(), &schema, now_ms, &self.warnings).unwrap();
            let UploadRows::Orders(rows) = rows else { panic!("{rows:?} are no orders") };
            self.store(rows);
        }
        assert_eq!(reader.next_chunk(), None);
        self
    }

    fn event_summary(&self) -> String {
        let mut events = Vec::new();
        for Event { user_id, r#type, item_id, value, .. } in &self.events {
            events.push(format!("{user_id} {type} {item_id} {}", value.unwrap_or_default()));
        }
        events.join(", ")
    }

    fn titles(&self) -> Vec<String> {
        self.items.iter().map(|item| format!("{}={}", item.item_id, item.title.as_ref().unwrap())).collect()
    }
}

#[test]
fn invoices_keep_guests_and_repeats_and_give_titles_but_no_remarks() {
    let cluster = FakeCluster::default().import(INVOICES);
    assert_eq!(
        cluster.event_summary(),
        "session:1 return A 0, 17 purchase A 15.3, 17 purchase A 15.3, session:3 purchase B 4, 17 return A 2.55, \
         session:5 purchase C 0"
    );
    assert_ne!(cluster.events[1].event_id, cluster.events[2].event_id);
    assert_eq!(cluster.titles(), ["A=RED MUG", "B=RED MUG"]);
}

#[test]
fn orders_find_items_by_sku_or_title_and_name_what_they_do_not_find() {
    let cluster = FakeCluster::with_catalog().import(SHOPIFY);
    assert_eq!(
        cluster.event_summary().replace("@example.com", ""),
        "kim purchase coat 50, kim purchase cap 20, session:#2 purchase Gift wrap 2, session:#2 purchase Sock 10, \
         kim cancel coat 50, kim cancel cap 10"
    );
    assert_eq!(cluster.events[5].timestamp_ms, parse_date("2026-05-20 14:00").ok());
    assert_eq!(cluster.titles()[4..], ["Gift wrap=Gift wrap", "Sock=Sock"]);
    let warnings = Vec::from_iter(cluster.warnings.counts().into_keys()).join("\n");
    for expected in ["\"Gift wrap\" matches nothing", "\"Sock\" matches several", "left out"] {
        assert!(warnings.contains(expected), "{warnings}");
    }
}

#[test]
fn event_ids_do_not_depend_on_the_catalog() {
    let with_catalog = FakeCluster::with_catalog().import(SHOPIFY);
    assert_eq!(with_catalog.events[0].event_id, FakeCluster::default().import(SHOPIFY).events[0].event_id);
}

#[test]
fn an_upload_stores_the_same_as_the_command_although_chunks_divide_its_orders() {
    for text in [INVOICES, SHOPIFY] {
        for new_cluster in [FakeCluster::default, FakeCluster::with_catalog] {
            let imported = new_cluster().import(text);
            let uploaded = new_cluster().upload_line_by_line(text);
            assert_eq!(uploaded.events, imported.events);
            assert_eq!(uploaded.items, imported.items);
            assert_eq!(uploaded.warnings.counts(), imported.warnings.counts());
        }
    }
}

#[test]
fn the_exports_of_other_systems_need_no_options() {
    let woocommerce = "Order Number,Order Status,Order Date,Email (Billing),SKU,Item #,Item Name,Quantity,Item Cost\n\
                       8,Completed,2024-05-20,kim,M1,1,Mug,2,5\n9,wc-refunded,2024-05-21,kim,M1,1,Mug,1,5";
    let magento = "item_id,order_id,customer_id,created_at,product_id,sku,name,qty_ordered,qty_refunded,price\n\
                   1,8,NULL,2024-05-20,44,M1,Mug,2.0000,1.0000,5\n2,9,3,2024-05-21,44,M1,Mug,1.0000,1.0000,5";
    let olist = "order_id,order_item_id,product_id,seller_id,shipping_limit_date,price\no,1,p,s,2024-05-20,5";
    let superstore = "Order ID,Order Date,Ship Date,Customer ID,Customer Name,Product ID,Category,Product Name,Sales,\
                      Quantity\nCA-1,5/20/2024,5/22/2024,K-1,Kim,F-1,Kitchen,Mug,\"$1,200.50\",2";
    let german = "Bestellnummer;Datum;Kundennummer;Name;Artikelnummer;Menge;Preis\n1;20.05.2024;3;Kim;M1;2;4,50";
    let json = r#"{"order_id":1,"date":"2024-05-20","customer_id":3.0,"sku":"M1","qty":-1}"#;
    for (text, events, titles) in [
        (woocommerce, "kim purchase M1 10, kim return M1 5", "M1=Mug"),
        (magento, "session:8 purchase 44 5, 3 return 44 5", "44=Mug"),
        (olist, "session:o purchase p 5", ""),
        (superstore, "K-1 purchase F-1 1200.5", "F-1=Mug"),
        (german, "3 purchase M1 9", ""),
        (json, "3 return M1 0", ""),
    ] {
        let cluster = FakeCluster::default().import(text);
        assert_eq!(cluster.event_summary(), events);
        assert_eq!(cluster.titles().join(","), titles, "{text}");
        assert_eq!(cluster.events[0].timestamp_ms, parse_date("2024-05-20").ok(), "{text}");
    }
}

#[test]
fn abbreviated_names_an_unnamed_status_and_ids_without_their_zeros_need_no_mapping() {
    for header in ["Order No.,Cust. No.,Art. No.,Ordered On,Stage", "receipt_ref,loyalty_card,plu,sold_at,txnType"] {
        let mut cluster = FakeCluster::default();
        cluster.add_item(v1::Item { item_id: "007".into(), title: "Soap".into(), ..v1::Item::default() });
        let cluster = cluster.import(&format!("{header}\n1,kim,7,2026-05-11,Sale\n2,kim,7,2026-05-12,Cancelled\n"));
        assert!(cluster.events.iter().all(|event| event.user_id == "kim" && event.item_id == "007"), "{header}");
        assert_eq!(cluster.events.last().unwrap().r#type, "cancel", "{header}");
    }
}

#[test]
fn a_later_export_replaces_cancels_restores_and_removes_a_line() {
    for header in ["id,date", "event_id,date", "remark,date", "remark,updated_at"] {
        let mut cluster = FakeCluster::default();
        for (day, (state, expected)) in (10..).zip([
            ("2,paid", "kim purchase mug 19"),
            ("3,paid", "kim purchase mug 28.5"),
            ("0,cancelled", "kim cancel mug 0"),
            ("3,paid", "kim purchase mug 28.5"),
            ("0,paid", ""),
            ("1,pending", "kim purchase mug 9.5"),
            ("1,failed", ""),
        ]) {
            let day = if header.ends_with("updated_at") { day } else { 10 };
            let row = format!("7,2026-05-{day},1,kim,mug,9.5,{state}");
            cluster = cluster.import(&format!("{header},order_id,customer_id,sku,price,quantity,status\n{row}\n"));
            assert_eq!(cluster.event_summary(), expected, "{header}: {row}");
        }
    }
}

#[test]
fn an_id_that_several_products_share_is_not_that_of_a_line() {
    let cluster = FakeCluster::default().import("id,order_number,sku,quantity\n7,1,mug,1\n7,1,cap,1\n");
    assert_eq!(cluster.events.len(), 2);
}

fn read_message(text: &str, map: &[(&str, &str)]) -> Vec<Result<Event, RejectReason>> {
    let format = StreamFormat {
        map: owned_pairs(map),
        event_format: EventFormat::Auto,
        encoding: None,
        defaults: event_defaults(),
    };
    let message = StreamMessage { topic: "lines", partition: 0, offset: 0, timestamp_ms: None, value: text.as_bytes() };
    EventStreamReader::new(format).unwrap().read(&message, event_defaults().now_ms)
}

#[test]
fn change_records_continue_an_export_alike_in_a_file_and_in_a_stream() {
    let export = "id,order_id,customer_id,sku,quantity,price,state,date\n7,1,kim,mug,2,5,paid,2026-05-11\n";
    let row = |customer: &str, sku: &str, state: &str| {
        json!({"id": 7, "order_id": 1, "customer_id": customer, "sku": sku, "quantity": 3, "price": "5",
            "state": state, "date": "2026-05-11"})
    };
    for (op, after, expected) in [
        ("u", row("kim", "cap", "paid"), "kim purchase cap 15"),
        ("u", row("kim", "mug", "Cancelled"), "kim cancel mug 15"),
        ("u", row("ann", "mug", "paid"), "ann purchase mug 15"),
        ("d", json!(null), ""),
    ] {
        let record = json!({"op": op, "before": row("kim", "mug", "paid"), "after": after, "ts_ms": 9}).to_string();
        let imported = FakeCluster::default().import(export).import(&record);
        assert_eq!(imported.event_summary(), expected);
        for map in [&[("order_id", "after.order_id")][..], &[]] {
            let mut streamed = FakeCluster::default().import(export);
            for event in read_message(&record, map) {
                let event = event.unwrap();
                assert_eq!(event.context[REVISION_KEY], "9");
                streamed.store_event(event);
            }
            assert_eq!(streamed.events, imported.events, "{record}");
        }
    }
}

#[test]
fn the_deletion_of_a_line_of_which_only_the_key_was_logged_is_rejected() {
    let record = r#"{"op":"d","before":{"id":7,"order_id":0,"customer_id":null,"product_id":0,"quantity":0}}"#;
    assert!(read_message(record, &[]).remove(0).unwrap_err().message.contains("REPLICA IDENTITY FULL"));
}

#[test]
fn a_joined_order_cancels_a_line_whose_own_row_is_untouched() {
    let cluster = FakeCluster::default().import(
        "order_id,user_id,date,sku,qty,price,status,returned,updated_at,header_status,header_cancelled,\
         header_updated_at\n\
         1,kim,2024-05-20,A,1,5,paid,no,2024-05-20,cancelled,,2024-05-22\n\
         2,kim,2024-05-20,B,1,5,paid,no,2024-05-20,paid,2024-05-22,2024-05-22\n\
         3,kim,2024-05-20,C,1,5,paid,no,2024-05-22,paid,,2024-05-20",
    );
    assert_eq!(cluster.event_summary(), "kim cancel A 5, kim cancel B 5, kim purchase C 5");
    for event in &cluster.events {
        assert_eq!(event.context[REVISION_KEY], parse_date("2024-05-22").unwrap().to_string());
    }
}

#[test]
fn a_cancellation_is_told_from_a_return_by_the_status_or_by_the_name_of_its_column() {
    for (column, cells, expected) in [
        ("cancelled_at", "1,voided,", "cancel"),
        ("cancelled_at", "1,refunded,", "return"),
        ("cancelled_at", "1,refunded,2024-05-22", "cancel"),
        ("cancelled_at", "-1,Storno,", "cancel"),
        ("cancelled_at", "-1,paid,", "return"),
        ("is_void", "1,paid,yes", "cancel"),
        ("returned", "1,paid,yes", "return"),
        ("refunded_at", "1,paid,2024-05-22", "return"),
        ("header_returned", "1,paid,2024-05-22", "return"),
    ] {
        let file = format!("order_id,user_id,date,sku,price,qty,status,{column}\n1,kim,2024-05-20,A,5,{cells}");
        assert_eq!(FakeCluster::default().import(&file).event_summary(), format!("kim {expected} A 5"), "{file}");
    }
}

#[test]
fn items_that_only_orders_have_titled_do_not_count_as_the_catalog() {
    let from_orders = FakeCluster::default().import(INVOICES).items;
    assert!(!from_orders.is_empty());
    assert!(!from_orders.iter().any(is_described_by_catalog));
    assert!(FakeCluster::with_catalog().items.iter().all(is_described_by_catalog));
}

#[test]
fn a_guests_line_belongs_to_its_visitor_unless_the_cookie_is_no_id() {
    let cluster = FakeCluster::default().import(
        "order_id,email,visitor_id,sku,qty\n1,,v1,A,1\n1,,,B,1\n2,,<a b>,A,1\n3,,undefined,A,1\n4,kim,v2,A,1\n",
    );
    let users = Vec::from_iter(cluster.events.iter().map(|event| event.user_id.as_str()));
    assert_eq!(users, ["publishable:v1", "publishable:v1", "session:2", "session:3", "kim"]);
    assert_eq!(cluster.events[4].context[docent_types::legacy::reserved_keys::VISITOR_KEY], "v2");
}

#[test]
fn equal_numbers_of_two_stores_stay_apart_and_every_column_of_marks_is_read() {
    let cluster = FakeCluster::default().import(
        "store,order_id,line_id,user_id,date,sku,qty,price,cancelled_at,returned_at\n\
         Leeds,1,1,kim,2024-05-20,A,1,5,2024-05-21,\n\
         York,1,1,kim,2024-05-20,A,1,5,,2024-05-22\n\
         Hull,1,1,kim,2024-05-20,A,1,5,,\n",
    );
    assert_eq!(cluster.event_summary(), "kim cancel A 5, kim return A 5, kim purchase A 5");
}
