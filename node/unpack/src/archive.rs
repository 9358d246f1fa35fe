//! Tells a zip archive from a workbook, and writes the files of an archive.

use crate::workbook::write_sheets;
use crate::{COMPOUND_FILE_MAGIC, Contents, PartWriter, UnpackLimits, WORKBOOK_ENDINGS, too_large_error};
use calamine::{Ods, Reader, Sheets, Xls, Xlsb, Xlsx, XlsxError};
use std::io::{self, Cursor, Read, Seek, Write};
use zip::ZipArchive;

/// One type for all inputs, so that the libraries are compiled once.
pub(crate) trait SeekableInput: Read + Seek {}

impl<T: Read + Seek> SeekableInput for T {}

/// Unpacks a file in this process, with no limit on memory or time.
pub(crate) fn write_parts(
    input: &mut dyn SeekableInput,
    limits: UnpackLimits,
    output: &mut dyn Write,
) -> io::Result<Contents> {
    let mut writer = PartWriter {
        output,
        limits,
        parts: Vec::new(),
        hidden_sheets: Vec::new(),
        inflated_bytes: 0,
        written_bytes: 0,
    };
    write_file(input, None, &mut writer)?;
    writer.flush()?;
    if writer.parts.is_empty() {
        return Err(io::Error::other("it has no file, and no visible sheet with cells"));
    }
    Ok(Contents { parts: writer.parts, hidden_sheets: writer.hidden_sheets })
}

/// Writes the parts of the outermost file, or of the workbook that has `entry_name` in it.
fn write_file(input: &mut dyn SeekableInput, entry_name: Option<&str>, writer: &mut PartWriter<'_>) -> io::Result<()> {
    let mut magic = [0; 4];
    input.rewind()?;
    input.read_exact(&mut magic)?;
    let workbook = if magic == COMPOUND_FILE_MAGIC {
        input.rewind()?;
        if let Err(XlsxError::Password) = Xlsx::new(&mut *input as &mut dyn SeekableInput) {
            return Err(io::Error::other("it is protected by a password"));
        }
        input.rewind()?;
        Sheets::Xls(Xls::new(input).map_err(io::Error::other)?)
    } else {
        let mut archive = ZipArchive::new(&mut *input as &mut dyn SeekableInput)?;
        check_sizes(&mut archive, writer)?;
        let [is_binary, is_excel, is_open_document] = ["xl/workbook.bin", "[Content_Types].xml", "content.xml"]
            .map(|name| archive.index_for_name(name).is_some());
        if !is_excel && !is_open_document && entry_name.is_none() {
            return write_entries(&mut archive, writer);
        }
        drop(archive);
        input.rewind()?;
        if is_binary {
            Sheets::Xlsb(Xlsb::new(input).map_err(io::Error::other)?)
        } else if is_excel {
            Sheets::Xlsx(Xlsx::new(input).map_err(io::Error::other)?)
        } else {
            Sheets::Ods(Ods::new(input).map_err(io::Error::other)?)
        }
    };

    let first_part = writer.parts.len();
    let first_hidden = writer.hidden_sheets.len();
    write_sheets(workbook, writer)?;
    if let Some(entry_name) = entry_name {
        for name in &mut writer.hidden_sheets[first_hidden..] {
            *name = format!("{entry_name}/{name}");
        }
    }
    let sheets = &mut writer.parts[first_part..];
    if let [only_sheet] = sheets {
        only_sheet.name = entry_name.unwrap_or_default().to_owned();
    } else if let Some(entry_name) = entry_name {
        for sheet in sheets {
            sheet.name = format!("{entry_name}/{}", sheet.name);
        }
    }
    Ok(())
}

/// Checks the sizes that the entries state, and then that each is true, before anything is kept of them.
fn check_sizes(archive: &mut ZipArchive<&mut dyn SeekableInput>, writer: &mut PartWriter<'_>) -> io::Result<()> {
    for index in 0..archive.len() {
        writer.inflated_bytes = writer.inflated_bytes.saturating_add(archive.by_index_raw(index)?.size());
    }
    if writer.inflated_bytes > writer.limits.max_inflated_bytes {
        return Err(too_large_error(writer.limits.max_inflated_bytes));
    }
    // The library fails at the first byte beyond the stated size.
    for index in 0..archive.len() {
        io::copy(&mut archive.by_index(index)?, &mut io::sink())?;
    }
    Ok(())
}

fn write_entries(archive: &mut ZipArchive<&mut dyn SeekableInput>, writer: &mut PartWriter<'_>) -> io::Result<()> {
    let mut names = Vec::new();
    for (index, name) in archive.file_names().enumerate() {
        names.push((name?.replace('\\', "/"), index));
    }
    names.sort();
    for (name, index) in names {
        let mut entry = archive.by_index(index)?;
        let components: Vec<&str> = name.split('/').filter(|component| !matches!(*component, "" | ".")).collect();
        // These are what macOS adds, other hidden files, and the lock file of an open workbook.
        let is_litter =
            components.iter().any(|part| *part == "__MACOSX" || part.starts_with('.') || part.starts_with("~$"));
        if is_litter || components.is_empty() || !entry.is_file() || entry.size() == 0 {
            continue;
        }
        let name = components.join("/");
        let mut head = Vec::new();
        entry.by_ref().take(4).read_to_end(&mut head)?;
        if crate::is_packed(&head) && WORKBOOK_ENDINGS.iter().any(|ending| name.to_lowercase().ends_with(ending)) {
            entry.read_to_end(&mut head)?;
            let written = write_file(&mut Cursor::new(head), Some(&name), writer);
            written.map_err(|error| io::Error::new(error.kind(), format!("{name}: {error}")))?;
        } else {
            io::copy(&mut head.as_slice().chain(entry), writer)?;
            writer.finish_part(name, false)?;
        }
    }
    Ok(())
}
