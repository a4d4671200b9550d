//! The body of a gRPC request to the etcd API: length prefixes, compression and protobuf.

use std::fmt::Debug;

use conuredb::etcd::fuzzing;
use conuredb::etcd::proto::{MemberAddRequest, PutRequest, TxnRequest, WatchRequest};
use prost::Message;

/// Decodes the input both as a whole request body and as a single message with a valid length prefix, for each message
/// type that has a decoder of its own.
pub fn decode(input: &[u8]) {
    let prefixed = [&[0][..], &(input.len() as u32).to_be_bytes(), input].concat();
    macro_rules! check {
        ($($message:ty),*) => {$(
            for body in [input, &prefixed[..]] {
                let whole = fuzzing::decode::<$message>(body, false, usize::MAX);
                assert_eq!(whole, fuzzing::decode(body, false, 3), "chunking changed the result");
            }
            agree_with_prost(input, fuzzing::decode::<$message>(&prefixed, false, usize::MAX).0);
        )*};
    }
    check!(TxnRequest, WatchRequest, MemberAddRequest, PutRequest);
}

/// Checks that the server's decoder, which enforces limits while it decodes, differs from prost's only in those limits.
fn agree_with_prost<M: Message + Default + PartialEq + Debug>(input: &[u8], mut decoded: Vec<M>) {
    /// An input of at most this size cannot reach a limit.
    const SHORT_BYTES: usize = 1_024;
    match (M::decode(input), decoded.pop()) {
        (Ok(expected), Some(message)) => assert_eq!(message, expected),
        (Ok(_), None) => assert!(input.len() > SHORT_BYTES, "a valid message was refused"),
        (Err(error), Some(_)) => assert!(error.to_string().contains("recursion limit"), "{error}"),
        (Err(_), None) => {}
    }
}
