//! Values for tests that need a store of a certain size. A node compresses a repeated byte to almost nothing.

/// Returns `len` pseudo-random bytes that depend only on `seed` (SplitMix64).
pub fn incompressible(seed: u64, len: usize) -> Vec<u8> {
    let mix = |number: u64| {
        let number = (number ^ number >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let number = (number ^ number >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        number ^ number >> 31
    };
    let (mut state, mut bytes) = (mix(seed), vec![0; len.next_multiple_of(8)]);
    for word in bytes.as_chunks_mut().0 {
        state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        *word = mix(state).to_le_bytes();
    }
    bytes.truncate(len);
    bytes
}

/// Returns such bytes as text that needs no escaping in JSON. Compression saves a quarter of it.
pub fn random_text(seed: u64, len: usize) -> String {
    const ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    incompressible(seed, len)
        .into_iter()
        .map(|byte| char::from(ALPHABET[usize::from(byte % 64)]))
        .collect()
}
