//! The elements of a structure in DER (X.690). A strict parser of certificates, such as x509-cert,
//! refuses a whole certificate for one name of an old type.

/// A sequence.
pub const SEQUENCE: u8 = 0x30;
/// An object identifier.
pub const OBJECT_IDENTIFIER: u8 = 0x06;
/// Bytes that may be a structure of their own.
pub const OCTET_STRING: u8 = 0x04;
/// The version of a certificate (RFC 5280, section 4.1).
pub const VERSION: u8 = 0xa0;

/// One element.
#[derive(Clone, Copy, Debug)]
pub struct Element<'a> {
    /// Its class, form and number, which are one byte in all that certificates have.
    pub tag: u8,
    /// What it has.
    pub content: &'a [u8],
    /// The same with its tag and length.
    pub whole: &'a [u8],
}

/// Elements, one after the other, until the end or until there is none.
#[derive(Debug)]
pub struct Elements<'a>(pub &'a [u8]);

impl<'a> Iterator for Elements<'a> {
    type Item = Element<'a>;

    fn next(&mut self) -> Option<Element<'a>> {
        let [tag, first, after @ ..] = self.0 else { return None };
        let (length, after) = match usize::from(*first) {
            short @ ..0x80 => (short, after),
            long => {
                let (length, after) = after.split_at_checked(long - 0x80).filter(|(length, _)| length.len() <= 4)?;
                (length.iter().fold(0, |sum, byte| sum << 8 | usize::from(*byte)), after)
            }
        };
        let (content, rest) = after.split_at_checked(length)?;
        let whole = &self.0[..self.0.len() - rest.len()];
        self.0 = rest;
        Some(Element { tag: *tag, content, whole })
    }
}

impl<'a> Element<'a> {
    /// Those in it.
    #[must_use]
    pub fn elements(&self) -> Elements<'a> {
        Elements(self.content)
    }
}
