//! Walks the elements of a structure in DER (X.690), without interpreting them.
//!
//! The crate `der` 0.7 cannot take its place: it refuses any tag that it does not know, such as
//! `UniversalString`. RFC 5280 (section 4.1.2.4) allows that type for names, so a client with such
//! a certificate would have no identity. This also keeps `der` out of the programs that use this
//! library. The daemon uses that crate only to read times.

/// A sequence.
pub const SEQUENCE: u8 = 0x30;
/// An object identifier.
pub const OBJECT_IDENTIFIER: u8 = 0x06;
/// Bytes that may be a structure of their own.
pub const OCTET_STRING: u8 = 0x04;
/// The tag around the version of a certificate (RFC 5280, section 4.1).
pub const VERSION: u8 = 0xa0;

/// One element.
#[derive(Clone, Copy, Debug)]
pub struct Element<'a> {
    /// Its tag. DER allows tags of several bytes, but certificates have none.
    pub tag: u8,
    /// Its content, without its tag and length.
    pub content: &'a [u8],
    /// The same with its tag and length.
    pub whole: &'a [u8],
}

/// An iterator over consecutive elements. It ends at the first one that is cut short, or whose
/// length has more than four bytes. It does not check that a length is in its shortest form.
#[derive(Debug)]
pub struct Elements<'a>(pub &'a [u8]);

impl<'a> Iterator for Elements<'a> {
    type Item = Element<'a>;

    fn next(&mut self) -> Option<Element<'a>> {
        // An element is a tag, a length and the content. A length below 0x80 is one byte.
        let [tag, first, after @ ..] = self.0 else { return None };
        let (length, after) = if *first < 0x80 {
            (usize::from(*first), after)
        } else {
            // In the long form, the first byte says how many bytes the length has. So 0x80, which
            // is BER's indefinite length, reads as the length 0.
            let (length_bytes, after) = after.split_at_checked(usize::from(*first - 0x80))?;
            if length_bytes.len() > 4 {
                return None;
            }
            (length_bytes.iter().fold(0, |sum, byte| sum << 8 | usize::from(*byte)), after)
        };
        let (content, rest) = after.split_at_checked(length)?;
        let whole = &self.0[..self.0.len() - rest.len()];
        self.0 = rest;
        Some(Element { tag: *tag, content, whole })
    }
}

impl<'a> Element<'a> {
    /// The elements inside this one.
    #[must_use]
    pub fn elements(&self) -> Elements<'a> {
        Elements(self.content)
    }
}
