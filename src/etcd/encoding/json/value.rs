//! The JSON mapping of each field type.

use std::fmt::NumBuffer;
use std::marker::PhantomData;

use base64::Engine;
use base64::alphabet;
use base64::engine::DecodePaddingMode;
use base64::engine::general_purpose::{GeneralPurpose, GeneralPurposeConfig, STANDARD};
use bytes::Bytes;
use serde::de::{Deserialize, Deserializer, Error};

use super::visitors::{FieldVisitor, ListVisitor, MessageVisitor, Scalar};
use super::{Fields, Object, enum_names};

/// A value with a JSON mapping. `field` is the name of the value in its message.
pub trait Json: Sized {
    /// Returns whether the value is omitted from its message.
    fn is_absent(&self) -> bool;

    fn write(&self, field: &'static str, out: &mut Vec<u8>);

    fn read<'de, D: Deserializer<'de>>(
        deserializer: D,
        field: &'static str,
    ) -> Result<Self, D::Error>;
}

impl<M: Fields> Json for M {
    fn is_absent(&self) -> bool {
        false
    }

    fn write(&self, _: &'static str, out: &mut Vec<u8>) {
        out.push(b'{');
        Fields::write(self, &mut Object { out, is_empty: true });
        out.push(b'}');
    }

    fn read<'de, D: Deserializer<'de>>(deserializer: D, _: &'static str) -> Result<M, D::Error> {
        deserializer.deserialize_map(MessageVisitor(PhantomData))
    }
}

/// A nested message or a `oneof` alternative. If set, it is written even if it has the default value.
impl<T: Json> Json for Option<T> {
    fn is_absent(&self) -> bool {
        self.is_none()
    }

    fn write(&self, field: &'static str, out: &mut Vec<u8>) {
        if let Some(value) = self {
            value.write(field, out);
        }
    }

    fn read<'de, D: Deserializer<'de>>(
        deserializer: D,
        field: &'static str,
    ) -> Result<Self, D::Error> {
        T::read(deserializer, field).map(Some)
    }
}

impl<T: Json> Json for Vec<T> {
    fn is_absent(&self) -> bool {
        self.is_empty()
    }

    fn write(&self, field: &'static str, out: &mut Vec<u8>) {
        out.push(b'[');
        for (index, value) in self.iter().enumerate() {
            if index > 0 {
                out.push(b',');
            }
            value.write(field, out);
        }
        out.push(b']');
    }

    fn read<'de, D: Deserializer<'de>>(
        deserializer: D,
        field: &'static str,
    ) -> Result<Self, D::Error> {
        deserializer.deserialize_seq(ListVisitor(FieldVisitor::new(field)))
    }
}

impl Json for bool {
    fn is_absent(&self) -> bool {
        !self
    }

    fn write(&self, _: &'static str, out: &mut Vec<u8>) {
        out.extend_from_slice(if *self { b"true" } else { b"false" });
    }

    fn read<'de, D: Deserializer<'de>>(
        deserializer: D,
        field: &'static str,
    ) -> Result<Self, D::Error> {
        match Scalar::deserialize(deserializer)? {
            Scalar::Bool(flag) => Ok(flag),
            _ => Err(D::Error::custom(format!("{field} must be true or false"))),
        }
    }
}

fn read_number<'de, T, D>(deserializer: D, field: &'static str) -> Result<T, D::Error>
where
    T: TryFrom<i128>,
    D: Deserializer<'de>,
{
    let number =
        Scalar::deserialize(deserializer)?.as_integer().and_then(|number| number.try_into().ok());
    number.ok_or_else(|| D::Error::custom(format!("{field} is not an integer, or is out of range")))
}

/// Implements the mapping of 64-bit integers, which are strings because JavaScript numbers have less precision.
macro_rules! impl_json_for_64_bit {
    ($($number:ty)*) => {$(
        impl Json for $number {
            fn is_absent(&self) -> bool {
                *self == 0
            }

            fn write(&self, _: &'static str, out: &mut Vec<u8>) {
                out.push(b'"');
                out.extend_from_slice(self.format_into(&mut NumBuffer::new()).as_bytes());
                out.push(b'"');
            }

            fn read<'de, D: Deserializer<'de>>(
                deserializer: D,
                field: &'static str,
            ) -> Result<Self, D::Error> {
                read_number(deserializer, field)
            }
        }
    )*};
}
impl_json_for_64_bit!(i64 u64);

/// Used for checksums.
impl Json for u32 {
    fn is_absent(&self) -> bool {
        *self == 0
    }

    fn write(&self, _: &'static str, out: &mut Vec<u8>) {
        out.extend_from_slice(self.format_into(&mut NumBuffer::new()).as_bytes());
    }

    fn read<'de, D: Deserializer<'de>>(
        deserializer: D,
        field: &'static str,
    ) -> Result<Self, D::Error> {
        read_number(deserializer, field)
    }
}

/// Every `i32` field is an enum.
impl Json for i32 {
    fn is_absent(&self) -> bool {
        *self == 0
    }

    fn write(&self, field: &'static str, out: &mut Vec<u8>) {
        let name = usize::try_from(*self).ok().and_then(|index| enum_names(field).get(index));
        match name {
            Some(name) => {
                out.push(b'"');
                out.extend_from_slice(name.as_bytes());
                out.push(b'"');
            }
            None => out.extend_from_slice(self.format_into(&mut NumBuffer::new()).as_bytes()),
        }
    }

    fn read<'de, D: Deserializer<'de>>(
        deserializer: D,
        field: &'static str,
    ) -> Result<Self, D::Error> {
        let names = enum_names(field);
        let scalar = Scalar::deserialize(deserializer)?;
        let is_match = |name: &&str| matches!(&scalar, Scalar::Text(text) if text == name);
        let number = match names.iter().position(is_match) {
            Some(index) => Some(index as i32),
            None => scalar.as_integer().and_then(|number| number.try_into().ok()),
        };
        number
            .ok_or_else(|| D::Error::custom(format!("{field} must be one of {}", names.join(", "))))
    }
}

impl Json for String {
    fn is_absent(&self) -> bool {
        self.is_empty()
    }

    fn write(&self, _: &'static str, out: &mut Vec<u8>) {
        serde_json::to_writer(out, self).expect("writing to a Vec cannot fail");
    }

    fn read<'de, D: Deserializer<'de>>(deserializer: D, _: &'static str) -> Result<Self, D::Error> {
        String::deserialize(deserializer)
    }
}

const LENIENT: GeneralPurposeConfig = GeneralPurposeConfig::new()
    .with_decode_padding_mode(DecodePaddingMode::Indifferent)
    .with_decode_allow_trailing_bits(true);

/// The base64 alphabets accepted on input, with or without padding.
const ALPHABETS: [GeneralPurpose; 2] = [
    GeneralPurpose::new(&alphabet::STANDARD, LENIENT),
    GeneralPurpose::new(&alphabet::URL_SAFE, LENIENT),
];

impl Json for Bytes {
    fn is_absent(&self) -> bool {
        self.is_empty()
    }

    fn write(&self, _: &'static str, out: &mut Vec<u8>) {
        out.push(b'"');
        let start = out.len();
        out.resize(start + self.len().div_ceil(3) * 4, 0);
        STANDARD
            .encode_slice(self, &mut out[start..])
            .expect("the buffer was resized to the encoded length");
        out.push(b'"');
    }

    fn read<'de, D: Deserializer<'de>>(
        deserializer: D,
        field: &'static str,
    ) -> Result<Self, D::Error> {
        let Scalar::Text(text) = Scalar::deserialize(deserializer)? else {
            return Err(D::Error::custom(format!("{field} must be a base64 string")));
        };
        let decode = |text: &str| ALPHABETS.iter().find_map(|alphabet| alphabet.decode(text).ok());
        // `base64` and MIME encoders break lines.
        decode(&text)
            .or_else(|| decode(&text.replace(['\r', '\n'], "")))
            .map(Bytes::from)
            .ok_or_else(|| D::Error::custom(format!("{field} is not valid base64")))
    }
}
