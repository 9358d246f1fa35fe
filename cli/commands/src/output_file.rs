//! A command's output destination: stdout, or a file or object that gets its final name only when complete.

use crate::error::{CliError, Result};
use docent_object_storage::{FilePurpose, FileWriter, Location};
use std::io::{self, BufWriter, Stdout, Write};

const BUFFER_BYTES: usize = 256 << 10;

/// A buffered writer to stdout or to a file. A file that is dropped before [`OutputFile::finish`] is removed.
pub struct OutputFile {
    out: OutputWriter,
    name: OutputName,
}

enum OutputWriter {
    Stdout(BufWriter<Stdout>),
    File(BufWriter<FileWriter>),
}

/// Names an output in messages. Stdout has no location.
#[derive(Clone)]
pub struct OutputName(Option<Location>);

impl OutputName {
    /// Creates the error for a failed write to this output.
    pub fn write_error(&self, error: &io::Error) -> CliError {
        match &self.0 {
            Some(location) => CliError::storage("write", location, error),
            // The reader has gone, as in `docent export ... | head`.
            None if error.kind() == io::ErrorKind::BrokenPipe => CliError::failed("stdout was closed"),
            None => CliError::failed(format!("cannot write stdout: {error}")),
        }
    }
}

impl OutputFile {
    /// Starts a file at the location, or opens stdout if there is none.
    pub fn open(location: Option<&Location>) -> Result<OutputFile> {
        let name = OutputName(location.cloned());
        let out = match location {
            None => OutputWriter::Stdout(BufWriter::with_capacity(BUFFER_BYTES, io::stdout())),
            Some(location) => {
                let file =
                    FileWriter::create(location, FilePurpose::Export).map_err(|error| name.write_error(&error))?;
                OutputWriter::File(BufWriter::with_capacity(BUFFER_BYTES, file))
            }
        };
        Ok(OutputFile { out, name })
    }

    /// Writes a whole file at once.
    pub fn write_text(location: &Location, text: &str) -> Result<()> {
        let mut file = OutputFile::open(Some(location))?;
        file.write(|out| out.write_all(text.as_bytes()))?;
        file.finish()
    }

    /// Returns the final path or URL, or `stdout`, for use in messages.
    pub fn name(&self) -> String {
        self.name.0.as_ref().map_or_else(|| "stdout".to_owned(), Location::to_string)
    }

    /// Returns the output for an encoder that keeps it, and the name with which to report its errors.
    pub fn writer(&mut self) -> (&mut (dyn Write + Send), &OutputName) {
        match &mut self.out {
            OutputWriter::Stdout(out) => (out, &self.name),
            OutputWriter::File(out) => (out, &self.name),
        }
    }

    /// Runs `write` on the output, and adds the file's name to any error.
    pub fn write(&mut self, write: impl FnOnce(&mut dyn Write) -> io::Result<()>) -> Result<()> {
        let (out, name) = self.writer();
        write(out).map_err(|error| name.write_error(&error))
    }

    /// Flushes the output. A file is also made durable and given its final name.
    pub fn finish(mut self) -> Result<()> {
        self.write(|out| out.flush())?;
        let OutputWriter::File(out) = self.out else { return Ok(()) };
        let (file, _) = out.into_parts();
        file.finish().map_err(|error| self.name.write_error(&error))
    }
}
