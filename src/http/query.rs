//! The parameters of a query. Their values are bytes, since keys are.

use std::{collections::BTreeMap, fmt::Display, str::FromStr};

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use prkdb_documents::{escape::escape_bytes, nearest::nearest};

use super::{Result, limits::ROWS_MAX, reply::invalid};

pub(super) struct Query(BTreeMap<String, Vec<u8>>);

/// Decodes percent signs, and refuses one that begins no byte.
pub(super) fn decode(encoded: &str) -> Result<Vec<u8>> {
    let mut parts = encoded.split('%');
    let mut bytes = parts.next().unwrap_or_default().as_bytes().to_vec();
    for part in parts {
        let decoded = part
            .split_at_checked(2)
            .and_then(|(digits, rest)| Some((hex::decode(digits).ok()?, rest)));
        let (byte, rest) = decoded.ok_or_else(|| {
            invalid("a '%' in the address is not followed by two hex digits")
                .hint("write a percent sign as %25")
        })?;
        bytes.extend(byte.into_iter().chain(rest.bytes()));
    }
    Ok(bytes)
}

pub(super) fn text(bytes: Vec<u8>) -> Result<String> {
    String::from_utf8(bytes).map_err(|error| {
        invalid(format!("'{}' is not UTF-8", escape_bytes(error.as_bytes()))).into()
    })
}

impl Query {
    /// Reads a query that may have the parameters in `known`, and `ints`.
    pub(super) fn parse(query: &str, known: &str) -> Result<Self> {
        let known: Vec<&str> = known.split_whitespace().chain(["ints"]).collect();
        let mut values = BTreeMap::new();
        for pair in query.replace('+', " ").split('&').filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            let name = text(decode(name)?)?;
            if !known.contains(&name.as_str()) {
                let hint = match nearest(&name, known.iter().copied()) {
                    Some(near) => format!("did you mean '{near}'?"),
                    None => format!("the parameters of this request are: {}", known.join(", ")),
                };
                return Err(invalid(format!("unknown parameter '{name}'")).hint(hint).into());
            }
            if values.insert(name.clone(), decode(value)?).is_some() {
                return Err(invalid(format!("the parameter '{name}' is given twice")).into());
            }
        }
        Ok(Self(values))
    }

    /// Refuses parameters that would have no effect in this form of a request.
    pub(super) fn only(&self, known: &[&str], form: &str) -> Result<()> {
        match self.0.keys().find(|name| *name != "ints" && !known.contains(&name.as_str())) {
            Some(name) => {
                Err(invalid(format!("the parameter '{name}' cannot be used with {form}")).into())
            }
            None => Ok(()),
        }
    }

    pub(super) fn bytes(&self, name: &str) -> Option<Vec<u8>> {
        self.0.get(name).cloned()
    }

    pub(super) fn read<T, E: Display>(
        &self,
        name: &str,
        parse: impl FnOnce(&str) -> std::result::Result<T, E>,
    ) -> Result<Option<T>> {
        let Some(value) = self.bytes(name).map(text).transpose()? else { return Ok(None) };
        Ok(Some(parse(&value).map_err(|why| invalid(format!("{name}={value}: {why}")))?))
    }

    pub(super) fn get<T: FromStr<Err: Display>>(&self, name: &str) -> Result<Option<T>> {
        self.read(name, str::parse)
    }

    /// Reads base64 of either alphabet. A `+` that was not percent-encoded has become a space.
    pub(super) fn base64(&self, name: &str) -> Result<Option<Vec<u8>>> {
        self.read(name, |text| {
            BASE64_URL_SAFE_NO_PAD
                .decode(text.trim_end_matches('=').replace(['+', ' '], "-").replace('/', "_"))
        })
    }

    pub(super) fn flag(&self, name: &str) -> Result<bool> {
        let flag = self.read(name, |text| match text {
            "" | "true" | "1" => Ok(true),
            "false" | "0" => Ok(false),
            _ => Err("write true or false"),
        });
        Ok(flag?.unwrap_or(false))
    }

    pub(super) fn has_int_strings(&self) -> Result<bool> {
        Ok(self
            .read("ints", |text| (text == "string").then_some(()).ok_or("write ints=string"))?
            .is_some())
    }

    pub(super) fn limit(&self) -> Result<usize> {
        let limit = self.read("limit", |text| {
            let limit = text.parse().ok().filter(|limit| (1..=ROWS_MAX).contains(limit));
            limit.ok_or_else(|| format!("write 1 to {ROWS_MAX}, and get more with after=NEXT"))
        });
        Ok(limit?.unwrap_or(ROWS_MAX))
    }

    /// Returns how many bytes of each value a list carries.
    pub(super) fn preview(&self) -> Result<usize> {
        Ok(self.get("preview")?.unwrap_or(usize::MAX))
    }
}
