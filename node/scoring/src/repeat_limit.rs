//! The limit on earlier purchases in a page of recommendations, for serving and for a job's replay.

/// A page may have one earlier purchase for this many positions, and always one.
const POSITIONS_PER_REPEAT: usize = 4;

/// Removes the earlier purchases beyond a page's limit from `ranked`, which has the best item first, and returns them
/// in their order. `placed_count` purchases are on the page already.
pub fn take_excess_repeats<T>(
    ranked: &mut Vec<T>,
    page_size: usize,
    placed_count: usize,
    is_purchase: impl Fn(&T) -> bool,
) -> Vec<T> {
    let max_repeats = (page_size / POSITIONS_PER_REPEAT).max(1);
    let mut repeat_count = placed_count;
    let excess = ranked.extract_if(.., |item| {
        let is_repeat = is_purchase(item);
        repeat_count += usize::from(is_repeat);
        is_repeat && repeat_count > max_repeats
    });
    excess.collect()
}
