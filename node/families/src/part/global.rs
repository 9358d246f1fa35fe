//! The global part: everything that is one for the whole model.
use super::{Error, KIND_GLOBAL, header, open, open_as};
use serde::{Serialize, de::DeserializeOwned};

/// A family's global part.
pub trait Global: Serialize + DeserializeOwned {
    /// Its byte in the header; no two families have the same.
    const CODE: u8;

    /// Fails with [`Error::Damaged`] if fields contradict one another.
    fn check(&self) -> Result<(), Error>;

    /// The bytes behind the header.
    fn write(&self) -> Result<Vec<u8>, postcard::Error> {
        postcard::to_stdvec(self)
    }

    /// Reads the bytes behind the header.
    fn read(body: &[u8]) -> Result<Self, Error> {
        whole(body)
    }

    /// The checked part's bytes.
    fn encode(&self) -> Result<Vec<u8>, Error> {
        self.check()?;
        let body = self.write().map_err(|_| Error::Damaged("it cannot be encoded"))?;
        Ok([&header(KIND_GLOBAL, Self::CODE)[..], &body].concat())
    }

    /// Reads and checks a part; never panics.
    fn decode(bytes: &[u8]) -> Result<Self, Error> {
        let part = Self::read(open_as(bytes, KIND_GLOBAL, Self::CODE)?)?;
        part.check().map(|()| part)
    }
}

/// The [`Global::CODE`] of a part.
pub(crate) fn code_of(bytes: &[u8]) -> Result<u8, Error> {
    Ok(open(bytes, KIND_GLOBAL)?.0)
}

/// A value that takes all of `body`.
pub(crate) fn whole<T: DeserializeOwned>(body: &[u8]) -> Result<T, Error> {
    match postcard::take_from_bytes(body) {
        Ok((part, [])) => Ok(part),
        Ok(_) => Err(Error::Damaged("bytes that belong to nothing")),
        Err(_) => Err(Error::Damaged("its fields cannot be read")),
    }
}
