//! A command's output destination: stdout, or a file that gets its final name only when complete.

use crate::error::{CliError, Result};
use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};

const BUFFER_BYTES: usize = 256 << 10;

/// A buffered writer to stdout or to a file. A file that is dropped before [`OutputFile::finish`] is removed.
pub struct OutputFile {
    out: BufWriter<Box<dyn Write + Send>>,
    /// `None` for stdout, and after the file has been renamed.
    paths: Option<OutputPaths>,
}

struct OutputPaths {
    /// The file that is being written.
    partial: PathBuf,
    /// The name that it gets when it is complete.
    complete: PathBuf,
}

impl OutputFile {
    /// Opens `PATH.partial` for writing, or stdout if there is no path.
    pub fn open(path: Option<&Path>) -> Result<OutputFile> {
        let Some(path) = path else {
            return Ok(OutputFile {
                out: BufWriter::with_capacity(BUFFER_BYTES, Box::new(std::io::stdout())),
                paths: None,
            });
        };
        let mut partial = path.as_os_str().to_owned();
        partial.push(".partial");
        let partial = PathBuf::from(partial);
        let file = std::fs::File::create(&partial).map_err(|error| CliError::io("write", &partial, &error))?;
        let paths = OutputPaths { partial, complete: path.to_owned() };
        Ok(OutputFile { out: BufWriter::with_capacity(BUFFER_BYTES, Box::new(file)), paths: Some(paths) })
    }

    /// Returns the final path, or `stdout`, for use in messages.
    pub fn name(&self) -> String {
        self.paths.as_ref().map_or_else(|| "stdout".to_owned(), |paths| paths.complete.display().to_string())
    }

    /// Runs `write` on the output, and adds the file's name to any error.
    pub fn write(&mut self, write: impl FnOnce(&mut dyn Write) -> std::io::Result<()>) -> Result<()> {
        write(&mut self.out).map_err(|error| match error.kind() {
            // The reader has gone, as in `docent export ... | head`.
            std::io::ErrorKind::BrokenPipe if self.paths.is_none() => CliError::failed("stdout was closed"),
            _ => CliError::failed(format!("cannot write {}: {error}", self.name())),
        })
    }

    /// Flushes the output. A file is also synced and renamed to its final name.
    pub fn finish(mut self) -> Result<()> {
        self.write(|out| out.flush())?;
        let Some(OutputPaths { partial, complete }) = &self.paths else { return Ok(()) };

        // Without the sync, a power loss could leave a truncated file under the final name.
        let synced = std::fs::File::open(partial).and_then(|file| file.sync_all());
        synced.map_err(|error| CliError::io("write", partial, &error))?;

        // If the rename fails, the complete data stays under its temporary name.
        let renamed = std::fs::rename(partial, complete).map_err(|error| CliError::io("write", complete, &error));
        self.paths = None;
        renamed
    }
}

impl Drop for OutputFile {
    fn drop(&mut self) {
        if let Some(paths) = &self.paths {
            // Ignore a failure: the error that caused this cleanup is the one to report.
            let _ = std::fs::remove_file(&paths.partial);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_appears_only_when_it_is_complete() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("out.jsonl");
        let mut target = OutputFile::open(Some(&path)).unwrap();
        target.write(|out| out.write_all(b"half")).unwrap();
        drop(target);
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
        let mut target = OutputFile::open(Some(&path)).unwrap();
        target.write(|out| out.write_all(b"whole")).unwrap();
        target.finish().unwrap();
        assert_eq!(std::fs::read(&path).unwrap(), b"whole");
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    #[test]
    fn a_failed_write_names_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("out");
        let mut target = OutputFile::open(Some(&path)).unwrap();
        let failure = target.write(|_| Err(std::io::Error::other("disk full"))).unwrap_err();
        assert!(failure.to_string().contains("disk full") && failure.to_string().contains("out"), "{failure}");
        assert!(OutputFile::open(Some(&dir.path().join("no/such/dir"))).is_err());
    }
}
