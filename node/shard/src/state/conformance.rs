//! The conformance suite for implementations of [`StateView`], including a [`Transaction`] on top of one. The in-memory
//! fake and the real store both run it in their tests.

use crate::state::view::{InMemoryView, StateView, Transaction, WriteBatch};
use bytes::Bytes;
use docent_types::error::{Error, ErrorKind};
use std::ops::ControlFlow;

/// A store under test.
pub trait StoreUnderTest {
    /// Commits a batch of writes atomically.
    fn commit(&mut self, batch: WriteBatch);
    /// Returns a snapshot of the current state, which later commits must not change.
    fn view(&self) -> Box<dyn StateView + '_>;
}

/// Returns all records of `view` in key order.
pub fn contents(view: &dyn StateView) -> Vec<(Vec<u8>, Bytes)> {
    scan_range(view, b"", None)
}

fn scan_range(view: &dyn StateView, from: &[u8], to: Option<&[u8]>) -> Vec<(Vec<u8>, Bytes)> {
    let mut found = Vec::new();
    let scanned = view.scan(from, to, &mut |key, value| {
        found.push((key.to_vec(), Bytes::copy_from_slice(value)));
        Ok(ControlFlow::Continue(()))
    });
    assert_eq!(scanned, Ok(()), "the scan failed");
    found
}

/// Runs the conformance suite against `subject`, which must be empty.
///
/// # Panics
/// If the subject breaks the contract of [`StateView`].
pub fn check(subject: &mut dyn StoreUnderTest) {
    let keys: [&[u8]; 7] = [b"\x01a", b"\x01a\x00", b"\x01a\xff", b"\x01b", b"\x02", b"\x02\xff\xff", b"\x03"];
    assert_eq!(contents(&*subject.view()), [], "the store under test must start empty");
    let mut batch = WriteBatch::default();
    for (i, key) in keys.iter().enumerate() {
        batch.put(key.to_vec(), Bytes::from(vec![i as u8; i]));
    }
    subject.commit(batch.clone());
    let mut model = InMemoryView::default();
    model.commit(batch);
    assert_same_reads(&*subject.view(), &model, &keys);
    check_scan_stops_early(&*subject.view());
    check_transactions(subject, &mut model, &keys);
}

/// Asserts that point reads, range scans and prefix scans return the same as they do on `model`.
fn assert_same_reads(view: &dyn StateView, model: &InMemoryView, keys: &[&[u8]]) {
    for key in keys.iter().chain(&[&b""[..], b"\x00", b"\x01", b"\x01aa", b"\xff"]) {
        assert_eq!(view.get(key), model.get(key), "get of {key:?} differs from the in-memory reference");
        assert_eq!(view.contains(key), model.contains(key), "contains of {key:?} differs from the in-memory reference");
        let mut found = Vec::new();
        let scanned = view.scan_prefix(key, &mut |key, _| {
            found.push(key.to_vec());
            Ok(ControlFlow::Continue(()))
        });
        let expected: Vec<_> = contents(model).into_iter().map(|(k, _)| k).filter(|k| k.starts_with(key)).collect();
        assert_eq!(
            (scanned, found),
            (Ok(()), expected),
            "the prefix scan of {key:?} differs from the in-memory reference"
        );
        for to in keys {
            assert_eq!(
                scan_range(view, key, Some(to)),
                scan_range(model, key, Some(to)),
                "the scan from {key:?} to {to:?} differs from the in-memory reference"
            );
        }
    }
    assert_eq!(contents(view), contents(model));
}

fn check_scan_stops_early(view: &dyn StateView) {
    let mut visit_count = 0;
    let scanned = view.scan(b"", None, &mut |_, _| {
        visit_count += 1;
        Ok(if visit_count == 2 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    });
    assert_eq!((scanned, visit_count), (Ok(()), 2), "a scan should stop when its callback breaks");
    let error = Error::new(ErrorKind::Corrupt, "error from the callback");
    let scanned = view.scan(b"", None, &mut |_, _| Err(error.clone()));
    assert_eq!(scanned, Err(error), "a scan should return its callback's error");
}

/// Checks that a transaction reads its own writes wherever they fall in a scan, and that other readers see them only
/// after the commit.
fn check_transactions(subject: &mut dyn StoreUnderTest, model: &mut InMemoryView, keys: &[&[u8]]) {
    let before = contents(model);
    let batch = {
        let view = subject.view();
        let mut tx = Transaction::new(&*view);
        tx.delete(keys[0].to_vec());
        tx.put(keys[1].to_vec(), Bytes::from_static(b"changed"));
        tx.put(b"\x01aa".to_vec(), Bytes::from_static(b"between"));
        tx.put(b"\x04".to_vec(), Bytes::from_static(b"after"));
        tx.put(b"\x00".to_vec(), Bytes::from_static(b"before"));
        tx.put(b"\x05".to_vec(), Bytes::from_static(b"put and deleted"));
        tx.delete(b"\x05".to_vec());
        assert_eq!(tx.delete_prefix(b"\x02"), Ok(()));
        for (key, is_new) in [(keys[0], true), (keys[0], false), (keys[3], false), (b"\x06", true)] {
            assert_eq!(
                tx.put_if_absent(key.to_vec(), true, || Bytes::from_static(b"new")),
                Ok(is_new),
                "put_if_absent of {key:?} returned the wrong result"
            );
        }

        let mut other_tx = Transaction::new(model);
        other_tx.put(b"unused".to_vec(), Bytes::new());
        assert_eq!(other_tx.into_batch().len(), 1);

        let mut expected_writes = WriteBatch::default();
        for (key, value) in [
            (&b"\x01a"[..], "new"),
            (b"\x01a\x00", "changed"),
            (b"\x01aa", "between"),
            (b"\x04", "after"),
            (b"\x00", "before"),
            (b"\x06", "new"),
        ] {
            expected_writes.put(key.to_vec(), Bytes::from(value));
        }
        expected_writes.delete(b"\x02".to_vec());
        expected_writes.delete(b"\x02\xff\xff".to_vec());
        let mut expected = model.clone();
        expected.commit(expected_writes);
        assert_same_reads(&tx, &expected, keys);
        check_scan_stops_early(&tx);
        assert_eq!(contents(&*view), before, "uncommitted writes are visible outside the transaction");
        *model = expected;
        tx.into_batch()
    };
    subject.commit(batch);
    assert_same_reads(&*subject.view(), model, keys);
}
