//! Detects whether this processor can run faiss, which chooses its instructions at compile time (see `build.rs`).

/// Returns true if the processor has the instructions of x86-64-v3.
#[cfg(target_arch = "x86_64")]
pub(crate) fn can_run_faiss() -> bool {
    is_x86_feature_detected!("avx2")
        && is_x86_feature_detected!("bmi1")
        && is_x86_feature_detected!("bmi2")
        && is_x86_feature_detected!("f16c")
        && is_x86_feature_detected!("fma")
        && is_x86_feature_detected!("lzcnt")
        && is_x86_feature_detected!("movbe")
}

/// Returns true, because faiss uses only instructions that every processor of this architecture has.
#[cfg(not(target_arch = "x86_64"))]
pub(crate) fn can_run_faiss() -> bool {
    true
}
