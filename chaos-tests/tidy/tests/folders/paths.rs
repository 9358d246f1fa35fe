//! Finds the paths by which a source file names other parts of its crate.

/// A path from the root of a crate, without the leading `crate`.
pub(super) type ItemPath<'a> = Vec<&'a str>;

/// One leaf of a `use` tree, or a path within code.
pub(super) struct NamedPath<'a> {
    pub(super) segments: ItemPath<'a>,
    /// The name under which a `use` makes it available.
    pub(super) name: &'a str,
}

/// Returns the paths in the file of `module` that start with `crate`, `super` or `self`, or that follow `use`. A path
/// into another crate is returned as if that crate were a child of `module`.
pub(super) fn find_paths<'a>(module: &[&'a str], source: &'a str) -> Vec<NamedPath<'a>> {
    let tokens = tokenize(source);
    let mut rest = &tokens[..];
    let mut paths = Vec::new();
    // The module in which each open brace lies, innermost last.
    let mut scopes = vec![module.to_vec()];
    while let Some(scope) = scopes.last().cloned() {
        rest = match rest {
            [] => break,
            ["use", tree @ ..] => read_tree(tree, scope, &mut paths),
            ["crate" | "super" | "self", "::", ..] => read_tree(rest, scope, &mut paths),
            ["mod", name, "{", after @ ..] => {
                scopes.push([scope, vec![*name]].concat());
                after
            }
            ["{", after @ ..] => {
                scopes.push(scope);
                after
            }
            ["}", after @ ..] => {
                scopes.pop();
                after
            }
            [_, after @ ..] => after,
        };
    }
    assert_eq!(scopes.len(), 1, "the braces of {module:?} were not understood");
    paths
}

/// Reads a path or a tree of paths below `prefix` into `paths`, and returns the tokens after it.
fn read_tree<'t, 'a>(tokens: &'t [&'a str], mut prefix: ItemPath<'a>, paths: &mut Vec<NamedPath<'a>>) -> &'t [&'a str] {
    let mut rest = &tokens[1..];
    match tokens[0] {
        "{" => {
            while rest[0] != "}" {
                rest = read_tree(rest, prefix.clone(), paths);
                rest = rest.strip_prefix(&[","]).unwrap_or(rest);
            }
            return &rest[1..];
        }
        "crate" => prefix.clear(),
        "super" => {
            prefix.pop();
        }
        "self" => {}
        segment => prefix.push(segment),
    }
    let (name, after) = match rest {
        ["::", after @ ..] => return read_tree(after, prefix, paths),
        ["as", alias, after @ ..] => (*alias, after),
        _ => (prefix.last().copied().unwrap_or_default(), rest),
    };
    paths.push(NamedPath { segments: prefix, name });
    after
}

/// Splits source code into words, `::` and single characters. Comments are dropped, and a literal is one token.
fn tokenize(source: &str) -> Vec<&str> {
    let mut tokens = Vec::new();
    let mut rest = source.trim_start();
    while !rest.is_empty() {
        let (token, after) = rest.split_at(token_length(rest));
        if !token.starts_with("//") && !token.starts_with("/*") {
            tokens.push(token);
        }
        rest = after.trim_start();
    }
    tokens
}

fn token_length(text: &str) -> usize {
    let word_length = text.find(|letter: char| !letter.is_alphanumeric() && letter != '_').unwrap_or(text.len());
    let (word, after_word) = text.split_at(word_length);
    let hash_count = after_word.bytes().take_while(|byte| *byte == b'#').count();
    let is_raw_string = matches!(word, "r" | "br" | "cr") && after_word[hash_count..].starts_with('"');
    if is_raw_string {
        return length_through(text, word_length + hash_count + 1, &format!("\"{}", "#".repeat(hash_count)));
    }
    if word_length > 0 {
        return word_length;
    }
    let first_letters: Vec<char> = text.chars().take(3).collect();
    match first_letters[..] {
        ['/', '/', ..] => length_through(text, 2, "\n"),
        ['/', '*', ..] => length_through(text, 2, "*/"),
        [':', ':', ..] => 2,
        ['"', ..] => string_length(text.as_bytes()),
        ['\'', '\\', ..] => length_through(text, 3, "'"),
        ['\'', letter, '\''] => letter.len_utf8() + 2,
        _ => first_letters[0].len_utf8(),
    }
}

/// Returns the length of `text` through the first `terminator` that begins at or after `start`.
fn length_through(text: &str, start: usize, terminator: &str) -> usize {
    text[start..].find(terminator).map_or(text.len(), |offset| start + offset + terminator.len())
}

fn string_length(text: &[u8]) -> usize {
    let mut end = 1;
    while text[end] != b'"' {
        end += if text[end] == b'\\' { 2 } else { 1 };
    }
    end + 1
}
