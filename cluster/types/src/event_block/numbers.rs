//! A column of integers: each is stored as its difference from the one before, and runs of equal differences as a count.
//!
//! A difference is a zigzag varint. After two equal ones follows the number of further ones. A constant or a series such
//! as 1, 2, 3 thus takes a few bytes however long it is.

use super::malformed;
use crate::error::Result;

pub(super) fn write_varint(bytes: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        bytes.push(number as u8 | 0x80);
        number >>= 7;
    }
    bytes.push(number as u8);
}

#[inline]
pub(super) fn read_varint(bytes: &mut &[u8]) -> Result<u64> {
    let mut number = 0;
    for (index, byte) in bytes.iter().take(10).enumerate() {
        number |= u64::from(byte & 0x7f) << (7 * index);
        if *byte < 0x80 {
            *bytes = &bytes[index + 1..];
            return Ok(number);
        }
    }
    Err(malformed())
}

/// Writes `part` after its length.
pub(super) fn write_part(bytes: &mut Vec<u8>, part: &[u8]) {
    write_varint(bytes, part.len() as u64);
    bytes.extend_from_slice(part);
}

pub(super) fn read_part<'a>(bytes: &mut &'a [u8]) -> Result<&'a [u8]> {
    let length = read_varint(bytes)?;
    bytes.split_off(..length as usize).ok_or_else(malformed)
}

#[derive(Default)]
pub(super) struct NumberWriter {
    bytes: Vec<u8>,
    previous: i64,
    difference: Option<i64>,
    /// The further repetitions of `difference`, once it has been written twice.
    run: Option<u64>,
}

impl NumberWriter {
    #[inline]
    pub(super) fn push(&mut self, number: i64) {
        let difference = number.wrapping_sub(self.previous);
        self.previous = number;
        let is_repeated = self.difference == Some(difference);
        match &mut self.run {
            Some(run) if is_repeated => *run += 1,
            _ => {
                self.end_run();
                write_varint(&mut self.bytes, ((difference << 1) ^ (difference >> 63)) as u64);
                self.difference = Some(difference);
                self.run = is_repeated.then_some(0);
            }
        }
    }

    fn end_run(&mut self) {
        if let Some(run) = self.run.take() {
            write_varint(&mut self.bytes, run);
        }
    }

    pub(super) fn finish(&mut self) -> &[u8] {
        self.end_run();
        &self.bytes
    }
}

#[derive(Clone, Copy, Default)]
pub(super) struct NumberReader<'a> {
    bytes: &'a [u8],
    previous: i64,
    difference: Option<i64>,
    run: u64,
}

impl<'a> NumberReader<'a> {
    pub(super) fn new(bytes: &'a [u8]) -> NumberReader<'a> {
        NumberReader { bytes, ..NumberReader::default() }
    }

    pub(super) fn is_finished(&self) -> bool {
        self.run == 0 && self.bytes.is_empty()
    }

    #[inline]
    pub(super) fn read(&mut self) -> Result<i64> {
        if self.run > 0 {
            self.run -= 1;
        } else {
            let zigzag = read_varint(&mut self.bytes)?;
            let difference = (zigzag >> 1) as i64 ^ -((zigzag & 1) as i64);
            if self.difference.replace(difference) == Some(difference) {
                self.run = read_varint(&mut self.bytes)?;
            }
        }
        self.previous = self.previous.wrapping_add(self.difference.unwrap_or(0));
        Ok(self.previous)
    }
}
