//! The global part: everything that is one for the whole model.
use super::{KIND_GLOBAL, PartFormatError, expect_header, header, parse_header};
use serde::{Serialize, de::DeserializeOwned};

/// A family's global part.
pub trait GlobalPart: Serialize + DeserializeOwned {
    /// Its byte in the header; no two families have the same.
    const CODE: u8;

    /// Fails with [`Error::Corrupt`] if fields contradict one another.
    fn validate(&self) -> Result<(), PartFormatError>;

    /// The bytes behind the header.
    fn encode_body(&self) -> Result<Vec<u8>, postcard::Error> {
        postcard::to_stdvec(self)
    }

    /// Reads the bytes behind the header.
    fn decode_body(body: &[u8]) -> Result<Self, PartFormatError> {
        decode_exact(body)
    }

    /// The checked part's bytes.
    fn encode(&self) -> Result<Vec<u8>, PartFormatError> {
        self.validate()?;
        let body = self.encode_body().map_err(|_| PartFormatError::Corrupt("it cannot be encoded"))?;
        Ok([&header(KIND_GLOBAL, Self::CODE)[..], &body].concat())
    }

    /// Reads and checks a part; never panics.
    fn decode(bytes: &[u8]) -> Result<Self, PartFormatError> {
        let part = Self::decode_body(expect_header(bytes, KIND_GLOBAL, Self::CODE)?)?;
        part.validate().map(|()| part)
    }
}

/// The [`GlobalPart::CODE`] of a part.
pub(crate) fn algorithm_code(bytes: &[u8]) -> Result<u8, PartFormatError> {
    Ok(parse_header(bytes, KIND_GLOBAL)?.0)
}

/// A value that takes all of `body`.
pub(crate) fn decode_exact<T: DeserializeOwned>(body: &[u8]) -> Result<T, PartFormatError> {
    match postcard::take_from_bytes(body) {
        Ok((part, [])) => Ok(part),
        Ok(_) => Err(PartFormatError::Corrupt("bytes that belong to nothing")),
        Err(_) => Err(PartFormatError::Corrupt("its fields cannot be read")),
    }
}
