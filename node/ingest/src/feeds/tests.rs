//! Tests of the feed formats, on invented files that have the quirks of real ones.

use super::*;
use crate::row::{EntityUpdate, ImportSource};
use crate::test_support::{owned_pairs, read_rows, rejection, temp_input};
use std::collections::BTreeMap;

/// 2026-06-01.
const NOW_MS: i64 = 1_780_272_000_000;

/// Everything that reading a feed yields.
struct ReadFeed {
    rows: Vec<SourceRow<EntityUpdate<Item>>>,
    notes: String,
    warnings: String,
}

impl ReadFeed {
    fn update(&self, id: &str) -> &EntityUpdate<Item> {
        let mut updates = self.rows.iter().filter_map(|row| row.record.as_ref().ok());
        updates.find(|update| update.record.item_id == id).unwrap_or_else(|| panic!("no {id} in {:?}", self.rows))
    }

    fn item(&self, id: &str) -> &Item {
        &self.update(id).record
    }

    /// Returns some attributes of an item, with `-` for one that it lacks.
    fn attributes<const N: usize>(&self, id: &str, names: [&str; N]) -> [&str; N] {
        names.map(|name| self.item(id).attributes.get(name).map_or("-", String::as_str))
    }

    fn is_shown(&self, id: &str) -> bool {
        self.item(id).expires_ms.is_none()
    }
}

fn options(map: &[(&str, &str)]) -> FeedOptions {
    let mut options = FeedOptions { now_ms: NOW_MS, ..FeedOptions::default() };
    options.entity.dialect.map = owned_pairs(map);
    options
}

fn detected_format(content: &str) -> Option<&'static str> {
    let (_dir, input) = temp_input(content);
    detect(&input, &CsvDialect::default()).unwrap().map(|feed| feed.format.name.as_str())
}

fn read_with(content: impl AsRef<[u8]>, options: &FeedOptions) -> ReadFeed {
    let (_dir, input) = temp_input(content);
    let format = detect(&input, &CsvDialect::default()).unwrap().expect("the file is a feed").format;
    let mut source = open(input, format, options).unwrap();
    let rows = read_rows(&mut source);
    ReadFeed { rows, notes: source.plan_notes().join("\n"), warnings: format!("{:?}", source.warnings().counts()) }
}

fn read(content: impl AsRef<[u8]>) -> ReadFeed {
    read_with(content, &options(&[]))
}

/// Returns the error that ends the reading of an XML document, if any.
fn xml_error(content: impl AsRef<[u8]>) -> Option<String> {
    let (_dir, input) = temp_input(content);
    let mut source = open(input, FeedFormat::named(MERCHANT).unwrap(), &options(&[])).unwrap();
    std::iter::from_fn(|| source.next_row().transpose()).find_map(Result::err).map(|error| error.to_string())
}

#[test]
fn a_format_is_recognized_by_its_header_and_ordinary_tables_are_not() {
    let cases = [
        ("Handle,Title,Body (HTML),Vendor", Some("shopify")),
        ("Title,URL handle,Description,Price", Some("shopify")),
        ("\u{feff}ID,Type,SKU,Name,Published,\"Visibility in catalog\"", Some("woocommerce")),
        ("ID;Typ;Artikelnummer;Name;Veröffentlicht;Regulärer Preis", Some("woocommerce")),
        ("id\ttitle\tprice\tavailability", Some("merchant")),
        ("g:id,Title,Image Link", Some("merchant")),
        ("\u{feff} <?xml version=\"1.0\"?><rss/>", Some("merchant")),
        ("item_id,title,price,in_stock", None),
        ("handle,title,price", None),
        ("sku,qty", Some("stock")),
        ("source_code,sku,status,quantity", Some("store-stock")),
        ("item_id,qty", None),
        ("sku,name,quantity", None),
        ("order_id,store_id,sku,quantity", None),
        ("id,name,category,final price", None),
        ("id,type,name,published,price", None),
        ("id,name,genres,price,availability", None),
    ];
    for (header, format) in cases {
        assert_eq!(detected_format(header), format, "{header}");
    }
}

const SHOPIFY_ROWS: &str = r#"
shirt,Shirt,"<p>Light &amp; plain.</p>
<p>Linen</p>",North,Apparel > Tops,Shirts,"linen, summer",TRUE,Size,S,'007,shopify,0,deny,41.00,,//cdn.example/1.jpg,,12,active
shirt,,,,,,,,,M,S-M,shopify,3,deny,39.00,45.00,https://cdn.example/2.jpg,https://cdn.example/m.jpg,12,
shirt,,,,,,,,,L,,shopify,-2,deny,43.00,,,,12,
shirt,,,,,,,,,,,,,,,,https://cdn.example/3.jpg,,,
cap,Cap,,North,Uncategorized,,,false,Title,Default Title,C-1,,0,deny,19.00,,,,5,active
hat,Hat,,North,,,,true,Title,Default Title,H-1,shopify,0,continue,19.00,,,,5,archived
sock,Sock,,North,,,,true,Title,Default Title,K-1,shopify,0,deny,5.00,,,,1,Active"#;
const SHOPIFY_HEADERS: [&str; 2] = [
    "Handle,Title,Body (HTML),Vendor,Product Category,Type,Tags,Published,Option1 Name,Option1 Value,Variant SKU,\
     Variant Inventory Tracker,Variant Inventory Qty,Variant Inventory Policy,Variant Price,Variant Compare At Price,\
     Image Src,Variant Image,Cost per item,Status",
    "URL handle,Title,Description,Vendor,Product category,Type,Tags,Published on online store,Option1 name,\
     Option1 value,SKU,Inventory tracker,Inventory quantity,Continue selling when out of stock,Price,Compare-at price,\
     Product image URL,Variant image URL,Cost per item,Status",
];

#[test]
fn the_rows_of_a_shopify_product_become_one_item_under_both_headers() {
    for header in SHOPIFY_HEADERS {
        let feed = read(format!("{header}{SHOPIFY_ROWS}"));
        assert_eq!(feed.rows.len(), 4);
        let shirt = feed.item("shirt");
        assert_eq!([&shirt.title, &shirt.description], ["Shirt", "Light & plain.\nLinen"]);
        assert_eq!(shirt.categories, ["Apparel > Tops", "linen", "summer"]);
        assert_eq!(shirt.published_ms, None);
        let expected = [
            ("availability", "in_stock"),
            ("image", "https://cdn.example/1.jpg"),
            ("in_stock", "true"),
            ("price", "39.00"),
            ("product_type", "Shirts"),
            ("regular_price", "45.00"),
            ("size", "S|M|L"),
            ("status", "active"),
            ("stock", "3"),
            ("tags", "linen|summer"),
            ("vendor", "North"),
        ];
        assert_eq!(shirt.attributes, BTreeMap::from_iter(owned_pairs(&expected)));
        assert!(feed.item("cap").categories.is_empty());
        assert_eq!(feed.attributes("cap", ["in_stock", "stock", "sku", "title"]), ["true", "-", "C-1", "-"]);
        assert_eq!(feed.attributes("hat", ["availability", "in_stock"]), ["backorder", "true"]);
        assert_eq!(feed.attributes("sock", ["availability", "in_stock"]), ["out_of_stock", "false"]);
        assert!(
            feed.notes.contains("by its handle") && feed.notes.contains("not used: Cost per item"),
            "{}",
            feed.notes
        );
    }
}

#[test]
fn a_product_is_shown_only_if_it_is_both_active_and_published() {
    let feed = read(format!("{}{SHOPIFY_ROWS}", SHOPIFY_HEADERS[0]));
    assert_eq!(["shirt", "cap", "hat", "sock"].map(|id| feed.is_shown(id)), [true, false, false, true]);
    assert_eq!(feed.attributes("hat", ["status"]), ["archived"]);
    assert!(feed.update("shirt").removed_fields.contains(&"expires_at"), "a former draft must be shown again");
    assert!(!feed.item("hat").is_taken_down, "no later import could lift a take-down");
}

#[test]
fn choosing_the_sku_makes_each_shopify_variant_an_item() {
    let feed = read_with(format!("{}{SHOPIFY_ROWS}", SHOPIFY_HEADERS[0]), &options(&[("item_id", "Variant SKU")]));
    let names = ["product", "size", "price", "in_stock", "image"];
    assert_eq!(feed.attributes("007", names), ["shirt", "S", "41.00", "false", "https://cdn.example/1.jpg"]);
    assert_eq!(feed.attributes("S-M", names), ["shirt", "M", "39.00", "true", "https://cdn.example/m.jpg"]);
    assert_eq!(feed.item("S-M").title, "Shirt");
    assert!(feed.warnings.contains("has no Variant SKU, which is the item's id, and is left out\": 1"));
    assert!(feed.warnings.contains("product_attribute"), "{}", feed.warnings);
}

#[test]
fn a_file_with_few_columns_changes_nothing_else() {
    let feed = read("Handle,Variant Price\nshirt,35\nshirt,37\n");
    assert_eq!(feed.attributes("shirt", ["price", "in_stock"]), ["35", "-"]);
    assert!(feed.update("shirt").removed_fields.is_empty());
    assert_eq!(feed.update("shirt").removed_attributes, ["regular_price"]);
}

#[test]
fn stray_rows_and_unknown_statuses_are_rejected_instead_of_guessed() {
    let feed = read("Handle,Title,Variant Price,Status\na,A,1,active\nb,B,1,act\na,,2,\n,C,1,active\n");
    assert_eq!(feed.item("a").title, "A");
    assert!(rejection(&feed.rows[1]).starts_with("Status: \"act\" is none of active"));
    assert!(rejection(&feed.rows[2]).contains("must be adjacent"));
    assert_eq!(rejection(&feed.rows[3]), "Handle: the id is missing");
}

#[test]
fn content_beyond_the_limits_of_an_item_is_shortened_with_a_warning() {
    let body = format!("<tr><td>Größe</td></tr><p>{}</p>\n", "x".repeat(100)).repeat(3_000);
    let middle = "x".repeat(235);
    let path = format!("Sporting Goods > {middle} > Wheel Sets");
    let tags: Vec<String> = (0..400).map(|number| format!("tag{number}")).collect();
    let feed = read(format!("Handle,Body (HTML),Product Category,Tags\na,\"{body}\",{path},\"{}\"\n", tags.join(", ")));
    let item = feed.item("a");
    assert!(item.description.starts_with("Größe\nxxx"));
    assert_eq!(item.attributes["tags"], tags.join("|"));
    assert_eq!(item.categories[0], format!("Sporting Goods > {middle}"));
    assert_eq!(item.categories[1], format!("{middle} > Wheel Sets"));
    for warning in ["description is cut", "its start and its end", "first 64 categories"] {
        assert!(feed.warnings.contains(warning), "{}", feed.warnings);
    }
}

const WOOCOMMERCE: &str = r#"ID,Type,SKU,Name,Published,"Visibility in catalog","Short description",Description,"Date sale price ends","In stock?",Stock,"Sale price","Regular price",Categories,Tags,Images,Parent,"Attribute 1 name","Attribute 1 value(s)"
9,"variation, virtual",mug-red,"Mug - Red",1,visible,,,,backorder,parent,"7,5","9,5",,,,mug,Colour,Red
11,variable,mug,Mug,1,visible,Short,"<p>One\nTwo</p>",,1,4,,,"Kitchen > Pots\, pans, Tea &amp; coffee","gift, new","https://a.example/1.jpg, https://a.example/2.jpg",,Colour,"Red, Blue"
12,variation,,"Mug - Blue",1,visible,,,"2020-01-01 0:00:00",0,0,1,"1,299",,,https://a.example/b.jpg,id:11,Colour,Blue
13,variable,,Pan,0,visible,Short,,,1,,,,Kitchen,,,,,
14,variation,,"Pan - S",1,visible,,,,1,,,30,,,,id:13,,
15,simple,,Lid,'-1,visible,,,,1,,,3,,,,,,
16,simple,,Jar,1,hidden,,,,1,,,3,,,,,,
17,simple,,Tin,2,visible,,,,1,,,3,,,,,,
18,variation,,"Box - S",1,visible,,,,1,,,3,,,,box,,
"#;

#[test]
fn a_woocommerce_variation_takes_its_parents_content_wherever_that_is_in_the_file() {
    let feed = read(WOOCOMMERCE);
    for id in ["9", "11", "12"] {
        assert_eq!(feed.item(id).categories, ["Kitchen > Pots, pans", "Tea & coffee"]);
        assert_eq!(feed.item(id).description, "One\nTwo");
        assert_eq!(feed.attributes(id, ["product", "tags"]), ["mug", "gift|new"]);
    }
    let names = ["colour", "price", "regular_price", "availability", "stock", "image"];
    assert_eq!(feed.attributes("9", names), ["Red", "7.5", "9.5", "backorder", "-", "https://a.example/1.jpg"]);
    assert_eq!(feed.attributes("11", names), ["Red|Blue", "1.299", "-", "in_stock", "4", "https://a.example/1.jpg"]);
    assert_eq!(feed.attributes("12", names), ["Blue", "1.299", "-", "out_of_stock", "0", "https://a.example/b.jpg"]);
    assert_eq!([feed.attributes("13", ["product"]), feed.attributes("14", ["product"])], [["id:13"]; 2]);
    assert_eq!(feed.item("13").description, "Short");

    assert_eq!(feed.attributes("18", ["product"]), ["box"]);
    assert!(!feed.update("18").removed_fields.contains(&"categories"));
}

#[test]
fn only_published_and_visible_woocommerce_products_are_shown() {
    let feed = read(WOOCOMMERCE);
    let statuses = ["11", "13", "14", "15", "16", "17"].map(|id| feed.attributes(id, ["status"])[0]);
    assert_eq!(statuses, ["active", "private", "private", "draft", "hidden", "pending"]);
    assert!(feed.is_shown("11") && !feed.is_shown("14"));
}

#[test]
fn variants_use_the_schemas_product_attribute_and_the_chosen_id() {
    let options = FeedOptions { product_attribute: Some("model".to_owned()), ..options(&[("item_id", "SKU")]) };
    let feed = read_with(WOOCOMMERCE, &options);
    assert_eq!(feed.attributes("mug-red", ["model", "product"]), ["mug", "-"]);
    assert!(!feed.warnings.contains("product_attribute"), "{}", feed.warnings);
    assert!(feed.notes.contains("events must name an item by its SKU"), "{}", feed.notes);
}

#[test]
fn a_complete_woocommerce_export_is_read_in_any_language_and_version() {
    let values = BTreeMap::from([
        ("ID", "7"),
        ("Name", "Kubek"),
        ("Published", "-1"),
        ("In stock?", "0"),
        ("Regular price", "\"9,90\""),
        ("Categories", "Kuchnia"),
    ]);
    for missing_count in 0..=2 {
        let format = FeedFormat::named("woocommerce").unwrap();
        let missing = &format.added_columns[..missing_count];
        let names: Vec<&str> =
            format.column_order.iter().filter(|name| !missing.contains(name)).map(|name| &**name).collect();
        let mut header = Vec::new();
        for (index, name) in names.iter().enumerate() {
            header.push(format!("Kolumna {index}{}", if *name == "(unit)" { " (cm)" } else { "" }));
        }
        let row: Vec<&str> = names.iter().map(|name| values.get(name).copied().unwrap_or_default()).collect();
        let feed = read(format!("{}\n{}\n", header.join(","), row.join(",")));
        assert_eq!([&feed.item("7").title, &feed.item("7").categories[0]], ["Kubek", "Kuchnia"]);
        assert_eq!(feed.attributes("7", ["price", "in_stock", "status"]), ["9.90", "false", "draft"]);
    }
}

#[test]
fn a_merchant_table_has_comparable_prices_and_keeps_its_other_columns() {
    let feed = read(
        "id\ttitle\tprice\tsale price\tsale_price_effective_date\tavailability\titem_group_id\tproduct_type\tAge Group\n\
         a\tA\t1,299.00 USD\t999 USD\t2026-05-01T00:00+0100/2026-07-01T00:00+0100\tin stock\tg\tA > B, C > D\tadult\n\
         b\tB\t15 EUR\t10 EUR\t2020-05-01T00:00+0100/2020-07-01T00:00+0100\tout_of_stock\t\tFood, Drink > Tea\t\n\
         c\tC\task us\t\t\tsoon\t\t\t\n",
    );
    let names = ["price", "regular_price", "price_currency", "in_stock", "product", "age_group"];
    assert_eq!(feed.attributes("a", names), ["999", "1299.00", "USD", "true", "g", "adult"]);
    assert_eq!(feed.attributes("b", names), ["15", "-", "EUR", "false", "-", "-"]);
    assert_eq!(feed.attributes("c", names), ["-"; 6]);
    assert_eq!(feed.item("a").categories, ["A > B", "C > D"]);
    assert_eq!(feed.item("b").categories, ["Food, Drink > Tea"]);
    assert!(feed.warnings.contains("price is not an unambiguous") && feed.warnings.contains("availability is not"));
}

const RSS: &str = r#"<?xml version="1.0" encoding="UTF-8"?>
<rss version="2.0" xmlns:g="http://base.google.com/ns/1.0"><channel><title>The shop</title>
<item>
  <g:shipping><g:country>DE</g:country><g:price>4.95 EUR</g:price></g:shipping>
  <g:id>tent-2</g:id><title>Tent &amp; pegs &#x2013; 2</title>
  <description><![CDATA[<p>Dry&nbsp;inside</p>]]></description>
  <link>https://shop.example/?p=1&v=2</link><g:image_link> https://shop.example/t.jpg </g:image_link>
  <g:price>149 EUR</g:price><g:availability>preorder</g:availability><g:item_group_id>tent</g:item_group_id>
  <g:product_type>Outdoor &gt; Tents</g:product_type><g:product_type>Sale</g:product_type>
  <g:google_product_category>1022</g:google_product_category><g:gtin/>
</item>
<item><g:id>peg</g:id><g:availability>out of stock</g:availability></item>
<item><title>News</title></item>
</channel></rss>
"#;

#[test]
fn an_rss_item_is_read_from_its_own_children() {
    let feed = read(RSS);
    let tent = feed.item("tent-2");
    assert_eq!([&tent.title, &tent.description], ["Tent & pegs – 2", "Dry inside"]);
    assert_eq!(tent.categories, ["Outdoor > Tents", "Sale"]);
    assert_eq!(
        feed.attributes("tent-2", ["price", "product", "availability", "image", "link", "shipping"]),
        ["149", "tent", "preorder", "https://shop.example/t.jpg", "https://shop.example/?p=1&v=2", "-"]
    );
    assert!(feed.update("tent-2").removed_fields.contains(&"expires_at"));
    assert!(feed.update("peg").removed_fields.is_empty(), "an item without a title is a partial update");
    assert_eq!(feed.rows.iter().map(|row| row.line).collect::<Vec<_>>(), [3, 12, 13]);
    assert_eq!(rejection(&feed.rows[2]), "id: the id is missing");
}

#[test]
fn an_atom_entry_is_read_in_its_declared_encoding_and_with_any_prefix() {
    let document = b"<?xml version='1.0' encoding='ISO-8859-1'?>\
        <feed xmlns='http://www.w3.org/2005/Atom' xmlns:m='http://base.google.com/ns/1.0'><entry>\
        <id>urn:1</id><m:id>mug</m:id><title>Gr\xfcn</title><summary><div><p>A</p><p>mug</p></div></summary>\
        <link href='https://shop.example/?a=1&amp;b=2'/><m:price>9.90 EUR</m:price></entry></feed>";
    let feed = read(document);
    assert_eq!([&feed.item("mug").title, &feed.item("mug").description], ["Grün", "A mug"]);
    assert_eq!(feed.attributes("mug", ["price", "link"]), ["9.90", "https://shop.example/?a=1&b=2"]);
}

#[test]
fn an_xml_feed_in_an_undeclared_encoding_is_an_error_that_names_the_line() {
    let error = xml_error(b"<rss><channel>\n<item><id>mug</id><title>Gr\xfcn</title></item></channel></rss>").unwrap();
    assert!(error.contains(":2: the XML cannot be read: invalid UTF-8"), "{error}");
}

#[test]
fn an_xml_feed_that_is_cut_anywhere_is_an_error() {
    let document = RSS.trim_end();
    assert_eq!(xml_error(document), None);
    for length in "<?xml".len()..document.len() {
        assert!(xml_error(&document[..length]).is_some(), "no error after {length} bytes");
    }
}

#[test]
fn xml_with_entities_or_beyond_the_limits_is_refused() {
    let cases = [
        ("<!DOCTYPE rss [<!ENTITY a \"text\">]><rss><item><id>&a;</id></item></rss>".to_owned(), "declares entities"),
        (format!("<rss>{}", "<a>".repeat(100)), "are nested"),
        (format!("<rss><item><id>{}</id></item></rss>", "x".repeat(5 << 20)), "is longer than"),
        ("<?xml version=\"1.0\"?><catalog/>".to_owned(), "root element catalog"),
    ];
    for (document, message) in cases {
        let error = xml_error(&document).expect(message);
        assert!(error.contains(message), "{error}");
    }
    let feed = read(format!("<rss><item>{}</item><item><id>a</id></item></rss>", "<a/>".repeat(600)));
    assert!(rejection(&feed.rows[0]).contains("more than 500 elements"));
    assert_eq!(feed.item("a").item_id, "a");
}

#[test]
fn a_row_may_end_early_but_not_before_its_status_or_price() {
    let feed = read(
        "ID,Type,Name,Published,Regular price,Attribute 1 name,Attribute 1 value(s)\n1,simple,Jug,1,7\n2,simple,Cup\n",
    );
    assert_eq!(feed.attributes("1", ["price"]), ["7"]);
    assert!(feed.warnings.contains("count as empty\": 1"), "{}", feed.warnings);
    assert_eq!(rejection(&feed.rows[1]), "3 fields where the header has 7");
}

const MAGENTO: &str = r#"sku,store_view_code,product_type,categories,name,product_online,visibility,price,special_price,special_price_to_date,qty,is_in_stock,additional_attributes,configurable_variations
cap-s,,simple,,Cap S,1,Not Visible Individually,20,15,6/1/26,0,0,size=S,
cap-m,,simple,,Cap M,1,Not Visible Individually,22,9,5/31/26,4.0000,1,size=M,
cap-l,,simple,,Cap L,2,Not Visible Individually,5,,,9,1,size=L,
cap,fr,configurable,,Casquette,,,,,,,,,
cap,,configurable,"Default Category,Default Category/Men/Hats, caps,Default Category/In\/Outdoor",Cap,1,"Catalog, Search",,,,0,1,"cost=3,care=Wash cold, dry flat,note=""a,b=c"",season=Spring|Autumn","sku=cap-s,size=S|sku=cap-m,size=M|sku=cap-l,size=L"
cap,de,configurable,,Kappe,,,,,,,,,
belt,de,simple,,Riemen,,,,,,,,,
"#;

#[test]
fn a_configurable_product_of_magento_stands_for_its_enabled_variants() {
    let feed = read_with(MAGENTO, &FeedOptions { now_ms: NOW_MS + 1_000, ..options(&[]) });
    assert_eq!(feed.item("cap").categories, ["Men > Hats, caps", "In/Outdoor"]);
    assert_eq!(feed.attributes("cap", ["price", "stock", "in_stock", "size"]), ["15", "4", "true", "S|M"]);
    assert_eq!(
        feed.attributes("cap", ["care", "note", "season", "cost"]),
        ["Wash cold, dry flat", "a,b=c", "Spring|Autumn", "-"]
    );
    assert_eq!(["cap", "cap-m"].map(|id| feed.attributes(id, ["product"])), [["cap"]; 2]);
    assert_eq!(["cap", "cap-m"].map(|id| feed.is_shown(id)), [true, false]);
}

#[test]
fn the_row_of_a_store_view_neither_replaces_nor_removes_values() {
    let feed = read(MAGENTO);
    assert_eq!(feed.rows.len(), 5);
    assert_eq!(feed.item("cap").title, "Cap");
    let belt = feed.update("belt");
    assert!(belt.removed_fields.is_empty() && belt.removed_attributes.is_empty(), "{belt:?}");
}

const PRESTASHOP: &str = "Product ID;Active (0/1);Name *;Categories (x,y,z...);Price tax excluded;Wholesale price;Discount percent;Discount to (yyyy-mm-dd);Reference #;Quantity;Visibility;Image URLs (x,y,z...);Feature(Name:Value:Position)
1;1;Kettle;Kitchen,Gifts;40;20;25;0000-00-00;K-1;3;both;https://a.example/1.jpg,https://a.example/2.jpg;Material:Steel:1,Litres:2:2:0
;0;Tray;Kitchen;8;2;;;T-1;0;;;
";

#[test]
fn a_prestashop_product_has_its_discount_features_and_status() {
    let feed = read(PRESTASHOP);
    assert_eq!(feed.item("1").categories, ["Kitchen", "Gifts"]);
    let names = ["price", "regular_price", "material", "litres", "image", "wholesale_price"];
    assert_eq!(feed.attributes("1", names), ["30.00", "40", "Steel", "2", "https://a.example/1.jpg", "-"]);
    assert_eq!([feed.is_shown("1"), feed.is_shown("T-1")], [true, false]);
}

#[test]
fn the_product_list_of_prestashop_is_read_in_any_language_and_its_status_hides_nothing() {
    for names in [
        "Image;Name;Reference;Category;Price (tax excl.);Price (tax incl.);Quantity;Status;Position",
        "Image;Nom;Référence;Catégorie;Montant HT;Montant TTC;Quantité;État;Position",
    ] {
        let feed = read(format!("\"Product ID\";{names}\n4;;Wok;W-1;Pots, pans;10.000000;12;5;0;\n"));
        assert_eq!(feed.item("4").categories, ["Pots, pans"]);
        assert_eq!(feed.attributes("4", ["price", "in_stock", "sku"]), ["12", "true", "W-1"]);
        assert!(feed.is_shown("4"));
    }
}

#[test]
fn a_stock_file_sets_the_stock_of_each_store_and_changes_nothing_else() {
    for file in [
        "source_code,sku,status,quantity\neast,jug,1,2\neast,cup,0,0\nwest,jug,1,3\nport,jug,0,0\n",
        "store_code,id,quantity,price\neast,jug,2,\neast,cup,0,\nwest,jug,3,\n",
        "Handle,Title,Option1 Value,COO,Location,Available,On hand\njug,Jug,S,,east,2,9\njug,,M,,west,3,9\ncup,Cup,,,east,not stocked,\n",
        "Handle,Title,Option1 Value,COO,east,west\njug,Jug,S,,1,0\njug,,M,,1,3\ncup,Cup,,,-1,not stocked\n",
    ] {
        let feed = read(file);
        for (id, store, expected) in
            [("jug", "east", ["true", "2"]), ("jug", "west", ["true", "3"]), ("cup", "east", ["false", "0"])]
        {
            let mut updates = feed.rows.iter().flat_map(|row| &row.record).filter(|update| update.record.item_id == id);
            let update = updates.find(|update| update.store_code.as_deref() == Some(store)).unwrap();
            assert_eq!(["in_stock", "stock"].map(|name| &update.record.attributes[name]), expected, "{file}");
        }
        assert!(!feed.warnings.contains("repeats"), "{}", feed.warnings);
        if file.starts_with("Handle") {
            assert_eq!(feed.attributes("jug", ["stock"]), ["5"]);
        }
    }
    let feed = read("sku,qty\njug,2\ncup,0\nmug,many\n");
    assert_eq!(["jug", "cup", "mug"].map(|id| feed.attributes(id, ["in_stock"])), [["true"], ["false"], ["-"]]);
}

#[test]
fn magentos_default_source_is_the_catalog_and_a_row_without_a_store_is_rejected() {
    let feed = read("source_code,sku,status,quantity\ndefault,jug,1,2\n,cup,1,2\n");
    assert_eq!(feed.update("jug").store_code, None);
    assert_eq!(feed.rows[1].record.as_ref().unwrap_err().field.as_deref(), Some("store_code"));
}

#[test]
fn content_is_found_under_the_names_of_other_exporters() {
    for names in ["Product Name,Product categories", "post_title,tax:product_cat", "Title,Category"] {
        let feed = read(format!(
            "ID,{names},Type,Published,Sku,Regular Price,In stock?\n\
             11,Mug,Kitchen,simple,1,MUG,9,1\n12,Pan,Kitchen|Gifts,simple,1,PAN,30,1\n"
        ));
        assert_eq!(feed.item("11").title, "Mug");
        assert_eq!(feed.item("11").categories, ["Kitchen"]);
        assert_eq!(feed.item("12").categories, ["Kitchen", "Gifts"]);
    }
}

#[test]
fn an_xml_item_has_its_line_whatever_markup_spans_the_lines_before_it() {
    let document = "<?xml version='1.0'?>\n<!-- a\nb -->\n<rss\n><item><id>a</id\n><title><![CDATA[x\ny]]></title><b\n/>\
        </item>\n<item><id>b</id></item></rss>";
    assert_eq!(Vec::from_iter(read(document).rows.iter().map(|row| row.line)), [5, 9]);
}
