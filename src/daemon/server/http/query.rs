//! [`Query`]: the query string of a URL.

use hyper::{StatusCode, Uri};

use super::response::Refusal;
use distrilock_protocol::name::LockName;

/// The parameters of a request. Their values are names and numbers, which need no escapes (RFC
/// 3986, section 2.3). So `%XX` is not decoded.
#[derive(Debug)]
pub(super) struct Query<'a>(Vec<(&'a str, &'a str)>);

impl<'a> Query<'a> {
    /// Parses the query string of `address`. It refuses a parameter that is not among the `known`
    /// ones, or that is repeated.
    pub(super) fn parse(address: &'a Uri, known: &[&str]) -> Result<Self, Refusal> {
        let mut found: Vec<(&str, &str)> = Vec::new();
        for parameter in address.query().unwrap_or_default().split('&').filter(|parameter| !parameter.is_empty()) {
            let (name, value) = parameter.split_once('=').unwrap_or((parameter, ""));
            if !known.contains(&name) || found.iter().any(|(before, _)| *before == name) {
                let path = address.path();
                let why = match known {
                    [] => format!("{path} has no parameters"),
                    known => format!("{path} has the parameters {}, each once", known.join(" and ")),
                };
                return Err((StatusCode::BAD_REQUEST, why));
            }
            found.push((name, value));
        }
        Ok(Self(found))
    }

    pub(super) fn get(&self, name: &str) -> Option<&'a str> {
        self.0.iter().find(|(known, _)| *known == name).map(|(_, value)| *value)
    }

    pub(super) fn lock_name(&self, parameter: &str) -> Result<Option<LockName>, Refusal> {
        let name = self.get(parameter).map(|name| LockName::parse(name.as_bytes())).transpose();
        name.map_err(|error| (StatusCode::BAD_REQUEST, format!("{parameter}: {error}")))
    }
}
