//! Releases live together. Each directory named after a commit has what one release stored and
//! said, recorded by running it, and programs that were written for it: today's programs read all
//! of it, and understand the same. README.md, beside this file, says how a release is added.
//!
//! The tests that are ignored need the programs of an old release, in the directory that
//! `DISTRILOCK_OLD` names: `tests/releases/record` and `tests/releases/run` build and run them.

mod beside;
mod commands;
mod directory;
mod flags;
mod guests;
mod hand_over;
mod pages;
mod pools_beside;
mod programs;
mod queue;
mod ranges;
mod recorded;
mod rules;
mod year_beside;
