//! Reads the kinds of value that many members of a request have: an [`Id`], [`Text`] that is
//! borrowed from the message, and whole numbers.

use std::borrow::Cow;
use std::fmt;

use serde::de::{self, Deserializer, Visitor};
use serde::{Deserialize, Serialize};

use crate::limits::{ID_BYTES_MAX, ID_NUMBER_MAX};

/// A request's own name for itself; its reply repeats it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize)]
#[serde(untagged)]
pub enum Id {
    /// A whole number up to 2^53-1.
    Number(u64),
    /// A text of at most 64 bytes.
    Text(Box<str>),
}

impl<'de> Deserialize<'de> for Id {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct IdVisitor;
        impl Visitor<'_> for IdVisitor {
            type Value = Id;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "an id: a whole number up to {ID_NUMBER_MAX}, or a text of at most {ID_BYTES_MAX} bytes")
            }
            fn visit_u64<E: de::Error>(self, number: u64) -> Result<Id, E> {
                if number <= ID_NUMBER_MAX {
                    Ok(Id::Number(number))
                } else {
                    Err(E::invalid_value(de::Unexpected::Unsigned(number), &self))
                }
            }
            fn visit_f64<E: de::Error>(self, number: f64) -> Result<Id, E> {
                match whole_of(number) {
                    Some(number) => self.visit_u64(number),
                    None => Err(E::invalid_value(de::Unexpected::Float(number), &self)),
                }
            }
            fn visit_str<E: de::Error>(self, text: &str) -> Result<Id, E> {
                if text.len() <= ID_BYTES_MAX {
                    Ok(Id::Text(text.into()))
                } else {
                    Err(E::invalid_length(text.len(), &self))
                }
            }
        }
        deserializer.deserialize_any(IdVisitor)
    }
}

/// Accepts a whole number that was written as 5000.0 or 5e3, as in languages that have only floats
/// (RFC 8259, section 6). Beyond 2^53 a float is not exact, so it is refused.
fn whole_of(number: f64) -> Option<u64> {
    const EXACT_MAX: f64 = 9_007_199_254_740_991.0;
    let is_whole = number.fract() == 0.0 && (0.0..=EXACT_MAX).contains(&number);
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "it is whole, and in the range")]
    let whole = number as u64;
    if is_whole { Some(whole) } else { None }
}

/// Reads a whole number, however it is written, or `null`.
pub(super) fn whole<'de, D: Deserializer<'de>, T: TryFrom<u64>>(deserializer: D) -> Result<Option<T>, D::Error> {
    struct Whole(u64);
    impl<'de> Deserialize<'de> for Whole {
        fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
            struct WholeVisitor;
            impl Visitor<'_> for WholeVisitor {
                type Value = Whole;
                fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                    f.write_str("a whole number")
                }
                fn visit_u64<E: de::Error>(self, number: u64) -> Result<Whole, E> {
                    Ok(Whole(number))
                }
                fn visit_f64<E: de::Error>(self, number: f64) -> Result<Whole, E> {
                    let wrong = || E::invalid_value(de::Unexpected::Float(number), &self);
                    whole_of(number).map(Whole).ok_or_else(wrong)
                }
            }
            deserializer.deserialize_any(WholeVisitor)
        }
    }
    let Some(Whole(number)) = Option::<Whole>::deserialize(deserializer)? else { return Ok(None) };
    let too_large = |_| de::Error::invalid_value(de::Unexpected::Unsigned(number), &"a smaller number");
    T::try_from(number).map(Some).map_err(too_large)
}

/// Like [`whole`], for a number that may be negative.
pub(super) fn signed_whole<'de, D: Deserializer<'de>, T: TryFrom<i64>>(deserializer: D) -> Result<Option<T>, D::Error> {
    let Some(number) = Option::<serde_json::Number>::deserialize(deserializer)? else { return Ok(None) };
    let of_float = |float: f64| {
        let magnitude = i64::try_from(whole_of(float.abs())?).ok()?;
        Some(if float < 0.0 { -magnitude } else { magnitude })
    };
    match number.as_i64().or_else(|| of_float(number.as_f64()?)).map(T::try_from) {
        Some(Ok(whole)) => Ok(Some(whole)),
        _ => Err(de::Error::custom(format_args!("{number} is not a whole number, or is out of range"))),
    }
}

/// A text member, borrowed from the message unless it has escapes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(transparent)]
pub struct Text<'a>(pub Cow<'a, str>);

impl<'a> From<&'a str> for Text<'a> {
    fn from(text: &'a str) -> Self {
        Self(Cow::Borrowed(text))
    }
}

impl From<String> for Text<'_> {
    fn from(text: String) -> Self {
        Self(Cow::Owned(text))
    }
}

impl<'de: 'a, 'a> Deserialize<'de> for Text<'a> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct TextVisitor;
        impl<'de> Visitor<'de> for TextVisitor {
            type Value = Text<'de>;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a text")
            }
            fn visit_borrowed_str<E: de::Error>(self, text: &'de str) -> Result<Self::Value, E> {
                Ok(Text(Cow::Borrowed(text)))
            }
            fn visit_str<E: de::Error>(self, text: &str) -> Result<Self::Value, E> {
                Ok(Text(Cow::Owned(text.to_owned())))
            }
        }
        deserializer.deserialize_str(TextVisitor)
    }
}
