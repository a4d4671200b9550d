//! Entry points to the decoders of this module for the targets in `fuzz/`. This is not a stable interface.

use std::sync::Arc;

use bytes::Bytes;
use http::Request;
use prost::Message;
use tonic::Code;

use super::encoding::decode::Decoder;
use super::encoding::json::Json;
use super::transport::authority::Filter;
use crate::frontend::admission::Admission;
use crate::frontend::options::Options;
use crate::metrics::Metrics;

/// The largest message.
pub const LIMIT_BYTES: usize = 64 * 1024;

thread_local! {
    static ADMISSION: Admission = Admission::without_node(&Options::default(), Arc::new(Metrics::new("0")));
}

/// Decodes `body` as a stream of gRPC or JSON messages that arrives in chunks of `chunk_bytes`. Returns the messages up
/// to the first error, and its code.
pub fn decode<Q>(body: &[u8], is_json: bool, chunk_bytes: usize) -> (Vec<Q>, Option<Code>)
where
    Q: Message + Json + Default + 'static,
{
    let path = if is_json { "/v3/watch" } else { "/etcdserverpb.Watch/Watch" };
    let request = Request::post(path).header("grpc-encoding", "gzip").body(());
    let request = request.expect("the request is valid");
    let mut decoder = Decoder::for_stream(&request, LIMIT_BYTES, ADMISSION.with(Admission::hold));
    let mut messages = Vec::new();
    let mut run = || {
        for mut chunk in body.chunks(chunk_bytes).map(Bytes::copy_from_slice) {
            while let Some(message) = decoder.decode(&mut chunk)? {
                messages.push(message);
            }
        }
        decoder.finish().map(|last| messages.extend(last))
    };
    let error = run().err().map(|status| status.code());
    (messages, error)
}

/// Encodes `message` as the JSON gateway does.
pub fn to_json(message: &impl Json) -> Vec<u8> {
    let mut text = Vec::new();
    message.write("", &mut text);
    text
}

/// Passes the input of a connection through the `:authority` filter in chunks of `chunk_bytes`.
pub fn filter_authority(input: &[u8], chunk_bytes: usize) -> Vec<u8> {
    let (mut filter, mut output) = (Filter::default(), Vec::new());
    for chunk in input.chunks(chunk_bytes) {
        output.extend_from_slice(&chunk[..filter.feed(chunk)]);
        output.extend_from_slice(&filter.output.split());
    }
    output
}
