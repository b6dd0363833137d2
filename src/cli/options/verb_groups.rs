//! The groups in which `distrilock --help` lists the verbs. clap has one heading for all of them.

use std::fmt::Write;

use clap::builder::StyledStr;
use clap::{Command, CommandFactory};

use super::CommandLine;

/// These are the groups of `distrilock -h`, and a test compares the two. A verb that is in no group
/// is missing from `--help`. The test `man_pages_and_completions` notices that.
const GROUPS: [(&str, &[&str]); 6] = [
    ("Take locks", &["run", "elect"]),
    ("Inspect locks", &["ls", "who", "last-run", "history"]),
    ("Manage locks", &["pool", "pause", "resume", "kick"]),
    ("In scripts", &["lock", "try", "peek", "wait", "watch", "verify", "fence", "sequence"]),
    ("Operating", &["status", "ping", "doctor", "drain", "hold", "gc", "bench"]),
    ("Setting up", &["access", "token", "cert", "completions", "help"]),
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
