//! Checksums (FNV-1a) that detect a text which was only partly written, and a line that stores a
//! number with such a checksum. They do not protect against deliberate changes. They also serve as
//! hashes of names that must be the same in all daemons and releases, so the functions must not
//! change.

/// FNV-1a with 32 bits (RFC 9923).
#[must_use]
pub(crate) fn fnv1a(bytes: &[u8]) -> u32 {
    fnv1a_after(0x811c_9dc5, bytes)
}

/// Extends the checksum `before` over more bytes.
#[must_use]
pub(crate) fn fnv1a_after(before: u32, bytes: &[u8]) -> u32 {
    bytes.iter().fold(before, |hash, byte| (hash ^ u32::from(*byte)).wrapping_mul(0x0100_0193))
}

/// FNV-1a with 64 bits.
#[must_use]
pub(crate) fn fnv1a_64(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3))
}

/// A number as a line of 30 bytes: 20 digits, a space, their checksum, a line feed.
#[must_use]
pub(crate) fn checked_line(number: u64) -> String {
    let digits = format!("{number:020}");
    format!("{digits} {:08x}\n", fnv1a(digits.as_bytes()))
}

/// Reads a [`checked_line`]. Returns `None` if its form or its checksum is wrong.
#[must_use]
pub(crate) fn number_of(line: &[u8]) -> Option<u64> {
    // The daemon reads such a line for each fence that it takes from a block, so the checksum is
    // compared digit by digit, without allocating a string.
    let (digits, [b' ', sum @ .., b'\n']) = line.split_at_checked(20)? else { return None };
    let expected = fnv1a(digits);
    let nibbles = (0..8).rev().map(|place| b"0123456789abcdef"[(expected >> (4 * place)) as usize % 16]);
    // `parse` would also accept a leading `+`.
    if !digits[0].is_ascii_digit() || !nibbles.eq(sum.iter().copied()) {
        return None;
    }
    str::from_utf8(digits).ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A line is read only as it is written: no byte may differ, be missing or follow.
    #[test]
    fn only_whole_lines_have_numbers() {
        for number in [0, 91, u64::MAX] {
            let line = checked_line(number).into_bytes();
            assert_eq!(number_of(&line), Some(number));
            for place in 0..line.len() {
                for byte in 0..=u8::MAX {
                    let changed = [&line[..place], &[byte], &line[place + 1..]].concat();
                    assert_eq!(number_of(&changed).is_some(), changed == line, "{}", changed.escape_ascii());
                }
                assert_eq!(number_of(&[&line[..place], &line[place + 1..]].concat()), None);
            }
            assert_eq!(number_of(&[&line[..], b"\n"].concat()), None);
        }
        for digits in ["+0000000000000000091", "0000000000000000009x", "18446744073709551616"] {
            assert_eq!(number_of(format!("{digits} {:08x}\n", fnv1a(digits.as_bytes())).as_bytes()), None);
        }
    }

    /// The vectors of the RFC: what is in files has to be read by later versions.
    #[test]
    fn the_sum_of_known_texts() {
        assert_eq!((fnv1a(b""), fnv1a(b"a"), fnv1a(b"foobar")), (0x811c_9dc5, 0xe40c_292c, 0xbf9c_f968));
    }
}
