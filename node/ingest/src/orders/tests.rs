//! Tests the order exports of several shop systems. Their column names are real, and their rows are invented.

use super::*;
use crate::csv::CsvDialect;
use crate::detection::TableSample;
use crate::events::EventDefaults;
use crate::object_mapper::ObjectMapper;
use crate::row::RejectReason;
use crate::test_support::{event_defaults, owned_pairs, read_rows, temp_input};
use crate::upload::{UploadRows, inspect_upload};
use crate::warnings::ImportWarnings;
use docent_api::uploads::{OrderSummary, UploadFormat, UploadOptions, UploadedFile};
use docent_types::item::{Item, ItemState};
use docent_types::order::{Extent, Order, OrderTime};
use docent_types::schema::Schema;
use docent_types::schema::orders::{AmountMeaning, OrderSettings, StatusMeaning};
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

#[derive(Default)]
struct Shop {
    items: Vec<Item>,
    settings: OrderSettings,
    orders: Vec<Order>,
    check: OrderCheck,
    warnings: ImportWarnings,
}

impl Shop {
    fn with_catalog() -> Shop {
        let mut shop = Shop::default();
        for (id, title, sku) in [
            ("coat", "Wool coat", "WC"),
            ("cap", "Cap", "CAP-1"),
            ("s1", "Sock", "S1"),
            ("s2", "Sock", "S2"),
            ("007", "Soap", ""),
        ] {
            let attributes = [("sku".to_owned(), sku.to_owned())].into();
            shop.add_item(v1::Item { item_id: id.into(), title: title.into(), attributes, ..v1::Item::default() });
        }
        shop
    }

    fn add_item(&mut self, item: v1::Item) {
        self.items.push(ItemState::try_from(item).unwrap().item);
    }

    fn store(&mut self, rows: Vec<OrderRow>, mut assembler: OrderAssembler) {
        let mut matcher = CatalogMatcher::default();
        rows.iter().for_each(|row| matcher.add_row(row).unwrap());
        self.items.iter().for_each(|item| matcher.add_item(item));
        for row in assembler.assemble(rows, &matcher) {
            let read = row.record.unwrap();
            self.check.add(&read);
            self.orders.push(read.order);
        }
        for update in matcher.title_updates(&self.warnings) {
            self.add_item(update.record.unwrap().record);
        }
    }

    fn import(mut self, text: &str) -> Shop {
        let (_dir, input) = temp_input(text);
        let format = if text.starts_with('{') { UploadFormat::Jsonl } else { UploadFormat::Csv };
        let dialect = CsvDialect::default();
        let defaults = EventDefaults { timestamp_ms: None, ..event_defaults() };
        let plan = TableSample::read(&input, &dialect, format).unwrap().plan_events(&defaults);
        assert!(plan.has_orders(), "{text}");
        let mut source = OrderRowSource::open(input, &dialect, format, &plan, defaults, &self.settings).unwrap();
        let rows = read_rows(&mut source).into_iter().flat_map(|row| row.record).collect();
        self.warnings = crate::row::ImportSource::warnings(&source);
        self.store(rows, source.into_assembler());
        self
    }

    /// Sends one line more whenever a chunk has no whole order.
    fn upload_in_shortest_chunks(mut self, text: &str) -> Shop {
        let file = UploadedFile { name: "file".to_owned(), size_bytes: text.len() as u64, modified_ms: 1 };
        let (schema, now_ms) = (Schema::default(), event_defaults().now_ms);
        let inspected =
            inspect_upload(file, UploadOptions::default(), text.to_owned().into(), &schema, Default::default(), now_ms);
        let mut reader = inspected.unwrap().reader.unwrap();
        for (end, _) in text.match_indices('\n').skip(1) {
            let data = &text.as_bytes()[reader.next_chunk().unwrap().start as usize..=end];
            let UploadRows::Orders(chunk) = reader.read_chunk(data, &schema, now_ms, &self.warnings).unwrap() else {
                panic!()
            };
            self.store(chunk.rows, chunk.assembler);
        }
        assert_eq!(reader.next_chunk(), None);
        self
    }

    fn titles(&self) -> Vec<String> {
        self.items.iter().map(|item| format!("{}={}", item.item_id, item.title.as_ref().unwrap())).collect()
    }

    fn summary(&self) -> OrderSummary {
        self.check.summarize(true, false)
    }

    /// Returns the revenue, or the subjects of the questions.
    fn revenue(&self) -> Result<f64, String> {
        let OrderSummary { sums, questions, .. } = self.summary();
        let subjects = Vec::from_iter(questions.into_iter().map(|question| question.subject));
        if subjects.is_empty() { Ok(sums.iter().map(|sum| sum.revenue).sum()) } else { Err(subjects.join(",")) }
    }
}

fn describe(orders: &[Order]) -> String {
    let events = orders.iter().flat_map(|order| order.to_events().unwrap()).map(|event| {
        let event_type = if event.is_line_removal() { "removal" } else { &event.event_type };
        format!("{} {event_type} {} {}", event.user_id.as_str(), event.item_id, event.value.unwrap_or_default())
    });
    Vec::from_iter(events).join(", ").replace("@example.com", "")
}

fn import(text: &str) -> Shop {
    Shop::default().import(text)
}

/// Makes a file of four orders, each with these rows after its number.
fn four_orders(header: &str, rows: &[&str]) -> String {
    let lines = (1..=4).flat_map(|order| rows.iter().map(move |row| format!("{order},{row}\n")));
    format!("{header}\n{}", String::from_iter(lines))
}

#[test]
fn invoices_keep_guests_and_repeats_and_give_titles_but_no_remarks() {
    let shop = import(INVOICES);
    assert_eq!(
        describe(&shop.orders),
        "session:1 return A 0, 17 purchase A 15.3, 17 purchase A 15.3, session:3 purchase B 4, 17 return A 2.55, \
         session:5 purchase C 0"
    );
    assert_ne!(shop.orders[1].lines[0].event_id, shop.orders[1].lines[1].event_id);
    assert_eq!(shop.titles(), ["A=RED MUG", "B=RED MUG"]);
    assert!(!shop.items.iter().any(is_described_by_catalog));
}

#[test]
fn orders_find_items_by_sku_or_title_and_keep_their_ids_whatever_the_catalog() {
    let shop = Shop::with_catalog().import(SHOPIFY);
    assert_eq!(
        describe(&shop.orders),
        "kim purchase coat 50, kim purchase cap 20, session:#2 purchase Gift wrap 2, session:#2 purchase Sock 10, \
         kim cancel coat 50, kim cancel cap 10, session:#4 removal Cap 10"
    );
    assert_eq!(shop.titles()[5..], ["Gift wrap=Gift wrap", "Sock=Sock"]);
    let warnings = Vec::from_iter(shop.warnings.counts().into_keys()).join("\n");
    assert!(warnings.contains("\"Gift wrap\" matches nothing") && warnings.contains("\"Sock\" matches several"));
    assert_eq!(shop.orders[0].lines[0].event_id, import(SHOPIFY).orders[0].lines[0].event_id);
}

#[test]
fn an_upload_has_the_orders_of_the_command_although_chunks_divide_them() {
    for text in [INVOICES, SHOPIFY] {
        let [imported, uploaded] =
            [Shop::with_catalog().import(text), Shop::with_catalog().upload_in_shortest_chunks(text)];
        assert_eq!((uploaded.orders, uploaded.items), (imported.orders, imported.items));
    }
}

#[test]
fn the_exports_of_other_systems_need_no_options() {
    let woocommerce = "Order Number,Order Status,Order Date,Email (Billing),SKU,Item #,Item Name,Quantity,Item Cost\n\
                       8,Completed,2024-05-20,kim,M1,1,Mug,2,5\n9,wc-refunded,2024-05-21,kim,M1,1,Mug,1,5";
    let magento = "item_id,order_id,customer_id,created_at,product_id,sku,name,qty_ordered,qty_refunded,price\n\
                   1,8,NULL,2024-05-20,44,M1,Mug,2.0000,1.0000,5\n2,9,3,2024-05-21,44,M1,Mug,1.0000,1.0000,5";
    let superstore = "Order ID,Order Date,Customer ID,Product ID,Sales,Quantity,Discount\nCA-1,5/20/2024,K-1,F-1,\"$1,200.50\",2,0.2";
    let square = "Date,Time,Item,Qty,Gross Sales,Discounts,Net Sales,Transaction ID,Event Type,Customer ID\n\
                  2024-05-20,09:15:02,Latte,2.0,$9.00,-$1.00,$8.00,t1,Payment,ada\n\
                  2024-05-21,09:15:02,Latte,-1.0,-$4.50,$0.50,-$4.00,t2,Refund,ada";
    for (text, events) in [
        (woocommerce, "kim purchase M1 10, kim return M1 5"),
        (magento, "session:8 purchase 44 10, session:8 return 44 5, 3 return 44 5"),
        (superstore, "K-1 purchase F-1 1200.5"),
        (square, "ada purchase Latte 8, ada return Latte 4"),
        ("order_id,order_item_id,product_id,shipping_limit_date,price\no,1,p,2024-05-20,5", "session:o purchase p 5"),
        (
            "amazon-order-id\tpurchase-date\tsku\tquantity\titem-price\n1\t2024-05-20\tp\t3\t30",
            "session:1 purchase p 30",
        ),
        (
            "Bestellnummer;Datum;Kundennummer;Name;Artikelnummer;Menge;Preis\n1;20.05.2024;3;Kim;M1;2;4,50",
            "3 purchase M1 9",
        ),
        ("receipt_ref,loyalty_card,plu,sold_at,txnType\n1,kim,7,2024-05-20,Cancelled", "kim cancel 007 0"),
        (r#"{"order_id":1,"date":"2024-05-20","customer_id":3.0,"sku":"M1","qty":-1}"#, "3 return M1 0"),
    ] {
        let shop = Shop::with_catalog().import(text);
        assert_eq!((describe(&shop.orders), shop.summary().questions), (events.to_owned(), vec![]));
        assert_eq!(shop.orders[0].time.timestamp_ms() / docent_types::DAY_MS, 19_863, "{text}");
    }
}

#[test]
fn revenue_is_what_was_paid_for_the_goods_however_a_shop_writes_its_discounts() {
    for (columns, rows) in [
        // Shopify's discount of the order includes that of the line.
        ("Lineitem price,Lineitem discount,Subtotal,Shipping,Total,Discount Amount", ["80,10,70,5,75,30", "10,0,,,,"]),
        // WooCommerce's lines are reduced already, and its subtotal is not.
        (
            "Item Cost,Cart Discount Amount,Order Subtotal Amount,Order Shipping Amount,Order Total Amount",
            ["56,30,100,5,75", "7,30,100,5,75"],
        ),
        ("price,row_total,discount_amount,tax_amount", ["80,80,24,9", "10,20,6,1"]),
        ("Price,Item Total,Discount Amount,Order Shipping", ["80,80,30,5", "10,20,0,0"]),
        ("price,discount", ["80,30", "10,30"]),
        ("price,discount %", ["80,30", "10,30"]),
        ("price,line_total", ["80,56", "10,14"]),
        ("price,refund_amount", ["80,30", "10,"]),
        ("order_total,shipping", ["75,5", "75,5"]),
    ] {
        let rows = [format!("tent,1,{}", rows[0]), format!("pegs,2,{}", rows[1])];
        let text = four_orders(&format!("order_id,sku,quantity,{columns}"), &[&rows[0], &rows[1]]);
        assert_eq!(import(&text).revenue(), Ok(280.0), "{columns}");
    }
    let amazon = "amazon-order-id,sku,quantity,item-price,item-tax,item-promotion-discount\n1,tent,2,100,7,30";
    let with_shipping = "order_id,sku,qty,price,discount,shipping,amount_paid\n1,tent,1,100,30,5,75";
    assert_eq!([import(amazon).revenue(), import(with_shipping).revenue()], [Ok(70.0), Ok(70.0)]);
    assert_eq!(import("order_id,sku,qty,price\n1,tent,1,80\n1,VOUCHER,1,-10\n").orders[0].lines[0].paid, Some(70.0));
}

#[test]
fn a_column_that_contradicts_the_lines_is_asked_about_whatever_its_name() {
    for (column, cells, meaning) in [
        ("Subtotal", ["70", "70"], AmountMeaning::OrderPaid),
        ("grand_total", ["70", ""], AmountMeaning::OrderTotal),
        ("Betaald", ["70", "70"], AmountMeaning::OrderPaid),
        ("Korting", ["30", ""], AmountMeaning::OrderDiscount),
    ] {
        let rows = [format!("tent,1,80,{}", cells[0]), format!("pegs,2,10,{}", cells[1])];
        let text = four_orders(&format!("order_id,sku,quantity,price,{column}"), &[&rows[0], &rows[1]]);
        let questions = import(&text).summary().questions;
        assert_eq!((questions[0].subject.as_str(), &questions[0].choices[0]), (column, &meaning.to_string()));
        for (answer, revenue) in [(meaning, 280.0), (AmountMeaning::Ignore, 400.0)] {
            let settings = OrderSettings { amounts: [(column.to_uppercase(), answer)].into(), ..Default::default() };
            assert_eq!(Shop { settings, ..Shop::default() }.import(&text).revenue(), Ok(revenue), "{column}");
        }
    }
}

#[test]
fn a_total_belongs_to_the_order_only_if_its_values_show_that() {
    for (rows, expected) in [
        ("1,a,1,30\n2,a,1,40\n3,b,1,50\n1,b,1,30\n2,c,1,40\n3,c,1,50", Ok(120.0)),
        ("1,a,1,10\n1,b,1,20\n2,a,1,10\n2,c,1,10", Ok(50.0)),
        ("1,a,1,10\n1,b,1,10\n2,a,1,10\n3,b,1,10", Ok(40.0)),
        ("1,a,1,30\n1,b,1,30", Err("total".to_owned())),
    ] {
        assert_eq!(import(&format!("order_id,sku,qty,total\n{rows}")).revenue(), expected, "{rows}");
    }
    assert_eq!(import("order_id,sku,qty,price\n1,a,3,30\n2,a,1,10").revenue(), Err("price".to_owned()));
}

#[test]
fn an_unknown_status_is_asked_about_unless_it_is_answered_or_was_stored_as_a_sale() {
    let text = "order_id,sku,price,status,payment_status\n1,a,5,Completed,\n2,a,7,On hold,\n3,a,9,Shipped,failed";
    let mut shop = import(text);
    assert_eq!(shop.revenue(), Err("On hold".to_owned()));
    let settings =
        OrderSettings { statuses: [("on-hold".to_owned(), StatusMeaning::Unpaid)].into(), ..Default::default() };
    assert_eq!(Shop { settings, ..Shop::default() }.import(text).revenue(), Ok(5.0));

    let sums = shop.summary().sums;
    let read = ReadOrder { order: shop.orders[1].clone(), visitor: String::new(), sums, question: None };
    let stored = v1::OrderResult { outcome: "unchanged".to_owned(), ..v1::OrderResult::default() };
    shop.check.add_stored_state(&read, &stored);
    assert!(shop.revenue().is_err());
    shop.check.add_stored_state(&read, &v1::OrderResult { was_legacy_sale: true, ..stored });
    assert_eq!(shop.revenue(), Ok(12.0));
}

#[test]
fn scattered_rows_make_whole_orders_but_overlapping_exports_count_once() {
    let scattered = import("order_id,sku,price\n1,a,5\n2,a,5\n1,b,5\n2,a,5");
    assert_eq!((scattered.orders.len(), scattered.revenue()), (2, Ok(20.0)));
    assert_eq!(import("order_id,sku,price\n1,a,5\n1,b,5\n2,a,5\n1,a,5\n1,b,5").revenue(), Ok(15.0));
    let damaged = import("order_id,sku,qty\n1,a,1\n1,b,many\n2,a,1");
    assert_eq!([damaged.orders[0].extent, damaged.orders[1].extent], [Extent::Partial, Extent::WholeWithImport]);
    assert_eq!(import("store,order_id,sku\nLeeds,1,a\nYork,1,a").orders.len(), 2);
}

#[test]
fn a_time_is_as_exact_as_its_source() {
    let shop = import("order_id,sku,date\n1,a,1970-01-02\n2,a,1970-01-02 00:00:01\n3,a,1970-01-02T01:00:00+01:00");
    let local = OrderTime::Local { wall_ms: 86_401_000, offset_minutes: 0 };
    assert!(shop.orders.iter().map(|order| order.time).eq([
        OrderTime::Date(86_400_000),
        local,
        OrderTime::Exact(86_400_000)
    ]));
    assert_eq!(shop.check.summarize(true, true).questions.len(), 1);
}

#[test]
fn gifts_and_the_parts_of_a_kit_are_not_chosen() {
    let shop = import("order_id,line_id,parent_line_id,sku,price\n1,1,,kit,9\n1,2,1,part,9\n1,3,,gift,0\n2,4,,free,0");
    let marks = shop.orders.iter().flat_map(|order| &order.lines).map(|line| line.is_unchosen);
    assert_eq!((Vec::from_iter(marks), shop.revenue()), (vec![false, true, true, false], Ok(9.0)));
}

#[test]
fn a_cancellation_is_told_from_a_return_by_the_status_or_by_the_name_of_its_column() {
    for (column, cells, expected) in [
        ("cancelled_at", "1,voided,", "cancel"),
        ("cancelled_at", "1,Cancelled by customer,", "cancel"),
        ("cancelled_at", "1,refunded,", "return"),
        ("cancelled_at", "1,refunded,2024-05-22", "cancel"),
        ("cancelled_at", "-1,Storno,", "cancel"),
        ("cancelled_at", "-1,paid,", "return"),
        ("is_void", "1,paid,yes", "cancel"),
        ("returned", "1,paid,yes", "return"),
        ("refunded_at", "1,paid,2024-05-22", "return"),
        ("header_status", "1,paid,cancelled", "cancel"),
        ("header_returned", "1,paid,2024-05-22", "return"),
    ] {
        let file = format!("order_id,user_id,date,sku,price,qty,status,{column}\n1,kim,2024-05-20,A,5,{cells}");
        assert_eq!(describe(&import(&file).orders), format!("kim {expected} A 5"), "{file}");
    }
}

#[test]
fn an_order_belongs_to_its_customer_in_one_spelling_or_else_to_its_visitor() {
    let shop = import(
        "order_id,email,visitor_id,sku\n1,,v1,A\n1,,,B\n2,,<a b>,A\n3,Kim@x.org,v2,A\n4,kim@x.org,,A\n5,Al@x.org,,A",
    );
    let owners = Vec::from_iter(shop.orders.iter().map(|order| order.owner.as_str()));
    assert_eq!(owners, ["publishable:v1", "session:2", "kim@x.org", "kim@x.org", "Al@x.org"]);
    assert_eq!(import("id,order_number,sku,quantity\n7,1,mug,1\n7,1,cap,1\n").orders[0].lines.len(), 2);
}

fn read_message(record: &serde_json::Value, map: &[(&str, &str)]) -> Result<Order, RejectReason> {
    let mut reader = OrderMessageReader::new(ObjectMapper { map: owned_pairs(map), ..ObjectMapper::default() });
    let orders = reader.read(record.as_object().unwrap(), 1, &event_defaults(), &OrderSettings::default());
    Ok(orders.unwrap().unwrap().remove(0)?.order)
}

#[test]
fn change_records_continue_an_export_alike_in_a_file_and_in_a_stream() {
    let export = import("id,order_id,customer_id,sku,quantity,price,state,date\n7,1,kim,mug,2,5,paid,2026-05-11\n");
    let row = |customer: &str, sku: &str, state: &str| {
        json!({"id": 7, "order_id": 1, "customer_id": customer, "sku": sku, "quantity": 3, "price": "5",
            "state": state, "date": "2026-05-11"})
    };
    for (op, after, expected) in [
        ("u", row("kim", "cap", "paid"), "kim purchase cap 15"),
        ("u", row("kim", "mug", "Cancelled"), "kim cancel mug 15"),
        ("u", row("ann", "mug", "paid"), "ann purchase mug 15"),
        ("d", json!(null), "kim removal mug 15"),
    ] {
        let record = json!({"op": op, "before": row("kim", "mug", "paid"), "after": after, "ts_ms": 9});
        let orders = import(&record.to_string()).orders;
        assert_eq!(describe(&orders), expected);
        assert_eq!((orders[0].extent, orders[0].changed_ms), (Extent::Partial, Some(9)));
        assert_eq!(orders[0].lines[0].event_id, export.orders[0].lines[0].event_id);
        for map in [&[("order_id", "after.order_id")][..], &[]] {
            assert_eq!(read_message(&record, map).unwrap(), orders[0], "{record}");
        }
    }
    let only_key =
        json!({"op": "d", "before": {"id": 7, "order_id": 0, "customer_id": null, "product_id": 0, "quantity": 0}});
    assert!(read_message(&only_key, &[]).unwrap_err().message.contains("REPLICA IDENTITY FULL"));
}
