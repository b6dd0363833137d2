//! The news log of a page: all of a daemon's [`News`], while its page has no room for them. It is a
//! format: each line is one entry in JSON, and readers skip what they do not know. As for an
//! `overflow` file, the page says how long the log is and has its checksum.

use std::collections::HashSet;
use std::io;

use super::overflow::{append, read_bytes};
use super::page::{LogEnd, News, QueuePage, json};
use super::queue_file::{Log, PageFile};

/// Writes this daemon's log, and remembers what is in it.
#[derive(Debug, Default)]
pub(super) struct NewsWriter {
    logged: HashSet<News>,
    end: Option<LogEnd>,
}

impl NewsWriter {
    /// Appends those of `news` that the log lacks, and returns its end, or `None` if there are no
    /// news. Entries that are no longer in `news` stay, since what they say is still true. Once
    /// they are the majority, the log is rewritten.
    pub(super) fn write(&mut self, file: &impl PageFile, page: usize, news: &[News]) -> io::Result<Option<LogEnd>> {
        let mut fresh: Vec<&News> = news.iter().filter(|news| !self.logged.contains(news)).collect();
        let still_current = news.len() - fresh.len();
        if self.logged.len() > 2 * still_current {
            // Without an end, `append` starts a new log.
            *self = Self::default();
            fresh = news.iter().collect();
        } else if fresh.is_empty() {
            return Ok(self.end);
        }
        let lines: Vec<u8> = fresh.iter().flat_map(|news| json(news).into_iter().chain(*b"\n")).collect();
        let end = append(file, Log::News(page), self.end, &lines)?;
        self.end = if news.is_empty() { None } else { Some(end) };
        self.logged.extend(fresh.into_iter().cloned());
        Ok(self.end)
    }
}

/// What has been read of another daemon's log.
#[derive(Debug, Default)]
pub(super) struct NewsReader {
    /// The news, as if a page had room for them.
    pub(super) page: QueuePage,
    end: Option<LogEnd>,
}

impl NewsReader {
    /// Reads the log up to `end`, which is `None` if there is no log. If the log is being
    /// rewritten, the next call tries again.
    pub(super) fn catch_up(&mut self, file: &impl PageFile, page: usize, end: Option<LogEnd>) {
        if end == self.end {
            return;
        }
        let Some(end) = end else {
            *self = Self::default();
            return;
        };
        if let Some(start) = self.end
            && let Some(appended) = read_bytes(file, Log::News(page), Some(start), end)
        {
            self.add_lines(&appended, end);
            return;
        }
        // The log is new, or has been rewritten.
        *self = Self::default();
        if let Some(whole) = read_bytes(file, Log::News(page), None, end) {
            self.add_lines(&whole, end);
        }
    }

    fn add_lines(&mut self, bytes: &[u8], end: LogEnd) {
        for line in bytes.split(|byte| *byte == b'\n') {
            if let Ok(news) = serde_json::from_slice(line) {
                self.page.push(news);
            }
        }
        self.end = Some(end);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::daemon::queue::queue_file::QueueFile;
    use crate::daemon::storage::LockDirectory;

    /// The log grows by what is new, is rewritten when most of it is outdated, and ends up empty.
    #[test]
    fn a_reader_follows_the_writer() {
        let directory = tempfile::tempdir().unwrap();
        let lock_dir = LockDirectory::new(directory.path().into());
        let file = QueueFile::open(&lock_dir).unwrap();
        let (mut writer, mut reader) = (NewsWriter::default(), NewsReader::default());
        let all = [
            News::Newer((u64::MAX, -2, true, "a\nb".into(), 3)),
            News::Numbered((4, 5, false, String::new(), 6), 7),
            News::Vacated((8, 9, 10)),
        ];
        let lines = ["[18446744073709551615,-2,true,\"a\\nb\",3]\n", "[[4,5,false,\"\",6],7]\n", "[8,9,10]\n"];
        for (current, logged) in [(0..2, 0..2), (1..3, 0..3), (1..3, 0..3), (2..3, 2..3), (0..0, 0..0), (0..1, 0..1)] {
            let end = writer.write(&file, 7, &all[current]).unwrap();
            let text = std::fs::read_to_string(directory.path().join(".distrilock/queue-local.7.replace")).unwrap();
            assert_eq!((text, end.is_none()), (lines[logged.clone()].concat(), logged.is_empty()));
            reader.catch_up(&file, 7, end);
            let mut expected = QueuePage::default();
            all[logged].iter().for_each(|news| expected.push(news.clone()));
            assert_eq!(reader.page, expected);
        }
    }
}
