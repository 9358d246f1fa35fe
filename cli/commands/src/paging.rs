//! The flags and the output that the `list` commands of items, users and jobs share.

use crate::error::Result;
use crate::output;
use docent_types::listing::{MAX_PAGE_LIMIT, Page};

/// Flags that select the pages of a listing.
#[derive(Debug, Default, clap::Args)]
pub struct PageFlags {
    /// Maximum number of entries, 1 to 1000 [default: 100 items or users, or all jobs]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=i64::from(MAX_PAGE_LIMIT)))]
    limit: Option<u32>,
    /// Continue a listing at the cursor that the previous page printed
    // A cursor may begin with a hyphen.
    #[arg(long, allow_hyphen_values = true, value_parser = clap::builder::NonEmptyStringValueParser::new())]
    cursor: Option<String>,
    /// Fetch all remaining pages and print them together; for millions of entries, use `docent export`
    #[arg(long, conflicts_with = "limit")]
    all: bool,
}

impl PageFlags {
    /// Fetches the selected pages and joins them into one.
    ///
    /// `fetch_page` takes a limit and a cursor, and returns the entries and the next cursor. As in gRPC, 0 stands for the
    /// default limit, and an empty text for no cursor.
    pub async fn fetch<T>(&self, fetch_page: impl AsyncFn(u32, String) -> Result<(Vec<T>, String)>) -> Result<Page<T>> {
        let limit = if self.all { MAX_PAGE_LIMIT } else { self.limit.unwrap_or(0) };
        let mut page = Page { entries: Vec::new(), next_cursor: self.cursor.clone() };
        loop {
            let (entries, next_cursor) = fetch_page(limit, page.next_cursor.unwrap_or_default()).await?;
            page.entries.extend(entries);
            page.next_cursor = (!next_cursor.is_empty()).then_some(next_cursor);
            if !self.all || page.next_cursor.is_none() {
                return Ok(page);
            }
        }
    }
}

/// Tells the reader of a table how to get the next page, if there is one.
pub fn print_next_page_hint<T>(page: &Page<T>) {
    if let Some(cursor) = &page.next_cursor {
        output::print_note(format!("there are more; use --all, or continue with --cursor {cursor}"));
    }
}

/// Shortens free text for a table cell, and replaces control characters, which a terminal would interpret.
pub fn abbreviate(text: &str, max_chars: usize) -> String {
    let printable = text.chars().map(|character| if character.is_control() { ' ' } else { character });
    if text.chars().count() <= max_chars {
        return printable.collect();
    }
    printable.take(max_chars - 1).chain(['…']).collect()
}
