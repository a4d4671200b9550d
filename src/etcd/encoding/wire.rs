//! Protobuf decoding that counts repeated fields.
//!
//! An empty operation of a transaction is 2 bytes on the wire and hundreds in memory, and prost builds lists of any
//! length. So transactions are decoded here, item by item, and the lists of other messages are counted before prost
//! sees them. Decoding transactions here also avoids prost's recursion limit, which is lower than the nesting that etcd
//! accepts.

use std::any::{Any, TypeId};

use bytes::Bytes;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use prost::{DecodeError, Message};
use tonic::Status;

use crate::etcd::error::{self, EtcdError};
use crate::etcd::kv::convert::{self, MAX_DEPTH, MAX_ITEMS, MAX_TOTAL_ITEMS};
use crate::etcd::proto::{Compare, RequestOp, TxnRequest, WatchRequest};
use crate::frontend::admission::MemoryHold;

/// Memory charged for an item of a transaction, including the spare capacity of its list.
pub(crate) const ITEM_BYTES: usize = 2 * size_of::<RequestOp>();

/// The maximum number of fields in a message other than a transaction, counting each element of a list. Real requests
/// have about ten.
const MAX_FIELDS: usize = 1_024;

/// The bytes of unknown or repeated fields that a decoded request may keep alive.
const MAX_UNKNOWN_BYTES: usize = 256;

/// Returns the memory of the lists in a request of type `Q`, unless it nests transactions.
pub(crate) fn usual_lists_bytes<Q: 'static>() -> usize {
    if TypeId::of::<Q>() == TypeId::of::<TxnRequest>() { 3 * MAX_ITEMS * ITEM_BYTES } else { 0 }
}

/// Decodes a request. `hold` already accounts for the bytes of `wire`, and is grown for the lists that are built.
pub(crate) fn decode<Q: Message + Default + 'static>(
    wire: Bytes,
    hold: &mut MemoryHold,
) -> Result<Q, Status> {
    let wire_bytes = wire.len();
    let message: Q = decode_in_place(wire, hold)?;
    // Keys and values share the buffer, and may outlive the request. Unknown fields must not stay in memory with them.
    if wire_bytes > MAX_UNKNOWN_BYTES && wire_bytes > message.encoded_len() + MAX_UNKNOWN_BYTES {
        let wire = message.encode_to_vec();
        drop(message);
        return decode_in_place(wire.into(), hold);
    }
    Ok(message)
}

fn decode_in_place<Q: Message + Default + 'static>(
    wire: Bytes,
    hold: &mut MemoryHold,
) -> Result<Q, Status> {
    let mut message = Q::default();
    let any: &mut dyn Any = &mut message;
    if let Some(txn) = any.downcast_mut::<TxnRequest>() {
        TxnDecoder { wire_bytes: wire.len(), items: 0, hold }.merge_txn(txn, wire, 0)?;
        return Ok(message);
    }
    if wire.len() > MAX_FIELDS {
        let count = if any.is::<WatchRequest>() { count_filters } else { count_fields };
        if count(wire.clone())? > MAX_FIELDS {
            return Err(error::invalid(format_args!(
                "the request has more than {MAX_FIELDS} fields and list elements, the limit in ConureDB"
            )));
        }
    }
    message.merge(wire).map_err(malformed)?;
    Ok(message)
}

struct TxnDecoder<'a> {
    wire_bytes: usize,
    /// Comparisons and operations so far, at all levels.
    items: usize,
    hold: &'a mut MemoryHold,
}

impl TxnDecoder<'_> {
    fn merge_txn(
        &mut self,
        txn: &mut TxnRequest,
        mut wire: Bytes,
        depth: usize,
    ) -> Result<(), Status> {
        if depth > MAX_DEPTH {
            return Err(EtcdError::TooManyOps.into());
        }
        while let Some(field) = Field::next(&mut wire)? {
            match field.tag {
                1 => {
                    self.count_item(txn.compare.len())?;
                    txn.compare.push(Compare::decode(field.message()?).map_err(malformed)?);
                }
                2 | 3 => {
                    let branch = if field.tag == 2 { &mut txn.success } else { &mut txn.failure };
                    self.count_item(branch.len())?;
                    branch.push(self.decode_op(field.message()?, depth)?);
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn decode_op(&mut self, mut wire: Bytes, depth: usize) -> Result<RequestOp, Status> {
        let mut op = RequestOp::default();
        while let Some(field) = Field::next(&mut wire)? {
            match field.tag {
                1 => field.merge_into(&mut op.request_range)?,
                2 => field.merge_into(&mut op.request_put)?,
                3 => field.merge_into(&mut op.request_delete_range)?,
                4 => {
                    let txn = op.request_txn.get_or_insert_default();
                    self.merge_txn(txn, field.message()?, depth + 1)?;
                }
                _ => {}
            }
        }
        Ok(op)
    }

    /// Counts and charges one more item of a list that has `list_len` already.
    fn count_item(&mut self, list_len: usize) -> Result<(), Status> {
        self.items += 1;
        if self.items <= MAX_TOTAL_ITEMS {
            let len_bytes = self.wire_bytes + self.items * ITEM_BYTES;
            self.hold.grow(len_bytes).map_err(error::from_refusal)
        } else if list_len >= MAX_ITEMS {
            Err(EtcdError::TooManyOps.into())
        } else {
            Err(convert::too_many_in_total())
        }
    }
}

fn count_fields(mut wire: Bytes) -> Result<usize, Status> {
    let mut count = 0;
    while count <= MAX_FIELDS && Field::next(&mut wire)?.is_some() {
        count += 1;
    }
    Ok(count)
}

/// Returns an upper bound for the length of `create_request.filters`, which may be packed.
fn count_filters(mut wire: Bytes) -> Result<usize, Status> {
    let mut count = 0;
    while let Some(field) = Field::next(&mut wire)? {
        let Field { tag: 1, payload: Some(mut create) } = field else { continue };
        while let Some(Field { tag, payload }) = Field::next(&mut create)? {
            if tag == 5 {
                count += payload.map_or(1, |packed| packed.len());
            }
        }
    }
    Ok(count)
}

struct Field {
    tag: u32,
    /// The content, if the field is length-delimited.
    payload: Option<Bytes>,
}

impl Field {
    fn next(wire: &mut Bytes) -> Result<Option<Field>, Status> {
        if wire.is_empty() {
            return Ok(None);
        }
        let (tag, wire_type) = decode_key(wire).map_err(malformed)?;
        if wire_type != WireType::LengthDelimited {
            skip_field(wire_type, tag, wire, DecodeContext::default()).map_err(malformed)?;
            return Ok(Some(Field { tag, payload: None }));
        }
        let len_bytes = decode_varint(wire).map_err(malformed)?;
        if len_bytes > wire.len() as u64 {
            return Err(malformed_field(tag, "is truncated"));
        }
        Ok(Some(Field { tag, payload: Some(wire.split_to(len_bytes as usize)) }))
    }

    fn message(self) -> Result<Bytes, Status> {
        self.payload.ok_or_else(|| malformed_field(self.tag, "is not a message"))
    }

    fn merge_into<M: Message + Default>(self, message: &mut Option<M>) -> Result<(), Status> {
        message.get_or_insert_default().merge(self.message()?).map_err(malformed)
    }
}

fn malformed(error: DecodeError) -> Status {
    Status::internal(error.to_string())
}

fn malformed_field(tag: u32, problem: &str) -> Status {
    Status::internal(format!("failed to decode Protobuf message: field {tag} {problem}"))
}
