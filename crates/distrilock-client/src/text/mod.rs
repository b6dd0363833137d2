//! Text files as people save them: with a byte order mark, or the line ends of another system.
//! Another encoding than UTF-8 is an error that names it, since guessing might change a name.

#[doc(hidden)]
pub mod shell;

use std::io;

/// The text of a file.
///
/// # Errors
/// What the file is saved as instead of UTF-8, and in which line.
pub fn decoded(bytes: Vec<u8>) -> io::Result<String> {
    let wrong = |what: String| Err(io::Error::new(io::ErrorKind::InvalidData, what));
    // UTF-16 shows by its byte order mark, or else by the zero byte in each ASCII character.
    if bytes.starts_with(b"\xff\xfe") || bytes.starts_with(b"\xfe\xff") || bytes.contains(&0) {
        return wrong("it is saved as UTF-16; save it as UTF-8".into());
    }
    let text = match String::from_utf8(bytes) {
        Ok(text) => text,
        Err(error) => {
            let valid = &error.as_bytes()[..error.utf8_error().valid_up_to()];
            let line = valid.iter().filter(|byte| **byte == b'\n').count() + 1;
            return wrong(format!("line {line} is not UTF-8, but perhaps Latin-1; save the file as UTF-8"));
        }
    };
    let text = text.strip_prefix('\u{feff}').unwrap_or(&text);
    Ok(text.replace("\r\n", "\n").replace('\r', "\n"))
}

/// A text without the white space around it, and without a pair of quotes, which an environment
/// file may leave in a variable's value.
#[must_use]
pub fn unquoted(text: &str) -> &str {
    let text = text.trim();
    let inner = |quote: char| text.strip_prefix(quote)?.strip_suffix(quote).map(str::trim);
    inner('"').or_else(|| inner('\'')).unwrap_or(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What editors add does not change the text, and other encodings are named.
    #[test]
    fn files_of_editors() {
        for bytes in [&b"a\nb\n"[..], b"\xef\xbb\xbfa\nb\n", b"a\r\nb\r\n", b"a\rb\r"] {
            assert_eq!(decoded(bytes.to_vec()).unwrap(), "a\nb\n");
        }
        for (bytes, part) in [
            (&b"\xff\xfea\0\n\0"[..], "UTF-16"),
            (b"a\0b\0", "UTF-16"),
            (b"a\nM\xfcller\n", "line 2 is not UTF-8, but perhaps Latin-1"),
        ] {
            let error = decoded(bytes.to_vec()).unwrap_err().to_string();
            assert!(error.contains(part), "{error}");
        }
    }

    /// Only a whole pair of quotes goes.
    #[test]
    fn only_a_pair_of_quotes_is_removed() {
        for (text, expected) in [(" \"a\" ", "a"), ("'a'", "a"), ("\"a", "\"a"), ("\"", "\""), ("a b\n", "a b")] {
            assert_eq!(unquoted(text), expected, "{text}");
        }
    }
}
