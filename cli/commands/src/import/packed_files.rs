//! Reads a workbook or a zip archive like a folder of its parts: `shop.xlsx/Orders`, `export.zip/orders.csv`.
//!
//! The parts lie in one temporary file without a name, so no name in an archive reaches the disk.

use super::report::ImportReport;
use super::temporary_file::{TemporaryFile, write_error};
use crate::error::{CliError, Result};
use docent_api::uploads::UploadFormat;
use docent_ingest::csv::CsvDialect;
use docent_ingest::detection::{FileContent, TableSample};
use docent_ingest::file::InputFile;
use docent_ingest::file_system::{FileSystem, InputPath, PathKind, RandomAccessFile};
use docent_ingest::folders;
use docent_ingest::item_files::row_format;
use docent_ingest::plausibility::shell_quote;
use docent_unpack::{PackedFile, UnpackLimits};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The most parts that a message names.
const MAX_LISTED_PARTS: usize = 20;

/// Replaces each workbook and archive with its parts.
pub(super) fn unpack_all(inputs: Vec<InputFile>, report: &mut ImportReport) -> Result<Vec<InputFile>> {
    let mut unpacked = Vec::new();
    for input in inputs {
        match input.packed_path() {
            Some(path) if input.container.is_none() => {
                unpacked.extend(open_parts(&input, path, path.as_path(), report)?)
            }
            _ => unpacked.push(input),
        }
    }
    Ok(unpacked)
}

/// Opens the files of an archive that is given in place of a directory.
pub(crate) fn open_archive(path: &InputPath, report: &mut ImportReport) -> Result<Vec<InputFile>> {
    match InputFile::open_at(path) {
        Ok(input) if input.packed_path().is_some() => open_parts(&input, path, path.as_path(), report),
        _ => Err(CliError::usage(format!("{path} is not a directory or a zip archive"))),
    }
}

/// Opens the parts at or below a path that leads into a workbook or an archive. Returns `None` for any other path.
pub(super) fn open_inside(path: &InputPath, report: &mut ImportReport) -> Result<Option<Vec<InputFile>>> {
    // Asking a bucket about every ancestor would be slow.
    let ancestors = path.as_path().ancestors().skip(1).filter(|ancestor| ancestor.extension().is_some());
    for ancestor in ancestors {
        if let Ok(input) = InputFile::open_at(&path.with_path(ancestor))
            && let Some(packed_path) = input.packed_path()
        {
            return open_parts(&input, packed_path, path.as_path(), report).map(Some);
        }
    }
    Ok(None)
}

fn open_parts(
    packed: &InputFile,
    path: &InputPath,
    wanted: &Path,
    report: &mut ImportReport,
) -> Result<Vec<InputFile>> {
    let files = Arc::new(PartFiles::unpack(packed, path, report)?);
    if files.kind(wanted).is_err() {
        let names = files.parts.keys().map(|path| path.to_string_lossy().into_owned());
        return Err(CliError::usage(format!("there is no {}", wanted.display()))
            .with_hint(format!("there are {}", list_names(names))));
    }
    let found = folders::find_files(&[InputPath::new(files.clone(), wanted)])?;
    report.add_plan_notes(found.notes);
    let mut parts = found.inputs;
    for part in &mut parts {
        *part = part.clone().with_partition([packed.partition(), part.partition()].concat());
        part.container = Some(packed.name().to_owned());
    }

    let is_table = |part: &InputFile| is_table(part, files.sheets.contains(part.path()));
    let (tables, others): (Vec<InputFile>, Vec<InputFile>) = parts.iter().cloned().partition(is_table);
    if tables.is_empty() || others.is_empty() {
        return Ok(parts);
    }
    report.add_plan_notes(vec![format!("skipped what is no table: {}", list_parts(&others))]);
    Ok(tables)
}

/// Returns false for what accompanies the data: a sheet of notes, a README or an image.
fn is_table(part: &InputFile, is_sheet: bool) -> bool {
    let ending = part.path().extension().unwrap_or_default().to_ascii_lowercase();
    let is_named_as_table = !is_sheet && matches!(ending.to_str(), Some("csv" | "tsv" | "gz" | "zst"));
    if is_named_as_table || part.packed_path().is_some() || row_format(part) == UploadFormat::Jsonl {
        return true;
    }
    match sample(part) {
        Ok(sample) => sample.detect_content().is_ok() || (is_sheet && sample.column_names().len() > 1),
        Err(_) => is_sheet || ending == "xml",
    }
}

fn sample(part: &InputFile) -> docent_ingest::Result<TableSample> {
    TableSample::read(part, &CsvDialect::default(), row_format(part))
}

/// Keeps those parts of each workbook or archive that hold what a subcommand imports.
///
/// # Errors
/// The parts differ in their columns, and none is recognized as `wanted`.
pub(crate) fn choose_parts(
    inputs: Vec<InputFile>,
    wanted: &[FileContent],
    report: &mut ImportReport,
) -> Result<Vec<InputFile>> {
    let mut chosen = Vec::new();
    for parts in inputs.chunk_by(|left, right| left.container.is_some() && left.container == right.container) {
        let samples: Vec<Option<TableSample>> =
            if parts.len() > 1 { parts.iter().map(|part| sample(part).ok()).collect() } else { Vec::new() };
        let columns: BTreeSet<_> =
            samples.iter().map(|sample| sample.as_ref().map(TableSample::column_names)).collect();
        if columns.len() <= 1 {
            chosen.extend_from_slice(parts);
            continue;
        }
        let contents = samples.iter().map(|sample| sample.as_ref()?.detect_content().ok());
        let (mut matching, mut others) = (Vec::new(), Vec::new());
        let mut is_unclear = false;
        for (part, content) in parts.iter().zip(contents) {
            is_unclear |= content.is_none();
            if content.is_some_and(|content| wanted.contains(&content)) { &mut matching } else { &mut others }
                .push(part.clone());
        }
        if matching.is_empty() || is_unclear {
            let container = parts[0].container.as_deref().unwrap_or_default();
            return Err(CliError::usage(format!("{container} has several tables")).with_hint(choice_hint(parts)));
        }
        if !others.is_empty() {
            report.add_plan_notes(vec![format!("skipped what holds other data: {}", list_parts(&others))]);
        }
        chosen.extend(matching);
    }
    Ok(chosen)
}

/// Says how to import only some of the parts of one workbook or archive.
pub(crate) fn choice_hint(parts: &[InputFile]) -> String {
    format!(
        "nothing was imported; name the ones that you want in place of the file: {}. From a URL or a pipe, choose with \
         --sql 'SELECT * FROM NAME'",
        list_parts(parts)
    )
}

fn list_parts(parts: &[InputFile]) -> String {
    list_names(parts.iter().map(|part| part.name().to_owned()))
}

fn list_names(names: impl ExactSizeIterator<Item = String>) -> String {
    let more = if names.len() > MAX_LISTED_PARTS { " ..." } else { "" };
    names.take(MAX_LISTED_PARTS).map(|name| shell_quote(&name)).collect::<Vec<_>>().join(" ") + more
}

/// The parts of one workbook or archive, as files below its path.
#[derive(Debug)]
struct PartFiles {
    parts: BTreeMap<PathBuf, TemporaryFile>,
    sheets: BTreeSet<PathBuf>,
}

impl PartFiles {
    fn unpack(packed: &InputFile, path: &InputPath, report: &mut ImportReport) -> Result<PartFiles> {
        let create = || tempfile::tempfile().map_err(|error| write_error(&error));
        let (mut copy, mut output) = (create()?, create()?);
        let limits = UnpackLimits::COMMAND;
        let copied = path.open().and_then(|file| io::copy(&mut file.take(limits.max_inflated_bytes), &mut copy));
        let unpacked = match copied {
            Ok(bytes) if bytes == limits.max_inflated_bytes => Err(ErrorKind::FileTooLarge.into()),
            Ok(_) => docent_unpack::unpack(PackedFile::File(copy), limits, &mut output),
            Err(error) => Err(error),
        };
        let contents = unpacked.map_err(|error| match error.kind() {
            ErrorKind::StorageFull => write_error(&error),
            ErrorKind::FileTooLarge => CliError::failed(format!("{path} is too large: {error}"))
                .with_hint("unpack an archive yourself; in a workbook, delete stray cells, or save its sheets as CSV"),
            _ => CliError::failed(format!("cannot read {path} as a workbook or a zip archive: {error}")),
        })?;
        report.add_plan_notes(Vec::from_iter(contents.hidden_sheets_note().map(|note| format!("{path}: {note}"))));

        let output = TemporaryFile::new(output, 0, packed.modified_ms());
        let mut files = PartFiles { parts: BTreeMap::new(), sheets: BTreeSet::new() };
        for part in contents.parts {
            let part_path = if part.name.is_empty() { path.clone() } else { path.join(&part.name) };
            let part_path = part_path.as_path().to_owned();
            if part.is_sheet {
                files.sheets.insert(part_path.clone());
            }
            if files.parts.insert(part_path, output.section(part.bytes)).is_some() {
                return Err(CliError::failed(format!("{path} has {} twice", part.name)));
            }
        }
        Ok(files)
    }

    fn file(&self, path: &Path) -> io::Result<&TemporaryFile> {
        self.parts.get(path).ok_or_else(|| ErrorKind::NotFound.into())
    }

    /// Returns the paths of the files below a folder, relative to it.
    fn files_below<'a>(&'a self, folder: &'a Path) -> impl Iterator<Item = &'a Path> {
        let later = self.parts.range(folder.to_owned()..).filter(move |(path, _)| *path != folder);
        later.map_while(move |(path, _)| path.strip_prefix(folder).ok())
    }
}

impl FileSystem for PartFiles {
    fn kind(&self, path: &Path) -> io::Result<PathKind> {
        if self.is_folder(path)? { Ok(PathKind::Folder) } else { self.file(path)?.kind(path) }
    }

    fn is_folder(&self, path: &Path) -> io::Result<bool> {
        Ok(self.files_below(path).next().is_some())
    }

    fn list(&self, folder: &Path, _max_entries: usize) -> io::Result<Vec<PathBuf>> {
        let names: BTreeSet<_> = self.files_below(folder).filter_map(|path| path.iter().next()).collect();
        Ok(names.into_iter().map(|name| folder.join(name)).collect())
    }

    fn canonicalize(&self, path: &Path) -> io::Result<PathBuf> {
        Ok(path.to_owned())
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn Read + Send>> {
        self.file(path)?.open(path)
    }

    fn open_random_access(&self, path: &Path) -> io::Result<Arc<dyn RandomAccessFile>> {
        self.file(path)?.open_random_access(path)
    }
}
