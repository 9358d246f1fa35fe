//! Serializes [`Bytes`] fields as byte strings, for use with `#[serde(with)]`.
//!
//! Inside [`with_shared_buffer`], decoded fields are slices of the message and are not copied. The `serde` feature of
//! the `bytes` crate would copy them, and would cause that crate to be compiled twice in the workspace.
use bytes::Bytes;
use serde::{Deserializer, Serializer, de};
use std::cell::RefCell;

thread_local! {
    /// The message that this thread is decoding.
    static MESSAGE: RefCell<Option<Bytes>> = const { RefCell::new(None) };
}

/// Runs `decode` on the bytes of `message`. Decoded byte fields are slices of `message` and keep all of it alive.
pub fn with_shared_buffer<T>(message: &Bytes, decode: impl FnOnce(&[u8]) -> T) -> T {
    let previous = MESSAGE.replace(Some(message.clone()));
    let _guard = MessageGuard { previous };
    decode(message)
}

/// Resets [`MESSAGE`] when it is dropped, so that a panic during decoding does not leave the message in the
/// thread-local.
struct MessageGuard {
    /// The value of [`MESSAGE`] before this decoding began. It is `None` unless calls are nested.
    previous: Option<Bytes>,
}

impl Drop for MessageGuard {
    fn drop(&mut self) {
        MESSAGE.set(self.previous.take());
    }
}

/// Returns `bytes` as a slice of the current message if it lies inside that message, and as a copy otherwise.
fn slice_or_copy(bytes: &[u8]) -> Bytes {
    MESSAGE.with_borrow(|message| match message {
        Some(message) if is_subslice(message, bytes) => message.slice_ref(bytes),
        _ => Bytes::copy_from_slice(bytes),
    })
}

fn is_subslice(outer: &[u8], inner: &[u8]) -> bool {
    let outer = outer.as_ptr_range();
    let inner = inner.as_ptr_range();
    !inner.is_empty() && outer.start <= inner.start && inner.end <= outer.end
}

/// Serializes `bytes` as a byte string.
///
/// # Errors
/// Returns the serializer's error.
pub fn serialize<S: Serializer>(bytes: &Bytes, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_bytes(bytes)
}

/// Deserializes a byte string.
///
/// # Errors
/// Returns the deserializer's error.
pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Bytes, D::Error> {
    struct Visitor;
    impl de::Visitor<'_> for Visitor {
        type Value = Bytes;
        fn expecting(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            formatter.write_str("bytes")
        }
        fn visit_bytes<E: de::Error>(self, bytes: &[u8]) -> Result<Bytes, E> {
            Ok(slice_or_copy(bytes))
        }
        fn visit_byte_buf<E: de::Error>(self, bytes: Vec<u8>) -> Result<Bytes, E> {
            Ok(bytes.into())
        }
    }
    deserializer.deserialize_byte_buf(Visitor)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde::{Deserialize, Serialize};

    #[derive(Serialize, Deserialize)]
    struct Message {
        before: u64,
        #[serde(with = "super")]
        rows: Bytes,
        #[serde(with = "super")]
        none: Bytes,
    }

    #[test]
    fn fields_of_a_shared_message_are_slices_of_it_and_others_are_copies() {
        let message = Message { before: 7, rows: Bytes::from_static(b"rows"), none: Bytes::new() };
        let bytes = Bytes::from(postcard::to_vec(&message).unwrap());
        let is_inside = |rows: &Bytes| bytes.as_ptr_range().contains(&rows.as_ptr());
        let shared: Message = with_shared_buffer(&bytes, |bytes| postcard::from_bytes(bytes).unwrap());
        assert!(is_inside(&shared.rows));
        // Fields are copied if a different message is being shared, and if none is.
        let other = Bytes::copy_from_slice(&bytes);
        let inner: Message = with_shared_buffer(&other, |_| postcard::from_bytes(&bytes).unwrap());
        let copied: Message = postcard::from_bytes(&bytes).unwrap();
        for message in [&inner, &copied] {
            assert!(!is_inside(&message.rows));
        }
        for message in [shared, inner, copied] {
            assert_eq!((message.before, &message.rows[..], message.none.len()), (7, &b"rows"[..], 0));
        }
    }
}
