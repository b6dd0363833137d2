//! Removes the blocks of a PEM file that somebody has switched off. For OpenSSL a block begins only
//! where a line begins with its marker (`get_name` in crypto/pem/pem_lib.c), so administrators
//! disable an authority by putting `#` or a space before it. But text can also get there by
//! accident, and must then not disable the block:
//!
//! | before `-----BEGIN` | the block |
//! |---|---|
//! | nothing, or a byte order mark | is kept |
//! | the END marker of the previous block, after `cat` | is kept |
//! | indentation, `NAME="` or `\n`, as in pasted text | is kept, unless another block of its kind begins a line; a revocation list is always kept |
//! | `>`, also on the next line, as in a mail | is kept, and `pem` then refuses the file |
//! | anything else, such as `#` | is removed |

use std::collections::HashSet;

const BEGIN: &[u8] = b"-----BEGIN ";
const END: &[u8] = b"-----END ";

/// The byte order marks of UTF-8 and UTF-16.
const BYTE_ORDER_MARKS: [&[u8]; 3] = [b"\xef\xbb\xbf", b"\xff\xfe", b"\xfe\xff"];

/// The text with empty lines in place of the blocks that are switched off, and with LF at the end
/// of each line.
pub(crate) fn without_disabled_blocks(text: &[u8]) -> Vec<u8> {
    let text = plain(text);
    let mut lines: Vec<&[u8]> = text.split(|byte| *byte == b'\n').collect();
    // The kinds of block that begin at the very start of a line somewhere in the file.
    let unindented: HashSet<Vec<u8>> = lines.iter().filter_map(|line| line.strip_prefix(BEGIN)).map(kind).collect();
    // Whether the current line is inside a block that is switched off.
    let mut is_off = false;
    for number in 0..lines.len() {
        let line = lines[number];
        let Some(begin) = offsets_of(line, BEGIN).next() else {
            if is_off {
                lines[number] = b"";
                is_off = offsets_of(line, END).next().is_none();
            }
            continue;
        };
        // What stands before the marker decides whether the block counts.
        let lead = &line[..begin];
        let kind = kind(&line[begin + BEGIN.len()..]);
        // The previous block ends on this line, because its file had no final newline.
        let is_joined = line.starts_with(END) || !is_off && offsets_of(lead, END).next().is_some();
        // If all blocks of a kind are indented, the text was pasted that way. If another is not,
        // this one was indented on purpose. A lost revocation list would let revoked clients in, so
        // indentation never switches one off.
        let is_pasted = is_pasted(lead) && (kind == b"CRL" || !unindented.contains(&kind));
        // Keep a block that is quoted from a mail. The `>` in its body then causes an error, which
        // is better than skipping it silently.
        let is_quoted = lead.starts_with(b">") && lines.get(number + 1).is_some_and(|next| next.starts_with(b">"));
        if lead.is_empty() || is_joined || is_pasted || is_quoted {
            is_off = false;
        } else {
            lines[number] = b"";
            // The block goes on unless an END follows the last BEGIN of this line. `None`, for no
            // END, is less than any offset.
            is_off = offsets_of(line, END).last() < offsets_of(line, BEGIN).last();
        }
    }
    lines.join(&b'\n')
}

/// The text without byte order marks, and with LF for CR and CRLF.
fn plain(mut text: &[u8]) -> Vec<u8> {
    let mut plain = Vec::with_capacity(text.len());
    while let [byte, rest @ ..] = text {
        if let Some(rest) = BYTE_ORDER_MARKS.iter().find_map(|mark| text.strip_prefix(*mark)) {
            text = rest;
        } else {
            plain.push(if *byte == b'\r' { b'\n' } else { *byte });
            text = text.strip_prefix(b"\r\n").unwrap_or(rest);
        }
    }
    plain
}

/// Whether this stands before BEGIN in a text that was copied out of YAML, a program or a variable:
/// indentation, `NAME="`, or a line end that is written out.
fn is_pasted(lead: &[u8]) -> bool {
    let is_name = |name: &[u8]| name.iter().all(|byte| byte.is_ascii_alphanumeric() || *byte == b'_');
    let bare = lead.trim_ascii_start();
    let bare = bare.strip_suffix(b"\"").or_else(|| bare.strip_suffix(b"'")).unwrap_or(bare);
    bare.is_empty()
        || bare.strip_suffix(b"=").is_some_and(|name| !name.is_empty() && is_name(name))
        || matches!(lead, [.., b'\\', b'n' | b'r']) && !lead.contains(&b'#')
}

/// The last word of a label, in upper case: `RSA PRIVATE KEY-----` gives `KEY`.
fn kind(label: &[u8]) -> Vec<u8> {
    let label = label.split(|byte| *byte == b'-').next().unwrap_or_default().trim_ascii();
    label.rsplit(|byte| *byte == b' ').next().unwrap_or_default().to_ascii_uppercase()
}

fn offsets_of<'a>(line: &'a [u8], marker: &'a [u8]) -> impl Iterator<Item = usize> + 'a {
    line.windows(marker.len()).enumerate().filter(move |(_, window)| *window == marker).map(|(at, _)| at)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Indentation switches an authority off beside another one, but never a revocation list.
    #[test]
    fn an_indented_revocation_list_counts() {
        for (label, lead, counts) in [("CERTIFICATE", " ", false), ("X509 CRL", " ", true), ("X509 CRL", "#", false)] {
            let block = |body| format!("-----BEGIN {label}-----\n{body}\n-----END {label}-----\n");
            let text = without_disabled_blocks(format!("{}{lead}{}", block("one"), block("two")).as_bytes());
            let text = String::from_utf8(text).unwrap();
            assert_eq!((text.contains("one"), text.contains("two")), (true, counts), "{text}");
            assert_eq!(text.matches('\n').count(), 6, "messages name lines by their number");
        }
    }
}
