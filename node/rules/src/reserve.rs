//! Decides which positions of a page each reserve gets.

use docent_types::rules::Reserve;

/// Returns the number of positions that a reserve asks for on a page of `page_size` items that follows `offset` items.
///
/// A share is rounded over the whole list and not on each page, so that 10 % of pages of three is not nothing.
pub fn position_count(reserve: &Reserve, offset: usize, page_size: usize) -> usize {
    let Some(share) = reserve.share else { return (reserve.count.unwrap_or(0) as usize).min(page_size) };
    let before_page = (share * offset as f64).round() as usize;
    let after_page = (share * (offset + page_size) as f64).round() as usize;
    after_page - before_page
}

/// Spreads the positions of all reserves evenly over `free_positions`, which must be ascending. `counts` holds the
/// number that each reserve asks for. If there are too few positions, the earlier reserves get them.
///
/// Returns the ascending positions of each reserve.
pub fn spread_positions(counts: &[usize], free_positions: &[usize]) -> Vec<Vec<usize>> {
    // Each position of a reserve is ideally in the middle of an equal part of the page. These fractions of the page
    // decide the order in which the reserves take turns.
    let mut turns: Vec<(f64, usize)> = Vec::new();
    for (reserve_index, &count) in counts.iter().enumerate() {
        let count = count.min(free_positions.len() - turns.len());
        turns.extend((0..count).map(|part| ((part as f64 + 0.5) / count as f64, reserve_index)));
    }
    turns.sort_by(|a, b| a.0.total_cmp(&b.0));

    let mut positions = vec![Vec::new(); counts.len()];
    for (turn, (_, reserve_index)) in turns.iter().enumerate() {
        let middle = (2 * turn + 1) * free_positions.len() / (2 * turns.len());
        positions[*reserve_index].push(free_positions[middle]);
    }
    positions
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserves_take_turns_and_never_share_a_position() {
        let page: Vec<usize> = (1..=10).collect();
        assert_eq!(spread_positions(&[2], &page), [[3, 8]]);
        assert_eq!(spread_positions(&[2, 1], &page), [vec![2, 9], vec![6]]);
        assert_eq!(spread_positions(&[2, 2, 1], &[4, 6, 7]), [vec![4, 7], vec![6], vec![]]);
        assert!(spread_positions(&[1], &[])[0].is_empty());
    }

    #[test]
    fn a_share_holds_across_pages_that_are_too_small_for_it() {
        let tenth = Reserve { filter: String::new(), count: None, share: Some(0.1), when: None };
        assert_eq!((0..20).map(|page| position_count(&tenth, 3 * page, 3)).sum::<usize>(), 6);
    }
}
