//! Extracts the code blocks that tests run from the documentation. Each block is named by a comment on the line before
//! it: `<!-- test: NAME -->`.

use anyhow::{Context, Result, ensure};
use std::path::{Path, PathBuf};

/// A named code block in a Markdown document.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CodeBlock {
    /// The name given in the block's comment; `skip` if the block is not run.
    pub name: String,
    pub text: String,
}

/// Returns the workspace's root directory.
pub fn workspace_root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().map(Path::to_owned).unwrap_or_default()
}

/// Returns the named code blocks of `document`, a path relative to the workspace root.
///
/// # Errors
/// Fails if the document cannot be read, or if a shell, Python or TOML block has no name and would go untested.
pub fn code_blocks(document: &str) -> Result<Vec<CodeBlock>> {
    let text = std::fs::read_to_string(workspace_root().join(document))?;
    let mut blocks = Vec::new();
    let mut previous_line = "";
    let mut lines = text.lines();
    while let Some(line) = lines.next() {
        if let Some(language) = line.strip_prefix("```") {
            let mut text = String::new();
            for code_line in lines.by_ref().take_while(|line| *line != "```") {
                text.push_str(code_line);
                text.push('\n');
            }

            let name = previous_line.strip_prefix("<!-- test: ").and_then(|rest| rest.strip_suffix(" -->"));
            match name {
                Some(name) => blocks.push(CodeBlock { name: name.to_owned(), text }),
                None => ensure!(
                    !["sh", "bash", "python", "toml"].contains(&language),
                    "a {language} block of {document} has no name:\n{text}"
                ),
            }
        }
        previous_line = line;
    }
    Ok(blocks)
}

/// Returns the text of the code block called `name`.
///
/// # Errors
/// Fails if the document has no block with that name.
pub fn code_block(document: &str, name: &str) -> Result<String> {
    let block = code_blocks(document)?.into_iter().find(|block| block.name == name);
    Ok(block.with_context(|| format!("{document} has no block {name}"))?.text)
}
