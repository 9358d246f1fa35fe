//! Divides an owner's items into blocks, so that it holds the rows of only one block's users at a time.
//!
//! An item's new row depends only on the rows of its own users, in the order of its entries. Blocks keep that order, so
//! the model is the same however they are cut.

use docent_model::AdjacencyMatrix;

/// Consecutive rows of an owner's item-user matrix.
pub(super) struct ItemBlock {
    /// The ascending columns, in the whole matrix, of the users who like any of the items.
    pub(super) columns: Vec<u32>,
    /// The items' rows. Their columns are indexes into `columns`.
    pub(super) adjacency: AdjacencyMatrix,
}

impl ItemBlock {
    /// Takes items from `first_row` on while they have at most `max_users` users. It takes the first item in any case,
    /// because the solver needs all of an item's users at once.
    pub(super) fn new(matrix: &AdjacencyMatrix, first_row: usize, max_users: usize) -> ItemBlock {
        let mut bitmap = vec![0u64; matrix.max_column().unwrap_or(0) as usize / 64 + 1];
        let mut columns: Vec<u32> = Vec::new();
        let mut entry_count = 0;
        let mut end_row = first_row;
        while end_row < matrix.row_count() {
            let (users, _) = matrix.row(end_row);
            let known_count = columns.len();
            columns.extend(users.iter().copied().filter(|column| bitmap[word_index(*column)] & bit(*column) == 0));
            if columns.len() > max_users && end_row > first_row {
                columns.truncate(known_count);
                break;
            }
            for &column in &columns[known_count..] {
                bitmap[word_index(column)] |= bit(column);
            }
            entry_count += users.len();
            end_row += 1;
        }
        columns.sort_unstable();

        // A user's new column is the number of set bits before the user's own.
        let mut word_ranks: Vec<u32> = Vec::with_capacity(bitmap.len());
        let mut rank = 0;
        for word in &bitmap {
            word_ranks.push(rank);
            rank += word.count_ones();
        }
        let mut adjacency = AdjacencyMatrix::with_capacity(end_row - first_row, entry_count);
        for row in first_row..end_row {
            let (users, confidences) = matrix.row(row);
            adjacency.push_row(users.iter().zip(confidences).map(|(&column, &confidence)| {
                let earlier_bits = bitmap[word_index(column)] & (bit(column) - 1);
                (word_ranks[word_index(column)] + earlier_bits.count_ones(), confidence)
            }));
        }
        ItemBlock { columns, adjacency }
    }
}

fn word_index(column: u32) -> usize {
    column as usize / 64
}

fn bit(column: u32) -> u64 {
    1 << (column % 64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_block_keeps_the_order_of_entries_and_exceeds_its_limit_only_for_one_item() {
        let mut matrix = AdjacencyMatrix::new();
        matrix.push_row([(200, 1.0), (3, 2.0)]);
        matrix.push_row([(64, 3.0), (3, 4.0)]);
        matrix.push_row([(0, 1.0), (1, 1.0), (2, 1.0), (3, 1.0)]);
        matrix.push_row([(9, 1.0)]);

        let mut expected = AdjacencyMatrix::new();
        expected.push_row([(2, 1.0), (0, 2.0)]);
        expected.push_row([(1, 3.0), (0, 4.0)]);
        let block = ItemBlock::new(&matrix, 0, 3);
        assert_eq!(block.columns, [3, 64, 200]);
        assert_eq!(block.adjacency, expected);
        assert_eq!(ItemBlock::new(&matrix, 2, 3).columns, [0, 1, 2, 3]);
    }
}
