//! The products of the demo's invented shop.

/// The products for one hobby.
pub(super) struct Department {
    pub name: &'static str,
    /// The hue of its products' pictures, in degrees.
    pub hue: u16,
    /// The first three are used together, and so are the last three.
    pub categories: [ProductCategory; 6],
}

/// Products that are alternatives to each other.
pub(super) struct ProductCategory {
    pub name: &'static str,
    /// The titles, from the cheapest product to the dearest.
    pub titles: [&'static str; 3],
    /// Whether a customer buys from the category more than once.
    pub is_consumable: bool,
}

/// One product with its place in the catalog.
#[derive(Clone, Copy)]
pub(super) struct Product {
    pub title: &'static str,
    pub department: &'static Department,
    pub category: &'static ProductCategory,
    /// 0 for the cheapest product of the category, up to 2 for the dearest.
    pub price_level: u8,
}

impl Product {
    /// Returns the price in euros.
    pub(super) fn price(self) -> f32 {
        let lowest_price = if self.category.is_consumable { 4.5 } else { 19.5 };
        lowest_price * f32::from(self.price_level + 1)
    }
}

/// Returns all products, department by department.
pub(super) fn products() -> Vec<Product> {
    let mut products = Vec::new();
    for department in DEPARTMENTS {
        for category in &department.categories {
            for (price_level, title) in (0..).zip(category.titles) {
                products.push(Product { title, department, category, price_level });
            }
        }
    }
    products
}

const fn durable(name: &'static str, titles: [&'static str; 3]) -> ProductCategory {
    ProductCategory { name, titles, is_consumable: false }
}

const fn consumable(name: &'static str, titles: [&'static str; 3]) -> ProductCategory {
    ProductCategory { name, titles, is_consumable: true }
}

pub(super) const DEPARTMENTS: &[Department] = &[
    Department {
        name: "Coffee",
        hue: 22,
        categories: [
            durable(
                "Espresso machines",
                ["Compact Espresso Machine", "Lever Espresso Machine", "Dual Boiler Espresso Machine"],
            ),
            durable("Tampers", ["Steel Tamper", "Walnut Tamper", "Spring-Loaded Tamper"]),
            consumable("Espresso beans", ["House Espresso Beans", "Dark Roast Espresso Beans", "Decaf Espresso Beans"]),
            durable("Drippers", ["Glass Coffee Dripper", "Ceramic Coffee Dripper", "Copper Coffee Dripper"]),
            durable("Kettles", ["Stovetop Kettle", "Gooseneck Kettle", "Electric Kettle"]),
            consumable("Filters", ["White Coffee Filters", "Unbleached Coffee Filters", "Bamboo Coffee Filters"]),
        ],
    },
    Department {
        name: "Baking",
        hue: 44,
        categories: [
            durable("Proofing baskets", ["Round Proofing Basket", "Oval Proofing Basket", "Long Proofing Basket"]),
            durable("Scrapers", ["Flexible Dough Scraper", "Steel Dough Scraper", "Beech Dough Scraper"]),
            consumable("Flour", ["Strong Bread Flour", "Wholemeal Rye Flour", "Stoneground Spelt Flour"]),
            durable("Cake tins", ["Square Cake Tin", "Springform Cake Tin", "Fluted Cake Tin"]),
            durable("Whisks", ["Balloon Whisk", "Silicone Whisk", "Rotary Whisk"]),
            consumable("Chocolate", ["Milk Chocolate Chips", "Dark Chocolate Chips", "White Chocolate Chips"]),
        ],
    },
    Department {
        name: "Camping",
        hue: 165,
        categories: [
            durable("Tents", ["Pop-Up Tent", "Two-Person Tent", "Ultralight Tent"]),
            durable("Sleeping bags", ["Summer Sleeping Bag", "Three-Season Sleeping Bag", "Down Sleeping Bag"]),
            durable("Mats", ["Foam Camping Mat", "Self-Inflating Mat", "Insulated Air Mat"]),
            durable("Stoves", ["Pocket Gas Stove", "Twin-Burner Stove", "Windproof Stove"]),
            durable("Cook sets", ["Aluminium Cook Set", "Enamel Cook Set", "Titanium Cook Set"]),
            consumable("Gas", ["Small Gas Cartridge", "Large Gas Cartridge", "Winter Gas Cartridge"]),
        ],
    },
    Department {
        name: "Cycling",
        hue: 210,
        categories: [
            durable("Helmets", ["City Bike Helmet", "Trail Bike Helmet", "Road Bike Helmet"]),
            durable("Lights", ["Clip-On Bike Lights", "Rechargeable Bike Lights", "Dynamo Bike Lights"]),
            durable("Locks", ["Cable Lock", "Chain Lock", "Folding Lock"]),
            durable("Pumps", ["Mini Pump", "Frame Pump", "Floor Pump"]),
            durable("Repair kits", ["Puncture Repair Kit", "Chain Repair Kit", "Workshop Repair Kit"]),
            consumable("Inner tubes", ["Standard Inner Tube", "Self-Sealing Inner Tube", "Latex Inner Tube"]),
        ],
    },
    Department {
        name: "Garden",
        hue: 105,
        categories: [
            durable("Planters", ["Balcony Planter", "Terracotta Planter", "Cedar Planter"]),
            consumable("Seeds", ["Basil Seeds", "Cherry Tomato Seeds", "Wildflower Seeds"]),
            consumable("Compost", ["Potting Compost", "Peat-Free Compost", "Seedling Compost"]),
            durable("Shears", ["Pruning Shears", "Hedge Shears", "Topiary Shears"]),
            durable("Gloves", ["Cotton Garden Gloves", "Waterproof Garden Gloves", "Thornproof Garden Gloves"]),
            consumable("Twine", ["Jute Twine", "Sisal Twine", "Hemp Twine"]),
        ],
    },
    Department {
        name: "Art",
        hue: 275,
        categories: [
            durable("Paints", ["Student Watercolours", "Travel Watercolours", "Studio Watercolours"]),
            durable("Brushes", ["Flat Wash Brush", "Fine Detail Brush", "Sable Brush"]),
            consumable("Paper", ["Practice Paper", "Cold-Pressed Paper", "Handmade Rag Paper"]),
            durable("Pencils", ["Graphite Pencils", "Charcoal Pencils", "Pastel Pencils"]),
            durable("Erasers", ["Vinyl Eraser", "Kneaded Eraser", "Precision Eraser"]),
            consumable("Sketchbooks", ["Spiral Sketchbook", "Hardback Sketchbook", "Linen Sketchbook"]),
        ],
    },
    Department {
        name: "Dogs",
        hue: 350,
        categories: [
            durable("Leads", ["Nylon Dog Lead", "Retractable Dog Lead", "Leather Dog Lead"]),
            durable("Harnesses", ["Puppy Harness", "Padded Harness", "Reflective Harness"]),
            consumable("Treats", ["Chicken Dog Treats", "Dental Dog Treats", "Venison Dog Treats"]),
            durable("Beds", ["Fleece Dog Bed", "Wicker Dog Bed", "Orthopaedic Dog Bed"]),
            durable("Bowls", ["Non-Slip Dog Bowl", "Slow-Feed Dog Bowl", "Raised Dog Bowl"]),
            consumable("Food", ["Lamb Dog Food", "Salmon Dog Food", "Grain-Free Dog Food"]),
        ],
    },
    Department {
        name: "Running",
        hue: 190,
        categories: [
            durable("Shoes", ["Everyday Running Shoes", "Cushioned Running Shoes", "Racing Shoes"]),
            durable("Shorts", ["Split Running Shorts", "Lined Running Shorts", "Compression Shorts"]),
            consumable("Socks", ["Ankle Running Socks", "Anti-Blister Socks", "Merino Running Socks"]),
            durable("Vests", ["Light Hydration Vest", "Marathon Hydration Vest", "Mountain Hydration Vest"]),
            durable("Flasks", ["Soft Flask", "Handheld Flask", "Thermal Flask"]),
            consumable("Gels", ["Lemon Energy Gels", "Berry Energy Gels", "Caffeine Energy Gels"]),
        ],
    },
];
