//! The global part, which holds the parameters that do not belong to any one item. Every node loads it.
use super::{KIND_GLOBAL, PartFormatError, expect_header, header, parse_header};
use serde::{Serialize, de::DeserializeOwned};

/// An algorithm's global part.
///
/// # Examples
///
/// ```
/// use docent_algorithms::part::{GlobalPart, PartFormatError};
///
/// #[derive(Debug, PartialEq, serde::Serialize, serde::Deserialize)]
/// struct ExampleGlobal {
///     dim: u16,
/// }
///
/// impl GlobalPart for ExampleGlobal {
///     const CODE: u8 = 200;
///
///     fn validate(&self) -> Result<(), PartFormatError> {
///         if self.dim == 0 { Err(PartFormatError::Corrupt("dim is 0")) } else { Ok(()) }
///     }
/// }
///
/// let bytes = ExampleGlobal { dim: 8 }.encode()?;
/// assert_eq!(ExampleGlobal::decode(&bytes)?, ExampleGlobal { dim: 8 });
/// # Ok::<(), PartFormatError>(())
/// ```
pub trait GlobalPart: Serialize + DeserializeOwned {
    /// The algorithm code in the header. It must be unique among algorithms.
    const CODE: u8;

    /// Fails with [`PartFormatError::Corrupt`] if the fields are inconsistent.
    fn validate(&self) -> Result<(), PartFormatError>;

    /// Validates and encodes the part.
    fn encode(&self) -> Result<Vec<u8>, PartFormatError> {
        self.validate()?;
        let body = postcard::to_vec(self).map_err(|_| PartFormatError::Corrupt("it cannot be encoded"))?;
        Ok([&header(KIND_GLOBAL, Self::CODE)[..], &body].concat())
    }

    /// Decodes and validates a part. It never panics.
    fn decode(bytes: &[u8]) -> Result<Self, PartFormatError> {
        let part: Self = decode_exact(expect_header(bytes, KIND_GLOBAL, Self::CODE)?)?;
        part.validate()?;
        Ok(part)
    }
}

/// Returns the [`GlobalPart::CODE`] in an encoded global part's header.
pub(crate) fn algorithm_code(bytes: &[u8]) -> Result<u8, PartFormatError> {
    Ok(parse_header(bytes, KIND_GLOBAL)?.0)
}

/// Decodes a postcard value and rejects trailing bytes.
pub(crate) fn decode_exact<T: DeserializeOwned>(body: &[u8]) -> Result<T, PartFormatError> {
    match postcard::take_from_bytes(body) {
        Ok((part, [])) => Ok(part),
        Ok(_) => Err(PartFormatError::Corrupt("it has trailing bytes")),
        Err(_) => Err(PartFormatError::Corrupt("its fields cannot be read")),
    }
}
