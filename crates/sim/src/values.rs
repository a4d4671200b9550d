//! The values that clients write. Each starts with the ID of its write, which determines all its bytes.

use conure_harness::incompressible;
use conuredb::types::parse_counter;

use super::history::ValueId;

/// One in this many values is large enough for overflow pages.
const LARGE_ONE_IN: u64 = 16;

/// The ID of the value 0 of a counter. Counters are not negative, and their values repeat.
pub const FIRST_COUNTER: ValueId = 1 << 62;

/// The ID of the empty value, which the keys of locks have.
const EMPTY: ValueId = FIRST_COUNTER - 1;

/// Returns the bytes of a value.
pub fn body(value: ValueId) -> Vec<u8> {
    if value == EMPTY {
        return Vec::new();
    }
    if let Some(number) = value.checked_sub(FIRST_COUNTER) {
        return number.to_string().into_bytes();
    }
    // Mix the ID into all bits, with the multiplier of Knuth's linear congruential generator.
    let mixed = (value + 1).wrapping_mul(6_364_136_223_846_793_005);
    let len = match mixed >> 40 & (LARGE_ONE_IN - 1) {
        0 => 4_000 + (mixed >> 48) % 8_000,
        _ => (mixed >> 48) % 900,
    };
    let mut bytes = format!("{value}:").into_bytes();
    let (prefix_len, len) = (bytes.len(), len as usize);
    // This must be fast, because every value read is compared with it.
    match mixed >> 36 & 3 {
        // Does not compress.
        0 => bytes.extend(incompressible(value, len)),
        // Compresses to almost nothing.
        1 => bytes.extend(mixed.to_le_bytes().repeat(len.div_ceil(8))),
        // Compresses only with a dictionary.
        _ => bytes.extend([incompressible(value, len / 8), incompressible(EMPTY, len)].concat()),
    }
    bytes.truncate(prefix_len + len);
    bytes
}

/// Returns the ID of the value with exactly these bytes, if there is one.
pub fn parse(bytes: &[u8]) -> Option<ValueId> {
    if bytes.is_empty() {
        return Some(EMPTY);
    }
    if let Some(number) = parse_counter(bytes) {
        return Some(FIRST_COUNTER + u64::try_from(number).ok()?);
    }
    let end = bytes.iter().position(|byte| *byte == b':')?;
    let value = std::str::from_utf8(&bytes[..end]).ok()?.parse().ok()?;
    (body(value) == bytes).then_some(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parse_rejects_any_changed_byte() {
        let bodies: Vec<Vec<u8>> = (0..200).map(body).collect();
        assert!(bodies.iter().any(|body| body.len() > 4_000), "no value is large");
        for (value, body) in bodies.into_iter().enumerate() {
            assert_eq!(parse(&body), Some(value as u64));
            for at in [0, body.len() / 2, body.len() - 1] {
                let mut corrupted = body.clone();
                corrupted[at] ^= 4;
                assert_eq!(parse(&corrupted), None, "byte {at} of value {value}");
            }
            assert_eq!(parse(&body[..body.len() - 1]), None);
        }
    }
}
