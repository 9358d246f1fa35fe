//! Decodes fjall's files one by one, without opening the database, so that a search also sees the deleted and
//! overwritten records that no read would return.

use lsm_tree::CompressionType;
use lsm_tree::coding::Decode;
use lsm_tree::table::block::{BlockType, Header};
use lsm_tree::table::{Block, Scanner};
use std::fs::File;
use std::io::{self, BufReader, Read};
use std::path::Path;

/// The tags of the entries in fjall's journal. The preallocated space after the last entry reads as [`TAG_UNUSED`].
const TAG_UNUSED: u8 = 0;
const TAG_BATCH_START: u8 = 1;
const TAG_RECORD: u8 = 2;
const TAG_BATCH_END: u8 = 3;
const TAG_CLEAR: u8 = 4;

fn invalid_data(error: impl std::fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error.to_string())
}

/// Visits the contents of a table file: each decompressed block, and the key of every version of every record. Keys
/// are visited separately because a block stores only the part that differs from an earlier key.
///
/// # Errors
/// Fails if the file cannot be read, or if a block is incomplete or corrupt.
pub fn visit_table(path: &Path, visit: &mut dyn FnMut(&[u8])) -> io::Result<()> {
    let bytes = std::fs::read(path)?;
    let mut data_block_count = 0;
    let mut data_compression = CompressionType::None;

    // Short sections without blocks lie between the blocks, so each block is found by its checksummed header.
    let mut rest = bytes.as_slice();
    while !rest.is_empty() {
        let Ok(header) = Header::decode_from(&mut &*rest) else {
            rest = &rest[1..];
            continue;
        };
        let compression = block_compression(&header, rest);
        let block = Block::from_reader(&mut rest, compression).map_err(invalid_data)?;
        visit(&block.data);
        if header.block_type == BlockType::Data {
            data_block_count += 1;
            data_compression = compression;
        }
    }

    if data_block_count == 0 {
        return if bytes.is_empty() { Ok(()) } else { Err(invalid_data("the table has no data block")) };
    }
    for record in Scanner::new(path, data_block_count, data_compression, 0).map_err(invalid_data)? {
        visit(&record.map_err(invalid_data)?.key.user_key);
    }
    Ok(())
}

/// Returns the compression of the block at the start of `bytes`. The header does not name it, and a compressed block
/// can happen to have its original length.
fn block_compression(header: &Header, mut bytes: &[u8]) -> CompressionType {
    let has_other_length = header.data_length != header.uncompressed_length;
    if has_other_length || Block::from_reader(&mut bytes, CompressionType::Lz4).is_ok() {
        CompressionType::Lz4
    } else {
        CompressionType::None
    }
}

/// Checks that no record in a file of fjall's journal is compressed, so that a search of its bytes misses nothing.
///
/// # Errors
/// Fails if the file cannot be read, or has a compressed record or an unknown kind of entry.
pub fn ensure_journal_is_uncompressed(path: &Path) -> io::Result<()> {
    let mut reader = BufReader::new(File::open(path)?);
    loop {
        match skip_journal_entry(&mut reader) {
            Ok(true) => {}
            Ok(false) => return Ok(()),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(()),
            Err(error) => return Err(error),
        }
    }
}

/// Skips one entry, or returns false if there are no more.
fn skip_journal_entry(reader: &mut BufReader<File>) -> io::Result<bool> {
    let [tag] = read_array(reader)?;
    let remaining_bytes = match tag {
        TAG_UNUSED => return Ok(false),
        TAG_BATCH_START | TAG_BATCH_END => 12,
        TAG_CLEAR => 8,
        TAG_RECORD => {
            let [_value_type, compression] = read_array(reader)?;
            if compression != 0 {
                return Err(invalid_data("the journal has a compressed record"));
            }
            let _keyspace: [u8; 8] = read_array(reader)?;
            let key_bytes = u16::from_le_bytes(read_array(reader)?);
            let _uncompressed_bytes: [u8; 4] = read_array(reader)?;
            let value_bytes = u32::from_le_bytes(read_array(reader)?);
            i64::from(key_bytes) + i64::from(value_bytes)
        }
        other => return Err(invalid_data(format!("the journal has an entry of the unknown kind {other}"))),
    };
    reader.seek_relative(remaining_bytes)?;
    Ok(true)
}

fn read_array<const N: usize>(reader: &mut impl Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    reader.read_exact(&mut bytes)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use fjall::config::CompressionPolicy;

    #[test]
    fn an_overwritten_value_is_found_in_a_compressed_table() {
        let secret = b"harbour-".repeat(8);
        let contains_secret = |bytes: &[u8]| bytes.windows(secret.len()).any(|window| window == secret);
        let dir = tempfile::tempdir().unwrap();
        let database = fjall::Database::builder(dir.path()).open().unwrap();
        let policy = CompressionPolicy::all(CompressionType::Lz4);
        let options = fjall::KeyspaceCreateOptions::default().data_block_compression_policy(policy);
        let table = database.keyspace("users", || options).unwrap();
        table.insert("key", secret.as_slice()).unwrap();
        table.rotate_memtable_and_wait().unwrap();
        table.insert("key", "overwritten").unwrap();

        let mut is_found = false;
        for entry in std::fs::read_dir(table.path().join("tables")).unwrap() {
            let path = entry.unwrap().path();
            assert!(!contains_secret(&std::fs::read(&path).unwrap()), "a search of the bytes should miss the value");
            visit_table(&path, &mut |bytes| is_found |= contains_secret(bytes)).unwrap();
        }
        assert!(is_found);
    }
}
