//! Integers in JSON input: numbers, or strings as `--json-int-strings` writes them.

use std::{fmt, marker::PhantomData, str::FromStr};

use serde::{
    Deserialize, Deserializer,
    de::{Error, Visitor},
};

/// An integer from a number or a string.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
pub struct Integer<T>(pub T);

impl<'de, T: FromStr + TryFrom<u64>> Deserialize<'de> for Integer<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Either<T>(PhantomData<T>);
        impl<T: FromStr + TryFrom<u64>> Visitor<'_> for Either<T> {
            type Value = Integer<T>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an integer that is not negative")
            }

            fn visit_u64<E: Error>(self, number: u64) -> Result<Self::Value, E> {
                let number = T::try_from(number);
                number.map(Integer).map_err(|_| E::custom("the number is too large"))
            }

            fn visit_str<E: Error>(self, text: &str) -> Result<Self::Value, E> {
                let number = text.parse();
                number.map(Integer).map_err(|_| E::custom(format!("'{text}' is not an integer")))
            }
        }
        deserializer.deserialize_any(Either(PhantomData))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integers_are_numbers_or_strings() {
        for text in ["7", "\"7\""] {
            assert_eq!(serde_json::from_str::<Integer<u32>>(text).unwrap(), Integer(7), "{text}");
        }
        for text in ["-1", "\"-1\"", "4294967296", "\"x\"", "1.5", "true", "\"\""] {
            assert!(serde_json::from_str::<Integer<u32>>(text).is_err(), "{text}");
        }
    }
}
