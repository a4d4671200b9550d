//! The body of a request to the JSON gateway of the etcd API.

use conuredb::etcd::fuzzing;
use conuredb::etcd::proto::{MemberAddRequest, TxnRequest, WatchRequest};

/// Decodes the input as a sequence of messages. The result must not depend on how the bytes are split into chunks, and
/// every message must survive a round trip.
pub fn decode(input: &[u8]) {
    macro_rules! check {
        ($($message:ty),*) => {$(
            let whole = fuzzing::decode::<$message>(input, true, usize::MAX);
            assert_eq!(whole, fuzzing::decode(input, true, 3), "chunking changed the result");
            for message in whole.0 {
                let text = fuzzing::to_json(&message);
                if text.len() <= fuzzing::LIMIT_BYTES {
                    assert_eq!(fuzzing::decode(&text, true, usize::MAX), (vec![message], None));
                }
            }
        )*};
    }
    check!(TxnRequest, WatchRequest, MemberAddRequest);
}
