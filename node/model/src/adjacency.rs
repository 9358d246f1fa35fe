//! A sparse matrix of positive interactions in compressed sparse row (CSR) form.
use crate::parallel;

/// A CSR matrix of (column, confidence) pairs. Row `r` holds the entries `offsets[r]..offsets[r + 1]`.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct AdjacencyMatrix {
    offsets: Vec<usize>,
    columns: Vec<u32>,
    confidences: Vec<f32>,
    max_column: Option<u32>,
}

impl AdjacencyMatrix {
    /// Creates a matrix without rows.
    #[must_use]
    pub fn new() -> Self {
        Self { offsets: vec![0], ..Self::default() }
    }

    /// Creates a matrix without rows that can take `rows` rows and `entries` entries before it reallocates.
    #[must_use]
    pub fn with_capacity(rows: usize, entries: usize) -> Self {
        let mut offsets = Vec::with_capacity(rows + 1);
        offsets.push(0);
        Self {
            offsets,
            columns: Vec::with_capacity(entries),
            confidences: Vec::with_capacity(entries),
            max_column: None,
        }
    }

    /// Appends a row.
    pub fn push_row(&mut self, entries: impl IntoIterator<Item = (u32, f32)>) {
        if self.offsets.is_empty() {
            self.offsets.push(0);
        }
        for (column, confidence) in entries {
            self.columns.push(column);
            self.confidences.push(confidence);
            self.max_column = self.max_column.max(Some(column));
        }
        self.offsets.push(self.columns.len());
    }

    /// Stacks the rows of all `parts`, in order, into one matrix.
    ///
    /// The parts are copied on up to `threads` threads, because most of the time goes into page faults on the new
    /// memory.
    #[must_use]
    pub fn concat(threads: usize, parts: &[Self]) -> Self {
        let mut offsets = Vec::with_capacity(1 + parts.iter().map(Self::row_count).sum::<usize>());
        offsets.push(0);
        let mut entry_count = 0;
        for part in parts {
            offsets.extend(part.offsets.iter().skip(1).map(|offset| entry_count + offset));
            entry_count += part.entry_count();
        }

        // Give each part its own range of the output, so that the copies are independent.
        let mut columns = vec![0; entry_count];
        let mut confidences = vec![0.0; entry_count];
        let mut remaining_columns = &mut columns[..];
        let mut remaining_confidences = &mut confidences[..];
        let mut copies = Vec::with_capacity(parts.len());
        for part in parts {
            let (part_columns, later_columns) = remaining_columns.split_at_mut(part.entry_count());
            let (part_confidences, later_confidences) = remaining_confidences.split_at_mut(part.entry_count());
            remaining_columns = later_columns;
            remaining_confidences = later_confidences;
            copies.push((part, part_columns, part_confidences));
        }
        parallel::for_each(
            threads,
            copies,
            || (),
            |(), (part, part_columns, part_confidences)| {
                part_columns.copy_from_slice(&part.columns);
                part_confidences.copy_from_slice(&part.confidences);
            },
        );

        let max_column = parts.iter().filter_map(|part| part.max_column).max();
        Self { offsets, columns, confidences, max_column }
    }

    /// Returns the number of rows.
    #[must_use]
    pub fn row_count(&self) -> usize {
        self.offsets.len().saturating_sub(1)
    }

    /// Returns the number of entries in all rows together.
    #[must_use]
    pub fn entry_count(&self) -> usize {
        self.columns.len()
    }

    /// Returns the columns and confidences of a row. Panics unless `row` is below [`Self::row_count`].
    #[must_use]
    pub fn row(&self, row: usize) -> (&[u32], &[f32]) {
        let range = self.offsets[row]..self.offsets[row + 1];
        (&self.columns[range.clone()], &self.confidences[range])
    }

    /// Returns the largest column index, or `None` if the matrix has no entries.
    #[must_use]
    pub fn max_column(&self) -> Option<u32> {
        self.max_column
    }

    /// Returns the transpose, which has `column_count` rows. The columns of each new row are in ascending order.
    #[must_use]
    pub fn transposed(&self, column_count: usize) -> Self {
        let mut offsets = vec![0usize; column_count + 1];
        for &column in &self.columns {
            offsets[column as usize + 1] += 1;
        }
        for column in 0..column_count {
            offsets[column + 1] += offsets[column];
        }

        let mut next_free = offsets.clone();
        let mut columns = vec![0; self.entry_count()];
        let mut confidences = vec![0.0; self.entry_count()];
        for row in 0..self.row_count() {
            let (row_columns, row_confidences) = self.row(row);
            for (&column, &confidence) in row_columns.iter().zip(row_confidences) {
                let index = &mut next_free[column as usize];
                columns[*index] = row as u32;
                confidences[*index] = confidence;
                *index += 1;
            }
        }
        let max_column = columns.iter().copied().max();
        Self { offsets, columns, confidences, max_column }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transposing_twice_gives_the_same_rows() {
        let mut rows = AdjacencyMatrix::new();
        rows.push_row([(0, 1.0), (2, 2.0)]);
        rows.push_row([]);
        rows.push_row([(2, 3.0)]);
        let transposed = rows.transposed(3);
        assert_eq!(transposed.row(2), (&[0u32, 2][..], &[2.0f32, 3.0][..]));
        assert_eq!(transposed.transposed(3), rows);
    }

    #[test]
    fn concat_keeps_the_rows_of_each_part_in_order() {
        let rows = [vec![(4, 1.0)], vec![], vec![(1, 2.0), (3, 4.0)], vec![(2, 1.5)]];
        let matrix = |rows: &[Vec<(u32, f32)>]| {
            let mut adjacency = AdjacencyMatrix::new();
            rows.iter().for_each(|row| adjacency.push_row(row.iter().copied()));
            adjacency
        };
        for threads in [1, 3] {
            let parts =
                [matrix(&rows[..1]), AdjacencyMatrix::default(), matrix(&rows[1..3]), matrix(&[]), matrix(&rows[3..])];
            assert_eq!(AdjacencyMatrix::concat(threads, &parts), matrix(&rows));
            assert_eq!(AdjacencyMatrix::concat(threads, &[]), AdjacencyMatrix::new());
        }
    }
}
