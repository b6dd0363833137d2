//! Words as a shell wants them: what a message tells people to type works when it is pasted.

use std::borrow::Cow;

/// The word, in quotes if a shell would change it.
#[must_use]
pub fn word(text: &str) -> Cow<'_, str> {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "%+,-./:=@_".contains(c);
    if !text.is_empty() && text.chars().all(is_plain) {
        return text.into();
    }
    format!("'{}'", text.replace('\'', r"'\''")).into()
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    /// A shell reads each word as it was meant.
    #[test]
    fn a_shell_reads_each_word_as_it_was_meant() {
        for plain in ["nightly", "/tmp/a_b.lock", "a,b", "user@host", "--wait=5"] {
            assert_eq!(word(plain), plain);
        }
        for text in ["", "a b", "it's", "$HOME", "~", "*", "a;b", "M\u{fc}ller", "#x", "\"", "\\"] {
            let said = Command::new("sh").args(["-c", &format!("printf %s {}", word(text))]).output().unwrap();
            assert_eq!(String::from_utf8_lossy(&said.stdout), text, "{}", word(text));
        }
    }
}
