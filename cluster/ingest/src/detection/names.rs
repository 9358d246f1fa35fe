//! Column names beyond those of [`crate::columns`], which every JSON record is searched for and which must stay few.
//!
//! Each list is in order of preference, separated by spaces, and in the form of [`crate::table::simplify`].

pub(super) const USER: &str = "customeruniqueid userid customerid idcustomer customeruserid customeruser customerno \
    customernumber customer# customercode customerkey custid clientid memberid membernumber accountid buyerid \
    shopperid householdkey householdid visitorid uid kundennummer kundennr customeremail email emailaddress \
    billingemail emailbilling billingemailaddress buyeremail useremail username buyerusername user customer";
/// Several customers may have one name, so it is used only for orders, which would otherwise all be those of guests.
pub(super) const CUSTOMER_NAME: &str = "customername buyer buyername";

/// `itemid` is late, because in Magento's orders it numbers the lines.
pub(super) const ITEM: &str = "productid idproduct lineitemproductid stockcode productcode productno productnumber \
    productkey prodid articleid articleno articlenumber artikelnummer artikelnr listingid itemid itemcode itemno \
    itemnumber bookid asin isbn isbn13";
pub(super) const SKU: &str =
    "sku lineitemsku productsku itemsku variantsku skuid skucode sellersku productreference barcode ean gtin upc";
pub(super) const TITLE: &str = "lineitemname lineitemtitle productname producttitle itemname itemtitle orderitemname \
    articlename displayname artikelname artikelbezeichnung bezeichnung produktname titel titre nom titulo título";
/// These name the product only in an order.
pub(super) const LINE_TITLE: &str = "product item title itemdescription productdescription description";
pub(super) const CATEGORY: &str = "productcategory productcategories productcategoryname itemcategory categoryname \
    category categories maincategory productline productgroup kategorie warengruppe catégorie categoria categoría";

pub(super) const TIME: &str = "orderdate orderdatetime invoicedate orderpurchasetimestamp purchasedate purchasedat \
    orderedat ordercreatedat transactiondate transactiondt saledate salesdate bestelldatum timestamp createdat \
    datecreated eventtime datetime date datum dateadded dateadd reviewdate ratedat viewedat watchedat paidat";
/// Parts of the names of dates that are not the time of an event.
pub(super) const OTHER_DATES: &str = "birth dob signup regist join since releas publi expir cancel refund return";

pub(super) const ORDER: &str = "orderid ordernumber orderno ordernr ordernum order# ordername orderreference idorder \
    incrementid orderincrementid amazonorderid salesordernumber salesorderid invoiceno invoicenumber invoiceid \
    invoice# invoice billno receiptid receiptno receiptnumber basketid transactionid transactionno transactionnumber \
    transaction bestellnummer bestellnr rechnungsnummer auftragsnummer";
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
    returned refunded iscancelled iscanceled isreturned isreturn isrefunded returnstatus";

pub(super) const STOCK: &str =
    "stock instock isinstock stockquantity stocklevel inventory onhand available availability quantity qty bestand";
