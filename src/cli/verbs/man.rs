//! `distrilock man`: man pages, generated from the same command line that --help prints.

use std::fs;
use std::io::{self, Write};
use std::path::Path;

use clap::{Command, CommandFactory};
use clap_mangen::Man;
use clap_mangen::roff::{Roff, roman};

use crate::cli::error::CommandError;
use crate::cli::options::CommandLine;
use crate::cli::options::usage_error::UsageError;
use crate::cli::status;
use crate::settings::Settings;

/// The last section of each verb's page, in roff. It points to distrilock.1, to which
/// packaging/build adds the manual's sections.
const SEE_ALSO: &str =
    ".SH \"SEE ALSO\"\n\\fBdistrilock\\fR(1), for the exit status, the environment and the whole reference\n";

/// Writes distrilock.1, a page for each verb, and distrilockd.8.
pub(super) fn main(directory: &Path) -> Result<u8, CommandError> {
    let mut line = CommandLine::command();
    line.build();
    // `distrilock man run` is probably meant to show a page.
    if let Some(verb) = line.find_subcommand(directory)
        && !directory.is_dir()
    {
        return Err(UsageError::ManOfVerb(verb.get_name().to_owned()).into());
    }
    write_verbs(directory, &line, "distrilock")?;
    write(directory, "distrilock.1", |page| beginning(&Man::new(line.clone()), page))?;
    write(directory, "distrilockd.8", |page| beginning(&Man::new(Settings::command()).section("8"), page))?;
    Ok(status::DONE)
}

/// Writes a page for each verb of `parent`, and for their own verbs, since a page names those of
/// its verbs. `parent_path` is what the user types, such as `distrilock pool`.
fn write_verbs(directory: &Path, parent: &Command, parent_path: &str) -> Result<(), CommandError> {
    for verb in parent.get_subcommands().filter(|verb| !verb.is_hide_set()) {
        let path = format!("{parent_path} {}", verb.get_name());
        write(directory, &format!("{}.1", path.replace(' ', "-")), |page| {
            Man::new(verb.clone()).render(page)?;
            examples(&path).to_writer(page)?;
            page.write_all(SEE_ALSO.as_bytes())
        })?;
        write_verbs(directory, verb, &path)?;
    }
    Ok(())
}

/// The section with the examples that `-h` prints.
fn examples(path: &str) -> Roff {
    let mut section = Roff::new();
    section.control("SH", ["EXAMPLES"]).control("nf", []);
    for line in CommandLine::examples(path) {
        section.text([roman(line)]);
    }
    section.control("fi", []);
    section
}

/// Renders the generated start of a page, to which the manual's sections are added later.
fn beginning(man: &Man, page: &mut dyn Write) -> io::Result<()> {
    man.render_title(page)?;
    man.render_name_section(page)?;
    man.render_synopsis_section(page)?;
    man.render_description_section(page)?;
    man.render_options_section(page)?;
    man.render_subcommands_section(page)
}

fn write(
    directory: &Path,
    name: &str,
    render: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> Result<(), CommandError> {
    let path = directory.join(name);
    let failed = |error| CommandError::File { what: "write", path: path.display().to_string(), error };
    let mut page = Vec::new();
    render(&mut page).map_err(failed)?;
    fs::write(&path, page).map_err(failed)
}
