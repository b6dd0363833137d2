//! The arguments of Rust's test harness, for test programs that have none.

/// Whether a test runs without being asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Usual,
    /// As with `#[ignore]`.
    Ignored,
}

/// Which tests a command line selects.
#[derive(Debug, Default)]
pub struct Selection {
    /// `--list`
    pub only_lists: bool,
    filters: Vec<String>,
    skipped: Vec<String>,
    is_exact: bool,
    only_ignored: bool,
    includes_ignored: bool,
}

impl Selection {
    pub fn of_this_process() -> Self {
        let mut selection = Self::default();
        let mut words = std::env::args().skip(1);
        while let Some(word) = words.next() {
            match word.as_str() {
                "--list" => selection.only_lists = true,
                "--exact" => selection.is_exact = true,
                "--ignored" => selection.only_ignored = true,
                "--include-ignored" => selection.includes_ignored = true,
                "--skip" => selection.skipped.extend(words.next()),
                // Their values are no filters.
                "--test-threads" | "--color" | "--format" | "--logfile" | "-Z" => _ = words.next(),
                option if option.starts_with('-') => {
                    selection.skipped.extend(option.strip_prefix("--skip=").map(str::to_owned));
                }
                _ => selection.filters.push(word),
            }
        }
        selection
    }

    /// Whether the filters let a test through, be it ignored or not.
    pub fn names(&self, name: &str) -> bool {
        let matches = |filter: &String| if self.is_exact { name == filter } else { name.contains(filter) };
        let is_wanted = self.filters.is_empty() || self.filters.iter().any(matches);
        is_wanted && !self.skipped.iter().any(matches)
    }

    pub fn runs(&self, name: &str, kind: Kind) -> bool {
        let wants_kind = match kind {
            Kind::Usual => !self.only_ignored,
            Kind::Ignored => self.only_ignored || self.includes_ignored,
        };
        wants_kind && self.names(name)
    }
}
