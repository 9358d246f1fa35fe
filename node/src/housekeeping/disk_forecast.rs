//! Estimates when the disk will be full, from its free space on the last days.

use docent_types::DAY_MS;

/// These days span a week, and so include a purge that frees the space of expired data.
const MAX_DAYS: usize = 8;
/// With fewer days, one import could not be told from steady growth.
const MIN_DAYS: usize = 4;

/// The most free space that was seen on one day. Purges and jobs take more for a while, which is not growth.
#[derive(Clone, Copy)]
struct DailySpace {
    day: i64,
    free_bytes: u64,
}

impl DailySpace {
    fn bytes_used_per_day_until(self, later: DailySpace) -> u64 {
        self.free_bytes.saturating_sub(later.free_bytes) / later.day.abs_diff(self.day)
    }
}

/// The free space on the last days since the node started, oldest first.
#[derive(Default)]
pub struct DiskForecast {
    days: Vec<DailySpace>,
}

impl DiskForecast {
    /// Records the free space at a time in milliseconds since 1970.
    pub fn record(&mut self, now_ms: i64, free_bytes: u64) {
        let day = now_ms / DAY_MS;
        // Later days came from a wrong clock.
        self.days.retain(|space| space.day <= day);
        match self.days.last_mut() {
            Some(last) if last.day == day => last.free_bytes = last.free_bytes.max(free_bytes),
            _ => self.days.push(DailySpace { day, free_bytes }),
        }
        if self.days.len() > MAX_DAYS {
            self.days.remove(0);
        }
    }

    /// Returns `None` unless the free space has shrunk both on most days and over the whole period.
    pub fn days_until_full(&self) -> Option<u64> {
        if self.days.len() < MIN_DAYS {
            return None;
        }
        let today = *self.days.last()?;
        let mut rates: Vec<u64> = self.days.windows(2).map(|pair| pair[0].bytes_used_per_day_until(pair[1])).collect();
        rates.sort_unstable();
        let median_rate = rates[(rates.len() - 1) / 2];
        let mean_rate = self.days[0].bytes_used_per_day_until(today);
        today.free_bytes.checked_div(median_rate.min(mean_rate))
    }
}
