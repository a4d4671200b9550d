//! The outline of a response that has listings: its encoded bytes, with gaps for their records.
//!
//! In protobuf, a listing follows the other fields of its message, which decoders accept in any order.

use std::any::Any;
use std::vec;

use bytes::BufMut;
use memchr::memmem;
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint};

use super::encode::Format;
use super::json::Json;
use crate::etcd::kv::listing::{self, Listing};
use crate::etcd::lease::LeaseKeys;
use crate::etcd::proto::{
    DeleteRangeResponse, KeyValue, PutResponse, RangeResponse, ResponseOp, TxnResponse,
};

pub(super) enum Segment {
    Bytes(Vec<u8>),
    /// The records of the protobuf field with this tag.
    Listing(Listing, u32),
    LeaseKeys(LeaseKeys),
}

#[derive(Default)]
pub(crate) struct Outline {
    pub(super) segments: Vec<Segment>,
    /// The length of the whole in protobuf.
    pub len_bytes: usize,
}

/// The listings whose placeholders have not been reached.
type Listings = vec::IntoIter<Listing>;

impl Outline {
    /// Returns the outline of a response whose placeholders stand for `listings`.
    pub(crate) fn of<A: Json + 'static>(
        response: A,
        listings: Vec<Listing>,
        format: Format,
    ) -> Outline {
        match format {
            Format::Grpc => Outline::of_grpc(response, listings),
            Format::Json | Format::JsonLine => Outline::of_json(&response, listings),
        }
    }

    /// Returns the outline of a response about a lease, whose last field `keys` is still missing.
    pub(crate) fn with_lease_keys(
        response: &(impl Message + Json),
        keys: LeaseKeys,
        format: Format,
    ) -> Outline {
        let (mut head, len_bytes) = (Vec::new(), response.encoded_len() + keys.encoded_bytes);
        let tail = if format == Format::Grpc {
            head.put_u8(0);
            head.put_u32(len_bytes as u32);
            response.encode_raw(&mut head);
            ""
        } else {
            response.write("", &mut head);
            // The object has a header, and ends with a brace.
            head.pop();
            head.extend_from_slice(br#","keys":["#);
            "]}"
        };
        let segments =
            vec![Segment::Bytes(head), Segment::LeaseKeys(keys), Segment::Bytes(tail.into())];
        Outline { segments, len_bytes }
    }

    fn of_json(response: &impl Json, listings: Vec<Listing>) -> Outline {
        let (mut text, mut placeholder) = (Vec::new(), Vec::new());
        response.write("", &mut text);
        Json::write(&listing::placeholder(), "", &mut placeholder);
        let (mut outline, mut start) = (Outline::default(), 0);
        // Keys and values are in base64, so nothing else looks like a placeholder.
        for (at, listing) in memmem::find_iter(&text, &placeholder).zip(listings) {
            outline.push(text[start..at].to_vec());
            outline.push_listing(listing, 0);
            start = at + placeholder.len();
        }
        outline.push(text[start..].to_vec());
        outline
    }

    /// Returns the outline of a gRPC message, with its prefix.
    ///
    /// # Panics
    /// If the response is not that of an operation or a transaction.
    fn of_grpc<A: 'static>(response: A, listings: Vec<Listing>) -> Outline {
        fn take<T: Default + 'static>(response: &mut dyn Any) -> Option<T> {
            response.downcast_mut().map(std::mem::take)
        }
        let mut response = response;
        let op = ResponseOp {
            response_range: take(&mut response),
            response_put: take(&mut response),
            response_delete_range: take(&mut response),
            response_txn: take(&mut response),
        };
        let (_, message) = of_op(op, &mut listings.into_iter());
        let mut prefix = vec![0];
        prefix.put_u32(message.len_bytes as u32);
        let mut outline = Outline::default();
        outline.push(prefix);
        outline.append(message);
        outline
    }

    fn push(&mut self, bytes: Vec<u8>) {
        self.len_bytes += bytes.len();
        match self.segments.last_mut() {
            Some(Segment::Bytes(last)) => last.extend(bytes),
            _ => self.segments.push(Segment::Bytes(bytes)),
        }
    }

    fn push_listing(&mut self, listing: Listing, tag: u32) {
        self.len_bytes += listing.encoded_bytes();
        self.segments.push(Segment::Listing(listing, tag));
    }

    fn append(&mut self, other: Outline) {
        for segment in other.segments {
            match segment {
                Segment::Bytes(bytes) => self.push(bytes),
                Segment::Listing(listing, tag) => self.push_listing(listing, tag),
                Segment::LeaseKeys(_) => unreachable!("no operation returns a lease"),
            }
        }
    }

    /// Appends `message` as the field `tag`.
    fn append_field(&mut self, tag: u32, message: Outline) {
        let mut head = Vec::new();
        write_field_head(tag, message.len_bytes, &mut head);
        self.push(head);
        self.append(message);
    }
}

/// Writes what precedes the `len_bytes` of a message or of bytes in the field `tag`.
pub(super) fn write_field_head(tag: u32, len_bytes: usize, out: &mut Vec<u8>) {
    encode_key(tag, WireType::LengthDelimited, out);
    encode_varint(len_bytes as u64, out);
}

/// Returns the tag and the outline of the one field that is set.
fn of_op(op: ResponseOp, listings: &mut Listings) -> (u32, Outline) {
    let is_listed = |kvs: &[KeyValue]| kvs == [listing::placeholder()];
    match op {
        ResponseOp { response_range: Some(range), .. } if is_listed(&range.kvs) => {
            (1, with_listing(&RangeResponse { kvs: Vec::new(), ..range }, 2, listings))
        }
        ResponseOp { response_put: Some(put), .. } if is_listed(put.prev_kv.as_slice()) => {
            (2, with_listing(&PutResponse { prev_kv: None, ..put }, 2, listings))
        }
        ResponseOp { response_delete_range: Some(delete), .. } if is_listed(&delete.prev_kvs) => {
            (3, with_listing(&DeleteRangeResponse { prev_kvs: Vec::new(), ..delete }, 3, listings))
        }
        ResponseOp { response_range: Some(range), .. } => (1, whole(&range)),
        ResponseOp { response_put: Some(put), .. } => (2, whole(&put)),
        ResponseOp { response_delete_range: Some(delete), .. } => (3, whole(&delete)),
        ResponseOp { response_txn, .. } => (
            4,
            of_txn(response_txn.expect("only operations and transactions have listings"), listings),
        ),
    }
}

fn of_txn(mut txn: TxnResponse, listings: &mut Listings) -> Outline {
    let responses = std::mem::take(&mut txn.responses);
    let mut outline = whole(&txn);
    for op in responses {
        let (tag, result) = of_op(op, listings);
        let mut op = Outline::default();
        op.append_field(tag, result);
        outline.append_field(3, op);
    }
    outline
}

fn whole(message: &impl Message) -> Outline {
    let mut outline = Outline::default();
    outline.push(message.encode_to_vec());
    outline
}

fn with_listing(other_fields: &impl Message, tag: u32, listings: &mut Listings) -> Outline {
    let mut outline = whole(other_fields);
    outline.push_listing(listings.next().expect("each placeholder has a listing"), tag);
    outline
}
