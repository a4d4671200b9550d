//! Authentication between nodes over HTTP: a timestamp and its HMAC under the cluster secret.
//!
//! Such a *proof* is valid for 10 minutes, and authorizes the requests that nodes send to each other: those that
//! require the `monitor` permission, and `/join`. An eavesdropper can replay the proof during that time, even with
//! another body, since the body is not authenticated. But the leader admits a joining node only after that node has
//! proven knowledge of the secret directly to the leader.

use data_encoding::HEXLOWER_PERMISSIVE as HEX;
use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;

/// The scheme in the `Authorization` header.
pub const SCHEME: &str = "Conure-Node";

/// The maximum difference between the timestamp of a proof and the verifier's clock. It limits both the age of a proof
/// and the clock skew between two nodes.
const MAX_CLOCK_SKEW_MS: u64 = 10 * 60 * 1_000;

const LABEL: &[u8] = b"conuredb node over http ";

fn mac(secret: &[u8], now_ms: u64) -> Hmac<Sha256> {
    let mac = <Hmac<Sha256> as KeyInit>::new_from_slice(secret);
    let mut mac = mac.expect("HMAC accepts keys of any length");
    mac.update(LABEL);
    mac.update(now_ms.to_string().as_bytes());
    mac
}

/// Returns the value of the `Authorization` header.
pub fn header(secret: &[u8], now_ms: u64) -> String {
    let proof = mac(secret, now_ms).finalize().into_bytes();
    format!("{SCHEME} {now_ms}.{}", HEX.encode(&proof))
}

/// Returns whether `presented`, the header value after the scheme, is a recent proof of `secret`. Always false for an empty
/// secret.
pub fn is_proven(secret: &[u8], presented: &str, now_ms: u64) -> bool {
    let Some((at_ms, digits)) = presented.split_once('.') else { return false };
    let Ok(at_ms) = at_ms.parse::<u64>() else { return false };
    let Ok(proof) = HEX.decode(digits.as_bytes()) else { return false };
    !secret.is_empty()
        && at_ms.abs_diff(now_ms) <= MAX_CLOCK_SKEW_MS
        && mac(secret, at_ms).verify_slice(&proof).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proof_requires_the_same_secret_and_a_recent_time() {
        let header = header(b"secret", 1_000_000);
        let presented = header.strip_prefix(SCHEME).unwrap().trim();
        assert!(is_proven(b"secret", presented, 1_000_000 + MAX_CLOCK_SKEW_MS));
        assert!(!is_proven(b"secret", presented, 1_000_001 + MAX_CLOCK_SKEW_MS));
        assert!(!is_proven(b"other", presented, 1_000_000));
        let empty_secret_header = super::header(b"", 5);
        assert!(
            !is_proven(b"", &empty_secret_header[SCHEME.len() + 1..], 5),
            "an empty secret is never valid"
        );
        for presented in ["", "5", "5.", "x.00", "5.0", "5.zz", "5.+1"] {
            assert!(!is_proven(b"secret", presented, 5), "{presented}");
        }
    }
}
