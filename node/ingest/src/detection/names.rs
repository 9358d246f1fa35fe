//! Column names beyond those of [`crate::columns`], which every JSON record is searched for and which must stay few.
//!
//! Each list is in order of preference, separated by spaces, and in the form of [`crate::table::simplify`].

use crate::table::simplify;

pub(super) const USER: &str = "customeruniqueid userid customerid idcustomer customeruserid customeruser customerno \
    customernumber customer# customercode customerkey custid clientid memberid membernumber accountid buyerid \
    shopperid householdkey householdid visitorid uid kundennummer kundennr customeremail email emailaddress \
    billingemail emailbilling billingemailaddress buyeremail useremail username buyerusername user customer \
    loyaltyid loyaltynumber loyaltycard loyaltycardnumber clientnumber";
/// The person behind a customer id that changes with each order.
pub(super) const UNIQUE_USER: &str = "customeruniqueid";
/// Several customers may have one name, so it is used only for orders, which would otherwise all be those of guests.
pub(super) const CUSTOMER_NAME: &str = "customername buyer buyername";

/// `itemid` is late, because in Magento's orders it numbers the lines.
pub(super) const ITEM: &str = "productid idproduct lineitemproductid stockcode productcode productno productnumber \
    productkey prodid articleid articleno articlenumber artikelnummer artikelnr listingid itemid itemcode itemno \
    itemnumber articlecode bookid asin isbn isbn13";
pub(super) const SKU: &str = "sku lineitemsku productsku itemsku variantsku skuid skucode sellersku productreference \
    barcode ean gtin upc plu partnumber";
pub(crate) const TITLE: &str = "lineitemname lineitemtitle productname producttitle itemname itemtitle orderitemname \
    articlename displayname artikelname artikelbezeichnung bezeichnung produktname titel titre nom titulo título";
/// These name the product only in an order.
pub(super) const LINE_TITLE: &str = "product item title itemdescription productdescription description";
/// Works of the same title are told apart by who made them.
pub(super) const WORK_TITLE: &str = "track trackname tracktitle mastermetadatatrackname song songname songtitle \
    episode episodename episodetitle book booktitle film movie movietitle title album albumname productname itemname \
    product item";
pub(super) const CREATOR: &str = "artist artistname artists mastermetadataalbumartistname band performer composer \
    author authors authorname bookauthor director podcast podcastname show showname series brand manufacturer";
pub(crate) const CATEGORY: &str = "productcategory productcategories productcategoryname itemcategory categoryname \
    category categories maincategory productline productgroup kategorie warengruppe catégorie categoria categoría";

pub(super) const TIME: &str = "orderdate orderdatetime invoicedate orderpurchasetimestamp purchasedate purchasedat \
    orderedat ordercreatedat transactiondate transactiondt saledate salesdate bestelldatum timestamp createdat \
    datecreated eventtime datetime date datum dateadded dateadd reviewdate ratedat viewedat watchedat paidat \
    soldat placedat playedat listenedat scrobbledat uts";
/// The times at which a user acted. A log of what was shown leaves them empty if the user did not.
pub(super) const ACTION_TIME: &str = "clickedat clickat clickedon clicktimestamp clickdate tappedat watchedat \
    watchedon viewedat viewedon playedat listenedat openedat readat visitedat likedat savedat boughtat convertedat";
/// Parts of the names of dates that are not the time of an event.
pub(super) const OTHER_DATES: &str = "birth dob signup regist join since releas publi expir cancel refund return due";

pub(super) const ORDER: &str = "orderid ordernumber orderno ordernr ordernum order# ordername orderreference idorder \
    incrementid orderincrementid amazonorderid salesordernumber salesorderid invoiceno invoicenumber invoiceid \
    invoice# invoice billno receiptid receiptno receiptnumber basketid transactionid transactionno transactionnumber \
    transaction bestellnummer bestellnr rechnungsnummer auftragsnummer";
/// The stores that may each number their own orders. A warehouse is none, and may change after the order.
pub(super) const ORDER_STORE: &str = "storecode storeid storenumber store shopid idshop shop branchcode branchid \
    branchnumber branch filiale marketcode marketid market";
pub(super) const LINE: &str =
    "lineid orderlineid lineitemid orderitemid orderdetailid idorderdetail salesorderdetailid invoicelineid";
pub(super) const UPDATED: &str = "updatedat modifiedat lastmodified lastupdated datemodified modifieddate dateupd";
pub(super) const QUANTITY: &str = "lineitemquantity quantity qty qtyordered quantityordered orderquantity orderqty \
    itemquantity itemqty itemqtyordered orderitemquantity productquantity productqty quantitypurchased quantityrefund \
    netquantity units menge anzahl quantité cantidad";
pub(super) const RETURNED_QUANTITY: &str =
    "returnedquantity quantityreturned qtyreturned refundedquantity qtyrefunded itemqtyrefunded";
pub(super) const PRICE: &str =
    "lineitemprice unitprice priceperunit priceeach itemprice price productprice itemcost einzelpreis preis";
pub(super) const LINE_TOTAL: &str = "linetotal lineitemtotal rowtotal itemtotal orderitemtotal lineamount sales \
    netsales salesvalue salesamount productnetrevenue revenue totalprice totalamount total gesamtpreis";
pub(super) const STATUS: &str = "financialstatus orderstatus status paymentstatus transactiontype bestellstatus type";
pub(super) const CANCELLED: &str = "cancelledat canceledat refundedat returnedat returndate cancelled canceled \
    returned refunded iscancelled iscanceled isreturned isreturn isrefunded returnstatus void voided isvoid isvoided";

pub(super) const RETURNED: &str = "returnedat returndate returned isreturned returnstatus";
pub(super) const LOAN: &str = "loanid loandate loanedat borrowdate borroweddate borrowedat dateborrowed borrowerid \
    rentalid rentaldate rentedat";
pub(super) const DUE: &str = "duedate dueat dueon datedue due dueback";

pub(super) const CLICKED: &str = "click clicked isclick isclicked hasclicked wasclicked didclick clk";
/// In these columns, a yes is a like and a no is a dislike.
pub(super) const VERDICT: &str = "isrecommended recommended recommend recommends recommendation wouldrecommend \
    dorecommend votedup thumbsup isthumbsup ispositive";
/// Parts of the names of columns that say whether a user acted, that hold ratings, or that hold ids.
pub(super) const OUTCOME_STEMS: &str = "click clk label outcome reward target convert conversion purchased ispurchase \
    bought buy like watched played isread opened engaged accepted applied booked booking installed relevant";
pub(super) const RATING_STEMS: &str = "rating stars score grade bewertung";
pub(super) const ID_STEMS: &str = "id sku code isbn ean gtin key name title";
/// Parts of the names of columns that describe the circumstances of an event, and not its outcome.
pub(super) const CONTEXT_STEMS: &str = "mobile device platform page weekend holiday gender logged verified premium \
    member promo discount sale gift stock return renew overdue reorder shuffle offline group variant position rank \
    hour average avg predict model currency";

pub(super) const STOCK: &str =
    "stock instock isinstock stockquantity stocklevel inventory onhand available availability quantity qty bestand";
pub(super) const STOCK_COUNT: &str = "quantity stock stockquantity stocklevel inventory onhand quantityonhand bestand";
pub(super) const STORE: &str = "storecode storeid storenumber store storename branchcode branchid branchnumber branch \
    warehousecode warehouseid warehouse filiale";
pub(super) const MARKET: &str = "market marketcode marketid regionid sourcecode locationid";
pub(super) const IS_ON_SALE: &str = "active isactive enabled isenabled visible isvisible aktiv actif";

/// Returns a name in the form of these lists, with its abbreviations spelled out and without a remark in parentheses.
/// `Cust. No.` and `custNr` both become `customernumber`.
pub(super) fn spell_out(name: &str) -> String {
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
