//! The unit tests of `src/import/order_spool.rs`.

use docent_commands::import::order_spool::OrderSpool;
use docent_ingest::orders::OrderRow;
use docent_ingest::row::ImportRecord;

#[test]
fn rows_beyond_the_memory_limit_can_be_read_twice_from_one_part() {
    let mut spool = OrderSpool::new(2 * OrderRow::default().size_bytes());
    (0..5).for_each(|_| spool.push(OrderRow::default()).unwrap());
    for _ in 0..2 {
        let counts = (0..spool.part_count()).map(|part| spool.read_part(part).unwrap().len());
        assert_eq!(counts.filter(|count| *count > 0).collect::<Vec<_>>(), [5]);
    }
}
