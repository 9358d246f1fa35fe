//! Unpacks a file in a child process whose memory and processor time the operating system limits.
//!
//! The workbook library allocates as a file tells it to: a few hundred bytes can ask for gigabytes. A failed allocation
//! cannot be caught, so in a node's own process one upload would end every node on which it is retried.
//!
//! The child is this binary. It reads the file from its standard input, writes the parts to its standard output, and
//! ends by writing their list, or the error, to its standard error.

use crate::archive::write_parts;
use crate::{Contents, UnpackLimits};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::io::{self, BufReader, BufWriter, Cursor, ErrorKind, Read, Write};
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Mutex, PoisonError};

/// The first argument of a child. The second is its limits as JSON.
const CHILD_ARGUMENT: &str = "--unpack-child";
const BUFFER_BYTES: usize = 1 << 16;

/// Whether this binary answers to [`CHILD_ARGUMENT`].
static CAN_START_CHILD: AtomicBool = AtomicBool::new(false);
/// Only one child runs at a time, so that the limit on its memory also holds for all uploads together.
static RUNNING_CHILD: Mutex<()> = Mutex::new(());

/// A workbook or an archive.
#[derive(Debug)]
pub enum PackedFile<'a> {
    File(File),
    Bytes(&'a [u8]),
}

#[derive(Serialize, Deserialize)]
enum ChildReport {
    Unpacked(Contents),
    TooLarge(String),
    Unreadable(String),
}

/// Writes the content of all parts of a file to `output`, and returns where each lies. It blocks.
///
/// A program that has not called [`run_if_child`], such as a test, does the work itself, with only the limits on sizes.
///
/// # Errors
/// `FileTooLarge` if a limit is exceeded, and another kind if the file is damaged, protected or empty, or if `output`
/// fails. Messages call the file "it".
pub fn unpack(file: PackedFile<'_>, limits: UnpackLimits, output: &mut dyn Write) -> io::Result<Contents> {
    if !CAN_START_CHILD.load(Relaxed) {
        return match file {
            PackedFile::File(file) => write_parts(&mut BufReader::new(file), limits, output),
            PackedFile::Bytes(bytes) => write_parts(&mut Cursor::new(bytes), limits, output),
        };
    }

    let _running = RUNNING_CHILD.lock().unwrap_or_else(PoisonError::into_inner);
    let (stdin, bytes) = match file {
        PackedFile::File(file) => (Stdio::from(file), &[][..]),
        PackedFile::Bytes(bytes) => (Stdio::piped(), bytes),
    };
    // This path still leads to the running binary after an upgrade has replaced its file.
    let binary = if cfg!(target_os = "linux") { PathBuf::from("/proc/self/exe") } else { std::env::current_exe()? };
    let mut child = Command::new(binary)
        .args([CHILD_ARGUMENT, &serde_json::to_string(&limits)?])
        .stdin(stdin)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()?;
    // The child reads all of its input before it writes. If it fails to, its exit status says why.
    drop(child.stdin.take().map(|mut stdin| stdin.write_all(bytes)));
    let stdout = child.stdout.take();
    let (copied, ended) = std::thread::scope(|scope| {
        let waiter = scope.spawn(|| child.wait_with_output());
        // After a failure the pipe is closed, which ends the child.
        let copied = stdout.map(|stdout| io::copy(&mut BufReader::with_capacity(BUFFER_BYTES, stdout), output));
        (copied, waiter.join())
    });
    copied.transpose()?;
    let ended = ended.map_err(|_| io::Error::other("waiting for the child process failed"))??;
    match serde_json::from_slice(&ended.stderr) {
        Ok(ChildReport::Unpacked(contents)) => Ok(contents),
        Ok(ChildReport::TooLarge(message)) => Err(io::Error::new(ErrorKind::FileTooLarge, message)),
        Ok(ChildReport::Unreadable(message)) => Err(io::Error::other(message)),
        // Without an exit code, a signal has ended the child, as it does at either limit.
        Err(_) if ended.status.code().is_none() => {
            let (mib, seconds) = (limits.max_memory_bytes >> 20, limits.max_cpu_seconds);
            let message = format!("unpacking it takes more than {mib} MiB of memory or {seconds} seconds");
            Err(io::Error::new(ErrorKind::FileTooLarge, message))
        }
        Err(_) => Err(io::Error::other("it is damaged")),
    }
}

/// Does the work of a child and exits, if [`unpack`] has started this process. `main` must call this first.
pub fn run_if_child() {
    CAN_START_CHILD.store(true, Relaxed);
    let mut arguments = std::env::args_os().skip(1);
    if arguments.next().is_none_or(|argument| argument != CHILD_ARGUMENT) {
        return;
    }
    let report = match unpack_standard_input(&arguments.next().unwrap_or_default().to_string_lossy()) {
        Ok(contents) => ChildReport::Unpacked(contents),
        Err(error) if matches!(error.kind(), ErrorKind::FileTooLarge | ErrorKind::OutOfMemory) => {
            ChildReport::TooLarge(error.to_string())
        }
        Err(error) => ChildReport::Unreadable(error.to_string()),
    };
    let written = serde_json::to_vec(&report).map(|json| io::stderr().write_all(&json));
    std::process::exit(i32::from(!matches!(written, Ok(Ok(())))));
}

fn unpack_standard_input(limits: &str) -> io::Result<Contents> {
    let limits: UnpackLimits = serde_json::from_str(limits)?;
    // A core dump would put personal data on the disk.
    for (resource, wanted) in [
        (Resource::RLIMIT_CORE, 0),
        (Resource::RLIMIT_DATA, limits.max_memory_bytes),
        (Resource::RLIMIT_CPU, limits.max_cpu_seconds),
    ] {
        let limit = wanted.min(getrlimit(resource)?.1);
        setrlimit(resource, limit, limit)?;
    }
    let mut input = File::from(io::stdin().as_fd().try_clone_to_owned()?);
    let mut output = BufWriter::with_capacity(BUFFER_BYTES, File::from(io::stdout().as_fd().try_clone_to_owned()?));
    if input.metadata()?.is_file() {
        return write_parts(&mut BufReader::with_capacity(BUFFER_BYTES, input), limits, &mut output);
    }
    let mut bytes = Vec::new();
    input.read_to_end(&mut bytes)?;
    write_parts(&mut Cursor::new(bytes), limits, &mut output)
}
