//! Reads a safetensors file as a stream, so that loading a model never holds the file beside the weights.
//!
//! The file has the length of a JSON header as 64 bits, that header, and then the values of one tensor after the other.

use half::{bf16, f16};
use serde::Deserialize;
use serde_json::{Map, Value};
use std::io::{self, Read};

const MAX_HEADER_BYTES: u64 = 4 << 20;
/// The number of values that are read at a time.
const BLOCK_VALUES: usize = 1 << 14;

/// A tensor's entry in the header.
#[derive(Deserialize)]
pub(crate) struct TensorEntry {
    #[serde(skip)]
    pub(crate) name: String,
    dtype: String,
    pub(crate) shape: Vec<usize>,
    /// The start and the end of its bytes, counted from the end of the header.
    data_offsets: [u64; 2],
}

pub(crate) struct TensorReader<R> {
    file: R,
    /// The number of bytes that were read after the header.
    position: u64,
}

impl<R: Read> TensorReader<R> {
    /// Reads the header, and returns its entries in the order in which their values must be read.
    pub(crate) fn open(mut file: R) -> io::Result<(TensorReader<R>, Vec<TensorEntry>)> {
        let mut length = [0; 8];
        file.read_exact(&mut length)?;
        let header_bytes = u64::from_le_bytes(length);
        if header_bytes > MAX_HEADER_BYTES {
            return Err(io::Error::other("it is not a safetensors file; a clone without Git LFS has only a pointer"));
        }
        let mut header = vec![0; header_bytes as usize];
        file.read_exact(&mut header)?;

        let mut fields: Map<String, Value> = serde_json::from_slice(&header)?;
        fields.remove("__metadata__");
        let mut entries = Vec::with_capacity(fields.len());
        for (name, entry) in fields {
            entries.push(TensorEntry { name, ..serde_json::from_value(entry)? });
        }
        entries.sort_by_key(|entry| entry.data_offsets);
        Ok((TensorReader { file, position: 0 }, entries))
    }

    /// Reads a tensor whose shape the caller has checked, and skips any tensors before it. It fails unless all values
    /// are finite.
    pub(crate) fn read<T>(&mut self, entry: &TensorEntry, convert: impl Fn(f32) -> T) -> io::Result<Vec<T>> {
        let name = &entry.name;
        let (value_bytes, decode): (usize, fn(&[u8]) -> f32) = match entry.dtype.as_str() {
            "F32" => (4, |bytes| f32::from_le_bytes([bytes[0], bytes[1], bytes[2], bytes[3]])),
            "F16" => (2, |bytes| f16::from_le_bytes([bytes[0], bytes[1]]).to_f32()),
            "BF16" => (2, |bytes| bf16::from_le_bytes([bytes[0], bytes[1]]).to_f32()),
            other => return Err(io::Error::other(format!("{name} has the type {other}, and not F32, F16 or BF16"))),
        };
        let value_count: usize = entry.shape.iter().product();
        let [start, end] = entry.data_offsets;
        if start < self.position || end.checked_sub(start) != Some((value_count * value_bytes) as u64) {
            return Err(io::Error::other(format!("the offsets of {name} do not fit its shape or the other tensors")));
        }
        io::copy(&mut self.file.by_ref().take(start - self.position), &mut io::sink())?;
        self.position = end;

        let mut values = Vec::with_capacity(value_count);
        let mut buffer = vec![0; BLOCK_VALUES * value_bytes];
        while values.len() < value_count {
            let block = &mut buffer[..BLOCK_VALUES.min(value_count - values.len()) * value_bytes];
            self.file.read_exact(block)?;
            for value in block.chunks_exact(value_bytes).map(decode) {
                if !value.is_finite() {
                    return Err(io::Error::other(format!("{name} has a value that is not finite")));
                }
                values.push(convert(value));
            }
        }
        Ok(values)
    }
}
