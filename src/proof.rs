//! How a node proves over HTTP that it knows the cluster secret: by an HMAC over the time, which it sends along.
//!
//! It is good for some minutes, and opens what nodes ask of each other: what the right `monitor` does, and `/join`. Who reads it on
//! the way can ask the same. The body is not proven: the leader lets nobody in who does not show the secret itself to it.

use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;

/// The scheme in the header `Authorization`.
pub const SCHEME: &str = "Conure-Node";

/// By how much the clocks of two nodes may differ.
const CLOCKS_DIFFER_MS: u64 = 10 * 60 * 1_000;

const LABEL: &[u8] = b"conuredb node over http ";

fn mac(secret: &[u8], now_ms: u64) -> Hmac<Sha256> {
    let mac = <Hmac<Sha256> as KeyInit>::new_from_slice(secret);
    let mut mac = mac.expect("HMAC takes keys of any length");
    mac.update(LABEL);
    mac.update(now_ms.to_string().as_bytes());
    mac
}

/// The value of the header.
pub fn header(secret: &[u8], now_ms: u64) -> String {
    let proof = mac(secret, now_ms).finalize().into_bytes();
    let digits: String = proof.iter().map(|byte| format!("{byte:02x}")).collect();
    format!("{SCHEME} {now_ms}.{digits}")
}

/// Whether what follows the scheme was made with this secret, a moment ago. No secret proves nothing.
pub fn is_proven(secret: &[u8], given: &str, now_ms: u64) -> bool {
    let Some((at_ms, digits)) = given.split_once('.') else { return false };
    let Ok(at_ms) = at_ms.parse::<u64>() else { return false };
    let (pairs, rest) = digits.as_bytes().as_chunks::<2>();
    let byte = |pair: &[u8; 2]| u8::from_str_radix(std::str::from_utf8(pair).ok()?, 16).ok();
    let Some(proof) = pairs.iter().map(byte).collect::<Option<Vec<u8>>>() else { return false };
    !secret.is_empty()
        && rest.is_empty()
        && at_ms.abs_diff(now_ms) <= CLOCKS_DIFFER_MS
        && mac(secret, at_ms).verify_slice(&proof).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proof_is_of_one_secret_and_of_now() {
        let header = header(b"secret", 1_000_000);
        let given = header.strip_prefix(SCHEME).expect("the scheme").trim();
        assert!(is_proven(b"secret", given, 1_000_000 + CLOCKS_DIFFER_MS));
        assert!(!is_proven(b"secret", given, 1_000_001 + CLOCKS_DIFFER_MS));
        assert!(!is_proven(b"other", given, 1_000_000));
        let of_none = super::header(b"", 5);
        assert!(!is_proven(b"", &of_none[SCHEME.len() + 1..], 5), "no secret proves nothing");
        for given in ["", "5", "5.", "x.00", "5.0", "5.zz", "5.+1"] {
            assert!(!is_proven(b"secret", given, 5), "{given}");
        }
    }
}
