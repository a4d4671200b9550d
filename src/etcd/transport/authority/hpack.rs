//! The part of HPACK (RFC 7541) that is needed to find and replace `:authority` in a header block.
//!
//! A replacement has the same decoded length as the original, so the dynamic tables of client and server evict the same
//! entries. The exception is an empty value, which gains one byte.

use std::borrow::Cow;

use http::uri::Authority;

const NAME: &[u8] = b":authority";

/// The index of `:authority` in the static table, where its value is empty.
const STATIC_INDEX: usize = 1;

const FIRST_DYNAMIC_INDEX: usize = 62;

/// The byte that replaces an invalid character or an empty value.
const FILLER: u8 = b'_';

/// The number of Huffman codes of each length from 1 to 30 bits. The code is canonical, so this determines the codes.
const CODES_OF_LENGTH: [u32; 30] = [
    0, 0, 0, 0, 10, 26, 32, 6, 0, 5, 3, 2, 6, 2, 3, 0, 0, 0, 3, 8, 13, 26, 29, 12, 4, 15, 19, 29,
    0, 4,
];

/// The symbols with codes of up to 15 bits, in the order of their codes. No other symbol is valid in an authority.
const SYMBOLS: &[u8] = b"012aceiost %-./3456789=A_bdfghlmnpru:BCDEFGHIJKLMNOPQRSTUVWYjkqvwxyz\
    &*,;XZ!\"()?'+|#>\0$@[]~^}<`{";

/// A header block that is not valid HPACK.
pub(crate) struct Malformed;

/// Rewrites the header blocks of one connection, in order.
#[derive(Default)]
pub(crate) struct Rewriter {
    /// Bit n is set if the nth newest entry of the dynamic table is an `:authority`. The table has 4,096 bytes and an
    /// entry takes at least 32, so 128 bits suffice. Evictions need no tracking: they do not renumber the remaining
    /// entries.
    authorities: u128,
}

impl Rewriter {
    /// Returns the block with every invalid `:authority` replaced, or `None` if there is none.
    pub(crate) fn rewrite(&mut self, block: &[u8]) -> Result<Option<Vec<u8>>, Malformed> {
        let mut rewritten: Option<Vec<u8>> = None;
        let (mut rest, mut copied) = (block, 0);
        while let Some(&first) = rest.first() {
            let start = block.len() - rest.len();
            let Some((kept_bytes, replacement)) = self.field(first, &mut rest)? else { continue };
            let out = rewritten.get_or_insert_default();
            out.extend_from_slice(&block[copied..start + kept_bytes]);
            out.extend(replacement);
            copied = block.len() - rest.len();
        }
        if let Some(out) = &mut rewritten {
            out.extend_from_slice(&block[copied..]);
        }
        Ok(rewritten)
    }

    /// Consumes one field. If it must change, returns how many of its leading bytes stay and what replaces the others.
    fn field(
        &mut self,
        first: u8,
        input: &mut &[u8],
    ) -> Result<Option<(usize, Vec<u8>)>, Malformed> {
        let before = input.len();
        let is_inserted = match first {
            // An indexed field. A reference to the dynamic table needs no change, because an invalid value was
            // replaced when the entry was inserted. A reference to the static `:authority`, which is empty, is
            // dropped.
            0x80.. => return Ok((integer(input, 7)? == STATIC_INDEX).then(|| (0, Vec::new()))),
            0x40..=0x7f => true,
            // A change of the table's size.
            0x20..=0x3f => return integer(input, 5).map(|_| None),
            _ => false,
        };
        let is_authority = match integer(input, if is_inserted { 6 } else { 4 })? {
            0 => Literal::parse(input)?.is_authority_name(),
            index @ FIRST_DYNAMIC_INDEX.. => {
                let age = index - FIRST_DYNAMIC_INDEX;
                age < u128::BITS as usize && (self.authorities >> age) & 1 == 1
            }
            index => index == STATIC_INDEX,
        };
        let kept_bytes = before - input.len();
        let value = Literal::parse(input)?;
        if is_inserted {
            self.authorities = (self.authorities << 1) | u128::from(is_authority);
        }
        if !is_authority {
            return Ok(None);
        }
        let value = value.decode();
        let is_valid = Authority::try_from(&value[..]).is_ok();
        Ok((!is_valid).then(|| (kept_bytes, valid_literal(&value))))
    }
}

/// Encodes a valid authority of the same length as `value`. Dots are kept, so that the result still fails the check
/// against DNS rebinding if the original does.
fn valid_literal(value: &[u8]) -> Vec<u8> {
    let value = if value.is_empty() { &[FILLER][..] } else { value };
    let mut literal = vec![value.len().min(0x7f) as u8];
    if let Some(mut rest) = value.len().checked_sub(0x7f) {
        while rest >= 0x80 {
            literal.push(rest as u8 | 0x80);
            rest >>= 7;
        }
        literal.push(rest as u8);
    }
    let is_kept = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-');
    literal.extend(value.iter().map(|&byte| if is_kept(byte) { byte } else { FILLER }));
    literal
}

/// Consumes an integer that starts in the low `prefix_bits` of the first byte.
fn integer(input: &mut &[u8], prefix_bits: u32) -> Result<usize, Malformed> {
    let mut next = || input.split_off_first().map(|byte| usize::from(*byte)).ok_or(Malformed);
    let mask = (1 << prefix_bits) - 1;
    let mut value = next()? & mask;
    if value < mask {
        return Ok(value);
    }
    for shift in [0, 7, 14, 21] {
        let byte = next()?;
        value += (byte & 0x7f) << shift;
        if byte < 0x80 {
            return Ok(value);
        }
    }
    Err(Malformed)
}

/// A string literal, as encoded.
struct Literal<'a> {
    bytes: &'a [u8],
    is_huffman: bool,
}

impl<'a> Literal<'a> {
    fn parse(input: &mut &'a [u8]) -> Result<Literal<'a>, Malformed> {
        let is_huffman = input.first().is_some_and(|first| first & 0x80 != 0);
        let len_bytes = integer(input, 7)?;
        Ok(Literal { bytes: input.split_off(..len_bytes).ok_or(Malformed)?, is_huffman })
    }

    fn is_authority_name(&self) -> bool {
        // The Huffman code of `:authority` starts with this byte. Checking it first spares decoding most other names.
        const FIRST_CODE_BYTE: u8 = 0xb8;
        (!self.is_huffman || self.bytes.first() == Some(&FIRST_CODE_BYTE))
            && *self.decode() == *NAME
    }

    /// Decodes the string. Symbols that are not in [`SYMBOLS`] become a zero byte.
    fn decode(&self) -> Cow<'a, [u8]> {
        if !self.is_huffman {
            return Cow::Borrowed(self.bytes);
        }
        let mut decoded = Vec::with_capacity(2 * self.bytes.len());
        // `offset` is the position of the bits read so far among the unassigned codes of their length.
        let (mut offset, mut length, mut shorter_codes) = (0, 0, 0);
        let bits = self.bytes.iter().flat_map(|byte| (0..8).rev().map(move |at| (byte >> at) & 1));
        for bit in bits {
            offset = 2 * offset + u32::from(bit);
            // The code is complete: every sequence of 30 bits starts with a symbol.
            let codes = CODES_OF_LENGTH[length];
            if offset < codes {
                decoded.push(SYMBOLS.get((shorter_codes + offset) as usize).copied().unwrap_or(0));
                (offset, length, shorter_codes) = (0, 0, 0);
            } else {
                (offset, length, shorter_codes) =
                    (offset - codes, length + 1, shorter_codes + codes);
            }
        }
        Cow::Owned(decoded)
    }
}
