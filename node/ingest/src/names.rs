//! The usual names of columns, and how spellings are compared.
//!
//! Each list is in order of preference, separated by spaces, and in the form of [`simplify`].

// Every reader takes these names for a field. The others need a sample of the file, which a stream does not have.
pub(crate) const USER_ID: &str = "userid user uid customerid visitorid clientid accountid memberid reviewerid userkey \
    customer visitor";
pub(crate) const ITEM_ID: &str = "itemid item iid movieid productid articleid trackid parentasin asin sku isbn bookid \
    songid artistid businessid venueid gameid newsid videoid contentid product itemkey";
pub(crate) const TIMESTAMP: &str = "timestamp timestampms eventtime eventtimestamp time ts datetime createdat \
    unixreviewtime date eventdate created occurredat tdat";
pub(crate) const EVENT_TYPE: &str = "type eventtype event action feedbacktype behavior behaviour interaction \
    interactiontype";
/// How much of an item a user has consumed.
pub(crate) const SHARE: &str = "watchratio playratio completionrate completion sharewatched";
pub(crate) const TIME_SPENT: &str = "playduration watchtime watchduration playtime playtimems msplayed secondswatched \
    dwelltime";
pub(crate) const ITEM_LENGTH: &str = "videoduration videolength trackduration itemduration durationms duration";
pub(crate) const ITEM_TITLE: &str = "title name itemname productname prodname booktitle movietitle posttitle";
pub(crate) const ITEM_DESCRIPTION: &str = "description text abstract longdescription postcontent bodyhtml";

pub(crate) const USER: &str = "customeruniqueid userid customerid idcustomer customeruserid customeruser customerno \
    customernumber customer# customercode customerkey custid clientid memberid membernumber accountid buyerid \
    shopperid householdkey householdid visitorid uid kundennummer kundennr customeremail email emailaddress \
    billingemail emailbilling billingemailaddress buyeremail useremail username buyerusername user customer \
    loyaltyid loyaltynumber loyaltycard loyaltycardnumber clientnumber";
/// The person behind a customer id that changes with each order.
pub(crate) const UNIQUE_USER: &str = "customeruniqueid";
/// Several customers may have one name, so it is used only for orders, which would otherwise all be those of guests.
pub(crate) const CUSTOMER_NAME: &str = "customername buyer buyername";

/// `itemid` is late, because in Magento's orders it numbers the lines.
pub(crate) const ITEM: &str = "productid idproduct lineitemproductid stockcode productcode productno productnumber \
    productkey prodid articleid articleno articlenumber artikelnummer artikelnr listingid itemid itemcode itemno \
    itemnumber articlecode bookid asin isbn isbn13";
pub(crate) const SKU: &str = "sku lineitemsku productsku itemsku variantsku skuid skucode sellersku productreference \
    barcode ean gtin upc plu partnumber";
pub(crate) const TITLE: &str = "lineitemname lineitemtitle productname producttitle itemname itemtitle orderitemname \
    articlename displayname artikelname artikelbezeichnung bezeichnung produktname titel titre nom titulo título";
/// These name the product only in an order.
pub(crate) const LINE_TITLE: &str = "product item title itemdescription productdescription description";
/// Works of the same title are told apart by who made them.
pub(crate) const WORK_TITLE: &str = "track trackname tracktitle mastermetadatatrackname song songname songtitle \
    episode episodename episodetitle book booktitle film movie movietitle title album albumname productname itemname \
    product item";
pub(crate) const CREATOR: &str = "artist artistname artists mastermetadataalbumartistname band performer composer \
    author authors authorname bookauthor director podcast podcastname show showname series brand manufacturer";
pub(crate) const CATEGORY: &str = "productcategory productcategories productcategoryname itemcategory categoryname \
    category categories maincategory productline productgroup kategorie warengruppe catégorie categoria categoría \
    productcat taxproductcat categorynames categorypath";
/// These are the description only if they hold prose.
pub(crate) const DESCRIPTION: &str = "productdescription content body beschreibung postexcerpt";
/// What files write in place of a category.
pub(crate) const NO_CATEGORY: &str = "uncategorized uncategorised unkategorisiert nonclassé sincategorizar \
    nogenreslisted";

pub(crate) const TIME: &str = "orderdate orderdatetime invoicedate orderpurchasetimestamp purchasedate purchasedat \
    orderedat ordercreatedat transactiondate transactiondt saledate salesdate bestelldatum timestamp createdat \
    datecreated eventtime datetime date datum dateadded dateadd reviewdate ratedat viewedat watchedat paidat \
    soldat placedat playedat listenedat scrobbledat uts";
/// The times at which a user acted. A log of what was shown leaves them empty if the user did not.
pub(crate) const ACTION_TIME: &str = "clickedat clickat clickedon clicktimestamp clickdate tappedat watchedat \
    watchedon viewedat viewedon playedat listenedat openedat readat visitedat likedat savedat boughtat convertedat";
/// Parts of the names of dates that are not the time of an event.
pub(crate) const OTHER_DATES: &str = "birth dob signup regist join since releas publi expir cancel refund return due";

pub(crate) const ORDER: &str = "orderid ordernumber orderno ordernr ordernum order# ordername orderreference idorder \
    incrementid orderincrementid amazonorderid salesordernumber salesorderid invoiceno invoicenumber invoiceid \
    invoice# invoice billno receiptid receiptno receiptnumber basketid transactionid transactionno transactionnumber \
    transaction bestellnummer bestellnr rechnungsnummer auftragsnummer";
/// The stores that may each number their own orders. A warehouse is none, and may change after the order.
pub(crate) const ORDER_STORE: &str = "storecode storeid storenumber store shopid idshop shop branchcode branchid \
    branchnumber branch filiale marketcode marketid market";
pub(crate) const LINE: &str =
    "lineid orderlineid lineitemid orderitemid orderdetailid idorderdetail salesorderdetailid invoicelineid";
pub(crate) const UPDATED: &str = "updatedat modifiedat lastmodified lastupdated datemodified modifieddate dateupd";
pub(crate) const QUANTITY: &str = "lineitemquantity quantity qty qtyordered quantityordered orderquantity orderqty \
    itemquantity itemqty itemqtyordered orderitemquantity productquantity productqty quantitypurchased quantityrefund \
    netquantity units menge anzahl quantité cantidad";
pub(crate) const RETURNED_QUANTITY: &str =
    "returnedquantity quantityreturned qtyreturned refundedquantity qtyrefunded itemqtyrefunded";
pub(crate) const PRICE: &str =
    "lineitemprice unitprice priceperunit priceeach itemprice price productprice itemcost einzelpreis preis";
pub(crate) const LINE_TOTAL: &str = "linetotal lineitemtotal rowtotal itemtotal orderitemtotal lineamount sales \
    netsales salesvalue salesamount productnetrevenue revenue totalprice totalamount total gesamtpreis";
pub(crate) const STATUS: &str = "financialstatus orderstatus status paymentstatus transactiontype bestellstatus";
/// Statuses that mean the same in every shop, and those that make a row of a ledger a credit.
pub(crate) const SALE_STATUSES: &str = "sale sold payment paid authorized settled paymentsettled processing complete \
    completed fulfilled unshipped shipped partiallyshipped delivered partiallyrefunded partiallyreturned";
pub(crate) const UNPAID_STATUSES: &str =
    "unpaid failed paymenterror declined expired draft checkoutdraft trash deleted fraud suspectedfraud fehlgeschlagen";
pub(crate) const CANCELLED_STATUSES: &str =
    "cancel cancelled canceled cancellation void voided storniert storno annulé annulée cancelado";
pub(crate) const RETURNED_STATUSES: &str = "refund refunded orderrefunded fullyrefunded return returned chargeback \
    shippedreturnedtoseller creditnote erstattet rückerstattet retoure remboursé remboursée reembolsado";
pub(crate) const CREDIT_STATUSES: &str = "refund return creditnote cancellation storno retoure";
/// What the name of an amount is left of without these words tells its meaning.
pub(crate) const AMOUNT_FILLERS: &str =
    "order line item row product cart grand invoice amount value total price cost sales revenue percent pct rate";
pub(crate) const DISCOUNT: &str = "discount discounts promotiondiscount coupondiscount rabatt";
/// Parts of the names of numbers that follow the price, but are neither paid nor taken off.
pub(crate) const NOT_PAID_STEMS: &str = "cost profit margin tax vat ship fee base qty quantity weight compare";
pub(crate) const CANCELLED: &str = "cancelledat canceledat refundedat returnedat returndate cancelled canceled \
    returned refunded iscancelled iscanceled isreturned isreturn isrefunded returnstatus void voided isvoid isvoided";

pub(crate) const RETURNED: &str = "returnedat returndate returned isreturned returnstatus";
pub(crate) const LOAN: &str = "loanid loandate loanedat borrowdate borroweddate borrowedat dateborrowed borrowerid \
    rentalid rentaldate rentedat";
pub(crate) const DUE: &str = "duedate dueat dueon datedue due dueback";

pub(crate) const CLICKED: &str = "click clicked isclick isclicked hasclicked wasclicked didclick clk";
/// In these columns, a yes is a like and a no is a dislike.
pub(crate) const VERDICT: &str = "isrecommended recommended recommend recommends recommendation wouldrecommend \
    dorecommend votedup thumbsup isthumbsup ispositive";
/// Parts of the names of columns that say whether a user acted, that hold ratings, or that hold ids.
pub(crate) const OUTCOME_STEMS: &str = "click clk label outcome reward target convert conversion purchased ispurchase \
    bought buy like watched played isread opened engaged accepted applied booked booking installed relevant";
pub(crate) const RATING_STEMS: &str = "rating stars score grade bewertung";
pub(crate) const AMOUNT_STEMS: &str = "price amount revenue cost total quantity qty count plays duration second \
    minute hour weight time percent ratio completion";
pub(crate) const ID_STEMS: &str = "id sku code isbn ean gtin key name title";
/// Parts of the names of columns that describe the circumstances of an event, and not its outcome.
pub(crate) const CONTEXT_STEMS: &str = "mobile device platform page weekend holiday gender logged verified premium \
    member promo discount sale gift stock return renew overdue reorder shuffle offline group variant position rank \
    hour average avg predict model currency";

pub(crate) const STOCK_COUNT: &str = "stock quantity qty stockquantity stocklevel inventory inventoryquantity onhand \
    quantityonhand unitsinstock bestand lagerbestand";
pub(crate) const STORE: &str = "storecode storeid storenumber store storename branchcode branchid branchnumber branch \
    warehousecode warehouseid warehouse filiale";
pub(crate) const MARKET: &str = "market marketcode marketid regionid sourcecode locationid";

/// The attributes that all known exports yield, as they are spelled.
pub(crate) const SHARED_ATTRIBUTES: &str = "price regular_price price_currency availability in_stock stock status \
    image tags sku barcode";
/// Further attributes that are stored in lower case.
pub(crate) const PLAIN_ATTRIBUTES: &str = "brand vendor color colour size";
pub(crate) const CATALOG_PRICE: &str = "price productprice itemprice sellingprice retailprice unitprice preis \
    verkaufspreis prix precio prezzo";
pub(crate) const IMAGE: &str = "image imageurl imagelink imagesrc mainimage featuredimage productimage \
    productimageurl img imgurl picture pictureurl photo photourl bild";
pub(crate) const LINK: &str = "link url producturl productlink permalink pageurl";
pub(crate) const EDITORIAL_STATUS: &str = "poststatus publishstatus publicationstatus";
pub(crate) const IS_ON_OFFER: &str = "published ispublished active isactive enabled isenabled visible isvisible aktiv \
    actif";
pub(crate) const IS_WITHDRAWN: &str = "draft isdraft archived isarchived archivedat deleted isdeleted deletedat \
    hidden disabled";
/// The words of a status. Those for withheld items may also be about a sale or a school.
pub(crate) const OFFERED_STATUSES: &str = "active publish published public live enabled visible online available \
    forsale aktiv";
pub(crate) const WITHDRAWN_STATUSES: &str = "draft autodraft archived unpublished trash trashed deleted disabled \
    inactive hidden unlisted discontinued entwurf archiviert inaktiv";
pub(crate) const WITHHELD_STATUSES: &str = "private pending future scheduled review inreview pendingreview";
pub(crate) const SERIES: &str = "series seriesname seriesid seriestitle show showid";
pub(crate) const SERIES_PART: &str = "seriesindex seriesposition seriesnumber volume volumenumber episode \
    episodenumber part";

/// Keeps only the letters, the digits and `#`, in lower case, so that `Email (Billing)` equals `email_billing`.
pub(crate) fn simplify(text: &str) -> String {
    text.chars().filter(|c| c.is_alphanumeric() || *c == '#').flat_map(char::to_lowercase).collect()
}

/// Returns the names of several lists.
pub(crate) fn each<'a>(lists: &'a [&'a str]) -> impl Iterator<Item = &'a str> {
    lists.iter().flat_map(|list| list.split(' '))
}

/// Returns true if a list has this name, in any spelling.
pub(crate) fn has(list: &str, name: &str) -> bool {
    let name = normalize_name(name);
    list.split(' ').any(|listed| listed == name)
}

/// Returns true if `name` contains one of the `stems`.
pub(crate) fn has_stem(name: &str, stems: &str) -> bool {
    stems.split(' ').any(|stem| name.contains(stem))
}

/// Simplifies the name of a column, without Google's prefix `g:` and RecBole's type.
pub(crate) fn normalize_name(name: &str) -> String {
    // RecBole calls the genres of a film its class. Without the type, the word is too vague to be a synonym.
    let name = if name == "class:token_seq" { "genres" } else { name };
    simplify(strip_type_suffix(name.trim_start_matches("g:")))
}

/// Removes the type that RecBole appends to a column name, as in `release_year:token`.
pub(crate) fn strip_type_suffix(name: &str) -> &str {
    match name.split_once(':') {
        Some((bare_name, "token" | "token_seq" | "float" | "float_seq")) => bare_name,
        _ => name,
    }
}

/// Returns a name in the form of these lists, with its abbreviations spelled out and without a remark in parentheses.
/// `Cust. No.` and `custNr` both become `customernumber`.
pub(crate) fn spell_out(name: &str) -> String {
    let mut spaced = String::new();
    for character in name.chars().take_while(|character| *character != '(') {
        if character.is_uppercase() && spaced.ends_with(char::is_lowercase) {
            spaced.push(' ');
        }
        spaced.push(character);
    }
    let mut spelled = String::new();
    for word in spaced.split([' ', '_', '-', '.']).map(simplify) {
        spelled += match word.as_str() {
            "art" => "article",
            "cust" => "customer",
            "desc" | "descr" => "description",
            "dt" => "date",
            "no" | "nr" | "num" | "nbr" => "number",
            // A customer's reference is often the number of their purchase order.
            "ref" if spelled != "customer" => "number",
            "ord" => "order",
            "prod" => "product",
            "qty" => "quantity",
            "txn" | "trx" => "transaction",
            "on" if spelled.ends_with('d') => "at",
            // Any other state is part of an address.
            "state" if spelled == "order" => "status",
            other => other,
        };
    }
    spelled
}
