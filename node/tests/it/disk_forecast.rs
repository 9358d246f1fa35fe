//! Tests the estimate of when a disk will be full.

use docent_node::housekeeping::disk_forecast::DiskForecast;
use docent_types::DAY_MS;

fn forecast(daily_free_bytes: &[u64]) -> Option<u64> {
    let mut forecast = DiskForecast::default();
    for (day, free_bytes) in (0i64..).zip(daily_free_bytes) {
        forecast.record(day * DAY_MS, *free_bytes);
        forecast.record(day * DAY_MS + 1, free_bytes / 2);
    }
    forecast.days_until_full()
}

#[test]
fn steady_growth_fills_the_disk_but_an_import_or_a_weekly_cycle_does_not() {
    assert_eq!(forecast(&[230, 220, 210, 200]), Some(20));
    assert_eq!(forecast(&[900, 200]), None);
    assert_eq!(forecast(&[900, 200, 200, 200]), None);
    assert_eq!(forecast(&[80, 70, 60, 50, 40, 100, 90, 80, 70]), None);
}
