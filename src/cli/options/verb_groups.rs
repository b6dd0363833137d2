//! The groups in which `distrilock --help` lists the verbs. clap has one heading for all of them.

use std::fmt::Write;

use clap::builder::StyledStr;
use clap::{Command, CommandFactory};

use super::CommandLine;

/// A verb that is in no group is missing from `--help`. The test `man_pages_and_completions`
/// notices that.
const GROUPS: [(&str, &[&str]); 7] = [
    ("Take locks", &["run", "elect", "lock", "try", "hold"]),
    ("Guard the work under a lock", &["verify", "fence"]),
    ("Inspect locks", &["ls", "who", "peek", "watch", "wait", "last-run", "sequence", "history"]),
    ("Change settings for all hosts", &["pool", "pause", "resume"]),
    ("Operate a daemon", &["status", "ping", "doctor", "kick", "drain", "gc", "bench"]),
    ("Control access", &["access", "token", "cert"]),
    ("Get help", &["help", "completions"]),
];

impl CommandLine {
    /// The command line with the groups written into its help template, and clap's own list of
    /// verbs hidden. Use it only to print help: hidden verbs would be missing from suggestions,
    /// completions and man pages.
    pub(in crate::cli) fn with_grouped_verbs() -> Command {
        let root = Self::command();
        let header = root.get_styles().get_header();
        let mut template = StyledStr::from("{about-with-newline}\n{usage-heading} {usage}\n\n");
        for (heading, names) in GROUPS {
            let verbs = names.iter().filter_map(|name| root.find_subcommand(name));
            let verbs = verbs.zip(0..).map(|(verb, position)| verb.clone().display_order(position));
            // A throwaway command with only these verbs lets clap lay out their lines.
            let mut group =
                Command::new(heading).disable_help_subcommand(true).help_template("{subcommands}").subcommands(verbs);
            // Writing to memory cannot fail.
            let _ = writeln!(template, "{header}{heading}:{header:#}\n{}", group.render_help().ansi());
        }
        template.push_str("{all-args}{after-help}");
        root.help_template(template)
            .override_usage("distrilock [OPTIONS] <COMMAND>")
            .mut_subcommands(|verb| verb.hide(true))
    }
}
