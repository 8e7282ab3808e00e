//! The hash of a name that all processes and versions agree on.

/// Hashes a name with FNV-1a. The high bits of the result hardly depend on the end of the name.
pub(crate) fn stable_hash(name: &str) -> u64 {
    name.bytes().fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3))
}
