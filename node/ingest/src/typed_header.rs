//! Reads the lists in a table whose header gives each column a type, as RecBole's `genre:token_seq` does.
//!
//! See <https://recbole.io/docs/user_guide/data/atomic_files.html>.

use crate::cells;
use crate::columns::ColumnMapping;

/// The columns whose cells are lists with spaces between their elements.
pub(crate) struct SpaceSeparatedColumns {
    token_indexes: Vec<usize>,
    number_indexes: Vec<usize>,
}

impl SpaceSeparatedColumns {
    /// Finds the lists among the categories and the attributes. A title has the same type, but stays a text.
    pub(crate) fn find(columns: &ColumnMapping) -> SpaceSeparatedColumns {
        let header = columns.header();
        let mut indexes: Vec<usize> = columns.unmapped_columns().into_iter().map(|(_, index)| index).collect();
        indexes.extend(header.iter().position(|name| Some(name.as_str()) == columns.column_name("categories")));
        let mut sequences = SpaceSeparatedColumns { token_indexes: Vec::new(), number_indexes: Vec::new() };
        for index in indexes {
            match header.get(index).and_then(|name| name.rsplit_once(':')) {
                Some((_, "token_seq")) => sequences.token_indexes.push(index),
                Some((_, "float_seq")) => sequences.number_indexes.push(index),
                _ => {}
            }
        }
        sequences
    }

    /// Rewrites the lists of a record, which has as many fields as the header, as `a|b` and `1,2`.
    pub(crate) fn convert(&self, fields: &mut [String]) {
        for (indexes, separator) in [(&self.token_indexes, "|"), (&self.number_indexes, ",")] {
            for index in indexes {
                fields[*index] = join_sequence(fields[*index].trim(), separator);
            }
        }
    }
}

/// Data sets whose names have spaces write `Drama, Slice of Life` or `'Books', 'Fiction'` instead.
fn join_sequence(cell: &str, separator: &str) -> String {
    if cell.starts_with('[') || cell.contains('|') {
        return cell.to_owned();
    }
    if cell.starts_with(['\'', '"'])
        && let Some(names) = cells::parse_list(&format!("[{cell}]")).and_then(|list| cells::element_names(&list))
    {
        return names.join(separator);
    }
    let delimiter = if cell.contains(',') { ',' } else { ' ' };
    let mut joined = String::new();
    for element in cell.split(delimiter).map(str::trim).filter(|element| !element.is_empty()) {
        if !joined.is_empty() {
            joined.push_str(separator);
        }
        joined.push_str(element);
    }
    joined
}

#[cfg(test)]
mod tests {
    use crate::entities::{EntityReadOptions, open_items_csv};
    use crate::test_support::{read_entities, temp_input};

    #[test]
    fn sequences_become_categories_tags_and_vectors_but_a_title_stays_whole() {
        let (_dir, input) = temp_input(
            "item_id:token\tmovie_title:token_seq\tclass:token_seq\tcast:token_seq\tmood:float_seq\n\
             1\tA Long Walk\tDrama Children's\tp1 p2\t0.5 1\n\
             2\tTwo\tSlice of Life, Drama\t'Lee, A', 'Bo Ek'\t\n",
        );
        let rows = read_entities(open_items_csv(input, &EntityReadOptions::default()).unwrap());
        let [first, second] = [0, 1].map(|index| rows[index].record.as_ref().unwrap());
        assert_eq!(first.title, "A Long Walk");
        assert_eq!(first.categories, ["Drama", "Children's"]);
        assert_eq!([&first.attributes["cast"], &first.attributes["mood"]], ["p1|p2", "0.5,1"]);
        assert_eq!(second.categories, ["Slice of Life", "Drama"]);
        assert_eq!(second.attributes["cast"], "Lee, A|Bo Ek");
    }
}
