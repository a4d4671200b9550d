//! Serde visitors that accept every input representation that the protobuf JSON mapping allows.

use std::borrow::Cow;
use std::fmt;
use std::marker::PhantomData;

use serde::de::{
    Deserialize, DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Visitor,
};

use super::Fields;
use super::value::Json;

/// A visitor for the value of a field, which yields `None` for `null`.
pub(crate) struct FieldVisitor<T> {
    field: &'static str,
    kind: PhantomData<T>,
}

impl<T> FieldVisitor<T> {
    pub(crate) fn new(field: &'static str) -> FieldVisitor<T> {
        FieldVisitor { field, kind: PhantomData }
    }
}

impl<'de, T: Json> DeserializeSeed<'de> for FieldVisitor<T> {
    type Value = Option<T>;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Option<T>, D::Error> {
        deserializer.deserialize_option(self)
    }
}

impl<'de, T: Json> Visitor<'de> for FieldVisitor<T> {
    type Value = Option<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a value for {}", self.field)
    }

    fn visit_none<E>(self) -> Result<Option<T>, E> {
        Ok(None)
    }

    fn visit_some<D: Deserializer<'de>>(self, deserializer: D) -> Result<Option<T>, D::Error> {
        T::read(deserializer, self.field).map(Some)
    }
}

/// A visitor for a JSON object.
pub(crate) struct MessageVisitor<M>(pub PhantomData<M>);

impl<'de, M: Fields> Visitor<'de> for MessageVisitor<M> {
    type Value = M;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<M, A::Error> {
        let mut message = M::default();
        while let Some(name) = members.next_key::<String>()? {
            if !message.read(&name, &mut members)? {
                members.next_value::<IgnoredAny>()?;
            }
        }
        Ok(message)
    }
}

/// A visitor for a JSON array, whose elements must not be `null`.
pub(crate) struct ListVisitor<T>(pub FieldVisitor<T>);

impl<'de, T: Json> Visitor<'de> for ListVisitor<T> {
    type Value = Vec<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a list for {}", self.0.field)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<Vec<T>, A::Error> {
        let mut list = Vec::new();
        while let Some(value) = elements.next_element_seed(FieldVisitor::new(self.0.field))? {
            list.push(value.ok_or_else(|| A::Error::custom("a list must not contain null"))?);
        }
        Ok(list)
    }
}

/// A JSON value other than an array or an object.
pub(crate) enum Scalar<'de> {
    Bool(bool),
    Integer(i128),
    Text(Cow<'de, str>),
}

impl Scalar<'_> {
    /// Returns the value as an integer. It may be given as a string, and may have an exponent.
    pub(crate) fn as_integer(&self) -> Option<i128> {
        match self {
            Scalar::Bool(_) => None,
            Scalar::Integer(number) => Some(*number),
            Scalar::Text(text) => {
                let exact = text.parse().ok();
                exact.or_else(|| text.parse().ok().and_then(exact_integer))
            }
        }
    }
}

fn exact_integer(number: f64) -> Option<i128> {
    (number.fract() == 0.0).then_some(number as i128)
}

impl<'de> Deserialize<'de> for Scalar<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Scalar<'de>, D::Error> {
        struct ScalarVisitor;

        impl<'de> Visitor<'de> for ScalarVisitor {
            type Value = Scalar<'de>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a string, an integer or a boolean")
            }

            fn visit_bool<E>(self, flag: bool) -> Result<Scalar<'de>, E> {
                Ok(Scalar::Bool(flag))
            }

            fn visit_i64<E>(self, number: i64) -> Result<Scalar<'de>, E> {
                Ok(Scalar::Integer(number.into()))
            }

            fn visit_u64<E>(self, number: u64) -> Result<Scalar<'de>, E> {
                Ok(Scalar::Integer(number.into()))
            }

            fn visit_f64<E: Error>(self, number: f64) -> Result<Scalar<'de>, E> {
                let not_an_integer = || E::custom(format!("{number} is not an integer"));
                exact_integer(number).map(Scalar::Integer).ok_or_else(not_an_integer)
            }

            fn visit_str<E>(self, text: &str) -> Result<Scalar<'de>, E> {
                Ok(Scalar::Text(Cow::Owned(text.to_owned())))
            }

            fn visit_borrowed_str<E>(self, text: &'de str) -> Result<Scalar<'de>, E> {
                Ok(Scalar::Text(Cow::Borrowed(text)))
            }
        }

        deserializer.deserialize_any(ScalarVisitor)
    }
}
