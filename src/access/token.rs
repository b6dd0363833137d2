//! [`TokenHash`]: the access rules store only the hash of a token, so reading them reveals none.

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;

/// The SHA-256 of a token (FIPS 180-4). Tokens are random and long, so that a fast hash is enough.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenHash([u8; 32]);

impl TokenHash {
    pub(super) const FORM: &str =
        "a token stands here as sha256: and 64 hexadecimal digits; distrilock token NAME makes one, and prints both";

    /// The hash of a token.
    #[must_use]
    pub fn from_token(token: &str) -> Self {
        Self(Sha256::digest(token.as_bytes()).into())
    }

    /// Parses the [form](Self::FORM) that `Display` writes.
    pub(super) fn parse(text: &str) -> Option<Self> {
        // The slices below would panic inside a character of several bytes.
        let digits = text.strip_prefix("sha256:").filter(|digits| digits.len() == 64 && digits.is_ascii())?;
        let mut hash = [0; 32];
        for (byte, at) in hash.iter_mut().zip((0..64).step_by(2)) {
            *byte = u8::from_str_radix(&digits[at..at + 2], 16).ok()?;
        }
        Some(Self(hash))
    }

    /// Takes the same time whether they are equal or not.
    pub(super) fn is(&self, other: &Self) -> bool {
        self.0.ct_eq(&other.0).into()
    }
}

impl std::fmt::Display for TokenHash {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("sha256:")?;
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The hash that `printf secret | sha256sum` prints; written and read back.
    #[test]
    fn a_hash_is_that_of_sha256sum() {
        let hash = TokenHash::from_token("secret");
        let text = "sha256:2bb80d537b1da3e38bd30361aa855686bde0eacd7162fef6a25fe97bf527a25b";
        assert_eq!(hash.to_string(), text);
        assert!(TokenHash::parse(text).unwrap().is(&hash) && !TokenHash::from_token("Secret").is(&hash));
        for wrong in ["", "secret", "sha256:", "sha256:2b", &text.replace('2', "g"), &text.replace("2b", "\u{e9}")] {
            assert_eq!(TokenHash::parse(wrong), None, "{wrong}");
        }
    }
}
