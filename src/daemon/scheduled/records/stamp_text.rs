//! The text of a stamp, and for how long it matters.

use crate::daemon::storage::daemon_dir;
use crate::daemon::storage::daemon_dir::name_file::NameFileKind;
use crate::limits::STAMP_KEPT_MS;

/// How a stamp begins.
const MAGIC: &str = "distrilock run ";

/// MAGIC, twenty digits, a space, twenty digits, a line feed.
pub(crate) const TEXT_BYTES: usize = MAGIC.len() + 20 + 1 + 20 + 1;

/// The files of the stamps.
pub(crate) const STAMPS: NameFileKind = NameFileKind {
    folder: daemon_dir::STAMPS,
    suffix: ".run",
    bytes_max: TEXT_BYTES,
    is_expired: |bytes, now_ms| content(bytes).is_expired(now_ms),
};

/// What is in the file of a stamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Content {
    /// Nothing, or a run that was not written completely before a loss of power.
    Nothing,
    /// When a run began, and how often there is to be one; 0: nobody has said so.
    Run { began_ms: i64, period_ms: u64 },
    /// Somebody else's text.
    Foreign,
}

pub(crate) fn text(began_ms: i64, period_ms: u64) -> String {
    format!("{MAGIC}{:020} {period_ms:020}\n", began_ms.max(0))
}

/// As the first version wrote it.
pub(super) fn text_without_period(began_ms: i64) -> String {
    format!("{MAGIC}{began_ms:020}\n")
}

pub(crate) fn content(bytes: &[u8]) -> Content {
    let Some(said) = bytes.strip_prefix(MAGIC.as_bytes()) else {
        // Blocks that were allocated to a file and never written read as zeros.
        let blank = bytes.len() <= TEXT_BYTES && bytes.iter().all(|byte| *byte == 0);
        return if blank || MAGIC.as_bytes().starts_with(bytes) { Content::Nothing } else { Content::Foreign };
    };
    let run: Option<(i64, u64)> = std::str::from_utf8(said).ok().and_then(|said| {
        let (began_ms, period_ms) = said.trim_end().split_once(' ').unwrap_or((said.trim_end(), "0"));
        Some((began_ms.parse().ok()?, period_ms.parse().ok()?))
    });
    if let Some((began_ms, period_ms)) = run
        && [text(began_ms, period_ms), text_without_period(began_ms)].iter().any(|text| text.as_bytes() == bytes)
    {
        return Content::Run { began_ms, period_ms };
    }
    let is_of_stamp = |byte: &u8| byte.is_ascii_digit() || matches!(byte, b' ' | b'\n' | 0);
    let torn = bytes.len() <= TEXT_BYTES && said.iter().all(is_of_stamp);
    if torn { Content::Nothing } else { Content::Foreign }
}

impl Content {
    /// Whether no run can depend on it any more. The period is not enough to know: another job may
    /// use the name with a longer one. But nobody asks for more than a year.
    pub(super) fn is_expired(self, now_ms: i64) -> bool {
        match self {
            Self::Nothing => true,
            // One of 1970 was forgotten.
            Self::Run { began_ms, period_ms } => now_ms.abs_diff(began_ms) > period_ms.max(STAMP_KEPT_MS),
            Self::Foreign => false,
        }
    }
}
